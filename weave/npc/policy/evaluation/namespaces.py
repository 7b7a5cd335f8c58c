"""Match namespace selectors against a pod that may be in two namespaces. No I/O.

A Compose container is in the namespace of its project, and also in `default`. A selector matches such a container if
one namespace satisfies the whole selector, and both satisfy its negative requirements. So `NotIn [shop]` excludes the
project `shop`, and `NotIn [default]` excludes every project.
"""

from collections.abc import Mapping, Sequence

from weave.npc.policy.model import Labels, Namespace, Operator, Pod, Selector
from weave.npc.policy.selectors import matches_requirement, selector_matches

_NEGATIVE = (Operator.NOT_IN, Operator.DOES_NOT_EXIST)
_NO_LABELS: Labels = {}


def labels_of_namespace(namespaces: Mapping[str, Namespace], name: str) -> Labels:
    """Return the labels of a namespace; empty if the namespace is unknown."""
    namespace = namespaces.get(name)
    return _NO_LABELS if namespace is None else namespace.labels


def selects_namespace_of(selector: Selector, pod: Pod, namespaces: Mapping[str, Namespace]) -> bool:
    """Return whether a namespace selector matches a pod."""
    if not pod.is_also_in_default:
        return selector_matches(selector, labels_of_namespace(namespaces, pod.namespace))
    return matches_namespace_labels(selector, [labels_of_namespace(namespaces, name) for name in pod.namespaces])


def matches_namespace_labels(selector: Selector, label_sets: Sequence[Labels]) -> bool:
    """Return whether a namespace selector matches a pod whose namespaces have these labels."""
    return any(selector_matches(selector, labels) for labels in label_sets) and all(
        matches_requirement(requirement, labels)
        for requirement in selector.requirements
        if requirement.operator in _NEGATIVE
        for labels in label_sets
    )

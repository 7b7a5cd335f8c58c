"""Find the labels that distinguish a workload's pods from all other pods in their namespace. No I/O.

Pods belong to one workload if their labels are equal, ignoring labels that change with each version or replica. A
selector uses as few labels as possible, and prefers well-known ones such as `app`. A Compose service is one workload,
which is selected by its project and service.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.model.containers.labels import (
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    compose_service_of,
    is_label_key,
    is_label_value,
)
from weave.model.containers.policy_labels import POLICY_LABELS
from weave.npc.policy.model import ClusterSnapshot, Labels, NamespacedName, Operator, Pod, Requirement, Selector
from weave.npc.policy.parsing.fields import MAX_LABEL_VALUE_CHARACTERS
from weave.npc.policy.selectors import make_selector, matches_requirement, select_by_labels

PREFERRED = (
    COMPOSE_SERVICE,
    "app.kubernetes.io/name",
    "app",
    "k8s-app",
    "name",
    "app.kubernetes.io/instance",
    "app.kubernetes.io/component",
    "component",
    "tier",
    "role",
)
CHANGING = frozenset(
    {
        "pod-template-hash",
        "pod-template-generation",
        "controller-revision-hash",
        "controller-uid",
        "job-name",
        "statefulset.kubernetes.io/pod-name",
        "apps.kubernetes.io/pod-index",
        "app.kubernetes.io/version",
        "helm.sh/chart",
        *POLICY_LABELS,
    }
)
CHANGING_PREFIXES = ("batch.kubernetes.io/", "io.cilium.", "io.kubernetes.", "org.opencontainers.", "weave.local/")
_LabelSet = frozenset[tuple[str, str]]
_Identity = tuple[str, _LabelSet]
"""The namespace of a workload, and the labels that its pods share."""


@dataclass(frozen=True, slots=True)
class Workload:
    """Pods of one namespace that policies should treat alike."""

    namespace: str
    selector: Selector
    """The selector matches these pods and no other pod in the namespace."""
    pods: tuple[NamespacedName, ...]
    """The pods, sorted."""

    @property
    def has_label(self) -> bool:
        """Return whether the selector requires a label. Otherwise it also matches future pods without labels."""
        return any(requirement.operator is Operator.IN for requirement in self.selector.requirements)

    @property
    def display_name(self) -> str:
        """Return the workload's display name: the value of a label in its selector, or else its first pod's name.

        `PREFERRED` determines which label is used.
        """
        named = {
            requirement.key: requirement
            for requirement in self.selector.requirements
            if requirement.operator is Operator.IN
        }
        return min(named[min(named, key=_label_preference_key)].values) if named else self.pods[0].name


class WorkloadIndex:
    """Finds the workload of a pod."""

    def __init__(self, cluster: ClusterSnapshot) -> None:
        pods = {key: pod for key, pod in cluster.pods.items() if not pod.host_network}
        self._unselectable_label_keys = {
            key
            for pod in pods.values()
            for key, value in pod.labels.items()
            if not is_label_value(value, MAX_LABEL_VALUE_CHARACTERS)
        }
        """The label keys that have a value which is valid on a container but too long for a selector."""
        self._pods_by_identity: dict[_Identity, list[NamespacedName]] = {}
        self._label_sets_by_namespace: dict[str, set[_LabelSet]] = {}
        for key, pod in pods.items():
            self._pods_by_identity.setdefault(self._identify(pod), []).append(key)
            for namespace in pod.namespaces:
                label_sets = self._label_sets_by_namespace.setdefault(namespace, set())
                label_sets.add(frozenset(self._stable_labels(pod).items()))
        self._workload_cache: dict[_Identity, Workload] = {}

    def workload_of(self, pod: Pod) -> Workload:
        """Return the workload of a pod that does not use the host network."""
        identity = self._identify(pod)
        if identity not in self._workload_cache:
            pods = tuple(sorted(self._pods_by_identity[identity], key=str))
            self._workload_cache[identity] = Workload(pod.namespace, self._choose_selector(*identity), pods)
        return self._workload_cache[identity]

    def _identify(self, pod: Pod) -> _Identity:
        labels = self._stable_labels(pod)
        if compose_service_of(labels) is not None:
            labels = {key: labels[key] for key in (COMPOSE_PROJECT, COMPOSE_SERVICE)}
        return pod.namespace, frozenset(labels.items())

    def _choose_selector(self, namespace: str, own: _LabelSet) -> Selector:
        labels = dict(own)
        if compose_service_of(labels) is not None:
            return select_by_labels(labels)
        return _minimal_selector(labels, [dict(other) for other in self._label_sets_by_namespace[namespace] - {own}])

    def _stable_labels(self, pod: Pod) -> Labels:
        """Return the labels that identify a pod for as long as its workload exists."""
        return {
            key: value
            for key, value in pod.labels.items()
            if key not in self._unselectable_label_keys and _is_stable_label(key)
        }


def _is_stable_label(key: str) -> bool:
    return key not in CHANGING and not key.startswith(CHANGING_PREFIXES) and is_label_key(key)


def _minimal_selector(labels: Labels, others: Sequence[Labels]) -> Selector:
    """Return a short selector that matches `labels` but does not match any label set in `others`."""
    chosen: list[Requirement] = []
    present = [
        Requirement(key, Operator.IN, frozenset({labels[key]})) for key in sorted(labels, key=_label_preference_key)
    ]
    missing = sorted({key for other in others for key in other if key not in labels}, key=_label_preference_key)
    for requirement in (*present, *(Requirement(key, Operator.DOES_NOT_EXIST) for key in missing)):
        left = [other for other in others if matches_requirement(requirement, other)]
        if len(left) < len(others) or (not chosen and requirement.operator is Operator.IN):
            chosen.append(requirement)
            others = left
    return make_selector(chosen)


def _label_preference_key(key: str) -> tuple[int, str]:
    return PREFERRED.index(key) if key in PREFERRED else len(PREFERRED), key

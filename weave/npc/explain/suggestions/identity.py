"""Find the selector for the pods of a workload. No I/O.

`weave.api.monitoring.workloads` defines which containers are one workload. A selector uses as few labels as possible,
prefers well-known ones such as `app`, and ignores those that change with each version or replica.

A policy can only select by labels. If none distinguish a workload, the selector covers all pods with the same labels.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from weave.api.monitoring.workloads import identify_workload, select_workload_labels
from weave.model.containers.labels import (
    IDENTITY_LABELS,
    POD_NAME,
    POD_NAMESPACE,
    is_label_key,
    is_label_value,
    pod_key_of,
)
from weave.model.containers.policy_labels import POLICY_LABELS
from weave.npc.policy.model import ClusterSnapshot, Labels, NamespacedName, Operator, Pod, Requirement, Selector
from weave.npc.policy.parsing.fields import MAX_LABEL_VALUE_CHARACTERS
from weave.npc.policy.selectors import make_selector, matches_requirement, selector_matches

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


@dataclass(frozen=True, slots=True)
class Workload:
    """Pods of one namespace that policies should treat alike."""

    namespace: str
    selector: Selector
    """The selector matches these pods and no other pod in the namespace."""
    pods: tuple[NamespacedName, ...]
    """The pods, sorted."""
    names: tuple[str, ...] = ()
    """The workloads of these pods, as the web UI names them. There are several if no label distinguishes them."""
    is_exact: bool = False
    """The selector matches all pods of one workload, and labels identify that workload."""

    @property
    def has_label(self) -> bool:
        """Return whether the selector requires a label. Otherwise it also matches future pods without labels."""
        return any(requirement.operator is Operator.IN for requirement in self.selector.requirements)

    @property
    def display_name(self) -> str:
        """Return the workload's display name: the value of a label in its selector, or else its first pod's name.

        `IDENTITY_LABELS` determines which label is used.
        """
        named = {
            requirement.key: requirement
            for requirement in self.selector.requirements
            if requirement.operator is Operator.IN
        }
        return min(named[min(named, key=_label_preference_key)].values) if named else self.pods[0].name


class WorkloadIndex:
    """Finds the workload of a pod."""

    def __init__(self, cluster: ClusterSnapshot, workload_by_container: Mapping[str, str] = frozendict()) -> None:
        """`workload_by_container` comes from the router's report, which also has the DNS names of containers."""
        self._pods = {key: pod for key, pod in cluster.pods.items() if not pod.host_network}
        self._unselectable_label_keys = {
            key
            for pod in self._pods.values()
            for key, value in pod.labels.items()
            if not is_label_value(value, MAX_LABEL_VALUE_CHARACTERS)
        }
        """The label keys that have a value which is valid on a container but too long for a selector."""
        self._labels = {key: self._stable_labels(pod) for key, pod in self._pods.items()}
        self._label_sets = {key: frozenset(labels.items()) for key, labels in self._labels.items()}
        self._names = {
            key: workload_by_container.get(pod.container_id) or _name_workload(pod) for key, pod in self._pods.items()
        }
        self._keys_by_namespace: dict[str, list[NamespacedName]] = {}
        for key in sorted(self._pods, key=str):
            for namespace in self._pods[key].namespaces:
                self._keys_by_namespace.setdefault(namespace, []).append(key)
        self._workload_by_pod: dict[NamespacedName, Workload] = {}

    def workload_of(self, pod: Pod) -> Workload:
        """Return the workload of a pod that does not use the host network."""
        key = NamespacedName(pod.namespace, pod.name)
        if key not in self._workload_by_pod:
            workload = self._select_workload(key) or self._select_equal_labels(key)
            self._workload_by_pod |= dict.fromkeys(workload.pods, workload)
        return self._workload_by_pod[key]

    def _select_workload(self, key: NamespacedName) -> Workload | None:
        """Return the pod's workload; None if no selector matches exactly its pods."""
        members = [other for other in self._list_neighbours(key) if self._names[other] == self._names[key]]
        pod, others = self._pods[key], self._list_other_labels(key.namespace, members)
        own = [self._labels[member] for member in members]
        required = select_workload_labels(self._labels[key]) if pod.container_id else {}
        selector = _minimal_selector(own, others, required)
        if any(selector_matches(selector, labels) for labels in others):
            return None
        is_pod = not pod.container_id or pod_key_of(pod.labels) is not None
        has_label = any(requirement.operator is Operator.IN for requirement in selector.requirements)
        is_exact = has_label and (is_pod or bool(required))
        return Workload(key.namespace, selector, tuple(members), (self._names[key],), is_exact)

    def _select_equal_labels(self, key: NamespacedName) -> Workload:
        members = [other for other in self._list_neighbours(key) if self._labels[other] == self._labels[key]]
        selector = _minimal_selector([self._labels[key]], self._list_other_labels(key.namespace, members), {})
        return Workload(
            key.namespace, selector, tuple(members), tuple(sorted({*map(self._names.__getitem__, members)}))
        )

    def _list_neighbours(self, key: NamespacedName) -> list[NamespacedName]:
        return [other for other in self._keys_by_namespace[key.namespace] if other.namespace == key.namespace]

    def _list_other_labels(self, namespace: str, members: Collection[NamespacedName]) -> list[Labels]:
        others = set(self._keys_by_namespace[namespace]).difference(members)
        return [*map(dict, {self._label_sets[key] for key in others})]

    def _stable_labels(self, pod: Pod) -> Labels:
        """Return the labels that identify a pod for as long as its workload exists."""
        return {
            key: value
            for key, value in pod.labels.items()
            if key not in self._unselectable_label_keys and _is_stable_label(key)
        }


def _name_workload(pod: Pod) -> str:
    labels = {POD_NAMESPACE: pod.namespace, POD_NAME: pod.name} if not pod.container_id else {}
    return identify_workload(pod.container_id, [pod.name], {**pod.labels, **labels}).workload_name


def _is_stable_label(key: str) -> bool:
    return key not in CHANGING and not key.startswith(CHANGING_PREFIXES) and is_label_key(key)


def _minimal_selector(own: Sequence[Labels], others: Sequence[Labels], required: Labels) -> Selector:
    """Return a short selector that matches all label sets in `own`, and as few as possible in `others`.

    The selector has the `required` labels, and then needs no other label that its pods have.
    """
    common = {key: value for key, value in own[0].items() if all(labels.get(key) == value for labels in own)}
    candidates = {key: common[key] for key in required if key in common} or common
    present = [
        Requirement(key, Operator.IN, frozenset({candidates[key]}))
        for key in sorted(candidates, key=_label_preference_key)
    ]
    missing = sorted(set[str]().union(*others).difference(*own), key=_label_preference_key)
    chosen: list[Requirement] = []
    for requirement in (*present, *(Requirement(key, Operator.DOES_NOT_EXIST) for key in missing)):
        left = [other for other in others if matches_requirement(requirement, other)]
        is_first_label = not chosen and requirement.operator is Operator.IN
        if len(left) < len(others) or is_first_label or requirement.key in required:
            chosen.append(requirement)
            others = left
    return make_selector(chosen)


def _label_preference_key(key: str) -> tuple[int, str]:
    return IDENTITY_LABELS.index(key) if key in IDENTITY_LABELS else len(IDENTITY_LABELS), key

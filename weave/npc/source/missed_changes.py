"""Find the containers of another host whose traffic a missed change of the network's set may deny. No I/O."""

from collections.abc import Mapping
from dataclasses import replace

from weave.model.containers.labels import LABELS_UNKNOWN, Labels, namespaces_of
from weave.npc.policy.evaluation.groups import collect_references
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import Direction, NamespacedName, Pod
from weave.npc.policy.parsing.manifests import NAME_LABEL, Manifest, add_undeclared_namespaces, build_snapshot
from weave.npc.source.network_set import parse_if_valid
from weave.npc.source.store import PolicyStore


def select_affected_containers(
    network: PolicyStore, earlier: Mapping[str, str], containers: Mapping[str, Labels]
) -> dict[str, list[str]]:
    """Return, by direction, the containers that the set restricts, and that either version of a missed policy selects.

    `earlier` has the other host's manifest of each changed object; empty if that host lacks the object.
    """
    pods = [_build_pod(container, labels) for container, labels in containers.items()]
    cluster = add_undeclared_namespaces(
        replace(network.snapshot, pods={NamespacedName(pod.namespace, pod.name): pod for pod in pods})
    )
    has_missed_namespace = any(name.startswith("Namespace ") for name in earlier)
    new = [
        value
        for key, value in network.objects.items()
        if str(key) in earlier or (has_missed_namespace and _selects_namespace_labels(value))
    ]
    old = [parsed.value for name, text in earlier.items() if (parsed := parse_if_valid(name, text)) and parsed.value]
    current = PolicyIndex(cluster)
    versions = [PolicyIndex(replace_policies(cluster, build_snapshot(objects))) for objects in (old, new)]

    def is_affected(pod: Pod, direction: Direction) -> bool:
        is_selected = any(version.policies_by_origin(pod, direction) for version in versions)
        return LABELS_UNKNOWN in pod.labels or (is_selected and bool(current.policies_by_origin(pod, direction)))

    return {direction.value: [pod.name for pod in pods if is_affected(pod, direction)] for direction in Direction}


def _build_pod(container: str, labels: Labels) -> Pod:
    namespace, *others = namespaces_of(labels)
    return Pod(namespace, container, labels, (), is_also_in_default=bool(others))


def _selects_namespace_labels(manifest: Manifest) -> bool:
    return bool(collect_references([build_snapshot([manifest])]).namespace_label_keys - {NAME_LABEL})

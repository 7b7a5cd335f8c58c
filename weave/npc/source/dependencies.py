"""Find the invalid and the conflicting manifests that could weaken isolation. No I/O.

A policy always matters. A Namespace, Pod, Node or Service matters only if a policy depends on that kind of object, so
an error in an unrelated manifest blocks no traffic.
"""

from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, replace

from weave.npc.policy.groups import PolicyReferences, collect_references
from weave.npc.policy.manifests import NAME_LABEL, POLICIES, Manifest, build_snapshot
from weave.npc.policy.model import (
    SERVICE_ACCOUNT_LABEL,
    ClusterPolicy,
    ClusterSnapshot,
    Namespace,
    NetworkPolicy,
    Operator,
    Peer,
    PodPeer,
    PolicyRule,
    ServicePeer,
    TranslatedCiliumPolicy,
)
from weave.npc.source.files import FileContents, merge_file_contents
from weave.npc.source.store import ObjectKey, snapshot_entries

_POLICY_KINDS = frozenset(kind for _, kind in POLICIES)


@dataclass(frozen=True, slots=True)
class Definition:
    """One definition of an object in a file."""

    file: str
    key: ObjectKey
    value: Manifest


@dataclass(frozen=True, slots=True)
class Conflict:
    """Two different definitions with the same name."""

    first: Definition
    second: Definition

    @property
    def is_override(self) -> bool:
        """Return whether the second definition is a policy that replaces only the rules of the first definition."""
        subjects = _list_subjects(self.first.value)
        return self.first.key == self.second.key and bool(subjects) and subjects == _list_subjects(self.second.value)

    def __str__(self) -> str:
        first, second = self.first, self.second
        if first.key != second.key:
            return f"the names of {first.key} in {first.file} and {second.key} in {second.file} collide; rename one"
        if self.is_override:
            return f"{first.key} in {first.file} is overridden by a later definition in {second.file}"
        files = f"twice in {first.file}" if first.file == second.file else f"in {first.file} and in {second.file}"
        return f"{first.key} is defined {files}, with different contents; rename or remove one definition"


def find_conflicts(files: Mapping[str, FileContents]) -> list[Conflict]:
    """Return the definitions with the same name that differ in a way that can change a verdict, except overrides."""
    duplicates = [duplicate for duplicate in _find_duplicates(files) if not duplicate.is_override]
    if not duplicates:
        return []
    values = [definition.value for definition in _list_definitions(files)]
    references = collect_references([build_snapshot(values)])
    return [duplicate for duplicate in duplicates if _affects_verdicts(duplicate, references)]


def find_overrides(files: Mapping[str, FileContents]) -> list[Conflict]:
    """Return the policies that a later definition with the same name and subject replaces."""
    return [duplicate for duplicate in _find_duplicates(files) if duplicate.is_override]


def find_blocking_faults(files: Mapping[str, FileContents]) -> list[str]:
    """Return the errors of the files with an invalid object whose absence could allow traffic."""
    if not any(contents.invalid_kinds for contents in files.values()):
        return []
    cluster = build_snapshot([manifest.value for manifest in merge_file_contents(files).objects.values()])
    kinds = _referenced_kinds(collect_references([_without_fail_closed_peers(cluster)]))
    return [
        f"{name}: {fault}"
        for name, contents in files.items()
        if contents.invalid_kinds & kinds
        for fault in contents.faults.values()
    ]


def _list_definitions(files: Mapping[str, FileContents]) -> Iterator[Definition]:
    for name, contents in files.items():
        for key, manifest in (*contents.shadowed, *contents.objects.items()):
            yield Definition(name, key, manifest.value)


def _find_duplicates(files: Mapping[str, FileContents]) -> Iterator[Conflict]:
    """Yield the different definitions that share a key, or the name of a policy that they are translated to."""
    claims: dict[object, Definition] = {}
    for definition in _list_definitions(files):
        for slot in (definition.key, *(slot for slot, _ in snapshot_entries(definition.key, definition.value))):
            first = claims.setdefault(slot, definition)
            if first is not definition and first.value != definition.value:
                yield Conflict(first, definition)
                break


def _list_subjects(manifest: Manifest) -> list[object]:
    """Return the selectors and directions of the pods that a policy applies to; empty for any other manifest."""
    if isinstance(manifest, TranslatedCiliumPolicy):
        return [subject for policy in manifest.translated_policies for subject in _list_subjects(policy)]
    if isinstance(manifest, NetworkPolicy):
        return [(manifest.pod_selector, manifest.ingress is None, manifest.egress is None)]
    if isinstance(manifest, ClusterPolicy):
        return [(manifest.namespace_selector, manifest.pod_selector)]
    return []


def _affects_verdicts(duplicate: Conflict, references: PolicyReferences) -> bool:
    first, second = duplicate.first.value, duplicate.second.value
    if isinstance(first, Namespace) and isinstance(second, Namespace):
        return any(first.labels.get(key) != second.labels.get(key) for key in references.namespace_label_keys)
    return duplicate.first.key.kind in _POLICY_KINDS | _referenced_kinds(references)


def _referenced_kinds(references: PolicyReferences) -> Set[str]:
    """Return the kinds of manifests that the policies read. A container's own labels do not come from a manifest."""
    uses = {
        "Namespace": references.namespace_label_keys - {NAME_LABEL},
        "Pod": references.named_ports or SERVICE_ACCOUNT_LABEL in references.pod_label_keys,
        "Node": references.has_node_peers,
        "Service": references.services,
        "EndpointSlice": references.services,
    }
    return {kind for kind, is_used in uses.items() if is_used}


def _without_fail_closed_peers(cluster: ClusterSnapshot) -> ClusterSnapshot:
    """Remove the ports and peers of NetworkPolicies that allow less traffic if a manifest is missing."""
    policies = {
        key: replace(policy, ingress=_strip_rules(policy.ingress), egress=_strip_rules(policy.egress))
        for key, policy in cluster.policies.items()
    }
    return replace(cluster, policies=policies)


def _strip_rules(rules: tuple[PolicyRule, ...] | None) -> tuple[PolicyRule, ...]:
    return tuple(
        replace(rule, ports=None, peers=tuple(peer for peer in rule.peers or () if not _needs_manifest_to_match(peer)))
        for rule in rules or ()
    )


def _needs_manifest_to_match(peer: Peer) -> bool:
    if not isinstance(peer, PodPeer):
        return isinstance(peer, ServicePeer)
    return all(
        requirement.operator in (Operator.IN, Operator.EXISTS)
        for selector in (peer.namespace_selector, peer.pod_selector)
        if selector is not None
        for requirement in selector.requirements
    )

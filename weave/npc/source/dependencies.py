"""Find the invalid and the conflicting manifests that could weaken isolation. No I/O.

A policy always matters. A Namespace, Pod, Node or Service matters only if a policy depends on that kind of object, so
an error in an unrelated manifest blocks no traffic.
"""

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from weave.npc.policy.evaluation.groups import PolicyReferences, collect_references
from weave.npc.policy.model import (
    SERVICE_ACCOUNT_LABEL,
    ClusterPolicy,
    ClusterSnapshot,
    Direction,
    Namespace,
    NetworkPolicy,
    Operator,
    Peer,
    PodPeer,
    PolicyRule,
    ServicePeer,
    TierAction,
    TranslatedCiliumPolicy,
)
from weave.npc.policy.parsing.manifests import NAME_LABEL, POLICIES, Manifest, build_snapshot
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
        """Return whether the second definition is a policy that keeps the subject and the deny rules of the first."""
        first, second = self.first.value, self.second.value
        subjects = _list_subjects(first)
        if self.first.key != self.second.key or not subjects or subjects != _list_subjects(second):
            return False
        kept = _list_deny_rules(second)
        return all(rule in kept for rule in _list_deny_rules(first))

    def __str__(self) -> str:
        first, second = self.first, self.second
        if first.key != second.key:
            return f"the names of {first.key} in {first.file} and {second.key} in {second.file} collide; rename one"
        if self.is_override:
            return f"{first.key} in {first.file} is overridden by a later definition in {second.file}"
        files = f"twice in {first.file}" if first.file == second.file else f"in {first.file} and in {second.file}"
        return f"{first.key} is defined {files}, with different contents; rename or remove one definition"


@dataclass(frozen=True, slots=True)
class Duplicates:
    """The definitions with the same name that differ in a way that can change a verdict."""

    conflicts: Sequence[Conflict] = ()
    """The duplicates that make a file unusable."""
    overrides: Sequence[Conflict] = ()
    """The policies whose allow rules a later definition replaces."""


def find_duplicates(files: Mapping[str, FileContents]) -> Duplicates:
    """Return the conflicts and the overrides among the definitions in these files."""
    definitions = list(_list_definitions(files))
    conflicts: list[Conflict] = []
    overrides: list[Conflict] = []
    for duplicate in _pair_duplicates(definitions):
        (overrides if duplicate.is_override else conflicts).append(duplicate)
    if conflicts:
        references = collect_references([build_snapshot([definition.value for definition in definitions])])
        conflicts = [conflict for conflict in conflicts if _affects_verdicts(conflict, references)]
    return Duplicates(conflicts, overrides)


def find_blocking_faults(files: Mapping[str, FileContents]) -> list[str]:
    """Return the errors of the files with an invalid object whose absence could allow traffic."""
    if not any(contents.invalid_kinds for contents in files.values()):
        return []
    kinds = _required_kinds(files)
    return [
        f"{name}: {fault}"
        for name, contents in files.items()
        if contents.invalid_kinds & kinds
        for fault in contents.faults.values()
    ]


def find_required_files(files: Mapping[str, FileContents]) -> frozenset[str]:
    """Return the names of the files with a policy, or with another object whose absence could allow traffic."""
    kinds_by_file = {name: {key.kind for key in contents.objects} for name, contents in files.items()}
    required = set(_POLICY_KINDS)
    if any(kinds and kinds.isdisjoint(required) for kinds in kinds_by_file.values()):
        required.update(_required_kinds(files))
    return frozenset(name for name, kinds in kinds_by_file.items() if kinds & required)


def _required_kinds(files: Mapping[str, FileContents]) -> Set[str]:
    """Return the kinds of objects, other than policies, whose absence could allow traffic."""
    cluster = build_snapshot([manifest.value for manifest in merge_file_contents(files).objects.values()])
    return _referenced_kinds(collect_references([_without_fail_closed_peers(cluster)]))


def _list_definitions(files: Mapping[str, FileContents]) -> Iterator[Definition]:
    for name, contents in files.items():
        for key, manifest in (*contents.shadowed, *contents.objects.items()):
            yield Definition(name, key, manifest.value)


def _pair_duplicates(definitions: Sequence[Definition]) -> Iterator[Conflict]:
    """Pair each definition with a different predecessor that has its key, or the name of a translated policy."""
    latest: dict[object, Definition] = {}
    for definition in definitions:
        slots = (definition.key, *(slot for slot, _ in snapshot_entries(definition.key, definition.value)))
        for slot in slots:
            if slot in latest and latest[slot].value != definition.value:
                yield Conflict(latest[slot], definition)
                break
        latest |= dict.fromkeys(slots, definition)


def _list_subjects(manifest: Manifest) -> list[object]:
    """Return the selectors and directions of the pods that a policy applies to; empty for any other manifest."""
    if isinstance(manifest, TranslatedCiliumPolicy):
        return [subject for policy in manifest.translated_policies for subject in _list_subjects(policy)]
    if isinstance(manifest, NetworkPolicy):
        return [(manifest.pod_selector, manifest.ingress is None, manifest.egress is None)]
    if isinstance(manifest, ClusterPolicy):
        return [(manifest.namespace_selector, manifest.pod_selector)]
    return []


def _list_deny_rules(manifest: Manifest) -> list[object]:
    """Return the tier, direction, peers and ports of each deny rule of a policy."""
    if isinstance(manifest, TranslatedCiliumPolicy):
        return [rule for policy in manifest.translated_policies for rule in _list_deny_rules(policy)]
    if not isinstance(manifest, ClusterPolicy):
        return []
    return [
        (manifest.tier, direction, rule.peers, rule.ports)
        for direction, rules in ((Direction.INGRESS, manifest.ingress), (Direction.EGRESS, manifest.egress))
        for rule in rules
        if rule.action is TierAction.DENY
    ]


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

"""The interface of a policy source, and the store that accumulates its changes.

A source reports added, changed and removed objects, the end of its initial sync, and its own health. Nothing is
enforced before the sync, because a partial set of policies could allow traffic that the full set denies. If a source
fails later, its last reported objects stay valid.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Protocol, assert_never

from weave.npc.policy.model import ClusterPolicy, ClusterSnapshot, NamespacedName, NetworkPolicy, TranslatedCiliumPolicy
from weave.npc.policy.parsing.cilium import CILIUM_KIND, CLUSTERWIDE_KIND
from weave.npc.policy.parsing.fields import Fields, ManifestError, expect_object, quote
from weave.npc.policy.parsing.manifests import POLICIES, READERS, Manifest, parse_manifest
from weave.npc.policy.parsing.objects import namespace_of, parse_object_metadata

type Object = Mapping[str, object]


@dataclass(frozen=True, slots=True)
class ObjectKey:
    """The kind, namespace and name that identify an object in a cluster."""

    kind: str
    namespace: str
    """Empty for a cluster-scoped object."""
    name: str

    def __str__(self) -> str:
        attribute = f"{self.namespace}/" if self.namespace else ""
        return f"{self.kind} {attribute}{self.name}"


@dataclass(frozen=True, slots=True)
class ObjectChanged:
    """An object was added or changed."""

    key: ObjectKey
    raw_manifest: Object
    value: Manifest | None
    """None if the object is invalid."""
    error: str = ""


@dataclass(frozen=True, slots=True)
class ObjectRemoved:
    """An object was removed."""

    key: ObjectKey


@dataclass(frozen=True, slots=True)
class SourceSynced:
    """The policy source has reported all objects that existed at its start."""


@dataclass(frozen=True, slots=True)
class SourceHealth:
    """The health of the policy source, which the source reports whenever the health changes."""

    is_healthy: bool
    message: str
    parse_errors: Sequence[tuple[ObjectKey, str]] = ()
    """The files and objects that cannot be parsed, with the reasons."""
    can_list_services: bool = True
    """False if the source cannot list services or their endpoints."""
    denial: str = field(default="", kw_only=True)
    """The error with which the API server denies a watch. The source then misses changes that pods depend on."""
    held_removals: Sequence[ObjectKey] = ()
    """The objects that are still enforced, although no policy file defines them."""
    skipped_paths: Sequence[str] = ()
    """A message for each unreadable subdirectory, and each file that is empty or being written."""
    overridden_policies: Sequence[str] = ()
    """A message for each policy that a later definition with the same name replaces."""
    conflicting_files: Sequence[str] = ()
    """A message for each object whose different definitions have caused the rejection of a file."""


type SourceChange = ObjectChanged | ObjectRemoved | SourceSynced | SourceHealth
type Deliver = Callable[[Sequence[SourceChange]], None]


class PolicySource(Protocol):
    """The interface of a policy source, which reports policies and the objects that they refer to."""

    @property
    def directory(self) -> Path | None:
        """Return the directory of the policies, or None if they do not come from files."""

    async def run(self, deliver: Deliver) -> None:
        """Report all objects, then every change. Never return, and retry transient errors instead of raising."""

    def reload_files(self, paths: Sequence[str]) -> Sequence[SourceChange]:
        """Return the changes of these policy files without a debounce. The paths are absolute and resolved."""


_CLUSTER_WIDE = ("Namespace", "Node", CLUSTERWIDE_KIND)
NAMESPACED = frozenset(
    kind
    for version, kind in READERS
    if kind not in _CLUSTER_WIDE and not version.startswith("policy.networking.k8s.io/")
)


def parse_changed_object(identity: ObjectKey, original: Object) -> ObjectChanged:
    """Parse a manifest into an `ObjectChanged`; if the manifest is invalid, the result carries the error."""
    try:
        return ObjectChanged(identity, original, parse_manifest(original))
    except ManifestError as exc:
        return ObjectChanged(identity, original, None, str(exc))


def read_object_key(manifest: Fields) -> ObjectKey:
    """Return the identity of an object; raise `ManifestError` if its kind, name or namespace is invalid."""
    kind = manifest.get("kind")
    if not isinstance(kind, str) or not kind:
        raise ManifestError("kind is missing")
    metadata = expect_object(manifest.get("metadata"), "metadata")
    namespace = namespace_of(metadata) if kind in NAMESPACED else ""
    is_policy = any(kind == known for _, known in POLICIES)
    name = metadata.get("name") if is_policy or kind not in NAMESPACED else parse_object_metadata(manifest)[1]
    if name is None or name == "":
        raise ManifestError(f"metadata.name is missing; give the {kind} a name")
    if not isinstance(name, str):
        raise ManifestError(f"metadata.name should be a string, not {quote(name)}; put it in quotes")
    return ObjectKey(kind, namespace, name)


@dataclass(slots=True)
class PolicyStore:
    """The objects that a source has reported so far."""

    is_synced: bool = False
    source_health: SourceHealth = SourceHealth(is_healthy=True, message="nothing was reported yet")
    objects: dict[ObjectKey, Manifest] = field(default_factory=dict)
    raw_manifests: dict[ObjectKey, Object] = field(default_factory=dict)
    """The original manifests of the policies. Those of pods are not kept, to save memory."""
    invalid_objects: dict[ObjectKey, str] = field(default_factory=dict)
    """The invalid objects, with their errors."""
    _snapshot: ClusterSnapshot = field(default_factory=ClusterSnapshot)
    _pending_changes: dict[ObjectKey, Manifest | None] = field(default_factory=dict)
    """The objects that changed since `_snapshot` was built, with their values in `_snapshot`."""

    def apply(self, changes: Sequence[SourceChange]) -> bool:
        """Apply the source's changes to the stored objects; return whether the ruleset must be recompiled."""
        matters = False
        for change in changes:
            match change:
                case ObjectChanged():
                    matters = self._apply_change(change) or matters
                case ObjectRemoved(identity):
                    self.invalid_objects.pop(identity, None)
                    matters = self._remove_object(identity) or matters
                case SourceSynced():
                    matters = matters or not self.is_synced
                    self.is_synced = True
                case SourceHealth():
                    matters = matters or change.can_list_services != self.source_health.can_list_services
                    self.source_health = change
                case never:
                    assert_never(never)
        return matters

    @property
    def snapshot(self) -> ClusterSnapshot:
        """Return all objects as one `ClusterSnapshot`, reusing the Python objects of the unchanged parts."""
        if self._pending_changes:
            self._snapshot = self._apply_pending_changes()
            self._pending_changes.clear()
        return self._snapshot

    def problems(self) -> Iterator[tuple[ObjectKey, str]]:
        """Yield the errors of all objects and files."""
        yield from self.source_health.parse_errors
        for identity in self.source_health.held_removals:
            yield identity, "its removal is held back until the policy directory is unchanged and has no rejected file"
        yield from self.policy_problems()
        yield from self.invalid_objects.items()

    def policy_problems(self) -> Iterator[tuple[ObjectKey, str]]:
        """Yield the errors in the policies that are in force."""
        for identity, value in self.objects.items():
            if isinstance(value, _POLICY):
                for problem in value.problems:
                    yield identity, problem

    def _apply_change(self, change: ObjectChanged) -> bool:
        identity = change.key
        value = change.value
        if value is None:
            self.invalid_objects[identity] = change.error
            return self._remove_object(identity)
        self.invalid_objects.pop(identity, None)
        if self.objects.get(identity) == value:
            return False
        self._pending_changes.setdefault(identity, self.objects.get(identity))
        self.objects[identity] = value
        if isinstance(value, _POLICY):
            self.raw_manifests[identity] = change.raw_manifest
        return True

    def _remove_object(self, identity: ObjectKey) -> bool:
        self.raw_manifests.pop(identity, None)
        value = self.objects.pop(identity, None)
        if value is None:
            return False
        self._pending_changes.setdefault(identity, value)
        return True

    def _apply_pending_changes(self) -> ClusterSnapshot:
        """Return the previous cluster with the pending changes applied; unchanged parts keep their identity."""
        old = self._snapshot
        parts: dict[str, Any] = {}
        for identity, former in self._pending_changes.items():
            desired = dict(snapshot_entries(identity, self.objects.get(identity)))
            for attribute, key in {**dict(snapshot_entries(identity, former)), **desired}:
                if attribute not in parts:
                    parts[attribute] = dict(getattr(old, attribute))
                part = parts[attribute]
                if (attribute, key) in desired:
                    part[key] = desired[attribute, key]
                else:
                    part.pop(key, None)
        return replace(old, **parts)


_POLICY = (NetworkPolicy, ClusterPolicy, TranslatedCiliumPolicy)
_PLACES = {
    "Pod": "pods",
    "Namespace": "namespaces",
    "Node": "nodes",
    "NetworkPolicy": "policies",
    "ClusterNetworkPolicy": "cluster_policies",
    "AdminNetworkPolicy": "cluster_policies",
    "BaselineAdminNetworkPolicy": "cluster_policies",
    "Service": "services",
    "EndpointSlice": "endpoint_slices",
}
"""The `ClusterSnapshot` field for each kind. Workloads have none, because the controller sees the real pods."""


def snapshot_entries(
    identity: ObjectKey, value: Manifest | None
) -> Iterator[tuple[tuple[str, NamespacedName | str], object]]:
    """Yield ((name of a `ClusterSnapshot` attribute, dict key), value) for each entry that a parsed manifest adds."""
    if identity.kind in (CILIUM_KIND, CLUSTERWIDE_KIND):
        for policy in value.translated_policies if isinstance(value, TranslatedCiliumPolicy) else (value,):
            if isinstance(policy, ClusterPolicy):
                yield ("cluster_policies", policy.name), policy
            elif isinstance(policy, NetworkPolicy):
                yield ("policies", NamespacedName(policy.namespace, policy.name)), policy
    elif identity.kind in _PLACES and value is not None:
        yield (_PLACES[identity.kind], _snapshot_key(identity)), value


def _snapshot_key(identity: ObjectKey) -> NamespacedName | str:
    if identity.namespace:
        return NamespacedName(identity.namespace, identity.name)
    has_kind = identity.kind in ("AdminNetworkPolicy", "BaselineAdminNetworkPolicy")
    return f"{identity.kind}/{identity.name}" if has_kind else identity.name

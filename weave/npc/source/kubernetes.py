"""Read policies and pods from the Kubernetes API server.

Each kind has its own watch, and the source is synced once all watches are. A kind that is not installed counts as
empty. While the API server is unreachable, the last known objects stay valid. So they do while it denies a watch, but
the controller is then not ready. Errors in a policy are reported as events on the policy.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

import trio

from weave.kube import reflector, resource
from weave.kube.client import KubeClient, open_client
from weave.kube.config import ApiConfig
from weave.kube.events import EventRecorder, KubeEvent
from weave.kube.resource import ApiResource
from weave.kube.watch import list_and_watch
from weave.npc.policy.model import ClusterPolicy, NetworkPolicy, TranslatedCiliumPolicy
from weave.npc.source.store import (
    Deliver,
    ObjectChanged,
    ObjectKey,
    ObjectRemoved,
    SourceChange,
    SourceHealth,
    SourceSynced,
    parse_changed_object,
)

USER_AGENT = "weave-npc"
SERVICE_KINDS = (resource.SERVICES, resource.ENDPOINT_SLICES)
"""The kinds that only `toServices` rules need."""
KINDS = (
    resource.NAMESPACES,
    resource.NODES,
    resource.NETWORK_POLICIES,
    resource.CLUSTER_NETWORK_POLICIES,
    *resource.CILIUM_POLICIES,
    *SERVICE_KINDS,
    resource.PODS,
)
POLICIES = frozenset(
    {
        resource.NETWORK_POLICIES.kind,
        resource.CLUSTER_NETWORK_POLICIES.kind,
        *(kind.kind for kind in resource.CILIUM_POLICIES),
    }
)
REASON = "PolicyNotUnderstood"
OPTIONAL = frozenset({*resource.CILIUM_POLICIES, *SERVICE_KINDS})
"""The kinds whose absence from the API server is not reported."""
MAY_BE_ABSENT = frozenset({resource.CLUSTER_NETWORK_POLICIES, *OPTIONAL})
SELECTIONS = {
    resource.ENDPOINT_SLICES: {
        "labelSelector": "endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io"
    }
}
"""Skips the slices of services with a selector. These slices change with every pod, and policies do not need them."""


@dataclass(slots=True)
class WatchHealthTracker:
    """Tracks the watches of all resource kinds, to report when all are synced and whether all are healthy."""

    unsynced_kinds: set[str]
    """The kinds that are not synced yet."""
    errors: dict[str, str] = field(default_factory=dict)
    denials: dict[str, str] = field(default_factory=dict)
    """The error of each kind whose watch the API server denies."""
    missing_kind_messages: dict[str, str] = field(default_factory=dict)
    """A status message for each kind that is not installed."""
    forbidden_or_missing_kinds: set[ApiResource] = field(default_factory=set)
    """The kinds that are forbidden or not installed."""

    def to_source_changes(self, kind: ApiResource, changes: Sequence[reflector.Change]) -> list[SourceChange]:
        """Convert the watch events of one resource kind to the `SourceChange` values that the policy store applies."""
        return [translated for change in changes for translated in self._translate_watch_event(kind, change)]

    def _translate_watch_event(self, kind: ApiResource, change: reflector.Change) -> list[SourceChange]:
        match change:
            case reflector.ObjectUpserted(key, value):
                manifest = {"apiVersion": f"{kind.group}/{kind.version}".lstrip("/"), "kind": kind.kind, **value}
                return [parse_changed_object(_to_object_key(kind, key), manifest)]
            case reflector.ObjectDeleted(key):
                return [ObjectRemoved(_to_object_key(kind, key))]
            case reflector.InitialListDone():
                was_missing = kind.plural in self.unsynced_kinds
                self.unsynced_kinds.discard(kind.plural)
                return [SourceSynced()] if was_missing and not self.unsynced_kinds else []
            case reflector.WatchHealth():
                _set_or_clear_kind_message(
                    self.errors, kind, f"{kind.plural}: {change.message}", applies=not change.is_healthy
                )
                _set_or_clear_kind_message(self.denials, kind, change.message, applies=change.is_denied)
                _set_or_clear_kind_message(
                    self.missing_kind_messages,
                    kind,
                    change.message,
                    applies=change.is_kind_absent and kind not in OPTIONAL,
                )
                if change.is_forbidden or change.is_kind_absent:
                    self.forbidden_or_missing_kinds.add(kind)
                elif change.is_healthy:
                    self.forbidden_or_missing_kinds.discard(kind)
                return [self._source_health()]

    def _source_health(self) -> SourceHealth:
        messages = [self.errors[kind] for kind in sorted(self.errors)] or [
            "watching the API server",
            *self.missing_kind_messages.values(),
        ]
        return SourceHealth(
            not self.errors,
            "; ".join(messages),
            can_list_services=self.forbidden_or_missing_kinds.isdisjoint(SERVICE_KINDS),
            denial=min(self.denials.values(), default=""),
        )


def _set_or_clear_kind_message(notes: dict[str, str], kind: ApiResource, message: str, *, applies: bool) -> None:
    notes.pop(kind.plural, None)
    if applies:
        notes[kind.plural] = message


@dataclass(frozen=True, slots=True)
class KubernetesPolicySource:
    """The policy source that watches the API server."""

    config: ApiConfig
    node: str
    """The node name that appears as the source of events."""
    directory: None = None

    def reload_files(self, paths: Sequence[str]) -> Sequence[SourceChange]:  # noqa: ARG002
        """Return no changes, because this source reads no files."""
        return ()

    async def run(self, deliver: Deliver) -> None:
        """Watch every resource kind that policies depend on, and pass the changes to `deliver`; never returns."""
        progress = WatchHealthTracker({kind.plural for kind in KINDS})
        async with open_client(self.config, USER_AGENT) as client, trio.open_nursery() as nursery:
            poster = EventRecorder(client, USER_AGENT, self.node)
            nursery.start_soon(poster.run)

            def forward(changes: Sequence[SourceChange]) -> None:
                deliver(changes)
                emit_policy_error_events(changes, poster.enqueue)

            for kind in KINDS:
                nursery.start_soon(_watch_kind, client, kind, _make_change_forwarder(kind, progress, forward))


def emit_policy_error_events(changes: Sequence[SourceChange], report: Callable[[KubeEvent], object]) -> None:
    """Create an event for each new or changed policy that has errors."""
    for change in changes:
        if isinstance(change, ObjectChanged) and change.key.kind in POLICIES:
            value = change.value
            problems = (
                value.problems if isinstance(value, NetworkPolicy | ClusterPolicy | TranslatedCiliumPolicy) else ()
            )
            message = " ".join(problems) or change.error
            if message:
                report(KubeEvent(change.raw_manifest, REASON, message))


async def _watch_kind(
    client: KubeClient, kind: ApiResource, forward: Callable[[Sequence[reflector.Change]], Awaitable[None]]
) -> None:
    await list_and_watch(client, kind, forward, may_be_absent=kind in MAY_BE_ABSENT, selection=SELECTIONS.get(kind))


def _make_change_forwarder(
    kind: ApiResource, progress: WatchHealthTracker, deliver: Deliver
) -> Callable[[Sequence[reflector.Change]], Awaitable[None]]:
    async def forward(changes: Sequence[reflector.Change]) -> None:
        translated = progress.to_source_changes(kind, changes)
        if translated:
            deliver(translated)
        await trio.lowlevel.checkpoint()  # parsing a page of pods is slow, so yield to other tasks

    return forward


def _to_object_key(kind: ApiResource, key: str) -> ObjectKey:
    namespace, _, name = key.rpartition("/")
    return ObjectKey(kind.kind, namespace, name)

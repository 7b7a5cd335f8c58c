"""Advertise the summary of this host's replica, and read the summaries of the other hosts.

If each of N hosts confirmed a change in its peer record, the mesh would carry N² records. So the applying host asks for
the confirmations before it gossips the set, and publishes one list of them:

    applying host ──request──► host: withholds its next summary, for at most `LIST_TIMEOUT_S`
                  ◄─response── the ID of its advertised summary, and the set that it enforces
                  ──list─────► all hosts: the list supersedes the summaries with these IDs

A host's next summary has a new ID, so a list never hides a wipe, a join or a restart. A host advertises its own summary
if it was not asked, or if no list names it. It also does so at each change of peers or connections, because the list
may be lost with its publisher, and a new neighbour may not have the list yet.
"""

import secrets
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

import trio

from weave.features.policy.policy_set import gossip
from weave.features.policy.policy_set.gossip import CONFIRMATIONS_FEATURE, FEATURE, Confirmations, ReplicaSummary
from weave.features.policy.policy_set.sync import apply_confirmations, can_be_listed
from weave.mesh.service import MeshService
from weave.mesh.views import PeerView
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler

ADVERTISE_DELAY_S = 1.0
"""The delay of a new summary. All hosts republish their peer records, which must not slow down the change itself."""
COLLECT_TIMEOUT_S = 2.0
"""How long the applying host waits for slow hosts, before it publishes the list without them."""
LIST_TIMEOUT_S = COLLECT_TIMEOUT_S + 1.0
"""How long a host withholds its summary for a list of confirmations."""
_ID_BITS = 63


class SummaryExchange:
    """Owns the policy status in this host's peer record."""

    def __init__(self, mesh: MeshService, local_peer: PeerName, local_summary: Callable[[], ReplicaSummary]) -> None:
        self.advertiser = Reconciler(
            "policy-summary", self._reconcile, impact="the policy set is not advertised", debounce_s=ADVERTISE_DELAY_S
        )
        self._mesh = mesh
        self._local_peer = local_peer
        self._read_local_summary = local_summary
        self._advertised = local_summary()
        self._awaited: tuple[int, float] | None = None
        """The version of the list that this host expects, and its deadline."""
        self._published_list = Confirmations(0, b"", frozenset())
        self._has_left = False
        self._peers: list[PeerView] = []
        """The records from which `_summaries` and `_lists` were read."""
        self._summaries: dict[PeerName, ReplicaSummary] = {}
        self._lists: list[Confirmations] = []

    def start(self) -> None:
        """Put the summary into the first peer record. Call this before the mesh starts."""
        self._advertised = _with_new_id(self._read_local_summary())
        self._mesh.core.add_features({FEATURE: self._advertised.encode()})
        self._mesh.on_peers_changed.subscribe(self.advertise_now, self._republish_lost_confirmations)
        self._mesh.on_connections_changed.subscribe(self.advertise_now)
        self._mesh.on_policy_status_changed.subscribe(self._on_policy_status_changed)

    async def leave(self) -> None:
        """Publish nothing more, because that would restore the peer record that `weave reset` withdraws."""
        self._has_left = True

    def by_peer(self) -> Mapping[PeerName, ReplicaSummary]:
        """Return the summaries of all known hosts that have a replica, with their listed confirmations."""
        self._read_peer_records()
        return self._summaries

    def advertise_now(self) -> None:
        """Stop relying on a list, and put a changed summary into the peer record."""
        self.stop_waiting()
        summary = self._read_local_summary()
        # A VM that was reverted to a snapshot with its memory has an ID under which it has confirmed a later set.
        is_behind = any(other.version > summary.version for other in self.by_peer().values())
        if (summary != self._advertised or is_behind) and not self._has_left:
            self._advertised = _with_new_id(summary)
            self._mesh.set_feature(FEATURE, self._advertised.encode())

    def stop_waiting(self) -> None:
        """Let this host's next summary go into its peer record."""
        self._awaited = None

    def list_hosts_to_collect(self) -> list[PeerName]:
        """Return the hosts whose next confirmation a list can carry."""
        return [peer for peer, summary in self.by_peer().items() if can_be_listed(summary) and summary.is_enforced]

    def expect_list(self, version: int) -> None:
        """Withhold the next summary, because a host collects the confirmations of a version that has not arrived."""
        if self.list_deadline() is None and self._local_peer in self.list_hosts_to_collect():
            self._awaited = version, trio.current_time() + LIST_TIMEOUT_S

    def list_deadline(self) -> float | None:
        """Return until when this host waits for a list; None if it does not wait."""
        if self._awaited is None:
            return None
        version, deadline = self._awaited
        is_waiting = trio.current_time() < deadline and self._listed_summary().version < version
        return deadline if is_waiting else None

    def confirm(self) -> Confirmations | None:
        """Return this host's entry for the list that it waits for; None if its peer record confirms the set."""
        if self.list_deadline() is None:
            return None
        summary = self._read_local_summary()
        if not (can_be_listed(summary) and summary.is_enforced):
            self.advertise_now()
            return None
        return _confirmation_of(replace(summary, summary_id=self._advertised.summary_id))

    def publish_list(self, version: int, digest: bytes, responses: Collection[Confirmations]) -> None:
        """Gossip the confirmations of one set, together with the earlier confirmations of that set."""
        published = self._published_list
        if self._has_left or version < published.version:
            return
        ids = {summary_id for entry in (published, *responses) if entry.digest == digest for summary_id in entry.ids}
        updated = Confirmations(version, digest, frozenset(ids))
        if 0 < len(ids) <= gossip.MAX_CONFIRMATIONS and updated != published:
            self._published_list = updated
            self._mesh.set_feature(CONFIRMATIONS_FEATURE, updated.encode())

    def _republish_lost_confirmations(self) -> None:
        """List the hosts whose list has gone before they could advertise. A restarted router would hold them."""
        local, summaries = self._read_local_summary(), self.by_peer()
        lost = [
            _confirmation_of(summaries[peer.name])
            for peer in self._peers
            if (advertised := gossip.decode_summary(peer.features.get(FEATURE))) is not None
            and apply_confirmations(advertised, self._lists) != summaries[peer.name]
        ]
        self.publish_list(local.version, local.digest, lost)

    def _listed_summary(self) -> ReplicaSummary:
        """Return this host's summary by the lists that are gossiped now."""
        self._read_peer_records()
        return apply_confirmations(self._advertised, self._lists)

    def _read_peer_records(self) -> None:
        if (peers := self._mesh.core.peers()) == self._peers:
            return
        lists = (gossip.decode_confirmations(peer.features.get(CONFIRMATIONS_FEATURE)) for peer in peers)
        self._peers, self._lists = peers, [confirmations for confirmations in lists if confirmations is not None]
        previous, self._summaries = self._summaries, {}
        for peer in peers:
            if (summary := gossip.decode_summary(peer.features.get(FEATURE))) is None:
                continue
            known = previous.get(peer.name)
            if known is not None and known.summary_id == summary.summary_id:
                summary = known  # a confirmation outlasts its list, which an unreachable host cannot replace
            self._summaries[peer.name] = apply_confirmations(summary, self._lists)

    def _on_policy_status_changed(self) -> None:
        if self._awaited is not None or self._listed_summary() != self._advertised:
            self.advertiser.trigger_at(trio.current_time())

    async def _reconcile(self) -> None:
        summary = self._read_local_summary()
        deadline = self.list_deadline()
        if deadline is not None and can_be_listed(summary):
            self.advertiser.trigger_at(deadline)
        elif self._awaited is None or summary != self._listed_summary():
            self.advertise_now()


def _confirmation_of(summary: ReplicaSummary) -> Confirmations:
    return Confirmations(summary.version, summary.digest, frozenset({summary.summary_id}))


def _with_new_id(summary: ReplicaSummary) -> ReplicaSummary:
    return replace(summary, summary_id=secrets.randbits(_ID_BITS))

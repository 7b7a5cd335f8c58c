"""Own this host's replica of the policy set: edit it, store it, gossip it, and merge the sets of other hosts.

A peer's set is merged only when all its chunks have arrived, so no host ever has a part of a change.
"""

import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.errors import FeatureDisabled, RouterNotReady
from weave.api.policy_set import LOCAL_PREFIX, ReplacementDecision
from weave.api.text.formatting import abbreviate_list
from weave.controllers.component import Component, Stage
from weave.controllers.lww import PerPeerMap
from weave.controllers.replicated import GossipTable
from weave.controllers.synced import InitialGossipSync
from weave.errors import LocalError
from weave.features.policy.policy_set import gossip, local_policies
from weave.features.policy.policy_set.gossip import CHUNKS, FEATURE, Chunk, ReplicaSummary
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change, increment_version, merge
from weave.features.policy.policy_set.storage import Replica, ReplicaStorage, encode_local_policies
from weave.features.policy.policy_set.summaries import SummaryExchange
from weave.features.policy.policy_set.sync import (
    JoinState,
    Summaries,
    has_nothing_to_adopt,
    knows_latest_version,
    should_publish,
)
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.effects import LocalEvent, NetworkJoined
from weave.mesh.service import MeshService
from weave.mesh.views import PeerView
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler
from weave.ticks import next_tick
from weave.wire import WireError

log = logging.getLogger("weave.policy")

JOIN_TIMEOUT_S = 8.0
"""How long an attachment waits for the set, before it is refused."""
JOIN_POLL_S = 0.05
MAX_LISTED = 3


class PolicySetController:
    """Keeps this host's replica equal to the replicas of all reachable hosts."""

    def __init__(
        self,
        mesh: MeshService,
        local_peer: PeerName,
        author: Author,
        storage: ReplicaStorage,
        synced: InitialGossipSync,
        ring_owners: Callable[[], Set[PeerName]],
        *,
        expects_peers: bool,
        has_lost_state: bool,
        creates_ring_alone: bool,
        is_kubernetes_node: bool,
    ) -> None:
        self.on_changed = Hook[[]]()
        self.on_edited = Hook[[]]()
        """Called after a change that was made on this host, before the set is gossiped."""
        self.on_enforcement_changed = Hook[[]]()
        self.enforced_version = 0
        """The version whose rules `weave-npc` has loaded."""
        self._replica = Replica(PolicySet(), is_complete=True)
        self._mesh = mesh
        self._local_peer = local_peer
        self._author = author
        self._storage = storage
        self._initial_sync = synced
        self._list_ring_owners = ring_owners
        self._expects_peers = expects_peers
        self._has_lost_state = has_lost_state
        self._creates_ring_alone = creates_ring_alone
        self._is_kubernetes_node = is_kubernetes_node
        self._chunks = PerPeerMap[int, Chunk]()
        self._table = GossipTable(mesh, local_peer, CHUNKS, self._chunks, self._on_chunks_changed)
        self._merged_digests: dict[PeerName, bytes] = {}
        self._published_digest = b""
        self._earlier_manifests: dict[str, str] = {}
        """The manifests before the last edits of other hosts, by which a rollback is recognised."""
        self._invalid_set_count = 0
        self._highest_advertised_version = 0
        self.is_wiped = False
        self.summaries = SummaryExchange(mesh, local_peer, lambda: self._summary)
        self._has_refused_container = False
        self._storage_lock = trio.Lock()
        self._gossiper = Reconciler("policy-gossip", self._exchange_sets, impact="the policy set is not gossiped")
        self._persister = Reconciler("policy-store", self.save, impact="the policy set is not stored")
        self._advertiser = self.summaries.advertiser
        mesh.on_policy_status_changed.subscribe(self._gossiper.trigger)

    @property
    def component(self) -> Component:
        """Return the controller's tasks. The replica is loaded first, so that the first peer record is accurate."""
        if self._is_kubernetes_node:
            return Component(name="policy set", capabilities={FEATURE: False})
        return Component(
            name="policy set",
            stage=Stage.BEFORE_CONTAINERS,
            parts=(Component(name="stored policy set", stage=Stage.BEFORE_MESH, restore_state=self._load),),
            tasks=(self._gossiper.run, self._persister.run, self._advertiser.run, self._follow_initial_sync),
            on_reset=self.summaries.leave,
            gossip_handlers={CHUNKS.channel: self._table.receive},
            on_peers_changed=lambda _reachable: self._gossiper.trigger(),
            warnings=self._warnings,
            rejected_message_counts=self._count_rejections,
        )

    @property
    def policies(self) -> PolicySet:
        """Return this host's replica."""
        return self._replica.policies

    @property
    def is_complete(self) -> bool:
        """Return whether this host has received the set since it joined, or since it lost its state."""
        return self._replica.is_complete

    @property
    def shared_policies(self) -> PolicySet:
        """Return the set that other hosts see. It is empty during a join, so that the network sends its set."""
        return PolicySet() if self.local.is_joining else self.policies

    @property
    def is_enforced(self) -> bool:
        """Return whether `weave-npc` has loaded the rules of the replica."""
        return self.enforced_version >= self.policies.version

    @property
    def local(self) -> local_policies.LocalPolicies:
        """Return the policies that only this host has."""
        return self._replica.local

    @property
    def is_empty(self) -> bool:
        """Return whether this host has neither an object of the set nor a local policy."""
        return self.policies.is_empty and not self.local.manifests

    def manifests(self) -> Mapping[str, str]:
        """Return the objects that are in force, by name. The names of local policies have `LOCAL_PREFIX`."""
        return self.policies.manifests() | {LOCAL_PREFIX + name: text for name, text in self.local.manifests.items()}

    def describe_local_policies(self) -> str:
        """Return the names of the local policies as commands accept them; empty if there is none."""
        names = sorted(LOCAL_PREFIX + name.partition(" ")[2] for name in self.local.manifests)
        return abbreviate_list(names, MAX_LISTED)

    def resolve_replaced(self, decision: ReplacementDecision) -> None:
        """Keep or drop the policies that other hosts have replaced."""
        self._set_local(local_policies.resolve_replaced(self.local, decision.kept, decision.deferred))

    def advertise_wipe(self, *, is_wiped: bool) -> None:
        """Report to the other hosts whether `weave-npc --wipe` keeps this host from enforcing its policies."""
        if is_wiped != self.is_wiped:
            self.is_wiped = is_wiped
            self._advertiser.trigger()
            self.on_enforcement_changed()

    def record_enforced_version(self, version: int) -> None:
        """Confirm the enforcement at once, or the other hosts would hold connections if this router stopped now."""
        self.enforced_version = version
        self._advertiser.trigger_at(trio.current_time())
        self.on_enforcement_changed()

    def list_wiped_hosts(self) -> list[str]:
        """Return the nicknames of the reachable hosts, including this host, that advertise a wipe."""
        wiped = {peer for peer, summary in self._peer_summaries().items() if summary and summary.is_wiped}
        remote = [peer.nickname for peer in self._reachable_peers() if peer.name in wiped]
        return sorted([*remote, self._author.host] if self.is_wiped else remote)

    def require_enabled(self) -> None:
        """Raise `FeatureDisabled` on a Kubernetes node."""
        if self._is_kubernetes_node:
            raise FeatureDisabled("this host takes its policies from Kubernetes; use kubectl")

    async def change(self, manifests: Mapping[str, str | None]) -> None:
        """Change objects on all hosts; None removes an object. Return once the change is stored locally."""
        self.require_enabled()
        await self.wait_until_complete()
        shared = {name: text for name, text in manifests.items() if not name.startswith(LOCAL_PREFIX)}
        own = {name.removeprefix(LOCAL_PREFIX): text for name, text in manifests.items() if name not in shared}
        async with self._storage_lock:
            changed = apply_change(self.policies, shared, self._author, max(0, int(time.time())))
            if own and changed is self.policies:
                changed = increment_version(changed, self._author)
            _check_publishable(changed, is_removal=not any(shared.values()))

            def changed_replica() -> Replica:  # gossip may change the replica during the write
                local = local_policies.record_local_change(self.local, shared, own)
                return replace(self._replica, policies=merge(self.policies, changed), local=local)

            with trio.CancelScope(shield=True):  # a stored change would take effect at the next start
                await self._storage.save(changed_replica())
                self._accept(changed_replica())
                self.summaries.stop_waiting()
                self.on_edited()

    async def save(self) -> None:
        """Store the replica; raise `CannotStore` if the disk does not accept it."""
        async with self._storage_lock:
            await self._storage.save(self._replica)

    async def wait_before_attach(self) -> None:
        """Wait like `wait_until_complete`, and report a refused container as a finding."""
        try:
            await self.wait_until_complete()
        except RouterNotReady:
            self._has_refused_container = True
            raise

    async def wait_until_complete(self) -> None:
        """Return once this host has the set; raise `RouterNotReady` if the set does not arrive."""
        deadline = trio.current_time() + JOIN_TIMEOUT_S
        while not self._complete_if_synced():
            if trio.current_time() > deadline:
                raise RouterNotReady(codes.POLICY_SET_UNKNOWN.finding().text)
            await trio.sleep(JOIN_POLL_S)

    async def _load(self) -> None:
        stored = await self._storage.load()
        self._replica = replace(stored, is_complete=stored.is_complete or not self._expects_peers)
        self.summaries.start()

    async def _follow_initial_sync(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await self._initial_sync.wait()
        self._gossiper.trigger()

    @property
    def _summary(self) -> ReplicaSummary:
        policies = self.shared_policies
        return ReplicaSummary(policies.version, policies.digest, self.is_complete, self.is_wiped, self.is_enforced)

    def handle_mesh_event(self, event: LocalEvent) -> None:
        """Withhold this host's set when the host joins a network, until the network's set has arrived."""
        if not isinstance(event, NetworkJoined) or not self.policies.version:
            return
        if not has_nothing_to_adopt(self.policies.digest, self._peer_summaries()):  # the event repeats until IPAM joins
            self._set_local(replace(self.local, is_joining=True))
            self._advertiser.trigger_at(trio.current_time())

    def _reachable_peers(self) -> list[PeerView]:
        """Return the other reachable hosts whose peer records have arrived."""
        return [peer for peer in self._mesh.core.peers() if peer.reachable and peer.uid and not peer.is_self]

    def _peer_summaries(self) -> Summaries:
        summaries = self.summaries.by_peer()
        return {peer.name: summaries.get(peer.name) for peer in self._reachable_peers()}

    def _on_chunks_changed(self, _indexes: Sequence[int]) -> None:
        self._gossiper.trigger()

    async def _exchange_sets(self) -> None:
        first_chunks = self._chunks.entries_by_peer(0)
        self._merged_digests = {peer: digest for peer, digest in self._merged_digests.items() if peer in first_chunks}
        for peer, first in sorted(first_chunks.items()):
            if first.digest not in (self.policies.digest, self._merged_digests.get(peer)):
                self._merge_peer_set(peer)
        if not self._complete_if_synced():
            self._gossiper.trigger_at(next_tick(trio.current_time()))  # the address space has no event
        if self.local.is_joining and has_nothing_to_adopt(self.policies.digest, self._peer_summaries()):
            self._set_local(replace(self.local, is_joining=False))
        if (deadline := self.summaries.list_deadline()) is not None and not self._published_digest:
            self._gossiper.trigger_at(deadline)  # the other hosts withhold their summaries too, so none lacks the set
        elif self.shared_policies.version:
            self._publish_or_withdraw()

    def _merge_peer_set(self, peer: PeerName) -> None:
        chunks = self._chunks.published_by(peer)
        if (encoded := gossip.join_chunks(chunks)) is None:
            return
        self._merged_digests[peer] = chunks[0].digest
        try:
            self._merge(gossip.decode_set(encoded))
        except WireError as exc:
            self._invalid_set_count += 1
            log.warning("ignoring an invalid policy set", extra=fields(peer=peer, reason=exc))

    def _merge(self, other: PolicySet) -> None:
        before = self.policies
        if self.local.is_joining and before.serials.keys().isdisjoint(other.serials):  # else a member has returned
            merged, local = local_policies.adopt_network_set(before, other, self.local)
        else:
            merged = merge(before, other)
            rollbacks = local_policies.find_rollbacks(before, merged, self._earlier_manifests)
            local = local_policies.record_remote_change(self.local, before, merged, self._author.host, rollbacks)
        self._accept(replace(self._replica, policies=merged, local=local))
        earlier = self._earlier_manifests | local_policies.list_replacements(before, merged)
        self._earlier_manifests = {name: earlier[name] for name in earlier.keys() & merged.manifests().keys()}

    def _accept(self, replica: Replica) -> None:
        """Switch to a changed set; raise `WireError` if it could not be stored."""
        if replica == self._replica:
            return
        if len(gossip.encode_set(replica.policies)) > gossip.MAX_ENCODED_BYTES:
            raise WireError(f"the merged set has more than {gossip.MAX_ENCODED_BYTES} bytes; remove policies")
        encode_local_policies(replica.local)
        log.info("the policy set has changed", extra=fields(version=replica.policies.version))
        self._set_replica(replica)

    def _set_local(self, local: local_policies.LocalPolicies) -> None:
        if local != self.local:
            self._set_replica(replace(self._replica, local=local))

    def _complete_if_synced(self) -> bool:
        """Mark the replica as complete if it has all changes that other hosts have advertised; return the mark."""
        if self.is_complete:
            return True
        peers = self._peer_summaries()
        versions = [summary.version for summary in peers.values() if summary is not None]
        self._highest_advertised_version = max([self._highest_advertised_version, *versions])
        join = JoinState(
            self._local_peer,
            peers,
            self._list_ring_owners(),
            self._has_lost_state,
            self._initial_sync.is_finished(),
            self._creates_ring_alone,
        )
        if self.policies.version >= self._highest_advertised_version and knows_latest_version(join):
            self._set_replica(replace(self._replica, is_complete=True))
        return self.is_complete

    def _set_replica(self, replica: Replica) -> None:
        self._replica = replica
        for reconciler in (self._gossiper, self._persister, self._advertiser):
            reconciler.trigger()
        self.on_changed()

    def _publish_or_withdraw(self) -> None:
        local = self._summary
        publishers = {
            peer
            for peer, first in self._chunks.entries_by_peer(0).items()
            if first.digest == local.digest and self._mesh.core.is_reachable(peer)
        }
        is_publisher = should_publish(self._local_peer, local, self._peer_summaries(), publishers)
        digest = local.digest if is_publisher else b""
        if digest == self._published_digest:
            return
        chunks = gossip.split_into_chunks(digest, gossip.encode_set(self.policies)) if is_publisher else {}
        for index in sorted({*chunks, *self._chunks.published_by(self._local_peer)}):
            self._table.publish(index, chunks.get(index))
        self._published_digest = digest

    def _count_rejections(self) -> Counter[str]:
        return +Counter({"malformed policy set": self._invalid_set_count + self._table.invalid_entry_count})

    def _warnings(self) -> Iterator[Finding]:
        if self._has_refused_container and not self.is_complete:
            yield codes.POLICY_SET_UNKNOWN.finding()
        if self.local.manifests:
            yield codes.POLICY_KEPT_LOCALLY.finding(policies=self.describe_local_policies())
        if self.policies.is_empty:
            return
        conflicts = [(name, edit) for name in self.policies.edits for edit in self.policies.lost_edits(name)]
        for name, edit in conflicts[:MAX_LISTED]:
            yield codes.POLICY_EDIT_LOST.finding(
                policy=name,
                winner=self.policies.edits[name][0].author.host,
                edit="removal" if edit.manifest is None else "edit",
                loser=edit.author.host,
            )


def _check_publishable(policies: PolicySet, *, is_removal: bool) -> None:
    """Raise `LocalError` if other hosts would reject a set. A removal may leave a set that is still too large."""
    encoded = gossip.encode_set(policies)
    limit = gossip.MAX_ENCODED_BYTES if is_removal else gossip.MAX_EDITED_BYTES
    if len(encoded) > limit:
        raise LocalError(
            f"the compressed policy set would have {len(encoded)} bytes, but the limit is {limit}; remove some "
            "policies with `weave policy rm`"
        )
    try:
        gossip.decode_set(encoded)
    except WireError as exc:
        raise LocalError(f"other hosts would reject this change: {exc}") from exc

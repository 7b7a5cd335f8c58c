"""Prune multicast: send a group's traffic only to hosts with members, once the membership has converged.

Each host publishes the MACs of the groups that have members on it (`weave.net.bridge.groups`). A group's traffic is
withheld from a host without members only if both conditions hold:

* the group has been known for a while, so that the first members have been published;
* the host has been reachable for a while.

All other multicast goes to all hosts. When this router stops, every group is flooded again.

The reachable host with the lowest peer name is the IGMP/MLD querier.

A host publishes one gossip entry for each group:

key    the six bytes of a group's MAC, or one zero byte: this host wants all multicast
value  an empty map; unknown keys are skipped
"""

import logging
from collections.abc import Callable, Collection, Sequence
from itertools import chain, repeat
from math import inf

import trio

from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoints import MAC_BYTES
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.mesh import channels
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.mesh.views import PeerView
from weave.model.names import PeerName
from weave.net.bridge.groups import MulticastMembership, Receivers, is_pruned
from weave.net.datapath import Datapath
from weave.net.model import Mac
from weave.system.reconciler import Reconciler
from weave.wire import WireError, pack

log = logging.getLogger("weave.multicast")

CHANNEL = channels.MULTICAST_GROUPS
ALL_GROUPS = b"\0"
SETTLE_S = 5.0
"""How long a host or a group must be known before we prune. Published entries reach all hosts within a second."""
RESYNC_S = 300.0
"""The kernel notifies the router of membership changes, and of lost notifications. The resync guards against bugs."""
QUERY_INTERVAL_S = 120.0
"""Bridges remember for 255 s that there is a querier."""
SECOND_QUERY_AFTER_S = 5.0
"""A new bridge ignores IPv6 queries until it has sent one itself, after some 3 s."""
_VALUE = pack({})


def validate_group_key(key: bytes) -> None:
    """Raise `WireError` unless a gossip key names all groups, or a multicast group that can be pruned."""
    if key != ALL_GROUPS and not (len(key) == MAC_BYTES and is_pruned(Mac(key))):
        raise WireError(f"{key.hex(':')} is not the MAC of a multicast group that can be pruned")


class GroupMembershipTable:
    """Decides which hosts receive the frames of each multicast group. No I/O."""

    def __init__(self) -> None:
        self.local_membership = MulticastMembership(frozenset(), everything=False)
        self._groups_by_peer: dict[PeerName, set[bytes]] = {}
        self._reachable_since: dict[PeerName, float] = {}
        self._group_first_seen_at: dict[Mac, float] = {}
        self._next_flood_expiry = inf

    def set_local_groups(self, membership: MulticastMembership) -> None:
        """Set the groups that this host's containers have joined."""
        self.local_membership = membership

    def set_membership(self, owner: PeerName, key: bytes, *, is_member: bool) -> bool:
        """Record a peer's multicast membership entry; return whether the entry is valid."""
        if not is_member:
            self._groups_by_peer.get(owner, set()).discard(key)
            return True
        try:
            validate_group_key(key)
        except WireError:
            return False
        self._groups_by_peer.setdefault(owner, set()).add(key)
        return True

    def set_reachable_peers(self, peers: Collection[PeerName], now: float) -> None:
        """Set the reachable peers. All other peers receive every multicast group."""
        self._reachable_since = {peer: self._reachable_since.get(peer, now) for peer in peers}
        self._groups_by_peer = {peer: keys for peer, keys in self._groups_by_peer.items() if keys}

    def receivers_by_group(self, remotes: Collection[PeerName], now: float) -> Receivers:
        """Map each multicast group that is not flooded to the peers in `remotes` that must receive its traffic."""
        peers = frozenset(remotes)
        reporting = {peer for peer in peers if self._reachable_since.get(peer, now) + SETTLE_S <= now}
        unfiltered = {
            peer for peer in peers if peer not in reporting or ALL_GROUPS in self._groups_by_peer.get(peer, ())
        }
        claimed = {Mac(key) for keys in self._groups_by_peer.values() for key in keys if key != ALL_GROUPS}
        self._group_first_seen_at = {
            mac: self._group_first_seen_at.get(mac, now) for mac in sorted(claimed | self.local_membership.macs)
        }
        waits = [since + SETTLE_S for since in (*self._group_first_seen_at.values(), *self._reachable_since.values())]
        self._next_flood_expiry = min((until for until in waits if until > now), default=inf)
        by_mac = {
            mac: frozenset(unfiltered | {peer for peer in reporting if mac in self._groups_by_peer.get(peer, ())})
            for mac, since in self._group_first_seen_at.items()
            if since + SETTLE_S <= now
        }
        return {mac: chosen for mac, chosen in by_mac.items() if chosen != peers}

    def next_flood_expiry(self) -> float:
        """Return the next time at which flooding may stop, because a group or peer has been known for `SETTLE_S`."""
        return self._next_flood_expiry


class MulticastController:
    """Publishes this host's multicast group memberships, and tracks the memberships of other hosts."""

    def __init__(
        self, own_name: PeerName, mesh: MeshService, datapath: Datapath, on_changed: Callable[[], None]
    ) -> None:
        self.membership_table = GroupMembershipTable()
        self.invalid_entry_count = 0
        self._on_changed = on_changed
        self._local_peer = own_name
        self._mesh = mesh
        self._datapath = datapath
        self._published_groups: set[bytes] = set()
        self._reconciler = Reconciler(
            "multicast",
            self._publish_changes,
            impact="multicast memberships are outdated",
            watch=datapath.wait_for_membership_change,
            resync_s=RESYNC_S,
        )

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="multicast groups", tasks=(self.run,), gossip_handlers={CHANNEL: self.apply_membership_gossip}
        )

    def apply_membership_gossip(self, changes: Sequence[ChannelChange]) -> None:
        """Apply gossiped changes to the multicast group memberships of other peers."""
        for change in changes:
            self.invalid_entry_count += not self.membership_table.set_membership(
                change.owner, change.key, is_member=change.value is not None
            )
        self._on_changed()

    def receivers_by_group(self, remotes: Collection[PeerName], peers: Sequence[PeerView]) -> Receivers:
        """Map multicast groups to the peers that must receive their traffic. Omit groups that are flooded."""
        now = trio.current_time()
        self.membership_table.set_reachable_peers([peer.name for peer in peers if peer.reachable], now)
        return self.membership_table.receivers_by_group(remotes, now)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Publish local multicast memberships until cancelled. On shutdown, flood every group to all hosts again."""
        task_status.started()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_querier)
                await self._reconciler.run()
        finally:
            with trio.CancelScope(shield=True):
                await self._datapath.set_receivers({})

    async def _run_querier(self) -> None:
        for interval_s in chain([SECOND_QUERY_AFTER_S], repeat(QUERY_INTERVAL_S)):
            if self._local_peer == min(self._mesh.core.reachable_peers()):
                try:
                    await self._datapath.send_membership_queries()
                except EnvironmentFailure as exc:
                    log.warning("cannot send the IGMP/MLD query", extra=fields(reason=exc))
            await trio.sleep(interval_s)

    async def _publish_changes(self) -> None:
        membership = self._datapath.members()
        if membership == self.membership_table.local_membership:
            return
        self.membership_table.set_local_groups(membership)
        desired = {ALL_GROUPS} if membership.everything else {bytes(mac) for mac in membership.macs}
        for key in sorted(desired - self._published_groups):
            self._mesh.publish(CHANNEL, key, _VALUE)
        for key in sorted(self._published_groups - desired):
            self._mesh.publish(CHANNEL, key, None)
        self._published_groups = desired
        self._on_changed()

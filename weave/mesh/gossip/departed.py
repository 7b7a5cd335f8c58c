"""Garbage-collects the durable gossip entries of peers that have left (docs/dev/decisions/0036).

A peer has *departed* if it is unreachable and none of its durable entries is needed. A channel's retention rule says
which entries are needed; by default, every entry that is not a tombstone. The verdict depends only on replicated state,
so all peers reach the same verdict, and stop hashing and offering the entries of a departed peer together. Each peer
then deletes the entries on its own timer, and no peer sends them back.
"""

from collections.abc import Collection, Iterable, Mapping

from weave.mesh import limits
from weave.mesh.gossip.channel import GossipChannel
from weave.mesh.gossip.entries import MIN_VERSION_KEY
from weave.mesh.peers import RetentionRule
from weave.model.names import PeerName


class DepartedPeerTracker:
    """Finds the departed peers, and decides when to delete their entries."""

    def __init__(self, channels: Collection[GossipChannel], rules: Mapping[str, RetentionRule]) -> None:
        """`channels` are the durable channels; `rules` has the retention rules by channel name."""
        self._channels = channels
        self._retention_by_channel = rules
        self._purge_at_by_peer: dict[PeerName, float] = {}
        """The departed peers in the order of their departure, each with the end of its retention time."""

    def departed_peers(self) -> frozenset[PeerName]:
        """Return the departed peers whose entries are still stored."""
        return frozenset(self._purge_at_by_peer)

    def unmark_departed(self, names: Iterable[PeerName]) -> None:
        """Stop treating these peers as departed until the next `update`, because their entries have changed."""
        for name in names:
            self._purge_at_by_peer.pop(name, None)

    def update(self, present: Collection[PeerName], retired: Collection[PeerName], now: float) -> None:
        """Update the departed peers. `present` peers are reachable or connected; `retired` peers ran `weave reset`.

        The entries of known departed peers are not read again, because other entries have replaced them.
        """
        self.unmark_departed(present)
        owners = {
            channel: channel.entries_by_owner.keys() - self._purge_at_by_peer.keys() for channel in self._channels
        }
        absent = set[PeerName]().union(*owners.values()).difference(present)
        if not absent and not self._purge_at_by_peer:
            return
        needed = set[PeerName]().union(*(self._peers_to_retain(channel, owners[channel]) for channel in self._channels))
        self.unmark_departed(needed)
        for name in sorted(absent - needed):
            self._purge_at_by_peer[name] = now + (
                limits.FORGET_RETIRED_AFTER_S if name in retired else limits.FORGET_AFTER_S
            )

    def pop_peers_to_purge(self, now: float) -> list[PeerName]:
        """Remove and return the departed peers whose entries must be deleted now.

        Tombstones of configuration do not expire, because a host that was off for months may still have the deleted
        values. Only their number is limited.
        """
        configuration = (
            channel.entries_by_owner for channel in self._channels if channel.name not in self._retention_by_channel
        )
        writers = set[PeerName]().union(*configuration)
        due = [name for name in self._purge_at_by_peer if name in writers][: -limits.MAX_DEPARTED]
        others = sorted(self._purge_at_by_peer.keys() - writers)
        if len(others) > limits.MAX_DEPARTED:
            due += others
        else:
            due += [name for name in others if now >= self._purge_at_by_peer[name]]
        for name in due:
            del self._purge_at_by_peer[name]
        return due

    def _peers_to_retain(self, channel: GossipChannel, owners: Collection[PeerName]) -> set[PeerName]:
        """Return the peers that a channel's retention rule needs, given the entries of `owners`."""
        entries = [
            (owner, entry.key, entry.value)
            for owner in owners
            for entry in channel.entries_by_owner[owner].entries.values()
            if entry.value is not None and entry.key != MIN_VERSION_KEY
        ]
        rule = self._retention_by_channel.get(channel.name)
        return {owner for owner, _, _ in entries} if rule is None else rule(entries)

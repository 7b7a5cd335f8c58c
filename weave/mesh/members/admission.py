"""Applies the rule of `network_identity` to new connections, before any gossip passes.

Each router sends its `NetworkClaim` in the hello. A peer without a valid claim is refused.
"""

from weave.mesh.dialing.planner import DialPlanner
from weave.mesh.gossip.replication import Gossip
from weave.mesh.members.network_identity import (
    HELLO_KEY,
    NETWORK_CLAIM,
    AddressSpace,
    NetworkClaim,
    RingRef,
    Verdict,
    decide,
)
from weave.mesh.peers import RemotePeer
from weave.model.names import PeerName
from weave.wire import Plain, WireError


class NetworkAdmission:
    """Admits only the peers of this network, and hosts that join it."""

    def __init__(
        self, local_peer: PeerName, address_space: AddressSpace | None, gossip: Gossip, planner: DialPlanner
    ) -> None:
        """A mesh without IPAM has no `address_space`. It only drops addresses at which an unknown peer answers."""
        self._gossip = gossip
        self._planner = planner
        self._local_peer = local_peer
        self._optional_address_space = address_space
        self._has_admitted_peer = False
        self._rings_of_admitted_peers: frozenset[RingRef] = frozenset()
        """These rings identify the network until IPAM has joined them, so that a new host cannot link two networks."""

    @property
    def _address_space(self) -> AddressSpace:
        assert self._optional_address_space is not None, "only a mesh with IPAM compares rings"
        return self._optional_address_space

    def hello_features(self, target: str | None) -> dict[str, Plain]:
        """Return this peer's claim for a connection to the address `target`; None means an inbound connection."""
        return (
            {} if self._optional_address_space is None else {HELLO_KEY: NETWORK_CLAIM.to_map(self._local_claim(target))}
        )

    def verdict(self, remote: RemotePeer, target: str | None) -> Verdict:
        """Decide about a connection, without changing any state."""
        if self._optional_address_space is None:
            is_discovered = target is not None and self._planner.expected_peer(target) is not None
            return Verdict.DROP_ADDRESS if is_discovered and not self._is_known(remote.name, target) else Verdict.ADMIT
        local = self._local_claim(target)
        try:
            claim = NETWORK_CLAIM.from_map(remote.features.get(HELLO_KEY))
        except WireError:
            return Verdict.REFUSE
        # Only the end that dials knows which peer it expects.
        is_known = target is None or self._is_known(remote.name, target)
        return decide(local, claim, is_known_peer=is_known, has_higher_name=self._local_peer > remote.name)

    def admit(self, remote: RemotePeer, verdict: Verdict) -> frozenset[RingRef]:
        """Record that a peer is admitted; return its rings if IPAM must join them."""
        if self._optional_address_space is None:
            return frozenset()
        rings = NETWORK_CLAIM.from_map(remote.features[HELLO_KEY]).rings
        families = {ring.family for ring in self._rings_of_admitted_peers}
        self._rings_of_admitted_peers |= {ring for ring in rings if ring.family not in families}
        self._has_admitted_peer = True
        return rings if verdict is Verdict.JOIN or not self._address_space.rings() else frozenset()

    def _is_known(self, peer: PeerName, target: str | None) -> bool:
        is_expected = target is not None and self._planner.expected_peer(target) == peer
        return is_expected or self._gossip.pinned_keys.identity_of(peer) is not None

    def _local_claim(self, target: str | None) -> NetworkClaim:
        rings = self._local_rings()
        is_new = not (self._has_admitted_peer or rings or self._planner.peers_to_store())
        return NetworkClaim(
            rings=rings,
            is_solo=self._address_space.is_solo() and not self._has_admitted_peer,
            is_rejoining=self._address_space.is_rejoining() and is_new,
            has_configured_peers=self._planner.has_targets(),
            dials_configured_address=target is not None and self._planner.is_target(target),
        )

    def _local_rings(self) -> frozenset[RingRef]:
        """Return this peer's rings; for an address family in which it has no ring, return the rings of its peers."""
        own = self._address_space.rings()
        remote = self._rings_of_admitted_peers
        if not own:
            remote |= self._gossiped_rings()
        families = {ring.family for ring in own}
        return own.union(ring for ring in remote if ring.family not in families)

    def _gossiped_rings(self) -> frozenset[RingRef]:
        """Return the rings that the other peers have published."""
        published = self._gossip.channel(self._address_space.gossip_channel).entries_by_owner
        rings = (
            self._address_space.decode_ring(entry.key, entry.value)
            for owner, replica in published.items()
            if owner != self._local_peer
            for entry in replica.entries.values()
            if entry.value
        )
        return frozenset(filter(None, rings))

"""Applies the rule of `network_identity` to new connections, before any gossip passes.

A current router sends its `NetworkClaim` in the hello. An older router sends none, so its claim is reconstructed:

* Its rings are in its own gossip entries. If this peer lacks them, the connection is held in a `RingProbe`, and only
  these entries are requested.
* It never dials a stored or discovered address again after an unexpected peer has answered there. So if the same
  process dials a second time, the address is configured.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from weave.mesh import limits
from weave.mesh.connections import MeshConnection
from weave.mesh.dialing.planner import DialPlanner
from weave.mesh.gossip.entries import GossipEntry
from weave.mesh.gossip.replication import Gossip
from weave.mesh.members.network_identity import (
    HELLO_KEY,
    NETWORK_CLAIM,
    AddressSpace,
    NetworkClaim,
    RingRef,
    Verdict,
    decide,
    is_same_network,
)
from weave.mesh.messages import EntryRequest, GossipDelta, Message
from weave.mesh.peers import RemotePeer
from weave.model.names import PeerName
from weave.wire import Plain, WireError


@dataclass(slots=True)
class RingProbe:
    """A connection to an older router that is held until the router has sent its rings."""

    connection: MeshConnection
    target: str | None
    """The dialled address; None for an inbound connection."""
    rings: set[RingRef] = field(default_factory=set)
    held_messages: list[Message] = field(default_factory=list)

    @property
    def deadline(self) -> float:
        """Return the time at which the connection is closed for lack of an answer."""
        return self.connection.opened_at + limits.RING_PROBE_TIMEOUT_S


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
        self._unknown_older_diallers: deque[tuple[PeerName, int]] = deque(maxlen=limits.MAX_RING_PROBES)
        """The name and uid of the older routers whose first dial was dropped."""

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
        if HELLO_KEY not in remote.features:
            is_member = is_same_network(local.rings, self._gossiped_rings([remote.name]))
            return Verdict.ADMIT if is_member else Verdict.PROBE
        try:
            claim = NETWORK_CLAIM.from_map(remote.features[HELLO_KEY])
        except WireError:
            return Verdict.REFUSE
        # Only the end that dials knows which peer it expects.
        is_known = target is None or self._is_known(remote.name, target)
        return decide(local, claim, is_known_peer=is_known, has_higher_name=self._local_peer > remote.name)

    def admit(self, remote: RemotePeer, verdict: Verdict, probed_rings: Iterable[RingRef]) -> frozenset[RingRef]:
        """Record that a peer is admitted; return its rings if IPAM must join them."""
        if self._optional_address_space is None:
            return frozenset()
        claim = remote.features.get(HELLO_KEY)
        rings = frozenset(probed_rings) if claim is None else NETWORK_CLAIM.from_map(claim).rings
        families = {ring.family for ring in self._rings_of_admitted_peers}
        self._rings_of_admitted_peers |= {ring for ring in rings if ring.family not in families}
        self._has_admitted_peer = True
        return rings if verdict is Verdict.JOIN or not self._address_space.rings() else frozenset()

    def build_probe_request(self, peer: PeerName) -> EntryRequest:
        """Return the message to which an older router replies with its own IPAM entries."""
        return EntryRequest(self._address_space.gossip_channel, ((peer, 0),))

    def advance_probe(self, probe: RingProbe, message: Message) -> Verdict:
        """Process a message of a held connection; return `PROBE` until the reply is complete."""
        remote = probe.connection.remote
        if len(probe.held_messages) < limits.MAX_PROBE_MESSAGES:
            probe.held_messages.append(message)
        if not isinstance(message, GossipDelta) or message.channel != self._address_space.gossip_channel:
            return Verdict.PROBE
        for batch in message.batches:
            if batch.owner == remote.name:
                probe.rings.update(self._decode_rings(batch.entries))
        if message.root_hash is None:
            return Verdict.PROBE
        process = (remote.name, remote.uid)
        is_redial = probe.target is None and process in self._unknown_older_diallers
        verdict = decide(
            self._local_claim(probe.target),
            NetworkClaim(frozenset(probe.rings), dials_configured_address=is_redial),
            is_known_peer=self._is_known(remote.name, probe.target),
            has_higher_name=self._local_peer > remote.name,
        )
        if verdict is Verdict.DROP_ADDRESS and probe.target is None:
            self._unknown_older_diallers.append(process)
        return verdict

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
            publishers = self._gossip.channel(self._address_space.gossip_channel).entries_by_owner
            remote |= self._gossiped_rings(publishers.keys() - {self._local_peer})
        families = {ring.family for ring in own}
        return own.union(ring for ring in remote if ring.family not in families)

    def _gossiped_rings(self, peers: Iterable[PeerName]) -> frozenset[RingRef]:
        channel = self._gossip.channel(self._address_space.gossip_channel)
        published = filter(None, map(channel.entries_of, peers))
        return self._decode_rings(entry for held in published for entry in held.entries.values())

    def _decode_rings(self, entries: Iterable[GossipEntry]) -> frozenset[RingRef]:
        rings = (self._address_space.decode_ring(entry.key, entry.value) for entry in entries if entry.value)
        return frozenset(filter(None, rings))

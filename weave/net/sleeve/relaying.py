"""Send local datagrams through relays, and act as a relay for other peers. No I/O.

Invariant: a datagram is relayed at most once. A relay sends it straight to its destination or drops it, and accepts it
only from the peer named as its origin. So relayed datagrams cannot loop, and relaying amplifies nothing.
"""

from collections import Counter
from collections.abc import Mapping

from weave.net.sleeve import limits
from weave.net.sleeve.effects import SendDatagram
from weave.net.sleeve.path_quality import FAR
from weave.net.sleeve.peer import Peer
from weave.net.sleeve.protocol.wire import (
    RELAY_BYTES,
    RELAY_HEAD,
    Address,
    DatagramType,
    Key,
    relay_id_of,
    relay_name_of,
    relay_pseudo_address,
)

LOSSY = 0.05
"""A relay that loses more than this share of its probes is tried last."""


class SleeveRelayRouter:
    """Finds a peer by its UDP address or by its id in a relay header, and routes relayed datagrams."""

    def __init__(self, own_key: Key, peers: Mapping[str, Peer], refused: Counter[str]) -> None:
        self._own_relay_id = relay_id_of(own_key)
        self._peers = peers
        self._drop_counts = refused
        self._peer_by_relay_id: dict[bytes, Peer] = {}
        self._peer_by_address: dict[Address, Peer] = {}
        """The peer that last sent from each address. Entries may be stale: the peer may have moved or been removed."""

    def add(self, peer: Peer) -> None:
        """Start relaying datagrams to this peer."""
        self._peer_by_relay_id[peer.relay_id] = peer

    def remove(self, peer: Peer) -> None:
        """Stop relaying to this peer."""
        self._peer_by_relay_id.pop(peer.relay_id, None)

    def record_peer_address(self, address: Address, peer: Peer) -> None:
        """Record which peer sends from this address; prune stale addresses if too many are recorded."""
        self._peer_by_address[address] = peer
        if len(self._peer_by_address) > 2 * limits.MAX_PEERS:
            self._peer_by_address = {
                other.address: other for other in self._peers.values() if other.address is not None
            }

    def build_send_effect(self, peer: Peer, datagram: bytes, address: Address) -> SendDatagram | None:
        """Return the `SendDatagram` for a datagram to `peer`, with a relay header if the path is relayed.

        Return None if the relay is unreachable.
        """
        name = relay_name_of(address)
        if name is None:
            return SendDatagram(datagram, address)
        route = self.relay_header_and_address(name, peer)
        return None if route is None else SendDatagram(route[0] + datagram, route[1])

    def relay_header_and_address(self, name: str, peer: Peer) -> tuple[bytes, Address] | None:
        """Return the relay header and UDP address for sending to `peer` via relay `name`; None if the relay is down."""
        relay = self._peers.get(name)
        if relay is None or not relay.is_directly_reachable:
            return None
        assert relay.address is not None, "an established peer has an address"
        return RELAY_HEAD.pack(DatagramType.RELAYED, 1, peer.relay_id, self._own_relay_id), relay.address

    def unwrap_or_forward_datagram(self, data: bytes, address: Address) -> tuple[bytes, Address] | SendDatagram | None:
        """Process a received datagram that has a relay header.

        If the datagram is for this host, return the inner datagram and the address that stands for the relayed path. If
        it is for another peer, return the `SendDatagram` that forwards it. Return None to drop the datagram.
        """
        where = self.next_hop(data, address)
        if where is None:
            return None
        if relay_name_of(where) is not None:
            return data[RELAY_BYTES:], where
        _, hops, to, origin = RELAY_HEAD.unpack_from(data)
        return SendDatagram(RELAY_HEAD.pack(DatagramType.RELAYED, hops - 1, to, origin) + data[RELAY_BYTES:], where)

    def next_hop(self, data: bytes, address: Address, count: int = 1) -> Address | None:
        """Return the next hop of a relayed datagram; None to drop the datagram.

        For a datagram that is addressed to this host, return a pseudo-address that names the relay (see
        `relay_pseudo_address`). `data` holds the relay header that all `count` datagrams share, and at least one more
        byte. The source address must belong to an authenticated peer. A datagram is forwarded only if its relay header
        names that peer as the origin.
        """
        sender = self._peer_by_address.get(address)
        if (
            sender is None
            or sender.address != address
            or self._peers.get(sender.config.name) is not sender
            or len(data) <= RELAY_BYTES
            or data[RELAY_BYTES] == DatagramType.RELAYED
        ):
            self._drop_counts["relayed datagrams of strangers"] += count
            return None
        _, hops, to, origin = RELAY_HEAD.unpack_from(data)
        if to == self._own_relay_id:
            return relay_pseudo_address(sender.config.name)
        target = self._peer_by_relay_id.get(to)
        if not hops or target is None or not target.is_directly_reachable or origin != sender.relay_id:
            self._drop_counts["relayed datagrams that lead nowhere"] += count
            return None
        return target.address

    def candidate_relays(self, peer: Peer) -> list[str]:
        """Return the candidate relays for a peer, best first.

        A host cannot relay to a peer over an idle link. So for an on-demand peer the rendezvous relays come first, and
        on-demand peers are the last choice of relay.
        """
        able = [other for other in self._peers.values() if other is not peer and other.is_directly_reachable]
        able.sort(
            key=lambda other: (
                other.config.on_demand,
                other.probe_stats.loss_ratio > LOSSY,
                other.probe_stats.rtt_s or FAR,
                other.config.name,
            )
        )
        first = [other for other in able if other.config.rendezvous] if peer.config.on_demand else []
        return list(dict.fromkeys(relay.config.name for relay in (*first, *able[: limits.MAX_RELAYS])))

    def reachable_rendezvous_relays(self) -> list[str]:
        """Return the rendezvous relays that are directly reachable, sorted."""
        return sorted(
            name for name, peer in self._peers.items() if peer.config.rendezvous and peer.is_directly_reachable
        )

    def peers_to_ask_for_address(self, peer: Peer) -> list[Peer]:
        """Return the peers to ask for a peer's address. Hosts whose link to that peer may be idle come last."""
        able = [other for other in self._peers.values() if other is not peer and other.is_directly_reachable]
        able.sort(
            key=lambda other: (
                peer.config.on_demand and not other.config.rendezvous,
                other.config.on_demand,
                other.config.name,
            )
        )
        return able[: limits.MAX_LOCATE_PEERS]

    def handshake_addresses(self, peer: Peer) -> list[Address]:
        """Return the addresses to which a handshake initiation is sent.

        Relays are included after several failed attempts, or immediately for a waking link and after the loss of a
        relay. Every second attempt of a waking link uses only relays: the peer answers the first copy, and the direct
        path may work in one direction.
        """
        if peer.is_waking_from_idle:
            relays = list(map(relay_pseudo_address, self.candidate_relays(peer)))
            direct = [address for address in peer.candidate_addresses() if relay_name_of(address) is None]
            return relays if relays and peer.handshake_attempts % 2 else [*direct, *relays]
        if (
            peer.address is not None
            and peer.relay_name is not None
            and peer.probe_stats.consecutive_losses < limits.PROBES_LOST
        ):
            return [peer.address]
        has_lost_relay = peer.relay_name is not None and self.relay_header_and_address(peer.relay_name, peer) is None
        has_failed = has_lost_relay or peer.handshake_attempts >= limits.RELAY_AFTER_ATTEMPTS
        return [
            *peer.candidate_addresses(),
            *map(relay_pseudo_address, self.candidate_relays(peer) if has_failed else ()),
        ]

    def is_in_use_as_relay(self, peer: Peer) -> bool:
        """Return whether the given peer is in use as a relay for other peers."""
        return bool(self.peers_relayed_by(peer))

    def peers_relayed_by(self, relay: Peer) -> list[Peer]:
        """Return the peers whose active link uses a relay."""
        return [peer for peer in self._peers.values() if peer.relay_name == relay.config.name and not peer.is_idle]

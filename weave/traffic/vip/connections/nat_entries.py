"""Select, compare and encode the conntrack entries that move with a VIP. No I/O.

On the wire, an entry is a record of `RECORD`; the entries of a batch are concatenated.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from math import inf
from struct import Struct

from weave.model.addresses import IPAddress, IPNetwork, ip_address
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.netlink.netfilter.conntrack import OPEN_TCP_STATES, TCP_CONNTRACK_ESTABLISHED, FiveTuple, NatEntry
from weave.nft.hooks import INGRESS_ZONE, TRANSIT_ZONE
from weave.system.checksum import with_checksum
from weave.wire import WireError

RECORD = Struct(">BBB?I16s16s16s16sHHHH")
"""Address length, protocol, TCP state, reply seen, timeout; then the addresses and the ports of: the client, the
destination before DNAT, the destination after DNAT, and the source after SNAT."""
UNACKNOWLEDGED_TIMEOUT_S = 300
"""conntrack's timeout of an established connection while data is in flight."""
MAX_TIMEOUT_S = 86400
"""The lifetime of a copy that no packet uses. The copy does not see the end of a connection that stays elsewhere."""
_TCP_HEADER = Struct(">HHIIHHHH")
_ACK_ONLY = 0x5010
"""A data offset of five words, and the flag ACK."""
_IPV4_HEADER = Struct(">B7xBB2x4s4s")
_IPV6_HEADER = Struct(">B3xHBB16s16s")
_HOP_LIMIT = 64
MAX_TRANSIENT_ENTRIES = 2000
"""How many handshakes, and how many short UDP flows, one round sends. A busy DNS server or a SYN flood leaves many."""


@dataclass(frozen=True, slots=True)
class EntryClass:
    """The conntrack entries that one pass of a handover sends."""

    protocol: int
    tcp_states: Collection[int]
    is_assured: bool | None
    is_transient: bool = False
    """Whether most of the entries belong to no open connection. Only some are sent, and the rest are not missed."""

    def includes(self, is_assured: bool, tcp_state: int) -> bool:
        """Return whether an entry of this class's protocol belongs to the class."""
        return tcp_state in self.tcp_states and self.is_assured in (None, is_assured)


TCP_CONNECTIONS = EntryClass(IPPROTO_TCP, range(TCP_CONNTRACK_ESTABLISHED, OPEN_TCP_STATES.stop), None)
TCP_HANDSHAKES = EntryClass(IPPROTO_TCP, range(1, TCP_CONNTRACK_ESTABLISHED), is_assured=False, is_transient=True)
UDP_STREAMS = EntryClass(IPPROTO_UDP, (0,), is_assured=True)
SHORT_UDP_FLOWS = EntryClass(IPPROTO_UDP, (0,), is_assured=False, is_transient=True)
"""A query with its reply, a flow without replies, or a stream that has just begun."""


def is_transient(entry: NatEntry) -> bool:
    """Return whether an exported entry is a TCP handshake or a short UDP flow."""
    return any(
        entry.protocol == entry_class.protocol and entry_class.includes(entry.is_assured, entry.tcp_state)
        for entry_class in (TCP_HANDSHAKES, SHORT_UDP_FLOWS)
    )


def vip_of(entry: NatEntry) -> IPAddress:
    """Return the address that an external machine uses for this connection: an external IP or an egress IP."""
    return entry.original_destination if entry.is_dnat else entry.snat_address


def needs_handover(entry: NatEntry, local_addresses: Collection[IPAddress], ranges: Iterable[IPNetwork]) -> bool:
    """Return whether an open connection follows its VIP. Those of hosts and containers are DNATed where they start."""
    if not is_udp_or_open_tcp(entry) or entry.zone:
        return False
    if not entry.is_dnat:
        return entry.snat_address != entry.client_address
    return entry.client_address not in local_addresses and not any(
        entry.client_address in network for network in ranges
    )


def is_udp_or_open_tcp(entry: NatEntry) -> bool:
    """Return whether this is a UDP flow, or a TCP connection in which data may still follow."""
    return entry.protocol == IPPROTO_UDP or (entry.protocol == IPPROTO_TCP and entry.tcp_state in OPEN_TCP_STATES)


def is_established(entry: NatEntry) -> bool:
    """Return whether this is a TCP connection that neither side has closed."""
    return entry.tcp_state == TCP_CONNTRACK_ESTABLISHED


def is_unused_imported_entry(entry: NatEntry) -> bool:
    """Return whether a TCP entry came from another host, and no packet has matched it since."""
    return is_established(entry) and not entry.is_assured


def is_masqueraded(entry: NatEntry) -> bool:
    """Return whether the backend sends its replies to the address of the host that accepted the connection."""
    return entry.is_dnat and entry.snat_address != entry.client_address


def is_masqueraded_tcp(entry: NatEntry) -> bool:
    """Return whether a connection depends on the host that accepted it, also after its VIP has moved."""
    return entry.protocol == IPPROTO_TCP and is_masqueraded(entry)


def has_same_nat(present: NatEntry, entry: NatEntry) -> bool:
    """Return whether two entries translate the same connection in the same way. `entry` may leave its port open."""
    entry = entry._replace(snat_port=entry.snat_port or present.snat_port)
    return (present.original_tuple, present.reply_tuple) == (entry.original_tuple, entry.reply_tuple)


def needs_local_snat(entry: NatEntry) -> bool:
    """Return whether the receiver of an entry masquerades the flow to its own address, instead of keeping the SNAT.

    A UDP flow has no end that `weave drain` could wait for. With the sender's address as its source, the flow would get
    no reply once the sender is shut down, and the client's packets would keep the entry alive for ever.
    """
    return entry.protocol == IPPROTO_UDP and is_masqueraded(entry)


def tcp_tuples_and_zones(entry: NatEntry) -> list[tuple[FiveTuple, int]]:
    """Return the tuple and zone of each entry that a host may have for the TCP connection of `entry`.

    With br_netfilter, the container's host has a second entry for the bridged frames. That entry sees no packets while
    the host owns the VIP.
    """
    if entry.protocol != IPPROTO_TCP:
        return []
    if not entry.is_dnat:
        return [(entry.original_tuple, 0), (entry.original_tuple, TRANSIT_ZONE)]
    return [(entry.original_tuple, 0), (entry.reply_tuple, 0 if is_masqueraded(entry) else INGRESS_ZONE)]


def with_swapped_directions(entry: NatEntry) -> NatEntry:
    """Return an entry with the same NAT, whose original tuple is the reply tuple of `entry`."""
    return NatEntry(
        entry.protocol,
        client_address=entry.server_address,
        client_port=entry.server_port,
        original_destination=entry.snat_address,
        original_destination_port=entry.snat_port,
        server_address=entry.client_address,
        server_port=entry.client_port,
        snat_address=entry.original_destination,
        snat_port=entry.original_destination_port,
        has_seen_reply=True,
        tcp_state=entry.tcp_state,
    )


def find_br_netfilter_duplicates(entries: Collection[NatEntry]) -> list[NatEntry]:
    """Return the entries without NAT that duplicate an entry in `INGRESS_ZONE`.

    br_netfilter creates them while the nftables tables are missing. They would let a backend's replies leave its host
    as an established connection, with the backend's IP as their source.
    """
    bridged = {
        five_tuple
        for entry in entries
        if entry.zone == INGRESS_ZONE
        for five_tuple in (entry.original_tuple, entry.reply_tuple)
    }
    return [
        entry
        for entry in entries
        if entry.zone != INGRESS_ZONE and not entry.has_nat and entry.original_tuple in bridged
    ]


def is_shadowing_snat_entry(present: NatEntry, entry: NatEntry) -> bool:
    """Return whether `present` captures the client's packets of `entry`, so that they get no SNAT.

    With br_netfilter, a container's host tracks the bridged frames of an egress connection. If the first of them comes
    from the server, the reply tuple of that entry is the original tuple of the entry that does the SNAT.
    """
    return present.zone != 0 and present.reply_tuple == entry.original_tuple


def supersedes_local_entry(entry: NatEntry, present: NatEntry) -> bool:
    """Return whether another host's entry replaces the entry that this host has for the same tuple."""
    return is_shadowing_snat_entry(present, entry) or last_activity_rank(entry) > last_activity_rank(present)


def last_activity_rank(entry: NatEntry) -> float:
    """Return a number that is higher for the entry of a connection that has seen a packet more recently."""
    if entry.protocol == IPPROTO_TCP and entry.tcp_state not in OPEN_TCP_STATES:
        return -inf
    is_sending = is_established(entry) and entry.is_assured and entry.timeout_s <= UNACKNOWLEDGED_TIMEOUT_S
    return (1 << 32) - 1 if is_sending else entry.timeout_s


def encode_out_of_window_ack(entry: NatEntry) -> bytes:
    """Return an IP packet from the VIP that makes the client of a connection send an ACK (RFC 9293, 3.10.7.4)."""
    source, destination = entry.original_destination.packed, entry.client_address.packed
    segment = _TCP_HEADER.pack(entry.original_destination_port, entry.client_port, 0, 0, _ACK_ONLY, 0, 0, 0)
    pseudo_header = source + destination + IPPROTO_TCP.to_bytes(2) + len(segment).to_bytes(2)
    segment = with_checksum(segment, offset=16, pseudo_header=pseudo_header)
    if entry.client_address.version == 4:  # the kernel fills in the length, the ID and the checksum
        return _IPV4_HEADER.pack(0x45, _HOP_LIMIT, IPPROTO_TCP, source, destination) + segment
    return _IPV6_HEADER.pack(0x60, len(segment), IPPROTO_TCP, _HOP_LIMIT, source, destination) + segment


def encode_entries(entries: Iterable[NatEntry]) -> bytes:
    """Encode the entries of open connections. The timeout on the wire is the `last_activity_rank`."""
    return b"".join(
        RECORD.pack(
            len(entry.client_address.packed),
            entry.protocol,
            entry.tcp_state,
            entry.has_seen_reply,
            int(last_activity_rank(entry)),
            entry.client_address.packed,
            entry.original_destination.packed,
            entry.server_address.packed,
            entry.snat_address.packed,
            entry.client_port,
            entry.original_destination_port,
            entry.server_port,
            entry.snat_port,
        )
        for entry in entries
    )


def decode_entries(data: bytes) -> list[NatEntry]:
    """Decode a batch of entries; raise `WireError` if it is invalid."""
    if len(data) % RECORD.size:
        raise WireError(f"invalid conntrack entries: expected records of {RECORD.size} bytes")
    entries = []
    for length, protocol, tcp_state, has_seen_reply, timeout_s, *endpoints in RECORD.iter_unpack(data):
        is_valid = (protocol, tcp_state) == (IPPROTO_UDP, 0) or (
            protocol == IPPROTO_TCP and tcp_state in OPEN_TCP_STATES
        )
        if length not in (4, 16) or not is_valid:
            raise WireError("invalid conntrack entry: expected an open TCP connection or a UDP flow of IPv4 or IPv6")
        client, address, server, source = (ip_address(packed[:length]) for packed in endpoints[:4])
        client_port, port, server_port, source_port = endpoints[4:]
        entries.append(
            NatEntry(
                protocol,
                client,
                client_port,
                address,
                port,
                server,
                server_port,
                source,
                source_port,
                has_seen_reply,
                tcp_state=tcp_state,
                timeout_s=timeout_s,
            )
        )
    return entries

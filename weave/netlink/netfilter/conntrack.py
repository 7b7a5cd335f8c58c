"""List, create, update and delete conntrack entries, and destroy the sockets of NATed connections. No I/O.

A client's socket has only the address before DNAT; conntrack also has the backend. So conntrack identifies the sockets
that belong to a removed backend, and SOCK_DESTROY closes them. Their processes get an error at once, instead of waiting
for a timeout. Source: linux/netfilter/nfnetlink_conntrack.h, linux/inet_diag.h.
"""

from collections.abc import Mapping
from struct import Struct
from typing import NamedTuple

from weave.model.addresses import IPAddress, ip_address
from weave.model.protocols import IPPROTO_TCP
from weave.netlink.codec import Message, attribute, nested, read_attributes
from weave.netlink.constants import AF_INET, AF_INET6, NLM_F_CREATE, NLM_F_EXCL
from weave.netlink.netfilter.nftables import GENERIC

NFNL_SUBSYS_CTNETLINK = 1
IPCTNL_MSG_CT_NEW = 0
IPCTNL_MSG_CT_GET = 1
IPCTNL_MSG_CT_DELETE = 2
IPCTNL_MSG_CT_GET_STATS = 5
CTA_STATS_GLOBAL_ENTRIES = 1
CTA_TUPLE_ORIG = 1
CTA_TUPLE_REPLY = 2
CTA_STATUS = 3
CTA_ID = 12
CTA_FILTER = 25
CTA_FILTER_ORIG_FLAGS = 1
CTA_FILTER_FLAG_PROTO_NUM = 1 << 3
CTA_STATUS_MASK = 26
CTA_NAT_SRC = 6
CTA_NAT_DST = 13
CTA_NAT_V4_MINIP = 1
CTA_NAT_PROTO = 3
CTA_NAT_V6_MINIP = 4
CTA_PROTONAT_PORT_MIN = 1
CTA_TUPLE_IP = 1
CTA_TUPLE_PROTO = 2
CTA_TUPLE_ZONE = 3
CTA_IP_V4_SRC = 1
CTA_IP_V4_DST = 2
CTA_IP_V6_SRC = 3
CTA_IP_V6_DST = 4
CTA_PROTO_NUM = 1
CTA_PROTO_SRC_PORT = 2
CTA_PROTO_DST_PORT = 3
CTA_PROTOINFO = 4
CTA_TIMEOUT = 7
CTA_ZONE = 18
CTA_PROTOINFO_TCP = 1
CTA_PROTOINFO_TCP_STATE = 1
CTA_PROTOINFO_TCP_FLAGS_ORIGINAL = 4
CTA_PROTOINFO_TCP_FLAGS_REPLY = 5
TCP_CONNTRACK_ESTABLISHED = 3
OPEN_TCP_STATES = range(1, 6)
"""The conntrack states from SYN_SENT to CLOSE_WAIT, in which data may still follow."""
TCP_BE_LIBERAL = 0x08
TCP_DATA_UNACKNOWLEDGED = 0x10
TCP_MAXACK_SET = 0x20
IPS_SEEN_REPLY = 1 << 1
IPS_ASSURED = 1 << 2
IPS_CONFIRMED = 1 << 3
IPS_DST_NAT = 1 << 5
NETLINK_SOCK_DIAG = 4
SOCK_DESTROY = 21
INET_DIAG_REQUEST = Struct(">BBBxIHH16s16sIQ")
"""Family, protocol, extensions, states, ports, addresses, interface, cookie."""
ANY_STATE = 0xFFFFFFFF
NO_COOKIE = 0xFFFFFFFFFFFFFFFF
_HOST_U32 = Struct("=I")
_TUPLE_ADDRESSES = {AF_INET: Struct("=H2x 4x 4x4s 4x4s"), AF_INET6: Struct("=H2x 4x 4x16s 4x16s")}
"""The start of a tuple attribute: its length, the header of CTA_TUPLE_IP, and the two address attributes."""

FiveTuple = tuple[bytes, bytes, int, int, int]
"""One direction of a connection: packed source and destination, protocol, source port and destination port."""


class NatEntry(NamedTuple):
    """A conntrack entry: the endpoints of a connection before and after NAT. Without ports, the ports are 0."""

    protocol: int
    client_address: IPAddress
    client_port: int
    original_destination: IPAddress
    """The destination before DNAT."""
    original_destination_port: int
    server_address: IPAddress
    """The destination after DNAT."""
    server_port: int
    snat_address: IPAddress
    """The source after SNAT."""
    snat_port: int
    has_seen_reply: bool
    zone: int = 0
    """The conntrack zone of the original tuple. The default zone is 0."""
    packed_identity_attributes: bytes = b""
    """The attributes that identify the entry. They exclude a later entry with the same tuple, as for a repeated SYN."""
    is_assured: bool = False
    """Whether packets have shown that the connection is in use. A full table evicts only the other entries."""
    tcp_state: int = 0
    timeout_s: int = 0
    """The time until the entry expires."""
    has_unacknowledged_data: bool = False
    """Whether the TCP client waits for an acknowledgement from the server."""
    reply_zone: int = 0
    """The conntrack zone of the reply tuple, if only that tuple has a zone."""

    @property
    def original_tuple(self) -> FiveTuple:
        """Return the tuple of the client's packets before NAT."""
        return (
            self.client_address.packed,
            self.original_destination.packed,
            self.protocol,
            self.client_port,
            self.original_destination_port,
        )

    @property
    def reply_tuple(self) -> FiveTuple:
        """Return the tuple of the server's packets before NAT is reversed."""
        return self.server_address.packed, self.snat_address.packed, self.protocol, self.server_port, self.snat_port

    @property
    def is_dnat(self) -> bool:
        """Return whether NAT changes the destination's address or port."""
        return self.server_address != self.original_destination or self.server_port != self.original_destination_port

    @property
    def has_nat(self) -> bool:
        """Return whether NAT changes any address or port."""
        return self.is_dnat or self.snat_address != self.client_address or self.snat_port != self.client_port

    @property
    def is_tcp_with_reply(self) -> bool:
        """Return whether this is a TCP connection that its server has answered, which cannot move to another server."""
        return self.has_seen_reply and self.protocol == IPPROTO_TCP


def get_entry_count() -> Message:
    """Request the number of conntrack entries in the socket's network namespace."""
    return Message(_message_type(IPCTNL_MSG_CT_GET_STATS), 0, GENERIC.pack(0, 0, 0))


def read_entry_count(body: bytes) -> int:
    """Decode the reply to `get_entry_count`."""
    return int.from_bytes(read_attributes(body, GENERIC.size)[CTA_STATS_GLOBAL_ENTRIES])


def dump_entries(*, has_dnat: bool | None = None) -> Message:
    """Request the conntrack entries with DNAT, those without DNAT, or all. Kernels before 5.15 always list all."""
    body = GENERIC.pack(0, 0, 0)
    if has_dnat is not None:
        body += attribute(CTA_STATUS, (IPS_DST_NAT if has_dnat else 0).to_bytes(4))
        body += attribute(CTA_STATUS_MASK, IPS_DST_NAT.to_bytes(4))
    return Message(_message_type(IPCTNL_MSG_CT_GET), 0, body)


def dump_protocol_entries(version: int, protocol: int, *, is_assured: bool | None = None) -> Message:
    """Request the conntrack entries of one IP version and protocol. Kernels before 5.15 ignore `is_assured`."""
    body = GENERIC.pack(AF_INET if version == 4 else AF_INET6, 0, 0)
    body += nested(CTA_TUPLE_ORIG, nested(CTA_TUPLE_PROTO, attribute(CTA_PROTO_NUM, bytes([protocol]))))
    body += nested(CTA_FILTER, attribute(CTA_FILTER_ORIG_FLAGS, _HOST_U32.pack(CTA_FILTER_FLAG_PROTO_NUM)))
    if is_assured is not None:
        body += attribute(CTA_STATUS, (IPS_ASSURED if is_assured else 0).to_bytes(4))
        body += attribute(CTA_STATUS_MASK, IPS_ASSURED.to_bytes(4))
    return Message(_message_type(IPCTNL_MSG_CT_GET), 0, body)


def read_assurance_and_tcp_state(body: bytes) -> tuple[bool, int]:
    """Return `is_assured` and `tcp_state` of an entry, much faster than `read_entry` decodes the entry."""
    attributes = read_attributes(body, GENERIC.size)
    is_assured = bool(int.from_bytes(attributes.get(CTA_STATUS, b"")) & IPS_ASSURED)
    return is_assured, int.from_bytes(_read_tcp_info(attributes).get(CTA_PROTOINFO_TCP_STATE, b""))


def read_packed_tuple_ips(body: bytes) -> tuple[bytes, ...]:
    """Return the packed addresses of both tuples of an entry, much faster than `read_entry` decodes the entry.

    The kernel starts an entry with the original tuple and the reply tuple, and starts a tuple with its addresses.
    """
    layout = _TUPLE_ADDRESSES[body[0]]
    length, source, destination = layout.unpack_from(body, GENERIC.size)
    _, reply_source, reply_destination = layout.unpack_from(body, GENERIC.size + length)
    return source, destination, reply_source, reply_destination


def read_entry(body: bytes) -> NatEntry | None:
    """Decode a conntrack entry; None if it lacks an address."""
    attributes = read_attributes(body, GENERIC.size)
    packed_original = attributes.get(CTA_TUPLE_ORIG, b"")
    original = read_attributes(packed_original)
    protocol, client, client_port, address, port = _read_tuple(original)
    reply = read_attributes(attributes.get(CTA_TUPLE_REPLY, b""))
    _, server, server_port, source, source_port = _read_tuple(reply)
    if client is None or address is None or server is None or source is None:
        return None
    status = int.from_bytes(attributes.get(CTA_STATUS, b""))
    tcp_info = _read_tcp_info(attributes)
    client_flags = int.from_bytes(tcp_info.get(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, b"")[:1])
    identifiers = [attribute(kind, attributes[kind]) for kind in (CTA_ZONE, CTA_ID) if kind in attributes]
    return NatEntry(
        protocol,
        client,
        client_port,
        address,
        port,
        server,
        server_port,
        source,
        source_port,
        has_seen_reply=bool(status & IPS_SEEN_REPLY),
        zone=int.from_bytes(attributes.get(CTA_ZONE) or original.get(CTA_TUPLE_ZONE, b"")),
        packed_identity_attributes=nested(CTA_TUPLE_ORIG, packed_original) + b"".join(identifiers),
        is_assured=bool(status & IPS_ASSURED),
        tcp_state=int.from_bytes(tcp_info.get(CTA_PROTOINFO_TCP_STATE, b"")),
        timeout_s=int.from_bytes(attributes.get(CTA_TIMEOUT, b"")),
        has_unacknowledged_data=bool(client_flags & TCP_DATA_UNACKNOWLEDGED),
        reply_zone=int.from_bytes(reply.get(CTA_TUPLE_ZONE, b"")),
    )


def create_entry(entry: NatEntry, timeout_s: int, *, reply_zone: int = 0) -> Message:
    """Create an entry with this NAT and TCP state; fail with EEXIST if one of its tuples is in use.

    With `reply_zone`, only the replies in that conntrack zone match the entry. If the entry's `source_port` is 0, the
    kernel chooses an unused port.
    """
    family = AF_INET if entry.client_address.version == 4 else AF_INET6
    untranslated_reply = (
        entry.original_destination.packed,
        entry.client_address.packed,
        entry.protocol,
        entry.original_destination_port,
        entry.client_port,
    )
    zone = attribute(CTA_TUPLE_ZONE, reply_zone.to_bytes(2)) if reply_zone else b""
    status = IPS_CONFIRMED | (IPS_SEEN_REPLY if entry.has_seen_reply else 0)
    attributes = [
        nested(CTA_TUPLE_ORIG, _pack_tuple(entry.original_tuple)),
        nested(CTA_TUPLE_REPLY, _pack_tuple(untranslated_reply), zone),
        _nat_attribute(CTA_NAT_DST, entry.server_address, entry.server_port),
        _nat_attribute(CTA_NAT_SRC, entry.snat_address, entry.snat_port),
        attribute(CTA_STATUS, status.to_bytes(4)),
        attribute(CTA_TIMEOUT, timeout_s.to_bytes(4)),
    ]
    if entry.protocol == IPPROTO_TCP:
        attributes.append(_tcp_be_liberal_attribute(attribute(CTA_PROTOINFO_TCP_STATE, bytes([entry.tcp_state]))))
    return Message(
        _message_type(IPCTNL_MSG_CT_NEW), NLM_F_CREATE | NLM_F_EXCL, GENERIC.pack(family, 0, 0) + b"".join(attributes)
    )


def _nat_attribute(kind: int, address: IPAddress, port: int) -> bytes:
    return nested(
        kind,
        attribute(CTA_NAT_V4_MINIP if address.version == 4 else CTA_NAT_V6_MINIP, address.packed),
        nested(CTA_NAT_PROTO, attribute(CTA_PROTONAT_PORT_MIN, port.to_bytes(2))) if port else b"",
    )


def delete_entry(entry: NatEntry) -> Message:
    """Delete a conntrack entry, so that the next packet of the connection passes the NAT rules again."""
    assert entry.packed_identity_attributes, "without attributes, the kernel would flush the whole table"
    family = AF_INET if entry.client_address.version == 4 else AF_INET6
    return Message(
        _message_type(IPCTNL_MSG_CT_DELETE), 0, GENERIC.pack(family, 0, 0) + entry.packed_identity_attributes
    )


def get_entry(connection: FiveTuple) -> Message:
    """Request the conntrack entry that has this tuple in either direction."""
    return _entry_message(IPCTNL_MSG_CT_GET, connection)


def is_tcp_established(body: bytes) -> bool:
    """Return whether a reply to `get_entry` describes an established TCP connection."""
    tcp_info = _read_tcp_info(read_attributes(body, GENERIC.size))
    return int.from_bytes(tcp_info.get(CTA_PROTOINFO_TCP_STATE, b"")) == TCP_CONNTRACK_ESTABLISHED


def _read_tcp_info(attributes: Mapping[int, bytes]) -> Mapping[int, bytes]:
    return read_attributes(read_attributes(attributes.get(CTA_PROTOINFO, b"")).get(CTA_PROTOINFO_TCP, b""))


def set_tcp_liberal(connection: FiveTuple, zone: int = 0) -> Message:
    """Set conntrack's be-liberal flag on a TCP connection, which disables the TCP window check.

    Also clear the entry's flags `TCP_DATA_UNACKNOWLEDGED` and `TCP_MAXACK_SET`, in both directions.
    """
    in_zone = attribute(CTA_ZONE, zone.to_bytes(2)) if zone else b""
    return _entry_message(IPCTNL_MSG_CT_NEW, connection, in_zone + _tcp_be_liberal_attribute())


def _tcp_be_liberal_attribute(state: bytes = b"") -> bytes:
    flags = bytes([TCP_BE_LIBERAL, TCP_BE_LIBERAL | TCP_DATA_UNACKNOWLEDGED | TCP_MAXACK_SET])  # value and mask
    return nested(
        CTA_PROTOINFO,
        nested(
            CTA_PROTOINFO_TCP,
            state,
            attribute(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, flags),
            attribute(CTA_PROTOINFO_TCP_FLAGS_REPLY, flags),
        ),
    )


def set_timeout(connection: FiveTuple, seconds: int) -> Message:
    """Set the time until an existing conntrack entry expires."""
    return _entry_message(IPCTNL_MSG_CT_NEW, connection, attribute(CTA_TIMEOUT, seconds.to_bytes(4)))


def _entry_message(message: int, connection: FiveTuple, changes: bytes = b"") -> Message:
    family = AF_INET if len(connection[0]) == 4 else AF_INET6
    return Message(
        _message_type(message),
        0,
        GENERIC.pack(family, 0, 0) + nested(CTA_TUPLE_ORIG, _pack_tuple(connection)) + changes,
    )


def _pack_tuple(connection: FiveTuple) -> bytes:
    source, destination, protocol, source_port, destination_port = connection
    source_kind = CTA_IP_V4_SRC if len(source) == 4 else CTA_IP_V6_SRC
    destination_kind = CTA_IP_V4_DST if len(source) == 4 else CTA_IP_V6_DST
    addresses = nested(CTA_TUPLE_IP, attribute(source_kind, source), attribute(destination_kind, destination))
    return addresses + nested(
        CTA_TUPLE_PROTO,
        attribute(CTA_PROTO_NUM, bytes([protocol])),
        attribute(CTA_PROTO_SRC_PORT, source_port.to_bytes(2)),
        attribute(CTA_PROTO_DST_PORT, destination_port.to_bytes(2)),
    )


def destroy_client_socket(connection: NatEntry) -> Message:
    """Destroy the socket that opened a NATed connection, which also resets the connection.

    Send this message on a `NETLINK_SOCK_DIAG` socket.
    """
    family = AF_INET if connection.client_address.version == 4 else AF_INET6
    return Message(
        SOCK_DESTROY,
        0,
        INET_DIAG_REQUEST.pack(
            family,
            connection.protocol,
            0,
            ANY_STATE,
            connection.client_port,
            connection.original_destination_port,
            connection.client_address.packed,
            connection.original_destination.packed,
            0,
            NO_COOKIE,
        ),
    )


def _read_tuple(parts: Mapping[int, bytes]) -> tuple[int, IPAddress | None, int, IPAddress | None, int]:
    """Decode a conntrack tuple: protocol, source address and port, destination address and port."""
    ip, protocol = (read_attributes(parts.get(kind, b"")) for kind in (CTA_TUPLE_IP, CTA_TUPLE_PROTO))
    source = ip.get(CTA_IP_V4_SRC) or ip.get(CTA_IP_V6_SRC)
    destination = ip.get(CTA_IP_V4_DST) or ip.get(CTA_IP_V6_DST)
    return (
        int.from_bytes(protocol.get(CTA_PROTO_NUM, b"")),
        None if source is None else ip_address(source),
        int.from_bytes(protocol.get(CTA_PROTO_SRC_PORT, b"")),
        None if destination is None else ip_address(destination),
        int.from_bytes(protocol.get(CTA_PROTO_DST_PORT, b"")),
    )


def _message_type(message: int) -> int:
    return NFNL_SUBSYS_CTNETLINK << 8 | message

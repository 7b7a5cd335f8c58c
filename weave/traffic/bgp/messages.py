"""Encode and decode the BGP-4 messages of an advertise-only speaker.

See RFC 4271 (messages), 5492 (capabilities), 4760 (multiprotocol), 6793 (four-octet AS numbers), 4724 (graceful
restart) and 2918 (route refresh).
"""

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from ipaddress import IPv4Address

from weave.errors import RemoteError
from weave.model.addresses import IPAddress, IPNetwork

MARKER = b"\xff" * 16
HEADER_BYTES = 19
MAX_BYTES = 4096
"""The maximum message size. Extended messages (RFC 8654) are not supported."""
VERSION = 4
AS_TRANS = 23456
"""The placeholder for a four-octet AS number in a two-octet field (RFC 6793)."""
UNICAST = 1
AFI = {4: 1, 6: 2}
"""The address family identifier of each IP version."""
MIN_HOLD_S = 3
END_OF_RIB = struct.pack(">HH", 0, 0)
"""The End-of-RIB marker for IPv4: the body of an empty UPDATE."""


class MessageType(IntEnum):
    """The type of a message."""

    OPEN = 1
    UPDATE = 2
    NOTIFICATION = 3
    KEEPALIVE = 4
    ROUTE_REFRESH = 5


_MIN_BYTES = {
    MessageType.OPEN: 29,
    MessageType.UPDATE: 23,
    MessageType.NOTIFICATION: 21,
    MessageType.KEEPALIVE: 19,
    MessageType.ROUTE_REFRESH: 23,
}


class _Capability(IntEnum):
    MULTIPROTOCOL = 1
    ROUTE_REFRESH = 2
    GRACEFUL_RESTART = 64
    FOUR_OCTET_AS = 65


class _PathAttributeType(IntEnum):
    ORIGIN = 1
    AS_PATH = 2
    NEXT_HOP = 3
    LOCAL_PREF = 5
    MP_REACH = 14
    MP_UNREACH = 15
    AS4_PATH = 17


_TRANSITIVE = 0x40
_OPTIONAL = 0x80
_EXTENDED = 0x10
_DEFAULT_PREFERENCE = 100


class BgpError(RemoteError):
    """The neighbour violated the protocol. `encoded_notification` is the NOTIFICATION to send to it."""

    def __init__(self, code: int, subcode: int, reason: str) -> None:
        super().__init__(reason)
        self.encoded_notification = encode_notification(code, subcode)


@dataclass(frozen=True, slots=True)
class OpenMessage:
    """The content of an OPEN message."""

    asn: int
    hold_time_s: int
    router_id: IPv4Address
    ip_versions: frozenset[int] = field(default=frozenset({4}))
    """The IP versions: 4, 6 or both."""
    has_route_refresh: bool = False
    restart_time_s: int | None = None
    """The graceful restart time; None if the speaker does not support graceful restart."""
    is_restarting: bool = False
    has_four_octet_as: bool = True


def encode_message(kind: MessageType, body: bytes = b"") -> bytes:
    """Add the BGP header to the body of a message."""
    return MARKER + struct.pack(">HB", HEADER_BYTES + len(body), kind) + body


class MessageReader:
    """Splits a stream into messages. It buffers at most one message and one read."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[MessageType, bytes]]:
        """Buffer received bytes, and yield each complete BGP message; raise `BgpError` for a bad header."""
        self._buffer += data
        while len(self._buffer) >= HEADER_BYTES:
            size, number = struct.unpack_from(">HB", self._buffer, len(MARKER))
            if self._buffer[: len(MARKER)] != MARKER:
                raise BgpError(1, 1, "the neighbour's data is not BGP: the message marker is missing")
            if number not in _MIN_BYTES:
                raise BgpError(1, 3, f"the neighbour sent a message of the unknown type {number}")
            kind = MessageType(number)
            if not _MIN_BYTES[kind] <= size <= MAX_BYTES or (kind is MessageType.KEEPALIVE and size != HEADER_BYTES):
                raise BgpError(1, 2, f"the neighbour sent a message of type {kind.name} with the invalid length {size}")
            if len(self._buffer) < size:
                return
            body = bytes(self._buffer[HEADER_BYTES:size])
            del self._buffer[:size]
            yield kind, body


# --- OPEN --------------------------------------------------------------------------------------------------------


def encode_open(local: OpenMessage) -> bytes:
    """Encode an OPEN message."""
    families = [AFI[version] for version in sorted(local.ip_versions)]
    capabilities = [(_Capability.MULTIPROTOCOL, struct.pack(">HBB", afi, 0, UNICAST)) for afi in families]
    if local.has_route_refresh:
        capabilities.append((_Capability.ROUTE_REFRESH, b""))
    if local.restart_time_s is not None:
        # 0x80 is the Forwarding State bit: this host keeps forwarding during a restart
        kept = b"".join(struct.pack(">HBB", afi, UNICAST, 0x80) for afi in families)
        times = local.restart_time_s | (0x8000 if local.is_restarting else 0)
        capabilities.append((_Capability.GRACEFUL_RESTART, struct.pack(">H", times) + kept))
    capabilities.append((_Capability.FOUR_OCTET_AS, struct.pack(">I", local.asn)))
    parameters = b"".join(bytes((code, len(value))) + value for code, value in capabilities)
    header = struct.pack(
        ">BHH4sBBB",
        VERSION,
        _two_octet_asn(local.asn),
        local.hold_time_s,
        local.router_id.packed,
        len(parameters) + 2,
        2,
        len(parameters),
    )
    return encode_message(MessageType.OPEN, header + parameters)


def decode_open(body: bytes) -> OpenMessage:
    """Decode the body of an OPEN message; raise `BgpError` if it is unacceptable."""
    version, asn, hold_s, router_id, length = struct.unpack_from(">BHH4sB", body)
    if version != VERSION:
        raise BgpError(2, 1, f"the neighbour uses BGP version {version}, not {VERSION}")
    if 0 < hold_s < MIN_HOLD_S:
        raise BgpError(2, 6, f"the neighbour proposes a hold time of {hold_s} s; the minimum is {MIN_HOLD_S} s")
    if not any(router_id):
        raise BgpError(2, 3, "the neighbour's router ID 0.0.0.0 is invalid")
    if length != len(body) - 10:
        raise BgpError(2, 0, "the neighbour's OPEN message is malformed")
    families = set[int]()
    restart_s = None
    can_refresh = False
    has_four_octet_as = False
    for code, value in _parse_capabilities(body[10:]):
        if code == _Capability.FOUR_OCTET_AS and len(value) == 4:
            asn = int.from_bytes(value)
            has_four_octet_as = True
        elif code == _Capability.MULTIPROTOCOL and len(value) == 4 and value[3] == UNICAST:
            families |= {version for version, afi in AFI.items() if afi == int.from_bytes(value[:2])}
        elif code == _Capability.ROUTE_REFRESH:
            can_refresh = True
        elif code == _Capability.GRACEFUL_RESTART and len(value) >= 2:
            restart_s = int.from_bytes(value[:2]) & 0x0FFF
    return OpenMessage(
        asn,
        hold_s,
        IPv4Address(router_id),
        frozenset(families or {4}),
        can_refresh,
        restart_s,
        has_four_octet_as=has_four_octet_as,
    )


def _parse_capabilities(parameters: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield code and value of each capability in the optional parameters of an OPEN message."""
    for kind, value in _parse_tlvs(parameters):
        if kind == 2:
            yield from _parse_tlvs(value)


def _parse_tlvs(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and value of each type-length-value item."""
    at = 0
    while at < len(data):
        if at + 2 > len(data) or at + 2 + data[at + 1] > len(data):
            raise BgpError(2, 0, "the neighbour's OPEN message is malformed")
        yield data[at], data[at + 2 : at + 2 + data[at + 1]]
        at += 2 + data[at + 1]


# --- UPDATE ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PathAttributes:
    """The path attributes that all advertised routes share."""

    asn: int
    is_ibgp: bool
    """Whether the session is iBGP."""
    next_hop: IPAddress
    has_four_octet_as: bool = True
    """Whether the neighbour supports four-octet AS numbers."""


def encode_routes(networks: Iterable[IPNetwork], path: PathAttributes) -> Iterator[bytes]:
    """Encode UPDATE messages that advertise routes of the next hop's address family."""
    common = _encode_attribute(_TRANSITIVE, _PathAttributeType.ORIGIN, b"\0")
    common += _encode_attribute(_TRANSITIVE, _PathAttributeType.AS_PATH, b"" if path.is_ibgp else _encode_as_path(path))
    if not path.has_four_octet_as and not path.is_ibgp and _two_octet_asn(path.asn) == AS_TRANS:
        common += _encode_attribute(
            _OPTIONAL | _TRANSITIVE, _PathAttributeType.AS4_PATH, struct.pack(">BBI", 2, 1, path.asn)
        )
    if path.is_ibgp:
        common += _encode_attribute(_TRANSITIVE, _PathAttributeType.LOCAL_PREF, struct.pack(">I", _DEFAULT_PREFERENCE))
    hop = path.next_hop.packed
    for routes in _encode_nlri_batches(networks):
        if path.next_hop.version == 4:
            yield _encode_update(common + _encode_attribute(_TRANSITIVE, _PathAttributeType.NEXT_HOP, hop), routes)
        else:
            reach = struct.pack(">HBB", AFI[6], UNICAST, len(hop)) + hop + b"\0" + routes
            yield _encode_update(_encode_attribute(_OPTIONAL, _PathAttributeType.MP_REACH, reach) + common)


def _encode_as_path(path: PathAttributes) -> bytes:
    """Return an AS_SEQUENCE that contains only the local AS."""
    if path.has_four_octet_as:
        return struct.pack(">BBI", 2, 1, path.asn)
    return struct.pack(">BBH", 2, 1, _two_octet_asn(path.asn))


def _two_octet_asn(asn: int) -> int:
    """Return an AS number for a two-octet field: the number itself, or AS_TRANS if it is too large."""
    return asn if asn < 1 << 16 else AS_TRANS


def encode_withdrawal(networks: Iterable[IPNetwork], version: int) -> Iterator[bytes]:
    """Encode UPDATE messages that withdraw routes of one family."""
    for routes in _encode_nlri_batches(networks):
        if version == 4:
            yield encode_message(MessageType.UPDATE, struct.pack(">H", len(routes)) + routes + b"\0\0")
        else:
            withdrawn = struct.pack(">HB", AFI[version], UNICAST) + routes
            yield _encode_update(_encode_attribute(_OPTIONAL, _PathAttributeType.MP_UNREACH, withdrawn))


def encode_end_of_rib(version: int) -> bytes:
    """Encode the End-of-RIB marker of an address family."""
    if version == 4:
        return encode_message(MessageType.UPDATE, END_OF_RIB)
    return _encode_update(
        _encode_attribute(_OPTIONAL, _PathAttributeType.MP_UNREACH, struct.pack(">HB", AFI[version], UNICAST))
    )


_MAX_NLRI_BYTES = MAX_BYTES - 128
"""The NLRI size limit per UPDATE, which leaves room for the header and the path attributes."""


def _encode_nlri_batches(networks: Iterable[IPNetwork]) -> Iterator[bytes]:
    """Encode prefixes as NLRI, in batches that each fit into one UPDATE."""
    chunk = bytearray()
    for network in networks:
        if len(chunk) > _MAX_NLRI_BYTES - 17:
            yield bytes(chunk)
            chunk.clear()
        chunk.append(network.prefixlen)
        chunk += network.network_address.packed[: (network.prefixlen + 7) // 8]
    if chunk:
        yield bytes(chunk)


def _encode_update(attributes: bytes, routes: bytes = b"") -> bytes:
    return encode_message(MessageType.UPDATE, struct.pack(">HH", 0, len(attributes)) + attributes + routes)


def _encode_attribute(flags: int, code: _PathAttributeType, value: bytes) -> bytes:
    if len(value) > 255:
        return struct.pack(">BBH", flags | _EXTENDED, code, len(value)) + value
    return bytes((flags, code, len(value))) + value


# --- NOTIFICATION ------------------------------------------------------------------------------------------------


def encode_notification(code: int, subcode: int) -> bytes:
    """Encode a NOTIFICATION message, which closes the session."""
    return encode_message(MessageType.NOTIFICATION, bytes((code, subcode)))

"""Parse the addresses in a DNS reply (RFC 1035). No I/O. Parsing must be fast, because a policy delays the reply.

A malformed reply, an error reply, or a reply without address records yields no addresses and no exception.
"""

from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address
from struct import Struct
from struct import error as struct_error
from typing import NamedTuple

from weave.model.addresses import IPAddress

A = 1
CNAME = 5
AAAA = 28
ADDRESS_TYPES: dict[int, tuple[int, Callable[[bytes], IPAddress]]] = {A: (4, IPv4Address), AAAA: (16, IPv6Address)}
MAX_RECORDS = 4096
MAX_ALIASES = 16
"""The longest chain of CNAMEs that is followed."""
_REPLY = 0x8000
_RCODE = 0x000F
_HEADER = Struct(">HHHHHH")
_RECORD = Struct(">HHIH")
_POINTER = 0xC0
_LONGEST_LABEL = 63
_MAX_JUMPS = 32


class DnsResolution(NamedTuple):
    """The addresses of one name in a reply."""

    name: str
    """The queried name, in lower case and without the final dot."""
    addresses: tuple[IPAddress, ...]
    ttl_s: int
    """The shortest TTL of the records."""


class _DnsAnswerRecords(NamedTuple):
    cname_targets: dict[str, str]
    addresses: dict[str, list[IPAddress]]
    ttls_s: list[int]


def parse_dns_reply(message: bytes) -> DnsResolution | None:
    """Return the queried name with its addresses, including those of its aliases."""
    try:
        _, flags, qdcount, answers, _, _ = _HEADER.unpack_from(message)
        if not flags & _REPLY or flags & _RCODE or qdcount != 1 or not 0 < answers <= MAX_RECORDS:
            return None
        name, at = _read_name(message, _HEADER.size)
        parsed = _read_answers(message, at + 4, answers)
    except IndexError, ValueError, struct_error:
        return None
    addresses = _follow_cname_chain(parsed, name)
    return DnsResolution(name, tuple(addresses), min(parsed.ttls_s)) if addresses else None


def _read_answers(message: bytes, offset: int, count: int) -> _DnsAnswerRecords:
    parsed = _DnsAnswerRecords({}, {}, [])
    for _ in range(count):
        owner, offset = _read_name(message, offset)
        kind, _, ttl_s, length = _RECORD.unpack_from(message, offset)
        offset += _RECORD.size
        if kind in ADDRESS_TYPES:
            size, make = ADDRESS_TYPES[kind]
            address = make(message[offset : offset + size])
            if length == size and is_learnable_address(address):
                parsed.addresses.setdefault(owner, []).append(address)
        elif kind == CNAME:
            parsed.cname_targets[owner] = _read_name(message, offset)[0]
        parsed.ttls_s.append(ttl_s)
        offset += length
    return parsed


def _follow_cname_chain(answers: _DnsAnswerRecords, name: str) -> list[IPAddress]:
    """Return the addresses in a DNS reply for a name, following its CNAME chain. Ignore all other records."""
    addresses: list[IPAddress] = []
    for _ in range(MAX_ALIASES):
        addresses += answers.addresses.get(name, ())
        if name not in answers.cname_targets:
            break
        name = answers.cname_targets[name]
    return addresses


def is_learnable_address(address: IPAddress) -> bool:
    """Return whether a domain name rule may allow an address. Link-local addresses (cloud metadata) never qualify."""
    return not (address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified)


def _read_name(message: bytes, offset: int) -> tuple[str, int]:
    """Parse a name; return it in lower case, and the offset after it."""
    labels: list[bytes] = []
    end = -1
    for _ in range(128 + _MAX_JUMPS):
        length = message[offset]
        if length & _POINTER == _POINTER:
            end = offset + 2 if end < 0 else end
            offset = (length & ~_POINTER) << 8 | message[offset + 1]
            continue
        if length > _LONGEST_LABEL:
            raise ValueError("unknown label type")
        offset += 1
        if not length:
            return b".".join(labels).decode("latin-1").lower(), offset if end < 0 else end
        labels.append(message[offset : offset + length])
        offset += length
    raise ValueError("unterminated name")

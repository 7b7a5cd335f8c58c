"""Build and read the messages of XFRM, the kernel's IPsec. No I/O.

Numbers and layouts are from linux/xfrm.h. weave uses only ESP in transport mode with rfc4106(gcm(aes)), 256 bits, and
extended sequence numbers. A key has 36 bytes: 32 for the cipher and 4 of salt. weave's associations and policy
templates have the request id `REQID`. Associations and policies without that id belong to other programs and are
ignored, except for the marked policies of Weave Net.
"""

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address
from struct import Struct

from weave.model.addresses import IPAddress
from weave.model.protocols import IPPROTO_UDP
from weave.netlink import codec
from weave.netlink.codec import MalformedNetlink, Message, read_attributes
from weave.netlink.constants import (
    AF_INET,
    AF_INET6,
    IPPROTO_ESP,
    NLM_F_CREATE,
    NLM_F_EXCL,
    XFRM_MSG_GETPOLICY,
    XFRM_MSG_GETSA,
)

XFRM_MSG_NEWSA = 0x10
XFRM_MSG_DELSA = 0x11
XFRM_MSG_DELPOLICY = 0x14
XFRM_MSG_ACQUIRE = 0x17
XFRM_MSG_EXPIRE = 0x18
XFRM_MSG_UPDPOLICY = 0x19
XFRMA_TMPL = 5
XFRMA_ALG_AEAD = 18
XFRMA_MARK = 21
XFRMA_REPLAY_ESN_VAL = 23
XFRMNLGRP_ACQUIRE = 1
XFRMNLGRP_EXPIRE = 2
XFRM_MODE_TRANSPORT = 0
XFRM_STATE_ESN = 128
XFRM_POLICY_IN = 0
XFRM_POLICY_OUT = 1
CIPHER = b"rfc4106(gcm(aes))"
KEY_BYTES = 36
TAG_BITS = 128
REPLAY_WINDOW = 1024
"""The anti-replay window. Multi-queue receive on several CPUs can reorder hundreds of packets."""
REQID = 0x77656176
"""`weav`: marks weave's associations and policies."""
PRIORITY = 1000
"""The XFRM policy priority. Lower values take precedence; other programs usually use higher values."""
SOFT_BYTES = 1 << 36
"""The kernel requests a new key after 64 GiB."""
HARD_BYTES = 1 << 42
"""The kernel stops using a key after 4 TiB: 2**38 blocks, far below the limits of GCM."""

_ANY = (1 << 64) - 1
_ADDRESS_BYTES = 16
_SELECTOR = Struct("=16s16s2s2s2s2sHBBBxxxiI")
_ID = Struct("=16s4sBxxx")
_LIFETIMES = Struct("=8Q")
_USED = Struct("=4Q")
_STATE_TAIL = Struct("=IIHBBB7x")
_POLICY_TAIL = Struct("=IIBBBBxxxx")
_TEMPLATE_TAIL = Struct("=IBBBxIII")
_MARK = Struct("=II")
_REPLAY = Struct("=IIIIII")
_ALGORITHM = Struct("=64sII")
STATE_BYTES = 224
POLICY_BYTES = 168
TEMPLATE_BYTES = 64
EXPIRE_BYTES = 232
ACQUIRE_BYTES = 280
_STATISTICS_BYTES = 12
_POLICY_LIMITS = _LIFETIMES.pack(_ANY, _ANY, _ANY, _ANY, 0, 0, 0, 0)
_FAMILY = {4: AF_INET, 6: AF_INET6}


@dataclass(frozen=True, slots=True)
class SecurityAssociation:
    """An IPsec security association (SA): one direction of ESP between two hosts."""

    source: IPAddress
    destination: IPAddress
    spi: int
    key: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class InstalledAssociation:
    """An IPsec SA in the kernel, without its key."""

    source: IPAddress
    destination: IPAddress
    spi: int
    reqid: int
    byte_count: int
    packet_count: int


@dataclass(frozen=True, slots=True, order=True)
class PolicySelector:
    """The selector of an XFRM policy, which matches UDP packets by source IP, destination IP and destination port."""

    outbound: bool
    source: IPAddress
    destination: IPAddress
    port: int


@dataclass(frozen=True, slots=True)
class InstalledPolicy:
    """An XFRM policy in the kernel."""

    selector: PolicySelector
    reqid: int
    spi: int
    """The SPI of the association that the policy uses; 0 for any."""


@dataclass(frozen=True, slots=True)
class MarkedPolicy:
    """An outbound XFRM policy that sends marked UDP packets between two IPv4 hosts through one transport-mode SA."""

    index: int
    destination: IPAddress
    spi: int


@dataclass(frozen=True, slots=True)
class SaExpired:
    """An XFRM notification that an IPsec SA has reached its soft lifetime (it expires soon) or its hard lifetime."""

    source: IPAddress
    destination: IPAddress
    spi: int
    is_hard_limit: bool


@dataclass(frozen=True, slots=True)
class SaAcquire:
    """The kernel has a packet without a matching IPsec SA."""

    source: IPAddress
    destination: IPAddress


def add_association(association: SecurityAssociation) -> Message:
    """Add an SA. Fails with EEXIST if an SA with the same destination and SPI exists."""
    version = association.source.version
    body = b"".join(
        (
            _SELECTOR.pack(b"", b"", b"", b"", b"", b"", _FAMILY[version], 0, 0, 0, 0, 0),
            _ID.pack(association.destination.packed, association.spi.to_bytes(4), IPPROTO_ESP),
            association.source.packed.ljust(_ADDRESS_BYTES, b"\0"),
            _LIFETIMES.pack(SOFT_BYTES, HARD_BYTES, _ANY, _ANY, 0, 0, 0, 0),
            _USED.pack(0, 0, 0, 0),
            bytes(_STATISTICS_BYTES),
            _STATE_TAIL.pack(0, REQID, _FAMILY[version], XFRM_MODE_TRANSPORT, 0, XFRM_STATE_ESN),
            codec.attribute(
                XFRMA_ALG_AEAD, _ALGORITHM.pack(CIPHER, 8 * len(association.key), TAG_BITS) + association.key
            ),
            codec.attribute(
                XFRMA_REPLAY_ESN_VAL,
                _REPLAY.pack(REPLAY_WINDOW // 32, 0, 0, 0, 0, REPLAY_WINDOW) + bytes(REPLAY_WINDOW // 8),
            ),
        )
    )
    return Message(XFRM_MSG_NEWSA, NLM_F_CREATE | NLM_F_EXCL, body)


def delete_association(destination: IPAddress, spi: int) -> Message:
    """Delete an IPsec SA."""
    return Message(
        XFRM_MSG_DELSA,
        0,
        Struct("=16s4sHBx").pack(destination.packed, spi.to_bytes(4), _FAMILY[destination.version], IPPROTO_ESP),
    )


def dump_associations() -> Message:
    """Request all IPsec SAs."""
    return Message(XFRM_MSG_GETSA, 0, b"")


def set_policy(key: PolicySelector, spi: int) -> Message:
    """Add an XFRM policy. An outbound policy selects the SA `spi`; an inbound policy requires one of weave's SAs."""
    template = b"".join(
        (
            _ID.pack(key.destination.packed, spi.to_bytes(4), IPPROTO_ESP),
            Struct("=Hxx").pack(_FAMILY[key.source.version]),
            key.source.packed.ljust(_ADDRESS_BYTES, b"\0"),
            _TEMPLATE_TAIL.pack(REQID, XFRM_MODE_TRANSPORT, 0, 0, 0xFFFFFFFF, 0xFFFFFFFF, 0xFFFFFFFF),
        )
    )
    body = b"".join(
        (
            _pack_selector(key),
            _POLICY_LIMITS,
            _USED.pack(0, 0, 0, 0),
            _POLICY_TAIL.pack(PRIORITY, 0, _direction(key), 0, 0, 0),
        )
    )
    return Message(XFRM_MSG_UPDPOLICY, NLM_F_CREATE, body + codec.attribute(XFRMA_TMPL, template))


def delete_policy(key: PolicySelector) -> Message:
    """Delete an XFRM policy."""
    return Message(XFRM_MSG_DELPOLICY, 0, _pack_selector(key) + Struct("=IBxxx").pack(0, _direction(key)))


def delete_marked_policy(index: int, mark: int) -> Message:
    """Delete a `MarkedPolicy`."""
    policy_id = bytes(_SELECTOR.size) + Struct("=IBxxx").pack(index, XFRM_POLICY_OUT)
    return Message(XFRM_MSG_DELPOLICY, 0, policy_id + codec.attribute(XFRMA_MARK, _MARK.pack(mark, mark)))


def dump_policies() -> Message:
    """Request all XFRM policies."""
    return Message(XFRM_MSG_GETPOLICY, 0, b"")


def _direction(key: PolicySelector) -> int:
    return XFRM_POLICY_OUT if key.outbound else XFRM_POLICY_IN


def _pack_selector(key: PolicySelector) -> bytes:
    bits = key.source.max_prefixlen
    return _SELECTOR.pack(
        key.destination.packed,
        key.source.packed,
        key.port.to_bytes(2),
        b"\xff\xff",
        b"",
        b"",
        _FAMILY[key.source.version],
        bits,
        bits,
        IPPROTO_UDP,
        0,
        0,
    )


def read_association(body: bytes) -> InstalledAssociation:
    """Read an XFRM_MSG_NEWSA."""
    source, destination, spi = _read_sa_id(body)
    offset = _SELECTOR.size + _ID.size + _ADDRESS_BYTES + _LIFETIMES.size
    byte_count, packets, _, _ = _USED.unpack_from(body, offset)
    _, reqid, *_ = _STATE_TAIL.unpack_from(body, offset + _USED.size + _STATISTICS_BYTES)
    return InstalledAssociation(source, destination, spi, reqid, byte_count, packets)


def read_policy(body: bytes) -> InstalledPolicy | None:
    """Read an XFRM_MSG_NEWPOLICY; None if weave did not create the policy."""
    _require_length(body, POLICY_BYTES)
    destination, source, port, mask, _, _, family, _, _, protocol, _, _ = _SELECTOR.unpack_from(body)
    _, _, direction, *_ = _POLICY_TAIL.unpack_from(body, _SELECTOR.size + _LIFETIMES.size + _USED.size)
    template = read_attributes(body, POLICY_BYTES).get(XFRMA_TMPL, b"")
    if (
        protocol != IPPROTO_UDP
        or mask != b"\xff\xff"
        or len(template) != TEMPLATE_BYTES
        or direction not in (XFRM_POLICY_IN, XFRM_POLICY_OUT)
    ):
        return None
    _, spi, _ = _ID.unpack_from(template)
    reqid, *_ = _TEMPLATE_TAIL.unpack_from(template, TEMPLATE_BYTES - _TEMPLATE_TAIL.size)
    return InstalledPolicy(
        PolicySelector(
            direction == XFRM_POLICY_OUT,
            _read_address(family, source),
            _read_address(family, destination),
            int.from_bytes(port),
        ),
        reqid,
        int.from_bytes(spi),
    )


def read_marked_policy(body: bytes, mark: int) -> MarkedPolicy | None:
    """Read an XFRM_MSG_NEWPOLICY; None unless it is a `MarkedPolicy` with `mark` as value and mask, and no reqid."""
    _require_length(body, POLICY_BYTES)
    attributes = read_attributes(body, POLICY_BYTES)
    template = attributes.get(XFRMA_TMPL, b"")
    if attributes.get(XFRMA_MARK) != _MARK.pack(mark, mark) or len(template) != TEMPLATE_BYTES:
        return None
    destination, *_, family, destination_bits, source_bits, protocol, _, _ = _SELECTOR.unpack_from(body)
    if (family, destination_bits, source_bits, protocol) != (AF_INET, 32, 32, IPPROTO_UDP):
        return None
    _, index, direction, *_ = _POLICY_TAIL.unpack_from(body, POLICY_BYTES - _POLICY_TAIL.size)
    _, spi, transform = _ID.unpack_from(template)
    reqid, mode, *_ = _TEMPLATE_TAIL.unpack_from(template, TEMPLATE_BYTES - _TEMPLATE_TAIL.size)
    if (direction, transform, mode, reqid) != (XFRM_POLICY_OUT, IPPROTO_ESP, XFRM_MODE_TRANSPORT, 0):
        return None
    return MarkedPolicy(index, _read_address(family, destination), int.from_bytes(spi))


def read_sa_expiry(body: bytes) -> SaExpired:
    """Read an XFRM_MSG_EXPIRE."""
    _require_length(body, EXPIRE_BYTES)
    source, destination, spi = _read_sa_id(body)
    return SaExpired(source, destination, spi, bool(body[STATE_BYTES]))


def read_acquire(body: bytes) -> SaAcquire:
    """Read an XFRM_MSG_ACQUIRE."""
    _require_length(body, ACQUIRE_BYTES)
    offset = _ID.size + _ADDRESS_BYTES
    destination, source, _, _, _, _, family, *_ = _SELECTOR.unpack_from(body, offset)
    return SaAcquire(_read_address(family, source), _read_address(family, destination))


def _read_sa_id(body: bytes) -> tuple[IPAddress, IPAddress, int]:
    _require_length(body, STATE_BYTES)
    destination, spi, _ = _ID.unpack_from(body, _SELECTOR.size)
    source = body[_SELECTOR.size + _ID.size : _SELECTOR.size + _ID.size + _ADDRESS_BYTES]
    _, _, family, *_ = _STATE_TAIL.unpack_from(body, STATE_BYTES - _STATE_TAIL.size)
    return _read_address(family, source), _read_address(family, destination), int.from_bytes(spi)


def _read_address(family: int, packed: bytes) -> IPAddress:
    if family == AF_INET:
        return IPv4Address(packed[:4])
    if family == AF_INET6:
        return IPv6Address(packed)
    raise MalformedNetlink(f"invalid XFRM message: unknown address family {family}")


def _require_length(body: bytes, size: int) -> None:
    if len(body) < size:
        raise MalformedNetlink(f"truncated XFRM message: {len(body)} bytes, expected at least {size}")

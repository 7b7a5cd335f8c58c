"""The wire format of the gossip channel `outside`, which carries the VIP election. Unknown map keys are skipped.

key    the VIP, 4 or 16 bytes
value  map {"t": term, "h": whether the host owns the VIP, "p": why the host is ineligible}

key    m
value  map {"m": the MACs of the host's interfaces, "d": whether the host is drained}
"""

from collections.abc import Mapping
from dataclasses import dataclass

from weave.addresses import IPAddress, ip_address, mac_bytes
from weave.api.vip import MAX_NAMED_HOSTS, MAX_NICKNAME_CHARACTERS, OwnerPolicy, parse_owner_policy
from weave.controllers.lww import Codec
from weave.errors import LocalError
from weave.features.vip.election import Claim
from weave.wire import (
    Plain,
    WireError,
    expect_bool,
    expect_bytes,
    expect_int,
    expect_list,
    expect_map,
    expect_str,
    pack,
    unpack,
)

CHANNEL = "outside"
"""The name of the gossip channel, and of the RPC by which a standby confirms an owner's failure."""
HOST_KEY = b"m"
MAX_PROBLEM_CHARACTERS = 200
MAX_MACS = 64
MAC_BYTES = 6


@dataclass(frozen=True, slots=True)
class HostEntry:
    """A host's gossip entry for the VIP election: its MACs and its drain flag."""

    macs: frozenset[str]
    """These MACs distinguish the host's ARP and NDP replies from an address conflict."""
    is_drained: bool = False


def decode_vip(packed: bytes) -> IPAddress:
    """Decode a packed VIP; raise `WireError` if it is invalid."""
    try:
        return ip_address(packed)
    except ValueError as exc:
        raise WireError("invalid VIP: expected 4 or 16 bytes") from exc


def encode_claim(claim: Claim) -> bytes:
    """Encode a host's claim for a VIP."""
    return pack({"t": claim.term, "h": claim.is_owner, "p": claim.problem[:MAX_PROBLEM_CHARACTERS]})


def decode_claim(value: bytes) -> Claim:
    """Decode a host's claim for a VIP; raise `WireError` if it is invalid."""
    body = expect_map(unpack(value), "a VIP claim")
    problem = expect_str(body.get("p", ""), "the reason in a VIP claim", most=MAX_PROBLEM_CHARACTERS)
    if not problem.isprintable():
        raise WireError("invalid VIP claim: the reason field contains unprintable characters")
    return Claim(expect_int(body.get("t"), "a term"), expect_bool(body.get("h"), "the owner flag"), problem)


def encode_host(entry: HostEntry) -> bytes:
    """Encode a host's MACs and drain flag for gossip."""
    return pack({"m": [mac_bytes(mac) for mac in sorted(entry.macs)[:MAX_MACS]], "d": entry.is_drained})


def decode_host(value: bytes) -> HostEntry:
    """Decode a host's MACs and drain flag; raise `WireError` if they are invalid."""
    body = expect_map(unpack(value), "the MACs of a host")
    return HostEntry(
        frozenset(
            expect_bytes(item, "a MAC", size=MAC_BYTES).hex(":")
            for item in expect_list(body.get("m"), "MACs", most=MAX_MACS)
        ),
        expect_bool(body.get("d", False), "the drain flag"),
    )


def encode_owners(policy: OwnerPolicy) -> dict[str, Plain]:
    """Encode the preferred and excluded VIP owners as the gossip fields "hp" and "hx", omitting an empty list."""
    return {key: [*names] for key, names in (("hp", policy.preferred), ("hx", policy.excluded)) if names}


def decode_owners(body: Mapping[str, object]) -> OwnerPolicy:
    """Decode the preferred and excluded VIP owners of a service or an egress rule; raise `WireError` if invalid."""
    preferred, excluded = (
        [
            expect_str(item, "a nickname", most=MAX_NICKNAME_CHARACTERS)
            for item in expect_list(body.get(key, []), "nicknames", most=MAX_NAMED_HOSTS)
        ]
        for key in ("hp", "hx")
    )
    try:
        return parse_owner_policy(preferred, excluded)
    except LocalError as exc:
        raise WireError(str(exc)) from exc


CLAIMS: Codec[IPAddress, Claim] = Codec(
    CHANNEL, lambda vip: vip.packed, decode_vip, encode_claim, lambda _vip, value: decode_claim(value)
)
HOSTS: Codec[bytes, HostEntry] = Codec(CHANNEL, bytes, bytes, encode_host, lambda _key, value: decode_host(value))

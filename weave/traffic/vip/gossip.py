"""The wire format of the gossip channel `outside`, which carries the VIP election. Unknown map keys are skipped.

key    the VIP, 4 or 16 bytes
value  map {"t": term, "h": whether the host owns the VIP, "p": why the host is ineligible, as text,
            "c": the code of that reason, "a": its data, "r": whether the host has a default route,
            "g": whether its gateway answers, "n": whether its node is cordoned, "u": whether the claim is provisional}

A host that advertises the VIP by BGP sends the code `by-bgp`.

key    m
value  a `HostGossipEntry`
"""

from collections.abc import Mapping
from dataclasses import dataclass

from weave.api.traffic.vip import MAX_NAMED_HOSTS, MAX_NICKNAME_CHARACTERS, VipOwnerPolicy, parse_owner_policy
from weave.controllers.lww import ChannelCodec
from weave.errors import LocalError
from weave.mesh import channels
from weave.model.addresses import IPAddress, mac_bytes
from weave.schema import BOOL, PACKED_IP, Key, Record, binary, list_of, set_of, text
from weave.traffic.vip.core.election import AnnouncerKind, VipClaim
from weave.traffic.vip.core.reasons import TEMPLATES, IneligibilityCode, IneligibilityReason
from weave.wire import Plain, WireError, expect_bool, expect_int, expect_map, expect_str, pack, unpack

CHANNEL = channels.VIPS
"""The name of the gossip channel, and of the RPC by which a standby confirms an owner's failure."""
HOST_KEY = b"m"
MAX_REASON_CHARACTERS = 200
MAX_REASON_DATA = 8
MAX_MACS = 64
MAC_BYTES = 6
_BGP_CODE = "by-bgp"


@dataclass(frozen=True, slots=True)
class HostGossipEntry:
    """A host's gossip entry for the VIP election: its MACs and its drain flag."""

    macs: frozenset[str]
    """These MACs distinguish the host's ARP and NDP replies from an address conflict."""
    is_drained: bool = False


_MAC = binary(size=MAC_BYTES).convert(lambda packed: packed.hex(":"), mac_bytes)
HOST_ENTRY = Record(HostGossipEntry, macs=Key("m", set_of(_MAC, MAX_MACS)), is_drained=Key("d", BOOL, if_missing=False))
_REASON_TEXT = text(MAX_REASON_CHARACTERS)
_NICKNAMES = list_of(text(MAX_NICKNAME_CHARACTERS), MAX_NAMED_HOSTS)


def decode_vip(packed: bytes) -> IPAddress:
    """Decode a packed VIP; raise `WireError` if it is invalid."""
    return PACKED_IP.decode(packed, "a VIP")


def encode_claim(claim: VipClaim) -> bytes:
    """Encode a host's claim for a VIP."""
    body: dict[str, Plain] = {"t": claim.term, "h": claim.is_owner, "p": "", "r": claim.has_default_route}
    if (reason := claim.ineligibility_reason) is not None:
        body |= {
            "p": _sanitise_reason_text(reason.message or reason.code.value),  # an empty text means eligible
            "c": reason.code.value,
            "a": [*map(_sanitise_reason_text, reason.message_args)],
        }
    elif claim.announcer is AnnouncerKind.BGP:
        body["c"] = _BGP_CODE
    if claim.reaches_gateway is not None:
        body["g"] = claim.reaches_gateway
    body |= {key: True for key, is_set in (("n", claim.is_cordoned), ("u", claim.is_provisional)) if is_set}
    return pack(body)


def decode_claim(value: bytes) -> VipClaim:
    """Decode a host's claim for a VIP; raise `WireError` if it is invalid."""
    body = expect_map(unpack(value), "a VIP claim")
    is_bgp = body.get("c") == _BGP_CODE
    return VipClaim(
        expect_int(body.get("t"), "a term"),
        expect_bool(body.get("h"), "the owner flag"),
        None if is_bgp else _decode_reason(body),
        expect_bool(body.get("r", False), "the default route flag"),
        AnnouncerKind.BGP if is_bgp else AnnouncerKind.LAYER2,
        reaches_gateway=expect_bool(body["g"], "the gateway flag") if "g" in body else None,
        is_cordoned=expect_bool(body.get("n", False), "the cordon flag"),
        is_provisional=expect_bool(body.get("u", False), "the provisional flag"),
    )


def _sanitise_reason_text(text: str) -> str:
    return (text if text.isprintable() else repr(text))[:MAX_REASON_CHARACTERS]


def _decode_reason(body: Mapping[str, object]) -> IneligibilityReason | None:
    """Decode the reason of a claim. If a newer router sends an unknown code, keep its text."""
    text = _REASON_TEXT.decode(body.get("p", ""), "the reason in a VIP claim")
    code = expect_str(body.get("c", ""), "the code of a reason")
    data = list_of(_REASON_TEXT, MAX_REASON_DATA).decode(body.get("a", []), "the data of a reason")
    if code in TEMPLATES and len(data) >= TEMPLATES[IneligibilityCode(code)].count("{}"):
        return IneligibilityReason(IneligibilityCode(code), data)
    return IneligibilityReason(IneligibilityCode.OTHER, (text,)) if text else None


def encode_owner_policy(policy: VipOwnerPolicy) -> dict[str, Plain]:
    """Encode the preferred and excluded VIP owners as the gossip fields "hp" and "hx", omitting an empty list."""
    return {key: [*names] for key, names in (("hp", policy.preferred_hosts), ("hx", policy.excluded_hosts)) if names}


def decode_owner_policy(body: Mapping[str, object]) -> VipOwnerPolicy:
    """Decode the preferred and excluded VIP owners of a service or an egress rule; raise `WireError` if invalid."""
    preferred, excluded = (_NICKNAMES.decode(body.get(key, []), "nicknames") for key in ("hp", "hx"))
    try:
        return parse_owner_policy(preferred, excluded)
    except LocalError as exc:
        raise WireError(str(exc)) from exc


CLAIMS: ChannelCodec[IPAddress, VipClaim] = ChannelCodec(
    CHANNEL, lambda vip: vip.packed, decode_vip, encode_claim, lambda _vip, value: decode_claim(value)
)
HOSTS: ChannelCodec[bytes, HostGossipEntry] = ChannelCodec(
    CHANNEL, bytes, bytes, HOST_ENTRY.pack, lambda _key, value: HOST_ENTRY.unpack(value)
)

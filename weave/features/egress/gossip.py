"""The wire format of egress rules in the gossip channel `egress`. Unknown map keys are skipped.

key    the egress IP, 4 or 16 bytes
value  map {"v": version, "f": selectors, "hp": hosts preferred as owner, "hx": hosts excluded as owner},
       or {"v": version} for a tombstone
"""

from weave.addresses import IPAddress
from weave.api.egress import MAX_SELECTOR_CHARACTERS, MAX_SELECTORS, EgressRule, parse_egress_rule
from weave.controllers.lww import ChannelCodec, VersionedValue
from weave.errors import LocalError
from weave.features.vip.gossip import decode_owner_policy, decode_vip, encode_owner_policy
from weave.wire import Plain, WireError, expect_int, expect_list, expect_map, expect_str, pack, unpack


def encode_rule(entry: VersionedValue[EgressRule]) -> bytes:
    """Encode an egress rule or its tombstone."""
    body: dict[str, Plain] = {"v": entry.version}
    if entry.value is not None:
        body["f"] = [member.text for member in entry.value.selectors]
        body |= encode_owner_policy(entry.value.owner_policy)
    return pack(body)


def decode_rule(address: IPAddress, value: bytes) -> VersionedValue[EgressRule]:
    """Decode an egress rule or its tombstone; raise `WireError` if it is invalid."""
    body = expect_map(unpack(value), "an egress rule")
    version = expect_int(body.get("v"), "the version of an egress rule", 1)
    if "f" not in body:
        return VersionedValue(version, None)
    selectors = [
        expect_str(selector, "a selector", max_len=MAX_SELECTOR_CHARACTERS)
        for selector in expect_list(body["f"], "selectors", max_len=MAX_SELECTORS)
    ]
    try:
        return VersionedValue(version, parse_egress_rule(str(address), selectors, decode_owner_policy(body)))
    except LocalError as exc:
        raise WireError(str(exc)) from exc


RULES: ChannelCodec[IPAddress, VersionedValue[EgressRule]] = ChannelCodec(
    "egress", lambda address: address.packed, decode_vip, encode_rule, decode_rule
)

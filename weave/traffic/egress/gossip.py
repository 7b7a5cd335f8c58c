"""The wire format of egress rules in the gossip channel `egress`. Unknown map keys are skipped.

key    the egress IP, 4 or 16 bytes; for a rule with `--via`, an address in `VIA_KEYS`
value  map {"v": version, "f": selectors, "hp": hosts preferred as owner, "hx": hosts excluded as owner,
       "h": the host of `--via`}, or {"v": version} for a tombstone
"""

from collections.abc import Sequence
from dataclasses import replace
from hashlib import blake2s

from weave.api.traffic.egress import (
    MAX_SELECTOR_CHARACTERS,
    MAX_SELECTORS,
    EgressRule,
    EgressSelector,
    parse_egress_rule,
    parse_selectors,
    parse_via_host,
)
from weave.controllers.lww import ChannelCodec, VersionedValue
from weave.errors import LocalError
from weave.mesh import channels
from weave.model.addresses import IPAddress, ip_network
from weave.traffic.vip.gossip import decode_owner_policy, decode_vip, encode_owner_policy
from weave.wire import Plain, WireError, expect_int, expect_list, expect_map, expect_str, pack, unpack

VIA_KEYS = ip_network("100::/64")
"""The discard prefix (RFC 6666), which has the keys of the rules with `--via`."""


def parse_via_rules(host: str, members: Sequence[str]) -> list[EgressRule]:
    """Parse the rules that use a host's own address; raise `LocalError` if one is invalid.

    Unrelated applications share that address. So each selector is a rule of its own, which no other command replaces.
    """
    via_host = parse_via_host(host)
    return [
        EgressRule(_via_rule_key(via_host, selector), (selector,), via_host=via_host)
        for selector in parse_selectors(members)
    ]


def _via_rule_key(via_host: str, selector: EgressSelector) -> IPAddress:
    return VIA_KEYS[int.from_bytes(blake2s(f"{via_host} {selector.text}".encode(), digest_size=8).digest())]


def encode_rule(entry: VersionedValue[EgressRule]) -> bytes:
    """Encode an egress rule or its tombstone."""
    body: dict[str, Plain] = {"v": entry.version}
    if entry.value is not None:
        body["f"] = [member.text for member in entry.value.selectors]
        body |= encode_owner_policy(entry.value.owner_policy)
        if entry.value.via_host:
            body["h"] = entry.value.via_host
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
        rule = parse_egress_rule(str(address), selectors, decode_owner_policy(body))
        via_host = parse_via_host(expect_str(body["h"], "the host of an egress rule")) if "h" in body else ""
    except LocalError as exc:
        raise WireError(str(exc)) from exc
    return VersionedValue(version, replace(rule, via_host=via_host))


RULES: ChannelCodec[IPAddress, VersionedValue[EgressRule]] = ChannelCodec(
    channels.EGRESS, lambda address: address.packed, decode_vip, encode_rule, decode_rule
)

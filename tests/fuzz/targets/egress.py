"""What another router publishes about egress rules. Allowed: values that survive the wire."""

from contextlib import suppress

from weave.api.traffic.egress import parse_egress_rule
from weave.controllers.lww import VersionedValue
from weave.model.addresses import parse_address
from weave.traffic.egress.gossip import decode_rule, encode_rule, parse_via_rules
from weave.traffic.vip.gossip import decode_vip
from weave.wire import WireError, pack

EGRESS_IP = parse_address("192.168.1.60")


def target(data: bytes) -> None:
    with suppress(WireError):
        assert decode_vip(data).packed == data
    with suppress(WireError):
        definition = decode_rule(EGRESS_IP, data)
        assert decode_rule(EGRESS_IP, encode_rule(definition)) == definition


SEEDS: list[bytes] = [
    encode_rule(VersionedValue(2, parse_egress_rule(str(EGRESS_IP), ["label:app=bank,tier=web", "10.32.2.0/24"]))),
    encode_rule(VersionedValue(2, parse_via_rules("vps", ["label:app=mail"])[0])),
    encode_rule(VersionedValue(3, None)),
    EGRESS_IP.packed,
    pack({"v": 1, "f": ["10.40.1.0/33"]}),
]

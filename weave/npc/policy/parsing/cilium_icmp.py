"""Parse the `icmps` of a CiliumNetworkPolicy rule. No I/O.

Policies are stateful. Only an ICMP request starts a connection; replies and errors get the verdict of the connection
that they belong to.
"""

from weave.npc.policy.model import IcmpType
from weave.npc.policy.parsing.fields import ManifestError, expect_int, expect_list, expect_object, quote

_NAMES = {
    "IPv4": {
        "EchoReply": 0,
        "DestinationUnreachable": 3,
        "Redirect": 5,
        "Echo": 8,
        "EchoRequest": 8,
        "RouterAdvertisement": 9,
        "RouterSelection": 10,
        "TimeExceeded": 11,
        "ParameterProblem": 12,
        "Timestamp": 13,
        "TimestampReply": 14,
        "Photuris": 40,
        "ExtendedEchoRequest": 42,
        "ExtendedEchoReply": 43,
    },
    "IPv6": {
        "DestinationUnreachable": 1,
        "PacketTooBig": 2,
        "TimeExceeded": 3,
        "ParameterProblem": 4,
        "EchoRequest": 128,
        "EchoReply": 129,
        "MulticastListenerQuery": 130,
        "MulticastListenerReport": 131,
        "MulticastListenerDone": 132,
        "RouterSolicitation": 133,
        "RouterAdvertisement": 134,
        "NeighborSolicitation": 135,
        "NeighborAdvertisement": 136,
        "RedirectMessage": 137,
        "ICMPNodeInformationQuery": 139,
        "ICMPNodeInformationResponse": 140,
        "ExtendedEchoRequest": 160,
        "ExtendedEchoReply": 161,
    },
}
_REQUESTS = {"IPv4": (8, 13, 15, 17), "IPv6": (128, 139)}
"""The ICMP types for which conntrack creates an entry."""
MAX_TYPE = 255


def parse_icmp_rule(value: object, field_path: str) -> tuple[list[IcmpType], list[int]]:
    """Parse one `icmps` entry into two lists: the ICMP types that are requests (such as echo), and the other types."""
    listed = expect_list(expect_object(value, field_path, ("fields",)).get("fields"), f"{field_path}.fields")
    if not listed:
        raise ManifestError(f"{field_path}.fields should have at least one entry")
    types = [_parse_icmp_type(entry, f"{field_path}.fields[{index}]") for index, entry in enumerate(listed)]
    return (
        [IcmpType(kind) for family, kind in types if kind in _REQUESTS[family]],
        [kind for family, kind in types if kind not in _REQUESTS[family]],
    )


def _parse_icmp_type(value: object, field_path: str) -> tuple[str, int]:
    read = expect_object(value, field_path, ("type", "family"))
    family = read.get("family", "IPv4")
    kind = read.get("type")
    if not isinstance(family, str) or family not in _NAMES:
        raise ManifestError(f"{field_path}.family should be IPv4 or IPv6, not {quote(family)}")
    if isinstance(kind, str):
        if kind not in _NAMES[family] and not (kind.isdecimal() and len(kind) <= len(str(MAX_TYPE))):
            raise ManifestError(f"{field_path}.type should be a number or a name like EchoRequest, not {quote(kind)}")
        kind = _NAMES[family][kind] if kind in _NAMES[family] else int(kind)
    return family, expect_int(kind, f"{field_path}.type", 0, MAX_TYPE)

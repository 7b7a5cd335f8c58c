"""Recognize the periodic multicast that the sleeve floods neither to other clusters nor to idle links. No I/O.

Idle containers send IGMP and MLD reports and IPv6 router solicitations, which would keep every link active. Other
clusters do not need them: each cluster has its own querier, and group memberships are gossiped. Behind an
idle link, the bridge takes over as the querier.
"""

from weave.model.protocols import ETHERNET_BYTES
from weave.net.sleeve import limits
from weave.net.sleeve.protocol.wire import frames_of

_IPV4 = b"\x08\x00"
_IPV6 = b"\x86\xdd"
_IPV6_BYTES = 40
_ROUTER_ALERT_BYTES = 8
_HOP_BY_HOP = b"\x00"
_IGMP = b"\x02"
_ICMPV6 = b"\x3a"
_MLD_TYPES = (b"\x82", b"\x83", b"\x84", b"\x8f")
"""Query, report and done (RFC 2710), and the version 2 report (RFC 3810)."""
_ROUTER_SOLICITATION = b"\x85"
_INSPECTED_BYTES = ETHERNET_BYTES + _IPV6_BYTES + _ROUTER_ALERT_BYTES + 1


def is_cluster_local_batch(batch: memoryview) -> bool:
    """Return whether a frame batch contains only IGMP, MLD and router solicitations."""
    return all(_is_igmp_mld_or_rs(bytes(frame[limits.TAP_HEADER :][:_INSPECTED_BYTES])) for frame in frames_of(batch))


def _is_igmp_mld_or_rs(frame: bytes) -> bool:
    ethertype = frame[12:ETHERNET_BYTES]
    packet = frame[ETHERNET_BYTES:]
    if ethertype == _IPV4:
        return packet[9:10] == _IGMP
    if ethertype != _IPV6:
        return False
    next_header = packet[6:7]
    payload = packet[_IPV6_BYTES:]
    if next_header == _HOP_BY_HOP:
        return payload[:2] == _ICMPV6 + b"\0" and payload[_ROUTER_ALERT_BYTES:] in _MLD_TYPES
    return next_header == _ICMPV6 and payload[:1] == _ROUTER_SOLICITATION

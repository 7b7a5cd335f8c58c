"""Recognize the periodic multicast that the sleeve does not flood to other clusters. No I/O.

Idle containers send IGMP and MLD reports and IPv6 router solicitations, which would keep every link active. Other
clusters do not need them: each cluster has its own querier, and group memberships are gossiped.
"""

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.wire import records

_IPV4, _IPV6 = b"\x08\x00", b"\x86\xdd"
_ETHERNET_BYTES, _IPV6_BYTES, _ROUTER_ALERT_BYTES = 14, 40, 8
_HOP_BY_HOP, _IGMP, _ICMPV6 = b"\x00", b"\x02", b"\x3a"
_MLD_TYPES = (b"\x82", b"\x83", b"\x84", b"\x8f")
"""Query, report and done (RFC 2710), and the version 2 report (RFC 3810)."""
_ROUTER_SOLICITATION = b"\x85"
_INSPECTED_BYTES = _ETHERNET_BYTES + _IPV6_BYTES + _ROUTER_ALERT_BYTES + 1


def stays_in_cluster(batch: memoryview) -> bool:
    """Return whether a frame batch contains only IGMP, MLD and router solicitations."""
    return all(_is_periodic(bytes(frame[limits.TAP_HEADER :][:_INSPECTED_BYTES])) for frame in records(batch))


def _is_periodic(frame: bytes) -> bool:
    ethertype, packet = frame[12:_ETHERNET_BYTES], frame[_ETHERNET_BYTES:]
    if ethertype == _IPV4:
        return packet[9:10] == _IGMP
    if ethertype != _IPV6:
        return False
    next_header, payload = packet[6:7], packet[_IPV6_BYTES:]
    if next_header == _HOP_BY_HOP:
        return payload[:2] == _ICMPV6 + b"\0" and payload[_ROUTER_ALERT_BYTES:] in _MLD_TYPES
    return next_header == _ICMPV6 and payload[:1] == _ROUTER_SOLICITATION

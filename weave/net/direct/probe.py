"""Encode and decode the probes of direct links: IP packets that imitate container traffic. No I/O.

    sent by the VXLAN device    receiver's bridge MAC | sender's bridge MAC | IP, UDP | body
    received by the bridge      receiver's bridge MAC | sender's NIC MAC | EtherType 0x88B6 | IP, UDP | body
    body                        kind (1) | flags (1) | token (8) | sender's peer name (6) | padding

Sizes in parentheses are in bytes. `kind` is 1 for a request and 2 for a reply. A probe's source and destination are the
first and the last IP of the container range, which no container has. So switches that drop foreign source addresses
also drop the probes, and the rules of both hosts treat probes like container traffic. The receiving rules set an
experimental EtherType (IEEE 802), so that the host's IP stack ignores the probe. The lowest bit of `flags` means that
the sender has verified the path. Padding makes a probe as large as the largest packet.
"""

from struct import Struct

from weave.model.addresses import IPNetwork, mac_bytes
from weave.model.names import PeerName
from weave.model.protocols import IPPROTO_UDP
from weave.net.vxlan_probe.probe import ANSWER, REQUEST, VERIFIED, VxlanProbe
from weave.system.checksum import with_checksum
from weave.wire import WireError

ETHERTYPE = 0x88B6
ETH_P = {4: 0x0800, 6: 0x86DD}
DISCARD = 9
"""The UDP port of the discard protocol (RFC 863)."""
_ETHERNET = Struct(">6s6sH")
_IPV4 = Struct(">BBHHHBBH4s4s")
_IPV6 = Struct(">IHBB16s16s")
_UDP = Struct(">HHHH")
_BODY = Struct(">BB8s6s")
_DONT_FRAGMENT = 0x4000
_TTL = 64
_IP_BYTES = {4: _IPV4.size, 6: _IPV6.size}
_CHECKSUM_AT = {4: 10, 6: 6}
"""The offset of the checksum in the IPv4 header, and in the UDP header over IPv6, which requires a checksum."""


def encode(probe: VxlanProbe, target: PeerName, source: PeerName, network: IPNetwork, *, packet: int = 0) -> bytes:
    """Return a probe frame, with its IP packet padded to `packet` bytes.

    The source IP is the first address of `network`, and the destination IP is the last address.
    """
    body = _BODY.pack(
        probe.message_type, VERIFIED if probe.has_sender_verified_path else 0, probe.echo_token, mac_bytes(source)
    )
    body = body.ljust(packet - _IP_BYTES[network.version] - _UDP.size, b"\0")
    size = _UDP.size + len(body)
    udp = _UDP.pack(DISCARD, DISCARD, size, 0) + body
    ends = network.network_address.packed, network.broadcast_address.packed
    if network.version == 4:
        header = _IPV4.pack(0x45, 0, _IPV4.size + size, 0, _DONT_FRAGMENT, _TTL, IPPROTO_UDP, 0, *ends)
        packed = with_checksum(header, offset=_CHECKSUM_AT[4]) + udp
    else:
        pseudo = b"".join(ends) + size.to_bytes(4) + IPPROTO_UDP.to_bytes(4)
        padding = b"\0" * (size % 2)
        packed = (
            _IPV6.pack(6 << 28, size, IPPROTO_UDP, _TTL, *ends)
            + with_checksum(udp + padding, offset=_CHECKSUM_AT[6], pseudo_header=pseudo)[:size]
        )
    return _ETHERNET.pack(mac_bytes(target), mac_bytes(source), ETH_P[network.version]) + packed


def decode(frame: bytes) -> tuple[PeerName, VxlanProbe]:
    """Decode a received frame into its sender and probe; raise `WireError` if the frame is not a valid probe."""
    start = _ETHERNET.size
    version = frame[start] >> 4 if len(frame) > start else 0
    start += _IP_BYTES.get(version, 0) + _UDP.size
    if version not in _IP_BYTES or len(frame) < start + _BODY.size:
        raise WireError(f"invalid direct link probe: truncated or not IP ({len(frame)} bytes)")
    kind, flags, token, source = _BODY.unpack_from(frame, start)
    if kind not in (REQUEST, ANSWER):
        raise WireError(f"invalid direct link probe: unknown kind {kind}")
    return PeerName(source.hex(":")), VxlanProbe(kind, bool(flags & VERIFIED), token)

"""Encode and decode reachability probes for unencrypted VXLAN. Probes take the same path as container traffic. No I/O.

    VXLAN  0x08 (1) | zero (3) | VNI (3) | zero (1)
    frame  MAC of the remote bridge | MAC of the local bridge | EtherType 0x88B5 | body
    body   kind (1) | flags (1) | token (8) | padding

Sizes in parentheses are in bytes. `kind` is 1 for a request and 2 for a reply. The MAC of a peer's bridge is the peer's
name, so the frame identifies sender and receiver. The remote kernel delivers the frame to its bridge, so a reply
verifies the whole path: network, firewalls and VXLAN device. 0x88B5 is reserved for local experiments (IEEE 802). Like
all plain VXLAN, probes are not authenticated; a reply repeats the request's random token. The lowest bit of `flags`
means that the sender has verified the path. Padding makes a probe as large as the largest packet.

The probes of encrypted tunnels use the same frame: their body is the kind 3, followed by a
`weave.net.crypt.probe_messages` datagram.
"""

from dataclasses import dataclass
from struct import Struct

from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.model.protocols import ETHERNET_BYTES
from weave.wire import WireError

ETHERTYPE = 0x88B5
REQUEST = 1
ANSWER = 2
_TUNNEL_PROBE = b"\3"
VERIFIED = 1
_HEADERS = Struct(">B3xI 6s6sH")
_BODY = Struct("BB8s")
_FRAME = Struct(">6s6sH BB8s")
_VNI_PRESENT = 8


@dataclass(frozen=True, slots=True)
class VxlanProbe:
    """A VXLAN reachability probe or a probe reply."""

    message_type: int
    has_sender_verified_path: bool
    echo_token: bytes


def encode(probe: VxlanProbe, target: PeerName, source: PeerName, *, vni: int, packet: int = 0) -> bytes:
    """Encode the probe, padded to the size of a VXLAN packet with a payload of `packet` bytes."""
    body = _BODY.pack(probe.message_type, VERIFIED if probe.has_sender_verified_path else 0, probe.echo_token)
    return _encode_headers(target, source, vni) + body.ljust(packet, b"\0")


def encapsulate_tunnel_probe(datagram: bytes, target: PeerName, source: PeerName, *, vni: int) -> bytes:
    """Return the VXLAN packet that carries the probe of an encrypted tunnel to the target's bridge."""
    return _encode_headers(target, source, vni) + _TUNNEL_PROBE + datagram


def decapsulate_tunnel_probe(frame: bytes) -> bytes | None:
    """Return the probe of an encrypted tunnel from a frame; None if the frame has another body."""
    body = frame[ETHERNET_BYTES:]
    return body.removeprefix(_TUNNEL_PROBE) if body.startswith(_TUNNEL_PROBE) else None


def _encode_headers(target: PeerName, source: PeerName, vni: int) -> bytes:
    return _HEADERS.pack(_VNI_PRESENT, vni << 8, mac_bytes(target), mac_bytes(source), ETHERTYPE)


def decode(frame: bytes) -> tuple[PeerName, VxlanProbe]:
    """Decode a frame into the sender's name and the probe; raise `WireError` if the frame is not a probe."""
    if len(frame) < _FRAME.size:
        raise WireError(f"VXLAN probe of {len(frame)} bytes is too short, expected at least {_FRAME.size}")
    _, source, ethertype, kind, flags, token = _FRAME.unpack_from(frame)
    if ethertype != ETHERTYPE or kind not in (REQUEST, ANSWER):
        raise WireError(f"invalid VXLAN probe: unexpected EtherType {ethertype:#06x} or kind {kind}")
    return PeerName(source.hex(":")), VxlanProbe(kind, bool(flags & VERIFIED), token)

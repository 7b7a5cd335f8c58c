"""Probes: small datagrams that two routers exchange through a tunnel. No I/O.

    kind (1) | tunnel type (1) | flags (1) | zero (1) | epoch (8) | token (8) | tag (16) | padding

Sizes in parentheses are in bytes. `kind` is 1 for a request and 2 for a reply. The epoch (key generation) selects the
key of the authentication tag; each direction has its own key. A reply repeats the request's token. The lowest bit of
`flags` means that the sender has verified this tunnel. Padding makes a probe as large as the largest packet. A datagram
with an unknown epoch is dropped after one lookup.
"""

from dataclasses import dataclass
from hmac import compare_digest, digest
from struct import Struct

from weave.wire import WireError

REQUEST = 1
ANSWER = 2
TOKEN_BYTES = 8
VERIFIED = 1
_HEADER = Struct("=BBBx8s8s")
_MAC_BYTES = 16
PROBE_BYTES = _HEADER.size + _MAC_BYTES
MAX_BYTES = 65535
UDP_OVERHEAD = {4: 28, 6: 48}
"""Length of the IP and UDP headers of a probe, by address family."""


@dataclass(frozen=True, slots=True)
class TunnelProbe:
    """A tunnel probe or a probe reply."""

    kind: int
    tunnel_type: int
    sender_probes_passed: bool
    epoch_id: bytes
    nonce: bytes


def encode(probe: TunnelProbe, key: bytes) -> bytes:
    """Encode and authenticate a tunnel probe. The caller may append padding."""
    header = _HEADER.pack(
        probe.kind, probe.tunnel_type, VERIFIED if probe.sender_probes_passed else 0, probe.epoch_id, probe.nonce
    )
    return header + _hmac(key, header)


def decode(data: bytes) -> TunnelProbe:
    """Decode a datagram. Trust the result only after `is_authentic`."""
    if not PROBE_BYTES <= len(data) <= MAX_BYTES:
        raise WireError(f"invalid probe: {len(data)} bytes, expected {PROBE_BYTES} to {MAX_BYTES}")
    kind, tunnel, flags, epoch, token = _HEADER.unpack_from(data)
    if kind not in (REQUEST, ANSWER):
        raise WireError(f"invalid probe: unknown kind {kind}")
    return TunnelProbe(kind, tunnel, bool(flags & VERIFIED), epoch, token)


def is_authentic(data: bytes, key: bytes) -> bool:
    """Return whether a datagram was authenticated with this key."""
    return compare_digest(data[_HEADER.size : PROBE_BYTES], _hmac(key, data[: _HEADER.size]))


def _hmac(key: bytes, header: bytes) -> bytes:
    return digest(key, header, "sha256")[:_MAC_BYTES]

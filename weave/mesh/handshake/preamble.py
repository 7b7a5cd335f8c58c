"""The preamble: the first eight bytes of a control connection, in plain text.

    | w e a v e | lowest version | highest version | flags |
    flag bits: 1 = accepts peers with a password, 2 = accepts peers without a password

It selects the protocol version, and whether a password is used, before any secret is involved. The original Weave Net
(versions 1 to 2) uses the same layout for its first seven bytes, so a connection to it fails with a version mismatch on
both ends. Later in the handshake, both ends compare the preamble with an encrypted copy, to detect downgrade attacks.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.mesh.handshake.password import OPEN_PSK
from weave.mesh.handshake.reasons import HandshakeRefused, RefusalReason

MAGIC = b"weave"
VERSIONS_END = len(MAGIC) + 2
PREAMBLE_BYTES = VERSIONS_END + 1
PROTOCOL_MIN = 4
"""The oldest protocol version that this release supports."""
PROTOCOL_MAX = 4
"""The newest protocol version that this release supports."""
_ACCEPTS_PASSWORD = 1
_ACCEPTS_OPEN = 2
_SHOWN_BYTES = 24


@dataclass(frozen=True, slots=True)
class Preamble:
    """The preamble that one end of a control connection sends; `raw` is its wire encoding."""

    protocol_min: int
    protocol_max: int
    accepts_password: bool
    accepts_no_password: bool
    raw: bytes

    @classmethod
    def build(cls, protocol_min: int, protocol_max: int, psks: Sequence[bytes]) -> Preamble:
        """Build the local preamble. Its flags say whether `psks` accept peers with a password, without one, or both."""
        accepts_password = any(psk != OPEN_PSK for psk in psks)
        accepts_open = OPEN_PSK in psks
        flags = _ACCEPTS_PASSWORD * accepts_password | _ACCEPTS_OPEN * accepts_open
        raw = MAGIC + bytes([protocol_min, protocol_max, flags])
        return cls(protocol_min, protocol_max, accepts_password, accepts_open, raw)

    @classmethod
    def parse(cls, raw: bytes) -> Preamble:
        """Parse the remote peer's preamble; ignore unknown flags, which a later version may have added."""
        low, high, flags = raw[len(MAGIC) : PREAMBLE_BYTES]
        return cls(low, high, bool(flags & _ACCEPTS_PASSWORD), bool(flags & _ACCEPTS_OPEN), bytes(raw[:PREAMBLE_BYTES]))

    @property
    def protocol_version_range(self) -> tuple[int, int]:
        """Return the lowest and the highest protocol version."""
        return self.protocol_min, self.protocol_max

    def negotiate_version(self, other: Preamble) -> int:
        """Return the common protocol version.

        Raise `HandshakeRefused`, with no reply to the peer, if no version is common or only one end has a password.
        """
        version = highest_common_version(self.protocol_version_range, other.protocol_version_range)
        if (self.accepts_password and other.accepts_password) or (
            self.accepts_no_password and other.accepts_no_password
        ):
            return version
        if not (other.accepts_password or other.accepts_no_password):
            raise HandshakeRefused(RefusalReason.MALFORMED, "the other end offers no authentication mode")
        missing_here = other.accepts_password
        raise HandshakeRefused(
            RefusalReason.PASSWORD_MISSING_HERE if missing_here else RefusalReason.PASSWORD_MISSING_THERE
        )


def check_preamble_prefix(received: bytes | bytearray, local: Preamble) -> None:
    """Raise `HandshakeRefused` as soon as the received bytes cannot be a compatible preamble. No reply is sent."""
    if bytes(received[: len(MAGIC)]) != MAGIC[: len(received)]:
        raise HandshakeRefused(RefusalReason.NOT_WEAVE, f"received {bytes(received[:_SHOWN_BYTES])!r}")
    if len(received) >= VERSIONS_END:
        low, high = received[len(MAGIC) : VERSIONS_END]
        highest_common_version(local.protocol_version_range, (low, high))


def highest_common_version(local: tuple[int, int], remote: tuple[int, int]) -> int:
    """Return the highest common version of two ranges; raise `HandshakeRefused` if there is none."""
    if remote[0] > remote[1] or remote[0] == 0:
        raise HandshakeRefused(RefusalReason.MALFORMED, f"invalid protocol version range: {remote[0]} to {remote[1]}")
    version = min(local[1], remote[1])
    if version < max(local[0], remote[0]):
        raise HandshakeRefused(
            RefusalReason.VERSION_MISMATCH,
            f"this router supports protocol {_describe_versions(local)}, "
            f"but the peer supports {_describe_versions(remote)}",
        )
    return version


def _describe_versions(versions: tuple[int, int]) -> str:
    low, high = versions
    return f"version {low}" if low == high else f"versions {low} to {high}"

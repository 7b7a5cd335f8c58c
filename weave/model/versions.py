"""Which releases of weave this release connects to. No I/O."""

OLDEST_PEER = "4.0.0"
"""The first release with the protocol version `PROTOCOL_MIN`. deploy/install.sh repeats this limit."""
_OLDER_PREFIXES = ("0.", "1.", "2.", "3.")


def is_too_old(version: str) -> bool:
    """Return whether a router of this version is refused in the handshake. An unknown version is not too old."""
    return version.startswith(_OLDER_PREFIXES)

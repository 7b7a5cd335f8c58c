"""Peer names: 48 bits, written like a MAC address.

A name is used for display and sorting. A peer's identity is its public key, from which the name is derived
(`weave.mesh.keys.identity`).
"""

import re
from collections import Counter
from collections.abc import Collection, Mapping
from typing import NewType

from weave.errors import LocalError, RemoteError
from weave.model.addresses import mac_bytes

PeerName = NewType("PeerName", str)
"""Six lower-case hexadecimal bytes separated by colons: `7a:9f:eb:b6:0c:6e`."""

PEER_NAME_BYTES = 6
_TEXT = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


def peer_name_from_bytes(raw: bytes) -> PeerName:
    """Format six bytes as a peer name; raise `RemoteError` for any other length."""
    if len(raw) != PEER_NAME_BYTES:
        raise RemoteError(f"invalid peer name: {len(raw)} bytes, expected {PEER_NAME_BYTES}")
    return PeerName(raw.hex(":"))


def peer_name_to_bytes(name: PeerName) -> bytes:
    """Return the six bytes of a name."""
    return mac_bytes(name)


def is_peer_name(text: str) -> bool:
    """Return whether a text is a peer name in its canonical form."""
    return _TEXT.fullmatch(text) is not None


def parse_peer_name(text: str) -> PeerName:
    """Parse a peer name from a user; raise `LocalError` if it is invalid."""
    lowered = text.strip().lower()
    if not is_peer_name(lowered):
        raise LocalError(f"{text!r} is not a peer name; it should look like 7a:9f:eb:b6:0c:6e")
    return PeerName(lowered)


def disambiguate_nicknames[Peer: str](nicknames: Mapping[Peer, str], reachable: Collection[Peer]) -> dict[Peer, str]:
    """Return a unique name for each peer: its nickname, followed by its peer name if another peer has that nickname.

    An unreachable peer does not count against a reachable peer, so a rebuilt host keeps its plain nickname.
    """
    among_all = Counter(nicknames.values())
    among_reachable = Counter(nickname for peer, nickname in nicknames.items() if peer in reachable)
    unique = {}
    for peer, nickname in nicknames.items():
        counts = among_reachable if peer in reachable else among_all
        unique[peer] = f"{nickname} ({peer})" if nickname and counts[nickname] > 1 else nickname or peer
    return unique

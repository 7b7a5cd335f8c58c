"""Invitations: one-time tokens with which a new host obtains the password and the peers of the mesh.

    inviting router                                         new host
    `weave invite` prints a token                           `weave join` reads it
    accepts it as a pre-shared key       ←─────────────→    dials with it: the handshake of `exchange`
    JoinSettings, encrypted              ──────────────→    writes its configuration

The handshake proves to each end that the other end has the token, before any other data is read. A token has 160 random
bits, so it cannot be guessed online or offline. Invariant: a token admits one host. It expires after `VALID_S` or after
`MAX_FAILED_ATTEMPTS` wrong keys. Tokens are lost when the router exits.
"""

import base64
import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.defaults import SHARED_OPTIONS
from weave.errors import LocalError
from weave.mesh.handshake.password import MAX_PASSWORD_BYTES
from weave.wire import MAX_ITEMS, WireError, expect_list, expect_map, expect_str, pack, unpack

TOKEN_BYTES = 20
ID_CHARACTERS = 8
VALID_S = 600.0
"""The lifetime of a token: long enough to log in to the new host, short enough to limit the risk of a leak."""
MAX_OPEN = 64
"""The maximum number of open invitations, one per joining host. Each adds a key that a handshake may try."""
MAX_FAILED_ATTEMPTS = 1000
"""Failed attempts after which all invitations are revoked. A router with a wrong password causes a few hundred."""
MAX_SETTINGS_BYTES = 8192
MAX_JOIN_PEERS = 8
"""The maximum number of peers that a new host receives; it discovers the others through them."""
JOINING_PEER = "joining_peer"
"""The hello key for the peer name of the joining host's running router. The join handshake itself uses a temporary
identity. The name is not authenticated; it lets the inviting router refuse a revoked host before the token is used."""
JOIN_PREVIEW = "join_preview"
"""The hello key with which a router that has an open invitation sends `JoinSettings` with only the address options.
The joining host validates these options before it uses the token."""
_CONTEXT = b"weave invitation 1\0"
_TOKEN = re.compile(r"(?<![a-z0-9])[a-z2-7]{32}(?![a-z0-9])", re.IGNORECASE)
_PEER = re.compile(r"[0-9A-Za-z.:_\[\]-]{1,260}")
_VALUE = re.compile(r"[0-9A-Za-z.:,/_\[\]-]{1,4200}")
"""The characters allowed in peer addresses and option values. Their file treats spaces, quotes and `$` as syntax."""


def make_token(randomness: bytes) -> str:
    """Encode `TOKEN_BYTES` fresh random bytes as a token of 32 letters and digits."""
    assert len(randomness) == TOKEN_BYTES
    return base64.b32encode(randomness).decode().lower()


def find_token(text: str) -> str | None:
    """Return the token in a text, such as the whole line that `weave invite` prints; None if there is none."""
    match = _TOKEN.search(text)
    return None if match is None else match[0].lower()


def token_psk(token: str) -> bytes:
    """Return the pre-shared key of a token. Tokens are random, so no key stretching is needed."""
    return hashlib.sha256(_CONTEXT + token.encode()).digest()


def invitation_id_of(key: bytes) -> str:
    """Return the ID of the invitation with this pre-shared key. The ID does not reveal the token."""
    return hashlib.sha256(key).hexdigest()[:ID_CHARACTERS]


@dataclass(slots=True)
class InvitationStore:
    """The invitation tokens that this router currently accepts."""

    _expiry_by_psk: dict[bytes, float] = field(default_factory=dict, repr=False)
    """The expiry time of each token's key."""
    _failed_attempts: int = 0

    def add_token(self, token: str, now: float) -> None:
        """Register a token; raise `LocalError` if the limit of open invitations is reached."""
        if len(self.valid_psks(now)) >= MAX_OPEN:
            raise LocalError(
                f"limit of {MAX_OPEN} open invitations reached; each expires when used, or after "
                f"{VALID_S / 60:g} minutes"
            )
        self._expiry_by_psk[token_psk(token)] = now + VALID_S

    def valid_psks(self, now: float) -> tuple[bytes, ...]:
        """Return the pre-shared keys of the tokens that are valid now."""
        self._expiry_by_psk = {key: end for key, end in self._expiry_by_psk.items() if now < end}
        if not self._expiry_by_psk:
            self._failed_attempts = 0
        return tuple(self._expiry_by_psk)

    def redeem(self, key: bytes, now: float) -> bool:
        """Consume a token; return False if another host has used it, or if it has expired."""
        is_valid = key in self.valid_psks(now)
        self._expiry_by_psk.pop(key, None)
        return is_valid

    def remaining_s_by_id(self, now: float) -> dict[str, float]:
        """Return the remaining lifetime of each open invitation by its ID, the oldest invitation first."""
        return {invitation_id_of(key): self._expiry_by_psk[key] - now for key in self.valid_psks(now)}

    def revoke(self, invitation_id: str, now: float) -> bool:
        """Revoke an invitation; return False if no open invitation has this ID."""
        return any(self.redeem(key, now) for key in self.valid_psks(now) if invitation_id_of(key) == invitation_id)

    def revoke_all(self) -> None:
        """Revoke all open invitations."""
        self._expiry_by_psk.clear()

    def record_failed_attempt(self, now: float) -> bool:
        """Count a handshake that failed because of a wrong pre-shared key, if any invitation is open.

        After `MAX_FAILED_ATTEMPTS` failures, revoke all invitations and return True.
        """
        if not self.valid_psks(now):
            return False
        self._failed_attempts += 1
        if self._failed_attempts < MAX_FAILED_ATTEMPTS:
            return False
        self.revoke_all()
        return True


@dataclass(frozen=True, slots=True)
class JoinSettings:
    """The settings that a new host needs to join the mesh."""

    password: str = field(repr=False)
    """The mesh password; empty if the mesh has none."""
    peer_addresses: tuple[str, ...]
    """Addresses of some other hosts, with port."""
    shared_options: Mapping[str, str]
    """Values of `SHARED_OPTIONS`, if they are not the defaults."""
    inviter: str = field(default="", compare=False)
    """The peer name of the inviting router. The new host takes it from the handshake; it is not encoded."""

    def encode(self) -> bytes:
        """Encode the join settings; raise `LocalError` if a password file could not store the password."""
        if self.password and not _fits_password_file(self.password):
            raise LocalError(
                "the password of this network has leading or trailing spaces or control characters, so a "
                "password file cannot store it; change the password first"
            )
        return pack(
            {
                "password": self.password,
                "peers": self.peer_addresses[:MAX_JOIN_PEERS],
                "options": dict(self.shared_options),
            }
        )

    @classmethod
    def decode(cls, data: bytes) -> JoinSettings:
        """Decode the join settings from the inviting router; raise `WireError` if invalid. Ignore unknown fields."""
        received = expect_map(unpack(data, max_bytes=MAX_SETTINGS_BYTES, max_items=MAX_ITEMS), "join settings")
        password = expect_str(received.get("password"), "password", max_len=MAX_PASSWORD_BYTES)
        if password and not _fits_password_file(password):
            raise WireError("the received password has leading or trailing spaces or control characters")
        peers = [expect_str(peer, "a peer") for peer in expect_list(received.get("peers"), "peers")]
        options = expect_map(received.get("options"), "options")
        shared = {
            name: expect_str(options[name], name, max_len=MAX_SETTINGS_BYTES)
            for name in SHARED_OPTIONS
            if name in options
        }
        if not all(map(_PEER.fullmatch, peers)) or not all(map(_VALUE.fullmatch, shared.values())):
            raise WireError("a peer address or option in the join settings contains invalid characters")
        return cls(password, tuple(peers[:MAX_JOIN_PEERS]), shared)


def _fits_password_file(password: str) -> bool:
    """Return whether a password survives a round trip through a password file unchanged."""
    return password.isprintable() and password == password.strip()

"""Protects the handshake against floods, using authentication tags, replay detection, rate limits and cookies. No I/O.

Each handshake initiation carries an authentication tag that requires the password. Above a certain rate, an initiator
must also present a cookie, which proves that it can receive packets at its source address. A cookie is sent only in
reply to a valid tag. The cookie reply is smaller than the initiation, and only the initiator can decrypt it.
"""

from collections import OrderedDict
from collections.abc import Callable
from enum import Enum
from hmac import compare_digest

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.keys import compute_auth_tag
from weave.net.sleeve.protocol.wire import COOKIE_HEAD, TAG_BYTES, Address, DatagramType

_NONCE_BYTES = 12
_SECRET_BYTES = 32


class HandshakeVerdict(Enum):
    """The rate limiter's verdict on a handshake initiation."""

    SERVE = "serve"
    REFUSE = "refuse"
    COOKIE = "cookie"


class TokenBucket:
    """A token bucket: a rate and a burst."""

    def __init__(self, rate: float, burst: float) -> None:
        self._tokens_per_s = rate
        self._burst = burst
        self._tokens = burst
        self._updated_at = 0.0

    def take(self, now: float) -> bool:
        """Take a token; return False if the bucket is empty."""
        self._tokens = min(self._burst, self._tokens + (now - self._updated_at) * self._tokens_per_s)
        self._updated_at = now
        if self._tokens < 1.0:
            return False
        self._tokens -= 1.0
        return True


class HandshakeLimiter:
    """Decides which handshake initiations are answered."""

    def __init__(self, random_bytes: Callable[[int], bytes]) -> None:
        self._random_bytes = random_bytes
        self._cookieless_handshake_bucket = TokenBucket(limits.HANDSHAKES_PER_S, limits.HANDSHAKES_BURST)
        self._cookie_handshake_bucket = TokenBucket(limits.HANDSHAKES_HARD_PER_S, limits.HANDSHAKES_HARD_PER_S)
        self._cookie_reply_bucket = TokenBucket(limits.HANDSHAKES_HARD_PER_S, limits.HANDSHAKES_HARD_PER_S)
        self._seen_initiation_tags: OrderedDict[bytes, None] = OrderedDict()
        self._cookie_secrets = (random_bytes(_SECRET_BYTES), random_bytes(_SECRET_BYTES))
        self._secret_rotated_at = 0.0

    def evaluate_initiation(
        self, signed: bytes, first_tag: bytes, second_tag: bytes, address: Address, now: float
    ) -> HandshakeVerdict:
        """Decide whether to accept a handshake initiation, drop it, or reply with a cookie challenge."""
        if first_tag in self._seen_initiation_tags:
            return HandshakeVerdict.REFUSE
        if not self._cookieless_handshake_bucket.take(now) and not self._check_cookie_and_rate_limit(
            signed, second_tag, address, now
        ):
            return HandshakeVerdict.COOKIE if self._cookie_reply_bucket.take(now) else HandshakeVerdict.REFUSE
        self._seen_initiation_tags[first_tag] = None
        if len(self._seen_initiation_tags) > limits.SEEN_INITIATIONS:
            self._seen_initiation_tags.popitem(last=False)
        return HandshakeVerdict.SERVE

    def cookie_reply(self, key: bytes, first_tag: bytes, receiver: int, address: Address, now: float) -> bytes:
        """Return the encrypted cookie reply, a challenge that verifies an initiator's source address under load."""
        self._rotate_secret(now)
        nonce = self._random_bytes(_NONCE_BYTES)
        ciphertext = AESGCM(key).encrypt(nonce, _cookie(self._cookie_secrets[0], address), first_tag)
        return COOKIE_HEAD.pack(DatagramType.COOKIE, receiver, nonce, ciphertext)

    def _check_cookie_and_rate_limit(self, signed: bytes, second_tag: bytes, address: Address, now: float) -> bool:
        self._rotate_secret(now)
        return any(
            compare_digest(compute_auth_tag(_cookie(secret, address), signed), second_tag)
            for secret in self._cookie_secrets
        ) and self._cookie_handshake_bucket.take(now)

    def _rotate_secret(self, now: float) -> None:
        if now - self._secret_rotated_at >= limits.COOKIE_LIFE_S:
            self._cookie_secrets = (self._random_bytes(_SECRET_BYTES), self._cookie_secrets[0])
            self._secret_rotated_at = now


def decrypt_cookie(datagram: bytes, key: bytes, first_tag: bytes) -> bytes | None:
    """Decrypt the cookie reply to this host's handshake initiation; return None if the reply is forged."""
    _, _, nonce, ciphertext = COOKIE_HEAD.unpack(datagram)
    try:
        return AESGCM(key).decrypt(nonce, ciphertext, first_tag)
    except InvalidTag:
        return None


def _cookie(secret: bytes, address: Address) -> bytes:
    return compute_auth_tag(secret, f"{address[0]}|{address[1]}".encode())[:TAG_BYTES]

"""HandshakeState (Noise specification, section 5.3): runs one handshake pattern, as initiator or responder.

The receiver of the message with the `psk` token may have several pre-shared keys. It tries all of them, and continues
with the one that decrypts the payload. After a `NoiseError` the state must not be used again.
"""

from collections.abc import Sequence

from weave.noise.cipher_state import CipherState
from weave.noise.keys import DH_BYTES, KeyPair, NoiseError
from weave.noise.protocol import MAX_MESSAGE_BYTES, TAG_BYTES, NoisePatternToken, NoiseProtocol
from weave.noise.symmetric_state import SymmetricState

PSK_BYTES = 32


class PskMismatchError(NoiseError):
    """The handshake payload failed authentication, because the remote peer uses an unknown pre-shared key."""


class HandshakeState:
    """One end of a Noise handshake."""

    def __init__(
        self,
        protocol: NoiseProtocol,
        *,
        initiator: bool,
        prologue: bytes,
        static: KeyPair,
        ephemeral: bytes,
        psks: Sequence[bytes],
        remote_static: bytes | None = None,
    ) -> None:
        """Start a Noise handshake; `ephemeral` must be 32 fresh random bytes.

        The end that sends the message with the `psk` token uses `psks[0]`. The end that receives it tries all `psks`.
        """
        assert psks, "the pattern needs a pre-shared key"
        assert all(len(psk) == PSK_BYTES for psk in psks), "pre-shared keys have 32 bytes"
        self._pattern = protocol.pattern
        self._is_initiator = initiator
        self._static_key_pair = static
        self._ephemeral_private_key = ephemeral
        self._ephemeral_key_pair: KeyPair | None = None
        self._psks = tuple(psks)
        self.active_psk_index = 0
        """The index of the key in `psks` that is in use; final when the handshake is finished."""
        self.remote_static = remote_static
        self._remote_ephemeral: bytes | None = None
        self._next_message_index = 0
        self._symmetric_state = SymmetricState(protocol)
        self._symmetric_state.mix_hash(prologue)
        if self._pattern.is_responder_key_known:
            known = remote_static if initiator else static.public
            assert known is not None, f"{self._pattern.name} needs the responder's static key beforehand"
            self._symmetric_state.mix_hash(known)

    @property
    def is_finished(self) -> bool:
        """Return whether all messages of the pattern were written or read."""
        return self._next_message_index == len(self._pattern.messages)

    @property
    def psk(self) -> bytes:
        """Return the pre-shared key that is in use; final when the handshake is finished."""
        return self._psks[self.active_psk_index]

    @property
    def handshake_hash(self) -> bytes:
        """Return the hash of the whole transcript, which only the two peers know (section 11.2)."""
        return self._symmetric_state.hash

    def set_psk(self, psk: bytes) -> None:
        """Replace the pre-shared keys with one key. Call this before the message with the `psk` token."""
        assert len(psk) == PSK_BYTES, "pre-shared keys have 32 bytes"
        self._psks = (psk,)

    def write_message(self, payload: bytes = b"") -> bytes:
        """Return the next handshake message to send."""
        tokens = self._next_tokens(writing=True)
        message = b"".join(self._write_token(token) for token in tokens)
        message += self._symmetric_state.encrypt_and_hash(payload)
        assert len(message) <= MAX_MESSAGE_BYTES, "a Noise message has at most 65535 bytes"
        return message

    def read_message(self, message: bytes) -> bytes:
        """Return the payload of the remote peer's next message; raise `NoiseError` or `PskMismatchError`."""
        if len(message) > MAX_MESSAGE_BYTES:
            raise NoiseError(f"a handshake message of {len(message)} bytes is too long")
        tokens = self._next_tokens(writing=False)
        rest = message
        for token in tokens:
            rest = self._read_token(token, rest)
        if tokens[-1] is NoisePatternToken.PSK:
            return self._decrypt_with_any_psk(rest)
        return self._symmetric_state.decrypt_and_hash(rest)

    def split(self) -> tuple[CipherState, CipherState]:
        """Return the sending and the receiving cipher state; call this once, after the last message."""
        assert self.is_finished, "the handshake is not finished"
        from_initiator, from_responder = self._symmetric_state.split()
        return (from_initiator, from_responder) if self._is_initiator else (from_responder, from_initiator)

    def split_keys(self) -> tuple[bytes, bytes]:
        """Return the raw send and receive keys, for a tunnel protocol that manages nonces itself."""
        assert self.is_finished, "the handshake is not finished"
        from_initiator, from_responder = self._symmetric_state.split_keys()
        return (from_initiator, from_responder) if self._is_initiator else (from_responder, from_initiator)

    def _next_tokens(self, *, writing: bool) -> tuple[NoisePatternToken, ...]:
        assert not self.is_finished, "the handshake is finished"
        local = (self._next_message_index % 2 == 0) == self._is_initiator
        assert local == writing, "the pattern expects the next message in the other direction"
        tokens = self._pattern.messages[self._next_message_index]
        self._next_message_index += 1
        return tokens

    def _write_token(self, token: NoisePatternToken) -> bytes:
        if token is NoisePatternToken.E:
            self._ephemeral_key_pair = KeyPair.from_private(self._ephemeral_private_key)
            self._mix_ephemeral(self._ephemeral_key_pair.public)
            return self._ephemeral_key_pair.public
        if token is NoisePatternToken.S:
            return self._symmetric_state.encrypt_and_hash(self._static_key_pair.public)
        if token is NoisePatternToken.PSK:
            self._symmetric_state.mix_key_and_hash(self._psks[self.active_psk_index])
        else:
            self._symmetric_state.mix_key(self._diffie_hellman(token))
        return b""

    def _read_token(self, token: NoisePatternToken, rest: bytes) -> bytes:
        """Process one token of the Noise pattern, and return the unread rest of the message."""
        if token is NoisePatternToken.E:
            self._remote_ephemeral, rest = _split_leading_bytes(rest, DH_BYTES)
            self._mix_ephemeral(self._remote_ephemeral)
        elif token is NoisePatternToken.S:
            sealed, rest = _split_leading_bytes(rest, DH_BYTES + (TAG_BYTES if self._symmetric_state.has_key else 0))
            self.remote_static = self._symmetric_state.decrypt_and_hash(sealed)
        elif token is not NoisePatternToken.PSK:
            self._symmetric_state.mix_key(self._diffie_hellman(token))
        return rest

    def _mix_ephemeral(self, public: bytes) -> None:
        """Mix an ephemeral public key into the hash.

        PSK patterns also mix it into the chaining key (Noise specification, section 9.2).
        """
        self._symmetric_state.mix_hash(public)
        self._symmetric_state.mix_key(public)

    def _decrypt_with_any_psk(self, ciphertext: bytes) -> bytes:
        for index, psk in enumerate(self._psks):
            trial = self._symmetric_state.copy()
            trial.mix_key_and_hash(psk)
            try:
                payload = trial.decrypt_and_hash(ciphertext)
            except NoiseError:
                continue
            self._symmetric_state = trial
            self.active_psk_index = index
            return payload
        raise PskMismatchError("the message was encrypted with a different pre-shared key")

    def _diffie_hellman(self, token: NoisePatternToken) -> bytes:
        """Return the Diffie-Hellman secret for a Noise token such as `es`."""
        initiators = token.value[0]
        responders = token.value[1]
        local, remote = (initiators, responders) if self._is_initiator else (responders, initiators)
        pair = self._ephemeral_key_pair if local == "e" else self._static_key_pair
        public = self._remote_ephemeral if remote == "e" else self.remote_static
        assert pair is not None, "the pattern uses an ephemeral key before it creates it"
        assert public is not None, "the pattern uses a public key before it is received"
        return pair.exchange(public)


def _split_leading_bytes(data: bytes, count: int) -> tuple[bytes, bytes]:
    if len(data) < count:
        raise NoiseError("a handshake message is too short")
    return data[:count], data[count:]

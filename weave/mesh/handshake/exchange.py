"""The handshake that authenticates a control connection and creates an encrypted session.

    initiator                                                            responder
    preamble, NOISE e                              ──────────→   compares the preambles
    compares the preambles                         ←──────────   preamble, NOISE e ee s es {preamble, hello}
    checks the hello
    NOISE s se psk {preamble, hello}, VERDICT {…}  ──────────→   tries each password, checks the hello
    established                                    ←──────────   VERDICT {…}                        established

Parts in braces are encrypted. After the preamble, everything is sent in records: kind (1 byte), length (2 bytes), body.
Without session keys, as after a wrong password, a peer refuses with a plain-text REFUSAL. With session keys, it refuses
in its VERDICT. The initiator's preamble is the Noise prologue, and both ends repeat their preamble
encrypted, which reveals downgrade attacks. A client without the password learns the hello of the responder, and nothing
else. The caller enforces deadlines, and `authorize` may apply further rules.
"""

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum

from weave.errors import LocalError, RemoteError
from weave.mesh.handshake.framing import NoiseSession
from weave.mesh.handshake.hello import MAX_HELLO_BYTES, Hello
from weave.mesh.handshake.preamble import PREAMBLE_BYTES, Preamble, check_preamble_prefix
from weave.mesh.handshake.reasons import MAX_DETAIL_CHARACTERS, HandshakeRefused, Refusal, RefusalReason, sanitize_text
from weave.mesh.keys.identity import Identity
from weave.noise.cipher_state import CipherState
from weave.noise.handshake_state import HandshakeState, PskMismatchError
from weave.noise.keys import DH_BYTES, NoiseError
from weave.noise.protocol import AES_GCM, SHA256, TAG_BYTES, XXPSK3, NoiseProtocol
from weave.wire import WireError, expect_int, expect_list, expect_str, pack, unpack

__all__ = ["Handshake", "HandshakeRefused", "HandshakeResult", "Hello", "RefusalReason"]

MAX_REFUSAL_BYTES = 4 * MAX_DETAIL_CHARACTERS + 16
"""The size of an encoded refusal, with up to four bytes per character."""
NOISE_PROTOCOL = NoiseProtocol(XXPSK3, AES_GCM, SHA256)
_PROLOGUE = b"weave mesh control\0"
_HEADER = struct.Struct(">BH")


class _RecordType(IntEnum):
    NOISE = 1
    REFUSAL = 2
    VERDICT = 3


_MAX_BODY_BYTES = {
    _RecordType.NOISE: 2 * DH_BYTES + 2 * TAG_BYTES + PREAMBLE_BYTES + MAX_HELLO_BYTES,
    _RecordType.REFUSAL: MAX_REFUSAL_BYTES,
    _RecordType.VERDICT: MAX_REFUSAL_BYTES + TAG_BYTES,
}
"""The size limit of each record kind, checked before the body is buffered. A handshake takes at most 5 KiB."""


class _HandshakeStep(Enum):
    """The handshake state: the message that is expected next."""

    PREAMBLE = "preamble"
    MESSAGE_1 = "message 1"
    MESSAGE_2 = "message 2"
    MESSAGE_3 = "message 3"
    VERDICT = "verdict"
    OVER = "over"


@dataclass(frozen=True, slots=True)
class HandshakeResult:
    """The result of a successful handshake. `leftover` holds the bytes received after the last handshake message."""

    hello: Hello
    session: NoiseSession
    unread_bytes: bytes
    protocol_version: int
    """The protocol version that both ends use."""
    psk_index: int
    """The index of the local pre-shared key that the other end used; shows which peers still use an old password."""
    psk: bytes = field(repr=False)
    """The pre-shared key that both ends used."""


class Handshake:
    """The handshake state machine of one end of a connection: takes received bytes, returns the bytes to send."""

    def __init__(
        self,
        *,
        identity: Identity,
        hello: Hello,
        psks: Sequence[bytes],
        initiator: bool,
        ephemeral: bytes,
        authorize: Callable[[Hello, bytes], RefusalReason | Refusal | None] = lambda _hello, _psk: None,
        select_psk: Callable[[Hello], bytes] | None = None,
    ) -> None:
        """Prepare a handshake; `ephemeral` must be 32 fresh random bytes.

        A responder accepts any of `psks`. An initiator uses `psks[0]`, or the key that `select_psk` returns for the
        authenticated responder. `authorize` may reject an authenticated peer, given the peer's hello and the key that
        the peer used.
        """
        if hello.identity != identity.public:
            raise LocalError("the identity in the hello message differs from the local handshake identity")
        self.result: HandshakeResult | None = None
        self._is_initiator = initiator
        self._local_hello = hello
        self._authorize = authorize
        self._select_psk = select_psk
        self._psks = tuple(psks[:1] if initiator else psks)
        self._identity = identity
        self._ephemeral_seed = ephemeral
        self._local_preamble = Preamble.build(hello.protocol_min, hello.protocol_max, self._psks)
        self._noise: HandshakeState | None = None
        self._ciphers: tuple[CipherState, CipherState] | None = None
        self._remote_preamble: Preamble | None = None
        self._remote_hello: Hello | None = None
        self._protocol_version = 0
        self._preamble_sent = False
        self._step = _HandshakeStep.PREAMBLE
        self._buffer = bytearray()
        self._outbox = bytearray()

    def start(self) -> bytes:
        """Return the bytes that open the handshake; empty for the responder."""
        if self._is_initiator:
            self._noise = self._start_noise(self._local_preamble)
            self._send(_RecordType.NOISE, self._noise.write_message())
        return self._take_outbox()

    def receive(self, data: bytes) -> bytes:
        """Process received bytes and return those to send; raise `HandshakeRefused` if either end refuses."""
        if self._step is _HandshakeStep.OVER:
            raise LocalError("cannot process more handshake data: the handshake has already ended")
        self._buffer += data
        try:
            if self._step is _HandshakeStep.PREAMBLE:
                self._receive_preamble()
            while (
                self._step not in (_HandshakeStep.PREAMBLE, _HandshakeStep.OVER)
                and (record := self._take_record()) is not None
            ):
                self._receive_record(*record)
        except HandshakeRefused:
            self._step = _HandshakeStep.OVER
            raise
        return self._take_outbox()

    def refuse(self, reason: RefusalReason, detail: str = "") -> HandshakeRefused:
        """Abort the handshake and return an exception.

        The caller must send the exception's `reply` to the peer, and then raise the exception.
        """
        assert self.result is None, "an established connection is closed, not refused"
        self._step = _HandshakeStep.OVER
        body = encode_refusal(reason, detail)
        if self._ciphers:
            self._send(_RecordType.VERDICT, self._ciphers[0].encrypt(body))
        else:
            self._send(_RecordType.REFUSAL, body)
        return HandshakeRefused(reason, sanitize_text(detail), self._take_outbox())

    # -- the preamble -----------------------------------------------------------------------------------------------

    def _receive_preamble(self) -> None:
        try:
            check_preamble_prefix(self._buffer, self._local_preamble)
            if len(self._buffer) < PREAMBLE_BYTES:
                return
            remote = Preamble.parse(bytes(self._buffer[:PREAMBLE_BYTES]))
            self._protocol_version = self._local_preamble.negotiate_version(remote)
        except HandshakeRefused as exc:
            if exc.reason is RefusalReason.NOT_WEAVE:
                raise
            raise self.refuse(exc.reason, exc.detail) from exc
        del self._buffer[:PREAMBLE_BYTES]
        self._remote_preamble = remote
        if not self._is_initiator:
            self._noise = self._start_noise(remote)
        self._step = _HandshakeStep.MESSAGE_2 if self._is_initiator else _HandshakeStep.MESSAGE_1

    def _start_noise(self, initiators: Preamble) -> HandshakeState:
        return HandshakeState(
            NOISE_PROTOCOL,
            initiator=self._is_initiator,
            prologue=_PROLOGUE + initiators.raw,
            static=self._identity.static_keys,
            ephemeral=self._ephemeral_seed,
            psks=self._psks,
        )

    # -- records ----------------------------------------------------------------------------------------------------

    def _take_record(self) -> tuple[_RecordType, bytes] | None:
        """Return the next complete handshake record. Reject an invalid type or length as soon as the header arrives."""
        if len(self._buffer) < _HEADER.size:
            return None
        kind, length = _HEADER.unpack_from(self._buffer)
        if kind not in _MAX_BODY_BYTES:
            raise self.refuse(RefusalReason.MALFORMED, f"unknown record kind {kind}")
        if length > _MAX_BODY_BYTES[kind]:
            raise self.refuse(RefusalReason.OVERSIZED, f"record length {length} exceeds the limit")
        end = _HEADER.size + length
        if len(self._buffer) < end:
            return None
        body = bytes(self._buffer[_HEADER.size : end])
        del self._buffer[:end]
        return _RecordType(kind), body

    def _receive_record(self, kind: _RecordType, body: bytes) -> None:
        if kind is _RecordType.REFUSAL:
            raise self._refusal_to_error(body)
        handler = _HANDLERS.get((self._step, kind))
        if handler is None:
            raise self.refuse(
                RefusalReason.MALFORMED, f"unexpected {kind.name.lower()} record; expected: {self._step.value}"
            )
        try:
            handler(self, body)
        except PskMismatchError as exc:
            raise self.refuse(RefusalReason.WRONG_PASSWORD) from exc
        except NoiseError as exc:
            raise self.refuse(RefusalReason.TAMPERED, f"at {self._step.value}") from exc

    def _on_noise_message_1(self, body: bytes) -> None:
        noise = self._noise_state()
        noise.read_message(body)
        self._send(_RecordType.NOISE, noise.write_message(self._encode_hello()))
        self._step = _HandshakeStep.MESSAGE_3

    def _on_noise_message_2(self, body: bytes) -> None:
        noise = self._noise_state()
        self._remote_hello = self._decode_hello(noise.read_message(body))
        if self._select_psk is not None:
            noise.set_psk(self._select_psk(self._remote_hello))
        self._send(_RecordType.NOISE, noise.write_message(self._encode_hello()))
        self._ciphers = noise.split()
        self._accept_or_refuse_peer(self._remote_hello)
        self._step = _HandshakeStep.VERDICT

    def _on_noise_message_3(self, body: bytes) -> None:
        noise = self._noise_state()
        payload = noise.read_message(body)
        self._ciphers = noise.split()
        self._remote_hello = self._decode_hello(payload)
        self._step = _HandshakeStep.VERDICT

    def _on_accept_or_refusal(self, body: bytes) -> None:
        assert self._ciphers is not None
        assert self._remote_hello is not None
        send, receive = self._ciphers
        verdict = receive.decrypt(body)
        if verdict:
            raise self._refusal_to_error(verdict)
        if not self._is_initiator:
            self._accept_or_refuse_peer(self._remote_hello)
        self._step = _HandshakeStep.OVER
        leftover = bytes(self._buffer)
        self._buffer.clear()
        noise = self._noise_state()
        self.result = HandshakeResult(
            self._remote_hello,
            NoiseSession(send, receive),
            leftover,
            self._protocol_version,
            noise.active_psk_index,
            noise.psk,
        )

    # -- hellos and verdicts ------------------------------------------------------------------------------------------

    def _encode_hello(self) -> bytes:
        return self._local_preamble.raw + self._local_hello.encode()

    def _decode_hello(self, payload: bytes) -> Hello:
        """Return the remote peer's hello; reject a hello that contradicts the preamble or the authenticated key."""
        assert self._remote_preamble is not None
        if payload[:PREAMBLE_BYTES] != self._remote_preamble.raw:
            raise self.refuse(RefusalReason.TAMPERED, "the preamble was altered in transit")
        try:
            hello = Hello.decode(payload[PREAMBLE_BYTES:])
        except RemoteError as exc:
            raise self.refuse(RefusalReason.MALFORMED, str(exc)) from exc
        if hello.identity.static_key != self._noise_state().remote_static:
            raise self.refuse(RefusalReason.IDENTITY_MISMATCH)
        if (hello.protocol_min, hello.protocol_max) != self._remote_preamble.protocol_version_range:
            raise self.refuse(
                RefusalReason.MALFORMED, "the peer's hello and preamble announce different protocol versions"
            )
        return hello

    def _accept_or_refuse_peer(self, remote: Hello) -> None:
        """Send the handshake verdict: an empty record to accept the remote peer, or else a refusal."""
        assert self._ciphers is not None
        reason = self._self_or_clone_refusal(remote) or self._authorize(remote, self._noise_state().psk)
        if isinstance(reason, tuple):
            raise self.refuse(*reason)
        if reason is not None:
            local_label = _describe_peer(self._local_hello)
            remote_label = _describe_peer(remote)
            raise self.refuse(reason, f"{local_label} refused {remote_label}")
        self._send(_RecordType.VERDICT, self._ciphers[0].encrypt(b""))

    def _self_or_clone_refusal(self, remote: Hello) -> RefusalReason | None:
        """Reject a peer that presents the local key: the peer is either this process itself or a clone."""
        if remote.identity.signing_key != self._local_hello.identity.signing_key:
            return None
        return RefusalReason.SELF_CONNECTION if remote.uid == self._local_hello.uid else RefusalReason.CLONED_IDENTITY

    def _refusal_to_error(self, body: bytes) -> HandshakeRefused:
        """Convert a received refusal to a local `HandshakeRefused`; no reply is needed."""
        self._step = _HandshakeStep.OVER
        reason, detail = decode_refusal(body)
        return HandshakeRefused(
            reason, f"reported by the other end: {detail}" if detail else "reported by the other end"
        )

    # -- helpers ------------------------------------------------------------------------------------------------------

    def _noise_state(self) -> HandshakeState:
        assert self._noise is not None, "receive was called before start"
        return self._noise

    def _send(self, kind: _RecordType, body: bytes) -> None:
        if not self._preamble_sent:
            self._preamble_sent = True
            self._outbox += self._local_preamble.raw
        self._outbox += _HEADER.pack(kind, len(body)) + body

    def _take_outbox(self) -> bytes:
        taken = bytes(self._outbox)
        self._outbox.clear()
        return taken


_HANDLERS: dict[tuple[_HandshakeStep, _RecordType], Callable[[Handshake, bytes], None]] = {
    (_HandshakeStep.MESSAGE_1, _RecordType.NOISE): Handshake._on_noise_message_1,
    (_HandshakeStep.MESSAGE_2, _RecordType.NOISE): Handshake._on_noise_message_2,
    (_HandshakeStep.MESSAGE_3, _RecordType.NOISE): Handshake._on_noise_message_3,
    (_HandshakeStep.VERDICT, _RecordType.VERDICT): Handshake._on_accept_or_refusal,
}


def _describe_peer(hello: Hello) -> str:
    return f"{hello.nickname} ({hello.identity.name})"


def encode_refusal(reason: RefusalReason, detail: str) -> bytes:
    """Encode a handshake refusal. The detail text is sanitized and truncated."""
    return pack([reason.code, sanitize_text(detail)])


def decode_refusal(body: bytes) -> tuple[RefusalReason, str]:
    """Decode a remote peer's handshake refusal; return the reason, worded for the local host, and the detail text."""
    try:
        received = expect_list(unpack(body, max_bytes=MAX_REFUSAL_BYTES, max_items=4), "a refusal")
        code, detail, *_ = [*received, None, None]
        reason = RefusalReason.from_code(expect_int(code, "a reason")).swap_local_and_remote
        return reason, expect_str(detail, "a detail", max_len=MAX_DETAIL_CHARACTERS)
    except WireError:
        return RefusalReason.OTHER, ""

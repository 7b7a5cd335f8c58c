"""The sleeve's handshake: Noise IKpsk2 in two datagrams. Authentication tags reject unknown hosts cheaply. No I/O.

Peers learn each other's static keys from gossip, so a session takes one round trip and needs no control connection
between the two. The authentication tag of the first message shows which password the initiator uses, and the responder
replies with the same password. That allows changing the password without an outage.
"""

from dataclasses import dataclass

from weave.net.sleeve.protocol.keys import compute_auth_tag, derive_auth_tag_key
from weave.net.sleeve.protocol.session import SleeveSession
from weave.net.sleeve.protocol.wire import (
    INITIATION_BYTES,
    INITIATION_HEAD,
    NOISE_1_BYTES,
    NOISE_2_BYTES,
    RESPONSE_BYTES,
    RESPONSE_HEAD,
    TAG_BYTES,
    DatagramType,
    DropReason,
    Key,
    SleeveError,
)
from weave.noise.handshake_state import HandshakeState
from weave.noise.keys import KeyPair
from weave.noise.protocol import AES_GCM, IKPSK2, SHA256, NoiseProtocol

PROTOCOL = NoiseProtocol(IKPSK2, AES_GCM, SHA256)
PROLOGUE = b"weave sleeve 1"
_TAGGED = INITIATION_BYTES - 2 * TAG_BYTES


@dataclass(slots=True)
class PendingInitiation:
    """A locally initiated handshake that has no response yet."""

    local_index: int
    noise_state: HandshakeState
    datagram: bytes
    auth_tag: bytes
    auth_tag_key: bytes
    started_at: float


@dataclass(frozen=True, slots=True)
class ReceivedInitiation:
    """A received and authenticated handshake initiation. The pre-shared key is not mixed in yet."""

    remote_index: int
    initiator_public_key: Key
    noise_state: HandshakeState


def initiate_handshake(
    static: KeyPair, receiver: Key, psk: bytes, *, local_index: int, ephemeral: bytes, cookie: bytes | None, now: float
) -> PendingInitiation:
    """Start a handshake. The ephemeral private key (`ephemeral`) must never be used again."""
    state = HandshakeState(
        PROTOCOL,
        initiator=True,
        prologue=PROLOGUE,
        static=static,
        ephemeral=ephemeral,
        psks=[psk],
        remote_static=receiver,
    )
    body = INITIATION_HEAD.pack(DatagramType.INITIATION, local_index) + state.write_message()
    key = derive_auth_tag_key(psk, receiver)
    first = compute_auth_tag(key, body)
    second = bytes(TAG_BYTES) if cookie is None else compute_auth_tag(cookie, body + first)
    return PendingInitiation(local_index, state, body + first + second, first, key, now)


def split_initiation(datagram: bytes) -> tuple[int, bytes, bytes, bytes]:
    """Split a handshake initiation into its fields; raise `SleeveError` if its length is wrong."""
    if len(datagram) != INITIATION_BYTES:
        raise SleeveError(DropReason.INITIATION_LENGTH)
    sender = INITIATION_HEAD.unpack_from(datagram)[1]
    return sender, datagram[:_TAGGED], datagram[_TAGGED : _TAGGED + TAG_BYTES], datagram[_TAGGED + TAG_BYTES :]


def read_initiation(static: KeyPair, psk: bytes, datagram: bytes, ephemeral: bytes) -> ReceivedInitiation:
    """Decrypt a handshake initiation that passed rate limiting; raise `RemoteError` if it does not authenticate."""
    state = HandshakeState(PROTOCOL, initiator=False, prologue=PROLOGUE, static=static, ephemeral=ephemeral, psks=[psk])
    at = INITIATION_HEAD.size
    state.read_message(datagram[at : at + NOISE_1_BYTES])
    assert state.remote_static is not None, "message 1 of IK contains the initiator's key"
    return ReceivedInitiation(INITIATION_HEAD.unpack_from(datagram)[1], Key(state.remote_static), state)


def respond_to_initiation(
    initiation: ReceivedInitiation, psk: bytes, *, local_index: int, now: float
) -> tuple[bytes, SleeveSession]:
    """Return the handshake response and the new session.

    The responder must not send on this session until it has received a datagram from the initiator.
    """
    body = (
        RESPONSE_HEAD.pack(DatagramType.RESPONSE, local_index, initiation.remote_index)
        + initiation.noise_state.write_message()
    )
    session = SleeveSession(
        local_index=local_index,
        remote_index=initiation.remote_index,
        keys=initiation.noise_state.split_keys(),
        is_initiator=False,
        now=now,
    )
    return body + compute_auth_tag(derive_auth_tag_key(psk, initiation.initiator_public_key), body), session


def response_session_index(datagram: bytes) -> int:
    """Return the session index of the initiation that a response answers; raise `SleeveError` for a wrong length."""
    if len(datagram) != RESPONSE_BYTES:
        raise SleeveError(DropReason.RESPONSE_LENGTH)
    return int(RESPONSE_HEAD.unpack_from(datagram)[2])


def complete_handshake(initiation: PendingInitiation, datagram: bytes, now: float) -> SleeveSession:
    """Process a handshake response and return the new session; raise `RemoteError` if Noise authentication fails.

    After a failure, `initiation` cannot be used again. Only a sender that knows the network's password can cause a
    failure, because the caller has already verified the response's password-based authentication tag.
    """
    _, remote, _ = RESPONSE_HEAD.unpack_from(datagram)
    at = RESPONSE_HEAD.size
    initiation.noise_state.read_message(datagram[at : at + NOISE_2_BYTES])
    return SleeveSession(
        local_index=initiation.local_index,
        remote_index=remote,
        keys=initiation.noise_state.split_keys(),
        is_initiator=True,
        now=now,
        initiated_at=initiation.started_at,
    )

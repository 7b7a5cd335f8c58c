"""A control connection on trio: a handshake with a deadline, then one task that reads and one that writes.

Received messages go to the owner of the link (`MeshService`). Messages to send wait in an outbox. When the outbox is
nearly full, the link reports congestion, and the owner stops sending gossip; `send` never blocks.

TCP keep-alive detects dead hosts without waking either router. The kernel also knows when the other host last responded
(`seconds_since_received`). With one-sided keep-alive, only the end that dialled sends probes (see `keepalive`).
"""

import errno
import os
import socket
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from struct import Struct

import trio

from weave.errors import RemoteError
from weave.mesh import limits
from weave.mesh.handshake.exchange import Handshake, HandshakeRefused, HandshakeResult
from weave.mesh.handshake.framing import NoiseSession
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.messages import GossipDelta, Message, decode, encode, split_delta
from weave.mesh.transport.keepalive import KeepaliveMonitor
from weave.model.connection_failures import ConnectionFailure, FailureCode

HANDSHAKE_DEADLINE_S = 5.0
"""The timeout of a handshake (two round trips). It keeps unauthenticated peers from occupying handshake slots."""
RECEIVE_BYTES = 65536
OUTBOX_HIGH_WATER_BYTES = 1 << 20
"""The high-water mark of the send queue: above it, the link reports congestion and the core pauses gossip."""
OUTBOX_LOW_WATER_BYTES = 1 << 18
CLOSE_DEADLINE_S = 1.0
_TCP_INFO = Struct("=52xII80xI")
"""From `struct tcp_info` (linux/tcp.h): `tcpi_last_data_recv` and `tcpi_last_ack_recv` in ms, and `tcpi_segs_in`."""


class ConnectionClosed(RemoteError):  # noqa: N818 - the name says what happened
    """The connection ended; the message is the reason that `weave status connections` shows."""

    def __init__(self, cause: str, code: str = FailureCode.OTHER) -> None:
        super().__init__(cause)
        self.failure = ConnectionFailure(cause, code)


@dataclass(slots=True, eq=False)
class ConnectionTransport:
    """An established connection, with its encrypted session, its send queue and its counters."""

    connection_id: int
    stream: trio.SocketStream
    session: NoiseSession
    on_congested: Callable[[int, bool], None]
    on_bytes_received: Callable[[int], None]
    on_malformed: Callable[[int, RemoteError], None]
    keepalive_idle_s: int = limits.KEEPALIVE_IDLE_S
    relies_on_remote_keepalive: bool = False
    """Whether this end counts the other end's keep-alive probes; `seconds_since_received` must then be polled."""
    cancel_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    close_reason: ConnectionFailure | None = None
    sent_bytes: int = 0
    received_bytes: int = 0
    _outbox: deque[bytes] = field(default_factory=deque)
    _queued_bytes: int = 0
    _wakeup: trio.Event = field(default_factory=trio.Event)
    _is_congested: bool = False
    _keepalive_monitor: KeepaliveMonitor | None = None

    def send(self, message: Message) -> None:
        """Queue a message; report congestion when too many bytes are queued."""
        payload = encode(message)
        self._outbox.append(payload)
        self._queued_bytes += len(payload)
        self._wakeup.set()
        if self._queued_bytes > OUTBOX_HIGH_WATER_BYTES and not self._is_congested:
            self._is_congested = True
            self.on_congested(self.connection_id, True)

    def close(self, reason: str) -> None:
        """Close the link when all queued messages are sent, or after `CLOSE_DEADLINE_S`."""
        self.close_reason = self.close_reason or ConnectionFailure(reason)
        self.cancel_scope.deadline = min(self.cancel_scope.deadline, trio.current_time() + CLOSE_DEADLINE_S)
        self._wakeup.set()

    def fail(self, failure: ConnectionFailure) -> None:
        """Close the link immediately."""
        self.close_reason = self.close_reason or failure
        self.cancel_scope.cancel()

    def rely_on_remote_keepalive(self) -> None:
        """Send keep-alive probes only while the other end's probes are overdue, for the rest of the connection."""
        self.relies_on_remote_keepalive = True

    def seconds_since_received(self) -> float:
        """Return the seconds since TCP data or an ACK was last received from the remote host.

        With `relies_on_remote_keepalive`, received keep-alive probes count too.
        """
        info = self.stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        assert isinstance(info, bytes), "getsockopt returns bytes when it gets a size"
        data_ms, ack_ms, segments = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))
        silence_s = float(min(data_ms, ack_ms)) / 1000
        if not self.relies_on_remote_keepalive:
            return silence_s
        now = trio.current_time()
        monitor = self._keepalive_monitor = self._keepalive_monitor or KeepaliveMonitor(segments, now - silence_s)
        silence_s = min(silence_s, monitor.seconds_since_last_segment(segments, now))
        if self.keepalive_idle_s != monitor.keepalive_idle_s:
            self.keepalive_idle_s = monitor.keepalive_idle_s
            _enable_keepalive(self.stream, self.keepalive_idle_s)
        return silence_s

    async def run(self, leftover: bytes, on_message: Callable[[int, Message], None]) -> ConnectionFailure:
        """Send and receive messages until the connection ends; return the reason."""
        with self.cancel_scope:
            try:
                _enable_keepalive(self.stream, self.keepalive_idle_s)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._write_loop)
                    await self._read_loop(leftover, on_message)
            except* (RemoteError, OSError, trio.BrokenResourceError, trio.ClosedResourceError) as group:
                self.close_reason = self.close_reason or _disconnect_reason(group)
        return self.close_reason or ConnectionFailure("closed")

    async def _write_loop(self) -> None:
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            while self._outbox:
                batch = [self._outbox.popleft() for _ in range(min(64, len(self._outbox)))]
                self._queued_bytes -= sum(map(len, batch))
                data = b"".join(map(self.session.encrypt, batch))
                await self.stream.send_all(data)
                self.sent_bytes += len(data)
            if self._is_congested and self._queued_bytes < OUTBOX_LOW_WATER_BYTES:
                self._is_congested = False
                self.on_congested(self.connection_id, False)
            if self.close_reason:
                self.cancel_scope.cancel()

    async def _read_loop(self, leftover: bytes, on_message: Callable[[int, Message], None]) -> None:
        data = leftover
        while True:
            for payload in self.session.receive(data):
                try:
                    message = decode(payload)
                except RemoteError as exc:
                    self.on_malformed(self.connection_id, exc)
                    continue
                if not isinstance(message, GossipDelta):
                    on_message(self.connection_id, message)
                    continue
                for piece in split_delta(message):  # merging is slow, and DNS queries are answered on this thread
                    on_message(self.connection_id, piece)
                    await trio.lowlevel.checkpoint()
            data = await self.stream.receive_some(RECEIVE_BYTES)
            if not data:
                raise ConnectionClosed("the other end closed the connection")
            self.received_bytes += len(data)
            self.on_bytes_received(self.connection_id)


def _enable_keepalive(stream: trio.SocketStream, idle_s: int) -> None:
    """Enable TCP keep-alive, with the first probe after `idle_s` without data."""
    for level, option, value in (
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, limits.KEEPALIVE_INTERVAL_S),
    ):
        stream.setsockopt(level, option, value)


def _disconnect_reason(group: BaseExceptionGroup[BaseException]) -> ConnectionFailure:
    """Return the reason for a disconnect, taken from an exception group."""
    leaf: BaseException = group
    while isinstance(leaf, BaseExceptionGroup):
        leaf = leaf.exceptions[0]
    if isinstance(leaf, trio.BrokenResourceError) and leaf.__cause__ is not None:
        leaf = leaf.__cause__
    if isinstance(leaf, OSError) and leaf.errno:
        return errno_to_failure(leaf.errno)
    return ConnectionFailure(str(leaf) or type(leaf).__name__)


async def run_handshake(stream: trio.SocketStream, handshake: Handshake) -> HandshakeResult:
    """Run the handshake on a new connection.

    Raise `HandshakeRefused` if either end refuses. Raise `ConnectionClosed` if the other end closes the connection or
    stops reading.
    """
    try:
        with trio.fail_after(HANDSHAKE_DEADLINE_S):
            return await _exchange_handshake_bytes(stream, handshake)
    except trio.TooSlowError as exc:
        if handshake.result is not None:  # the last message could not be sent: the other end does not read
            raise ConnectionClosed(f"the handshake did not complete within {HANDSHAKE_DEADLINE_S:g} s") from exc
        rejection = handshake.refuse(RefusalReason.TIMEOUT, f"no answer for {HANDSHAKE_DEADLINE_S:g} s")
    except HandshakeRefused as exc:
        rejection = exc
    except (trio.BrokenResourceError, trio.ClosedResourceError) as exc:
        raise ConnectionClosed(_disconnect_reason(BaseExceptionGroup("handshake", [exc])).cause) from exc
    await _send_rejection(stream, rejection.reply)
    raise rejection


async def _exchange_handshake_bytes(stream: trio.SocketStream, handshake: Handshake) -> HandshakeResult:
    await stream.send_all(handshake.start())
    while handshake.result is None:
        data = await stream.receive_some(RECEIVE_BYTES)
        if not data:
            raise ConnectionClosed("the other end closed the connection during the handshake")
        reply = handshake.receive(data)
        if reply:
            await stream.send_all(reply)
    return handshake.result


async def _send_rejection(stream: trio.SocketStream, reply: bytes) -> None:
    """Send the reason for a rejection, so that the remote peer shows it too; time out after `CLOSE_DEADLINE_S`."""
    if not reply:
        return
    with trio.move_on_after(CLOSE_DEADLINE_S) as scope:
        scope.shield = True
        try:
            await stream.send_all(reply)
            await stream.send_eof()
            while await stream.receive_some(RECEIVE_BYTES):
                pass
        except trio.BrokenResourceError, trio.ClosedResourceError, OSError:
            return


def errno_to_failure(number: int) -> ConnectionFailure:
    """Return the failure for the error of a socket."""
    codes = {
        errno.ECONNREFUSED: FailureCode.REFUSED,
        errno.EHOSTUNREACH: FailureCode.NO_ROUTE,
        errno.ENETUNREACH: FailureCode.NO_ROUTE,
    }
    return ConnectionFailure(os.strerror(number).lower(), codes.get(number, FailureCode.OTHER))

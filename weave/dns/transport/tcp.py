"""Answer DNS queries over TCP, with pipelining (RFC 7766). Connections, idle time and slow clients are limited."""

from collections import Counter
from collections.abc import Awaitable, Callable

import trio

from weave.dns.limits import MAX_TCP_CONNECTIONS, MAX_TCP_PIPELINED, TCP_IDLE_S, TCP_SEND_S
from weave.dns.responder import ForwardedQuery, Responder
from weave.system.daemon.resources import max_concurrent_operations

type Resolve = Callable[[ForwardedQuery], Awaitable[bytes]]

_LENGTH_BYTES = 2
_READ_BYTES = 4096


class TcpListener:
    """Serves DNS on one TCP socket. All listeners share the set of open connections (`active`) and its limit."""

    def __init__(
        self,
        listener: trio.SocketListener,
        responder: Responder,
        resolve: Resolve,
        *,
        drops: Counter[str],
        active: set[trio.SocketStream],
    ) -> None:
        self._listener = listener
        self._responder = responder
        self._resolve_upstream = resolve
        self._drop_counts = drops
        self._active_streams = active

    async def run(self) -> None:
        """Serve until cancelled; raise `OSError` if the socket fails."""
        await trio.serve_listeners(self._serve, [self._listener])

    async def _serve(self, stream: trio.SocketStream) -> None:
        if len(self._active_streams) >= max_concurrent_operations("dns_tcp", MAX_TCP_CONNECTIONS):
            self._drop_counts["tcp_connections"] += 1
            await trio.aclose_forcefully(stream)
            return
        self._active_streams.add(stream)
        try:
            await self._serve_messages(stream)
        except* trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, OSError:
            self._drop_counts["tcp_broken"] += 1
        finally:
            self._active_streams.discard(stream)
            await trio.aclose_forcefully(stream)

    async def _serve_messages(self, stream: trio.SocketStream) -> None:
        source = str(stream.socket.getpeername()[0])
        connection = _Connection(stream)
        async with trio.open_nursery() as nursery:
            while (message := await connection.receive()) is not None:
                reply = self._responder.handle_tcp_query(message, source)
                if reply is None:
                    nursery.cancel_scope.cancel()
                elif isinstance(reply, bytes):
                    await connection.send(reply)
                else:
                    await connection.pipelined_query_limiter.acquire()
                    nursery.start_soon(self._forward, reply, connection)

    async def _forward(self, forward: ForwardedQuery, connection: _Connection) -> None:
        try:
            await connection.send(await self._resolve_upstream(forward))
        finally:
            connection.pipelined_query_limiter.release()


class _Connection:
    """A client's TCP connection, framed as length-prefixed DNS messages."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self.pipelined_query_limiter = trio.Semaphore(MAX_TCP_PIPELINED)
        self._stream = stream
        self._buffer = bytearray()
        self._send_lock = trio.Lock()

    async def receive(self) -> bytes | None:
        """Return the next message; None if the client has closed the connection or sent nothing for `TCP_IDLE_S`."""
        with trio.move_on_after(TCP_IDLE_S):
            while True:
                length = int.from_bytes(self._buffer[:_LENGTH_BYTES])
                end = _LENGTH_BYTES + length
                if len(self._buffer) >= max(end, _LENGTH_BYTES):
                    message = bytes(self._buffer[_LENGTH_BYTES:end])
                    del self._buffer[:end]
                    return message
                part = await self._stream.receive_some(_READ_BYTES)
                if not part:
                    return None
                self._buffer += part
        return None

    async def send(self, message: bytes) -> None:
        """Send one message; raise `TooSlowError` if the client does not read it in time."""
        async with self._send_lock:
            with trio.fail_after(TCP_SEND_S):
                await self._stream.send_all(len(message).to_bytes(_LENGTH_BYTES) + message)

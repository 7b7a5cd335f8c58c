"""The client and server in one namespace. Run as `python -IS agent.py NAME`; it imports only the standard library.

Each line of input is a JSON list: a method of `Agent`, then its arguments. Each line of output is the result.
Every server answers with its name and with the source address that it saw.
"""

import asyncio
import errno
import json
import resource
import socket
import struct
import sys
import threading
from contextlib import suppress
from typing import Any

HTTP_PORT, STREAM_PORT, UDP_PORT, HEALTH_PORT = 8080, 7000, 5000, 9000
LARGE_BYTES = 4000
RESEND_S = 0.3
"""A large datagram is lost once while the sender learns the path MTU."""
PUSHES = 4
BUSY_BURST, BUSY_INTERVAL_S = 30, 0.1
"""A busy connection sends 300 packets per second, which is enough for the flow cache."""
FILLER = b"."
SO_RCVBUFFORCE, UDP_BUFFER_BYTES = 33, 1 << 22
"""The default receive buffer has no room for one large datagram from every cell."""
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}

Probe = dict[str, Any]


class Agent:
    """Owns the listening sockets, and the connections that stay open during an event."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._loop = asyncio.get_running_loop()
        self._status = 200
        self._listeners: list[asyncio.Server] = []
        self._udp = _bind(socket.SOCK_DGRAM, UDP_PORT)
        self._streams: set[asyncio.StreamWriter] = set()
        self._held: dict[str, tuple[socket.socket, bytearray]] = {}
        self._sequence = 0
        self._busy: list[socket.socket] = []
        self._next_burst: asyncio.TimerHandle | None = None

    async def serve(self) -> None:
        """Listen on all ports."""
        for port, handler in ((HTTP_PORT, self._on_http), (STREAM_PORT, self._on_stream)):
            sock = _bind(socket.SOCK_STREAM, port)
            self._listeners.append(await asyncio.start_server(handler, sock=sock, backlog=1024))
        self._udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        self._udp.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, UDP_BUFFER_BYTES)
        self._loop.add_reader(self._udp, self._on_datagram)
        health = _bind(socket.SOCK_STREAM, HEALTH_PORT)
        health.listen()
        threading.Thread(target=asyncio.run, args=(self._serve_health_checks(health),), daemon=True).start()

    async def fail_health_check(self) -> None:
        self._status = 503

    async def close_ports(self) -> None:
        """Close every socket as an exiting server does, except for the port of the health check."""
        for listener in self._listeners:
            listener.close()
        self._loop.remove_reader(self._udp)
        self._udp.close()
        for writer in list(self._streams):
            writer.transport.abort()

    async def push(self) -> None:
        """Send some lines on every open stream, and then the line `end`."""
        for line in [*[b"update\n"] * PUSHES, b"end\n"]:
            for writer in self._streams:
                writer.write(line)
            await asyncio.sleep(0.05)

    async def keep_busy(self, ids: list[str]) -> None:
        """Send bursts of packets on these held connections, and no longer on others. The servers do not reply."""
        if self._next_burst is not None:
            self._next_burst.cancel()
        for sock in self._busy:
            sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)  # clears an ICMP error that a burst has caused
        self._busy = [self._held[name][0] for name in ids if name in self._held]
        for sock in self._busy:
            if sock.type == socket.SOCK_STREAM:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._send_bursts()

    async def release(self) -> None:
        """Close the connections that were held open."""
        for sock, _ in self._held.values():
            _abort(sock)
        self._held.clear()
        for writer in list(self._streams):
            writer.transport.abort()

    async def probe(self, probes: list[Probe], timeout_s: float) -> list[list[str]]:
        """Run all probes at once. Return the distinct replies to each: `SERVER SOURCE`, or `!ERROR`."""

        async def repeat(probe: Probe) -> list[str]:
            replies: set[str] = set()
            for _ in range(probe["rounds"]):  # in sequence, because thousands of connections overload a busy machine
                replies.update(await asyncio.gather(*(self._attempt(probe, timeout_s) for _ in range(probe["count"]))))
                if any(reply.startswith("!") for reply in replies):
                    break
            return sorted(replies)

        return await asyncio.gather(*map(repeat, probes))

    # -- server -----------------------------------------------------------------------------------------------------

    def _identify(self, peer: tuple[str, ...] | None) -> bytes:
        return f"{self._name} {peer[0].removeprefix('::ffff:') if peer else 'unknown'}\n".encode()

    async def _serve_health_checks(self, sock: socket.socket) -> None:
        """Run in a separate event loop: behind a burst of a thousand probes, a health check would time out."""
        server = await asyncio.start_server(self._on_http, sock=sock)
        await server.serve_forever()

    async def _on_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):  # the client has timed out
            status = self._status if b"/health" in await reader.readuntil(b"\r\n\r\n") else 200
            body = self._identify(writer.get_extra_info("peername"))
            writer.write(
                b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % (status, len(body)) + body
            )
        writer.close()

    async def _on_stream(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._streams.add(writer)
        writer.write(self._identify(writer.get_extra_info("peername")))
        with suppress(OSError):  # clients end streams with a reset
            await reader.read()
        self._streams.discard(writer)
        writer.close()

    def _on_datagram(self) -> None:
        with suppress(OSError):  # the client sends again
            data, destination, _, peer = self._udp.recvmsg(65535, 100)
            if data == FILLER:
                return
            source = [(level, kind, info[:16] + bytes(4)) for level, kind, info in destination]
            self._udp.sendmsg([(data[:8] + self._identify(peer)).ljust(len(data))], source, 0, peer)

    # -- client -----------------------------------------------------------------------------------------------------

    def _send_bursts(self) -> None:
        for sock in self._busy:
            with suppress(OSError):  # the event interrupts the connection; the probes evaluate the outcome
                for _ in range(BUSY_BURST):
                    sock.send(FILLER)
        self._next_burst = self._loop.call_later(BUSY_INTERVAL_S, self._send_bursts) if self._busy else None

    async def _attempt(self, probe: Probe, timeout_s: float) -> str:
        connected = asyncio.Event()
        try:
            async with asyncio.timeout(timeout_s):
                return await (self._resume(probe) if probe["resume"] else self._connect(probe, connected))
        except TimeoutError:
            return "!a timeout after the TCP handshake" if connected.is_set() else "!timeout"
        except ConnectionError, EOFError:
            return "!reset"
        except OSError as exc:
            return f"!{errno.errorcode.get(exc.errno or 0, exc)}"

    async def _connect(self, probe: Probe, connected: asyncio.Event) -> str:
        address = await self._resolve(probe) if probe["resolver"] else probe["address"]
        sock = _socket(probe["family"], socket.SOCK_DGRAM if "UDP" in probe["traffic"] else socket.SOCK_STREAM)
        received, is_held = bytearray(), False
        try:
            if probe.get("mark"):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, probe["mark"])
            # an exclusive port: a backend cannot distinguish equal ports that arrive at two VIPs
            sock.bind((probe.get("source", ""), 0))
            await self._loop.sock_connect(sock, (address, probe["port"]))
            if sock.type == socket.SOCK_STREAM:
                connected.set()
            if "UDP" in probe["traffic"]:
                reply = await self._echo(sock, LARGE_BYTES if probe["traffic"] == "LARGE_UDP" else 0)
            elif probe["traffic"] == "STREAM":
                reply = (await self._read(sock, received, b"\n")).strip()
            else:
                reply = await self._request(sock, probe["traffic"])
            if is_held := probe["hold"]:
                if probe["id"] in self._held:
                    _abort(self._held[probe["id"]][0])
                self._held[probe["id"]] = sock, received
            return reply
        finally:
            if not is_held:
                _abort(sock)

    async def _resume(self, probe: Probe) -> str:
        if probe["id"] not in self._held:
            return "!not open"
        sock, received = self._held[probe["id"]]
        if probe["traffic"] == "UDP":
            return await self._echo(sock, 0)
        if probe["send"]:
            sock.send(b"x")
        greeting = (await self._read(sock, received, b"end\n")).partition("\n")[0]
        if probe.get("consume"):  # the next probe needs another push
            del received[len(greeting) + 1 :]
        return greeting

    async def _read(self, sock: socket.socket, received: bytearray, ending: bytes) -> str:
        while not received.endswith(ending):
            data = await self._loop.sock_recv(sock, 4096)
            if not data:
                raise EOFError
            received += data
        return received.decode()

    async def _request(self, sock: socket.socket, method: str) -> str:
        sock.send(f"{method} / HTTP/1.1\r\nHost: web\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".encode())
        received = b""
        while data := await self._loop.sock_recv(sock, 4096):
            received += data
            head, _, body = received.decode().partition("\r\n\r\n")
            if head[9:12] != "200":
                return f"!HTTP {head[9:12]}"
            if body.endswith("\n"):
                return body.strip()
        raise EOFError

    async def _echo(self, sock: socket.socket, size: int) -> str:
        self._sequence += 1
        tag = b"%08d" % self._sequence
        return (await self._exchange(sock, tag.ljust(size), tag))[8:].decode().strip()

    async def _exchange(self, sock: socket.socket, request: bytes, tag: bytes) -> bytes:
        """Send a datagram repeatedly, until a reply starts with `tag`."""
        while True:
            try:
                sock.send(request)
                async with asyncio.timeout(RESEND_S):
                    while not (reply := await self._loop.sock_recv(sock, 65535)).startswith(tag):
                        pass
                    return reply
            except OSError as exc:
                if not isinstance(exc, TimeoutError) and exc.errno != errno.EMSGSIZE:
                    raise

    async def _resolve(self, probe: Probe) -> str:
        """Return the address in the last record of the DNS response."""
        record, size = (1, 4) if probe["family"] == 4 else (28, 16)
        labels = b"".join(bytes([len(label)]) + label.encode() for label in probe["address"].split("."))
        with _socket(4, socket.SOCK_DGRAM) as sock:
            sock.connect((probe["resolver"], 53))
            response = await self._exchange(
                sock, struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, record, 1), b"\0\1"
            )
        if response[6:8] == b"\0\0":
            raise OSError("no address for the name")
        return socket.inet_ntop(FAMILIES[probe["family"]], response[-size:])


def _socket(family: int, kind: int) -> socket.socket:
    return socket.socket(FAMILIES[family], kind | socket.SOCK_NONBLOCK)


def _bind(kind: int, port: int) -> socket.socket:
    sock = _socket(6, kind)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("::", port))
    return sock


def _abort(sock: socket.socket) -> None:
    """Close a socket with a reset, so that no retransmission outlives the probe."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


async def main() -> None:
    """Run commands until the input ends."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    agent, commands = Agent(sys.argv[1]), asyncio.StreamReader(limit=1 << 22)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    while line := await commands.readline():
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(agent, method)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(main())

"""One listen address of the DNS server: binds and serves the UDP and TCP sockets, and retries after a failure."""

import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass
from errno import EACCES, EADDRINUSE, EADDRNOTAVAIL, EPERM

import trio

from weave.dns.limits import BIND_RETRY_MAX_S, BIND_RETRY_S, PROBLEM_AFTER_TRIES, UDP_QUEUE_BYTES
from weave.model.addresses import IPAddress
from weave.system.daemon.process import first_error
from weave.system.linux.sockets import set_buffer_size

_TCP_BACKLOG = 128
_ADVICE = {
    EADDRINUSE: "another program uses this port; stop that program, or bind it to another address",
    EADDRNOTAVAIL: "no interface of this host has the address",
    EACCES: "ports below 1024 need the capability NET_BIND_SERVICE",
    EPERM: "ports below 1024 need the capability NET_BIND_SERVICE",
}


@dataclass(frozen=True, slots=True)
class ListenSockets:
    """The UDP and TCP sockets of a listen address."""

    udp: socket.socket
    tcp: socket.socket

    def close(self) -> None:
        """Close the UDP socket and the TCP socket."""
        self.udp.close()
        self.tcp.close()


class DnsListener:
    """Serves DNS on one address, and rebinds the sockets after a failure."""

    def __init__(
        self,
        address: IPAddress,
        port: int,
        *,
        serve: Callable[[ListenSockets], Awaitable[None]],
        on_problem: Callable[[IPAddress, str | None], None],
        interface: str = "",
    ) -> None:
        """Create the listener without binding its sockets.

        The callback `serve` answers queries until it is cancelled or a socket fails. It must not close the sockets.
        """
        self.error: str | None = None
        """The error message while DNS cannot be served at this address; otherwise None."""
        self._address = address
        self._port = port
        self._interface = interface
        self._serve_sockets = serve
        self._on_error_changed = on_problem
        self._sockets: ListenSockets | None = None
        self._consecutive_failures = 0
        self._backoff_s = BIND_RETRY_S
        self._cancel_scope = trio.CancelScope()

    @property
    def bound_port(self) -> int | None:
        """Return the bound port, or None if the sockets are not bound."""
        return None if self._sockets is None else int(self._sockets.udp.getsockname()[1])

    def bind(self) -> None:
        """Try once to bind the sockets."""
        try:
            self._sockets = bind(self._address, self._port, self._interface)
        except OSError as exc:
            self._record_failure(exc)
            return
        self._consecutive_failures = 0
        self._backoff_s = BIND_RETRY_S
        if self.error is not None:
            self.error = None
            self._on_error_changed(self._address, None)

    async def run(self) -> None:
        """Serve until `stop`; bind the sockets again after a failure."""
        try:
            with self._cancel_scope:
                while True:
                    await self._serve_or_rebind()
        finally:
            self._close()

    def stop(self) -> None:
        """Stop serving DNS on this address, so that `run` returns."""
        self._cancel_scope.cancel()

    async def _serve_or_rebind(self) -> None:
        if self._sockets is None:
            await trio.sleep(self._backoff_s)
            self._backoff_s = min(2 * self._backoff_s, BIND_RETRY_MAX_S)
            self.bind()
            return
        try:
            await self._serve_sockets(self._sockets)
        except* OSError as group:
            self._close()
            self._record_failure(first_error(group))

    def _record_failure(self, exc: OSError) -> None:
        self._consecutive_failures += 1
        if self._consecutive_failures < PROBLEM_AFTER_TRIES and exc.errno != EADDRINUSE:
            return
        advice = _ADVICE.get(exc.errno or 0, "the router tries again")
        problem = f"cannot answer DNS queries at {self._address} port {self._port}: {exc}; {advice}"
        if problem != self.error:
            self.error = problem
            self._on_error_changed(self._address, problem)

    def _close(self) -> None:
        if self._sockets is not None:
            self._sockets.close()
            self._sockets = None


def bind(address: IPAddress, port: int, interface: str = "") -> ListenSockets:
    """Bind a UDP and a TCP socket to one address and port; port 0 selects a port that is free for both.

    SO_REUSEADDR is set for TCP only, so that a restarted router can bind while old connections are in TIME_WAIT. On a
    UDP socket it would let a second router take the queries of the first unnoticed.
    """
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    with ExitStack() as stack:
        tcp = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
        udp = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        for sock in (tcp, udp):
            sock.setblocking(False)
            if interface:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        _enlarge_receive_buffer(udp)
        tcp.bind((str(address), port))
        udp.bind((str(address), tcp.getsockname()[1]))
        tcp.listen(_TCP_BACKLOG)
        stack.pop_all()
    return ListenSockets(udp, tcp)


def _enlarge_receive_buffer(sock: socket.socket) -> None:
    """Enlarge the receive buffer to absorb query bursts. With root privileges, the size may exceed `rmem_max`."""
    set_buffer_size(sock, socket.SO_RCVBUF, UDP_QUEUE_BYTES)

"""An HTTP client in a container's network namespace that polls a server by name, through Docker's resolver."""

import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import dns.message
import dns.rdatatype

from bench.framework.harness import CannotMeasure
from weave.errors import LocalError
from weave.lab.state import start_time
from weave.net.host.namespace import namespace, run_in_netns

RESOLVER = ("127.0.0.11", 53)
HTTP_PORT = 80
POLL_INTERVAL_S = 0.01
CONNECT_TIMEOUT_S = 0.2
DEADLINE_S = 20.0
MAX_REPLY_BYTES = 4096


class NoResponse(CannotMeasure):
    """The server did not respond within `DEADLINE_S`."""


class PollingClient:
    """Polls from a container, and follows the container into its new network namespace after a restart."""

    def __init__(self, find_pid: Callable[[], int]) -> None:
        """`find_pid` returns the container's PID, or 0 while the container is not running."""
        self._find_pid = find_pid
        self._pid = find_pid()

    def wait_for_response(self, name: str) -> float:
        """Poll until the server `name` responds, and return that time on the monotonic clock."""
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            with suppress(LocalError), namespace(self._pid) as netns:  # LocalError: the container is not running
                if run_in_netns(netns, partial(_poll_while_running, name, self._pid, deadline)):
                    return time.monotonic()
            time.sleep(POLL_INTERVAL_S)
            self._pid = self._find_pid()
        raise NoResponse(f"the container {name} did not respond within {DEADLINE_S:g} s")


def _poll_while_running(name: str, pid: int, deadline: float) -> bool:
    """Return whether the server responded before the deadline, and before the client's container exited."""
    query = dns.message.make_query(name, dns.rdatatype.A).to_wire()
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        while time.monotonic() < deadline and start_time(pid) is not None:
            next_poll_at = time.monotonic() + POLL_INTERVAL_S
            address = _resolve(udp, query, next_poll_at)
            if address is not None and _responds(address):
                return True
            time.sleep(max(0.0, next_poll_at - time.monotonic()))
    return False


def _resolve(udp: socket.socket, query: bytes, deadline: float) -> str | None:
    """Send a query, and return the first address that arrives before the deadline, also for an earlier query."""
    with suppress(OSError):  # a timeout, or the resolver is down
        udp.sendto(query, RESOLVER)
        while True:
            udp.settimeout(max(0.0, deadline - time.monotonic()))
            for rrset in dns.message.from_wire(udp.recv(MAX_REPLY_BYTES)).answer:
                return str(rrset[0])
    return None


def _responds(address: str) -> bool:
    with suppress(OSError), socket.create_connection((address, HTTP_PORT), CONNECT_TIMEOUT_S) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return connection.recv(MAX_REPLY_BYTES).startswith(b"HTTP/")
    return False

"""Read the TCP sockets of a network namespace from /proc/net/tcp and /proc/net/tcp6."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, unmap_ipv4
from weave.system.linux.proc_net import parse_socket_address, parse_socket_row

_TABLES = (Path("/proc/thread-self/net/tcp"), Path("/proc/thread-self/net/tcp6"))


class TcpSocket(NamedTuple):
    """One TCP socket. An IPv4-mapped address is given as the IPv4 address."""

    local_address: IPAddress
    local_port: int
    remote_address: IPAddress
    remote_port: int
    state: int


def read_tcp_sockets() -> list[TcpSocket]:
    """Return the TCP sockets of the calling thread's network namespace. Without IPv6, the table tcp6 is missing."""
    try:
        tables = [table.read_text(encoding="ascii") for table in _TABLES if table.exists()]
    except OSError as exc:
        raise EnvironmentFailure(f"cannot read the sockets of a container: {exc.strerror}") from exc
    return [tcp_socket for table in tables for tcp_socket in parse_tcp_sockets(table)]


def parse_tcp_sockets(table: str) -> Iterator[TcpSocket]:
    """Yield the sockets in the text of one table."""
    for row in map(parse_socket_row, table.splitlines()[1:]):
        yield TcpSocket(*_parse_endpoint(row.local), *_parse_endpoint(row.remote), row.state)


def _parse_endpoint(text: str) -> tuple[IPAddress, int]:
    address, port = parse_socket_address(text)
    return unmap_ipv4(address), port

"""Parse the socket tables and the counters in /proc/net, such as tcp, udp6 and snmp (proc(5)). No I/O."""

import sys
from typing import NamedTuple

from weave.model.addresses import IPAddress, ip_address

TCP_ESTABLISHED = 1
TCP_SYN_SENT = 2
TCP_TIME_WAIT = 6
TCP_CLOSE_WAIT = 8
TCP_LISTEN = 10
UDP_UNCONNECTED = 7


class SocketRow(NamedTuple):
    """One row of a socket table. Parsing an address is slow, so callers use `parse_socket_address` where needed."""

    local: str
    remote: str
    state: int
    recv_queue_length: int
    retransmissions: int
    """The number of consecutive retransmission timeouts."""
    inode: int
    """0 if no process has the socket open."""
    udp_drop_count: int


def parse_socket_row(line: str, protocol: str = "tcp") -> SocketRow:
    """Parse a line below the heading of the table tcp, tcp6, udp or udp6."""
    _, local, remote, state, queues, _, timeouts, _, _, inode, *rest = line.split()
    recv_queue = queues.partition(":")[2]
    drops = int(rest[-1]) if protocol == "udp" else 0
    return SocketRow(local, remote, int(state, 16), int(recv_queue, 16), int(timeouts, 16), int(inode), drops)


def parse_socket_address(text: str) -> tuple[IPAddress, int]:
    """Parse `ADDRESS:PORT`. The address consists of hexadecimal 32-bit words in host byte order."""
    digits, _, port = text.partition(":")
    words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
    return ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words)), int(port, 16)


def parse_counters(text: str) -> dict[str, int]:
    """Parse snmp, netstat or snmp6 into counters with the names that nstat(8) uses, such as `TcpExtListenOverflows`.

    snmp and netstat have a row of names and a row of values for each protocol. snmp6 has one counter in each row.
    """
    rows = [line.split() for line in text.splitlines()]
    if not (rows and rows[0][0].endswith(":")):
        return {name: int(count) for name, count in rows}
    return {
        protocol.removesuffix(":") + name: int(count)
        for (protocol, *names), (_, *counts) in zip(rows[::2], rows[1::2], strict=True)
        for name, count in zip(names, counts, strict=True)
    }

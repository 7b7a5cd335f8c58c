"""Parse the socket tables and the counters in /proc/net, such as tcp, udp6 and snmp (proc(5)). No I/O."""

import sys

from weave.model.addresses import IPAddress, ip_address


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

"""`get IP PORT` prints the response to /cgi-bin/ip, or nothing. `advertise INTERFACE` sends a router advertisement."""

import socket
import struct
import sys
from contextlib import suppress

ROUTER_ADVERTISEMENT = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)

if __name__ == "__main__":
    with suppress(OSError):  # the caller polls
        if sys.argv[1] == "get":
            with socket.create_connection((sys.argv[2], int(sys.argv[3])), timeout=3) as connection:
                connection.sendall(b"GET /cgi-bin/ip HTTP/1.0\r\n\r\n")
                print(connection.makefile().read().partition("\n\n")[2])
        else:
            with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
                raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
                raw.sendto(ROUTER_ADVERTISEMENT, ("ff02::1", 0, 0, socket.if_nametoindex(sys.argv[2])))

"""Servers and clients for HTTP and TLS, which run in containers."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from tests.lab.policy import Controllers
from weave.lab import kernel
from weave.lab.names import namespace

SERVE = """
import socket, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        client = self.client_address[0].removeprefix("::ffff:")
        said = f"{client} {self.path} {self.headers.get('upgrade', '')}".encode()
        with open(sys.argv[1], "a") as log:
            print(self.command, self.path, file=log)
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (len(said), said))

    do_POST = do_GET

    def log_message(self, *words):
        pass

class Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6  # and IPv4

server = Server(("::", 80), Handler)
print("ready", flush=True)
server.serve_forever()
"""
"""A server that says whom it sees and to what it may upgrade, and notes every request."""

ASK = """
import http.client, sys
for asked in sys.argv[2:]:
    method, path = asked.split(" ", 1)
    connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=5)
    try:
        connection.request(method, path, headers={"Connection": "Upgrade", "Upgrade": "h2c"})
        answer = connection.getresponse()
        print(answer.status, answer.read().decode().strip())
    except OSError:
        print("nothing")
"""

CONNECT = """
import errno, socket, sys
try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=10).close()
    print("connected")
except OSError as exc:
    print(errno.errorcode.get(exc.errno, "timeout"))
"""

FROM_ONE_PORT = """
import socket, sys
clients = [socket.socket() for _ in sys.argv[1:]]
for client, server in zip(clients, sys.argv[1:]):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    client.settimeout(10)
    client.bind(("", clients[0].getsockname()[1]))
    client.connect((server, 80))
    client.sendall(b"GET /open/1 HTTP/1.1\\r\\nHost: api\\r\\n\\r\\n")
    print(client.recv(4096).split()[1].decode())
"""
"""Connects to several addresses from one source port, and prints each HTTP status."""

FROM_MANY_PORTS = """
import socket, sys
clients = []
for port in range(32768, 61000, 56):
    client = socket.socket()
    try:
        client.bind(("", port))
    except OSError:  # an earlier connection is in TIME_WAIT
        continue
    clients.append(client)
    client.settimeout(20)
    client.connect((sys.argv[1], 80))
    client.sendall(b"GET /open/1 HTTP/1.1\\r\\nHost: api\\r\\n\\r\\n")
    print(client.recv(4096).split()[1].decode())
"""
"""Keeps connections open from source ports across the ephemeral range, and prints each HTTP status."""

HEAR = """
import socket
listener = socket.create_server(("::", 443), family=socket.AF_INET6, dualstack_ipv6=True)
print("ready", flush=True)
while True:
    connection, client = listener.accept()
    with connection:
        if connection.recv(65536):
            connection.sendall(client[0].removeprefix("::ffff:").encode())
"""
"""Says whom it sees to everybody who begins to talk, by TLS or otherwise."""

GREET = """
import socket, ssl, sys
for name in sys.argv[2:]:
    said = ssl.MemoryBIO()
    context = ssl.create_default_context()
    try:
        context.wrap_bio(ssl.MemoryBIO(), said, server_hostname=name).do_handshake()
    except ssl.SSLWantReadError:
        pass
    with socket.create_connection((sys.argv[1], 443), timeout=5) as connection:
        connection.sendall(said.read())
        try:
            print(connection.recv(100).decode() or "closed")
        except ConnectionResetError:
            print("closed")
"""
"""Begins to talk TLS with the servers of some names."""


KEEP = """
import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=5)
connection.connect()
port = connection.sock.getsockname()[1]
print("connected", flush=True)
for line in sys.stdin:
    connection.request("GET", line.strip())
    answer = connection.getresponse()
    answer.read()
    print(answer.status if connection.sock.getsockname()[1] == port else "another connection", flush=True)
"""

CAPTURE = """
import re, socket, sys, threading
packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
packets.bind(("ethwe", 0))

def read():
    while True:
        data, (_, _, kind, *_) = packets.recvfrom(65536)
        found = re.search(rb"((?:GET|HEAD|POST|PUT|PATCH|DELETE) [^ ]+) HTTP/1", data)
        if kind != socket.PACKET_OUTGOING and found:
            print(found[1].decode(), flush=True)

threading.Thread(target=read, daemon=True).start()
print("capturing", flush=True)
sys.stdin.read()
"""
"""Prints the requests in all packets that reach a container, until its input ends."""

INSIST = """
import http.client, sys
print("asking", flush=True)
while True:
    for path in ("/secret", "/open/../secret"):
        connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=0.2)
        try:
            connection.request("GET", path)
            connection.getresponse().read()
        except (OSError, http.client.HTTPException):
            pass
        connection.close()
"""
"""Asks for what is forbidden, again and again."""


@contextmanager
def program(
    running: Controllers, host: str, container: str, script: str, *words: str
) -> Iterator[tuple[IO[str], IO[str]]]:
    """Run a process in a container, or on the host (""), during the block; yield its input and its output."""
    place = namespace(running.world.lab.name, *filter(None, (host, container)))
    command = kernel.inside(place, sys.executable, "-c", script, *words)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            yield process.stdin, process.stdout
        finally:
            process.kill()


def address(running: Controllers, name: str, family: int = 4) -> str:
    """Return an address of a container."""
    shown = running.world.inside(name, "ip", "-j", f"-{family}", "address", "show", "dev", "ethwe", "scope", "global")
    return str(json.loads(shown)[0]["addr_info"][0]["local"])

"""Serve as NAME, and run the probes that arrive at a Unix socket: NAME SOCKET [SERVER]...

Each server answers with NAME and its client's IP. The servers are `any` (TCP and UDP port 7000, dual-stack), `ipv4`
(port 7001) and `hostname` (port 7002, on the IPs of the host name). A request is a JSON list of `[KIND, ARG, ...]`.
"""

import fcntl
import json
import os
import socket
import sys
from contextlib import suppress
from threading import Thread

TIMEOUT_S = 2
SIOCGIFADDR = 0x8915
name, control_path, *servers = sys.argv[1:]
kept_connections = {}


def spawn(function, *args):
    thread = Thread(target=function, args=args, daemon=True)
    thread.start()
    return thread


def describe(client):
    return f"{name} sees {client[0].removeprefix('::ffff:')}".encode()


def answer(connection, client):
    with connection, suppress(OSError):
        while connection.recv(1):
            connection.sendall(describe(client))


def serve_tcp(listener):
    while True:
        spawn(answer, *listener.accept())


def serve_udp(listener):
    while True:
        _, client = listener.recvfrom(1)
        with suppress(OSError):
            listener.sendto(describe(client), client)


def family_of(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def listen(address, port):
    spawn(serve_tcp, socket.create_server((address, port), family=family_of(address), dualstack_ipv6=address == "::"))


def resolve(host):
    return " ".join(sorted({row[4][0].removeprefix("::ffff:") for row in socket.getaddrinfo(host, None)}))


def read_hosts_notation():
    with open("/etc/hosts") as file:
        return "IPv4-mapped" if "::ffff:" in file.read() else "plain"


def exchange(connection):
    connection.send(b"?")
    return connection.recv(200).decode()


def query_tcp(host, port):
    with socket.create_connection((host, port), TIMEOUT_S) as connection:
        return exchange(connection)


def query_kept_connection(label, host, port):
    if label not in kept_connections:
        kept_connections[label] = socket.create_connection((host, port), TIMEOUT_S)
        kept_connections[label].settimeout(30)
    return exchange(kept_connections[label])


def query_udp(address, port):
    with socket.socket(family_of(address), socket.SOCK_DGRAM) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect((address, port))
        return exchange(connection)


def find_source(address):
    with socket.socket(family_of(address), socket.SOCK_DGRAM) as connection:
        connection.connect((address, 9))
        return connection.getsockname()[0]


def read_interface_ip(interface):
    with socket.socket() as handle, suppress(OSError):
        return socket.inet_ntoa(fcntl.ioctl(handle, SIOCGIFADDR, interface.encode().ljust(40, b"\0"))[20:24])
    return ""


def read_link(address, attribute):
    for _, interface in socket.if_nameindex():
        if read_interface_ip(interface) == address:
            with open(f"/sys/class/net/{interface}/{attribute}") as file:
                return file.read().strip()
    return ""


PROBES = {
    "resolve": resolve,
    "reverse": lambda address: socket.gethostbyaddr(address)[0],
    "notation": read_hosts_notation,
    "bind": lambda: bound,
    "tcp": query_tcp,
    "kept": query_kept_connection,
    "udp": query_udp,
    "source": find_source,
    "interface": read_interface_ip,
    "link": read_link,
}


def run_probes(probes):
    results = [""] * len(probes)

    def run(index, kind, *args):
        with suppress(OSError):
            results[index] = PROBES[kind](*args)

    for thread in [spawn(run, index, *probe) for index, probe in enumerate(probes)]:
        thread.join()
    return results


bound = resolve(socket.gethostname()) if "hostname" in servers else ""
for own_address in bound.split():
    listen(own_address, 7002)
if "ipv4" in servers:
    listen("0.0.0.0", 7001)
if "any" in servers:
    listen("::", 7000)
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.bind(("::", 7000))
    spawn(serve_udp, datagrams)
with suppress(FileNotFoundError):
    os.unlink(control_path)
control = socket.create_server(control_path, family=socket.AF_UNIX)
while True:
    with control.accept()[0] as caller, caller.makefile() as requests:
        caller.sendall(json.dumps(run_probes(json.loads(requests.readline()))).encode())

"""The drain of a container, with both IP families.

client (.1) ── eth0  container (.2)
"""

import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_address

import pytest
import trio

from tests.lab.addresses import wait_for_ipv6_addresses
from weave.net.host.namespace import run_in_netns
from weave.runtimes.docker.replacement.sockets import ACTIVE_S, ContainerSockets
from weave.runtimes.docker.replacement.state import Connection, Traffic

from .hosts import DEADLINE_S, LAB, Place, Underlay, underlay

pytestmark = LAB
PORT = 3000


@dataclass(frozen=True, slots=True)
class Server:
    net: Underlay
    client: Place
    address: str
    listener: socket.socket
    sockets: ContainerSockets

    def connect(self) -> tuple[socket.socket, socket.socket]:
        endpoint = (self.address, PORT)
        client = run_in_netns(self.client.descriptor, lambda: socket.create_connection(endpoint, DEADLINE_S))
        return self.net.stack.enter_context(client), self.net.stack.enter_context(self.listener.accept()[0])

    def read_traffic(self) -> Traffic:
        return trio.run(self.sockets.read_traffic)


@pytest.fixture(params=["10.42.7.", "fd00:42::"])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    prefix = request.param
    with underlay() as net:
        client, container = net.place(), net.place()
        container.run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", str(client.path))
        for last, place in enumerate((client, container), 1):
            address = f"{prefix}{last}/{64 if ':' in prefix else 24}"
            place.run("sh", "-ec", f"ip link set lo up; ip link set eth0 up; ip address add {address} dev eth0 nodad")
        for place in (client, container):
            wait_for_ipv6_addresses(place.run)

        def listen() -> socket.socket:
            net.stack.enter_context(socket.create_server(("127.0.0.1", PORT + 1)))
            return socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)

        listener = net.stack.enter_context(run_in_netns(container.descriptor, listen))
        yield Server(net, client, f"{prefix}2", listener, ContainerSockets(lambda: container.path, [PORT]))


def send(sender: socket.socket, receiver: socket.socket) -> None:
    sender.send(b"data")
    assert receiver.recv(9) == b"data"


def describe(client: socket.socket) -> Connection:
    address, port, *_ = client.getsockname()
    return Connection(ip_address(address), port, PORT)


def test_a_request_is_open_until_its_answer(server: Server) -> None:
    assert trio.run(server.sockets.list_listening_ports) == {PORT}
    earlier, _idle = server.connect(), server.connect()
    send(*earlier)
    trio.run(server.sockets.track_requests)
    client, accepted = server.connect()
    for sender, receiver in ((client, accepted), (accepted, client), (client, accepted)):
        send(sender, receiver)
    traffic = server.read_traffic()
    assert (traffic.unanswered, traffic.reused) == ({describe(earlier[0]), describe(client)}, {describe(client)})
    send(accepted, client)
    send(*reversed(earlier))
    time.sleep(ACTIVE_S + 0.1)
    traffic = server.read_traffic()
    assert not traffic.unanswered | traffic.active


def test_a_hold_delays_only_new_connections_and_expires(server: Server) -> None:
    trio.run(server.sockets.track_requests)
    established = server.connect()
    begin = time.monotonic()
    trio.run(server.sockets.hold_syns, 2)
    send(*established)
    send(*server.connect())
    assert time.monotonic() - begin > 1.9

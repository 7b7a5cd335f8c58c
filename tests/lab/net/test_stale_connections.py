"""The scan for connections to a removed backend, on the kernel's conntrack entries and sockets."""

import os
import socket
import subprocess
from contextlib import ExitStack
from functools import partial

import pytest

from tests.lab.net.hosts import LAB
from tests.lab.net.service_namespace import Namespace
from weave.model.addresses import parse_address
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.nft.conntrack import read_entries
from weave.traffic.balancing import conntrack
from weave.traffic.balancing.connections import BackendPoolSnapshot
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool

pytestmark = LAB
CLIENT, VIP, REMOVED, READY = (parse_address(f"10.32.0.{number}") for number in range(1, 5))
SNAPSHOT = BackendPoolSnapshot({Frontend(VIP, "tcp", 80): Pool((BackendAddress(READY, 80),))}, (), {READY})
SETUP = "link set lo up\nroute add local 10.32.0.0/16 dev lo\n"
DNAT = """flush ruleset
table ip test {{
    chain output {{ type nat hook output priority -100; ip daddr {vip} dnat to {backend}; }}
}}
"""


class Service:
    """A VIP, its backends and their client in one network namespace."""

    def __init__(self, cleanup):
        self.cleanup = cleanup
        self.place = Namespace(new_namespace())
        cleanup.callback(os.close, self.place.descriptor)
        subprocess.run(self.place.command("ip", "-batch", "-"), input=SETUP, text=True, check=True)
        self.listener = cleanup.enter_context(self.place.socket())
        self.listener.bind(("", 80))
        self.listener.listen()

    def connect(self, backend):
        """Connect to the VIP, always from the same source port; return the client's and the server's socket."""
        rules = DNAT.format(vip=VIP, backend=backend)
        subprocess.run(self.place.command("nft", "-f", "-"), input=rules, text=True, check=True)
        client = self.cleanup.enter_context(self.place.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.bind((str(CLIENT), 40000))
        client.connect((str(VIP), 80))
        return client, self.cleanup.enter_context(self.listener.accept()[0])

    def scan(self):
        with run_in_netns(self.place.descriptor, partial(Netlink, NETLINK_NETFILTER)) as netlink:
            run_in_netns(self.place.descriptor, partial(conntrack.end_stale_connections, netlink, SNAPSHOT))


@pytest.fixture
def service():
    with ExitStack() as cleanup:
        yield Service(cleanup)


def test_an_open_connection_to_a_removed_backend_is_aborted(service):
    client, _ = service.connect(REMOVED)
    service.scan()
    with pytest.raises(ConnectionAbortedError):
        client.recv(1)


def test_a_connection_that_reuses_the_port_of_a_closed_connection_during_the_scan_survives(service, monkeypatch):
    client, server = service.connect(REMOVED)
    server.close()
    assert client.recv(1) == b""
    client.close()
    reopened = []

    def dump_and_reconnect(netlink, **filters):
        entries = list(read_entries(netlink, **filters))
        assert [entry.server_address for entry in entries] == [REMOVED]
        reopened.extend(service.connect(READY))
        return entries

    monkeypatch.setattr(conntrack, "read_entries", dump_and_reconnect)
    service.scan()
    client, server = reopened
    client.sendall(b"request")
    assert server.recv(7) == b"request"

"""What a router checks before its host belongs to a network."""

import re
import socket
from ipaddress import ip_address, ip_network

import pytest
import trio

from store import MemoryStore
from store.changes import Put
from weave.config.settings import parse_settings
from weave.controllers.containers.ips.range_watch import diverts_container_traffic
from weave.errors import LocalError
from weave.ipam.bootstrap.modes import ConsensusMode, RejoinMode
from weave.ipam.encoding.rows import table_names
from weave.model.addresses import ip_interface
from weave.net.model import ForeignRoute
from weave.router import first_start

OWN = {ip_address("192.0.2.1"): "eth0", ip_address("127.0.0.1"): "lo"}


class NameServer(trio.abc.HostnameResolver):
    """Knows `self.example`, an address of this host."""

    async def getaddrinfo(self, host, port, family=0, type=0, proto=0, flags=0):
        if host != b"self.example":
            raise socket.gaierror("unknown")
        return [(socket.AF_INET, type, proto, "", ("192.0.2.1", port))]

    async def getnameinfo(self, sockaddr, flags):
        raise NotImplementedError


def prepared(*words: str, store: MemoryStore | None = None, routes: tuple[str, ...] = (), evidence: str = "") -> object:
    async def prepare() -> object:
        trio.socket.set_custom_hostname_resolver(NameServer())
        return (
            await first_start.prepare_first_start(
                parse_settings(words, {}),
                store or MemoryStore(),
                OWN,
                lambda _: [ForeignRoute(ip_network(route), "tun0", ()) for route in routes],
                evidence,
            )
        ).ipalloc_init

    return trio.run(prepare)


@pytest.mark.parametrize(
    ("words", "hosts"),
    [
        (["192.0.2.1"], 1),
        (["192.0.2.1:6783", "192.0.2.2"], 2),
        (["192.0.2.1:7000"], 2),
        (["self.example"], 1),
        (["unknown.example"], 2),
        (["192.0.2.1", "--ipalloc-init=consensus=3"], 3),
    ],
)
def test_a_host_among_its_own_peers_counts_once(words: list[str], hosts: int) -> None:
    assert prepared(*words) == ConsensusMode(hosts)


@pytest.mark.parametrize(
    ("range_", "taken"),
    [
        ("192.0.2.0/24", "192.0.2.1, an address of this host (eth0)"),
        ("198.51.100.0/24", "198.51.100.7, the address of the peer 198.51.100.7"),
    ],
)
def test_a_range_with_the_address_of_a_host_is_refused(range_: str, taken: str) -> None:
    with pytest.raises(LocalError, match=re.escape(f"--ipalloc-range {range_} contains {taken}")):
        prepared(f"--ipalloc-range={range_}", "198.51.100.7")


def test_a_host_that_belongs_to_a_network_starts_whatever_its_range_is() -> None:
    store = MemoryStore()
    trio.run(store.commit, [Put(table_names(4)[2], b"seed", b"")])
    assert prepared("--ipalloc-range=192.0.2.0/24", "192.0.2.1", store=store) == ConsensusMode(2)
    assert prepared("192.0.2.1", store=store, routes=("10.32.0.0/16",)) == ConsensusMode(2)


def test_the_default_range_is_refused_only_if_a_route_overlaps_it() -> None:
    with pytest.raises(LocalError, match=re.escape("overlaps routes of this host (10.32.0.0/16); choose another")):
        prepared("192.0.2.2", routes=("10.32.0.0/16", "10.0.0.0/8"))
    assert prepared("192.0.2.2", routes=("10.0.0.0/8",)) == ConsensusMode(2)
    assert prepared("192.0.2.2", "--ipalloc-range=10.32.0.0/12", routes=("10.32.0.0/16",)) == ConsensusMode(2)


@pytest.mark.parametrize(
    ("destination", "address", "harmful"),
    [
        ("10.32.5.0/24", "10.8.0.2", True),
        ("10.32.0.0/12", "10.8.0.2", True),
        ("10.0.0.0/8", "10.8.0.2", False),  # the bridge has a longer prefix
        ("10.32.0.0/12", "10.32.0.1", False),  # a bridge whose addresses come from us
        ("10.32.0.0/24", "10.32.0.1", True),  # flannel's leftover bridge
        ("fd00::/64", "10.8.0.2", False),
    ],
)
def test_a_route_is_reported_if_it_takes_packets_for_containers(destination: str, address: str, harmful: bool) -> None:
    route = ForeignRoute(ip_network(destination), "tun0", (ip_address(address),))
    assert diverts_container_traffic(route, ip_network("10.32.0.0/12"), [ip_interface("10.32.0.1/12")]) is harmful


@pytest.mark.parametrize(
    ("args", "mode"),
    [
        ([], RejoinMode("the bridge weave")),
        (["self.example"], RejoinMode("the bridge weave")),
        (["192.0.2.2"], ConsensusMode(2)),
        (["--ipalloc-init=consensus=1"], ConsensusMode(1)),
    ],
)
def test_host_with_evidence_of_an_earlier_network_creates_no_ring_alone(args: list[str], mode: object) -> None:
    assert prepared(*args, evidence="the bridge weave") == mode

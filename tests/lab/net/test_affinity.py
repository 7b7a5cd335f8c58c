"""Session affinity in the kernel: a client keeps its backend for as long as that backend is ready."""

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from functools import partial

import pytest
import trio

from tests.lab.net.hosts import LAB
from tests.lab.net.service_namespace import Namespace
from tests.lab.releases import release
from weave.model.addresses import IPAddress, parse_address
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.nft.hooks import SERVICES, VIP_DNAT, TableName
from weave.nft.table import element_command, parse_elements, table_replacement_script
from weave.traffic.balancing.frontend_table import FrontendTable
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.balancing.ruleset import AFFINITY, MAX_AFFINITY_ENTRIES, build_table
from weave.traffic.balancing.slots import HashSlotAssignment, assign_hash_slots
from weave.traffic.services.tables import load_services_table

pytestmark = LAB
CLIENTS = 40
PORTS = (80, 1005)
"""A single port, and a port in a range."""
IP_PKTINFO, IP_FREEBIND = 8, 15
REPORT_DESTINATION = {4: (socket.IPPROTO_IP, IP_PKTINFO), 6: (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO)}
SETUP = """link set lo up
route add local 10.32.0.0/16 dev lo
route add local fd00::/64 dev lo
"""


class Balancer:
    """One table in a namespace that has the addresses of the VIP, the clients and the backends."""

    def __init__(self, place: Namespace, name: TableName, vip: IPAddress) -> None:
        self.place = place
        self.name = name
        self.vip = vip
        self.table = FrontendTable(name)

    def assignment(self, webs: Sequence[int], port: int, service: str = "shop") -> HashSlotAssignment:
        pool = Pool(tuple(BackendAddress(self.vip + web, port) for web in webs), is_sticky=True, service=service)
        return assign_hash_slots(pool, self.vip if self.name == SERVICES else None)

    def shop(self, *webs: int) -> dict[Frontend, HashSlotAssignment]:
        return {
            Frontend(self.vip, "udp", 80): self.assignment(webs, 80),
            Frontend(self.vip, "udp", 1000, 1010): self.assignment(webs, 1000),
        }

    def script(self, *webs: int) -> str:
        self.table = FrontendTable(self.name, self.shop(*webs))
        return table_replacement_script(build_table(self.name, self.table.frontends))

    def nft(self, script: str, program: Sequence[str] = ("nft",)) -> str:
        command = self.place.command(*program, "-f", "-")
        return subprocess.run(command, input=script, text=True, check=True, stdout=subprocess.PIPE).stdout

    def scale(self, *webs: int) -> None:
        self.place.send(self.table.apply(self.shop(*webs)))

    def backends(self, port: int = 80, first_client: int = 1000) -> list[int]:
        """Start a new flow from each client; return the backend that each flow reaches."""
        return run_in_netns(
            self.place.descriptor, lambda: [self._backend(first_client + client, port) for client in range(CLIENTS)]
        )

    def _backend(self, client: int, port: int) -> int:
        is_ipv4 = self.vip.version == 4
        new_socket = partial(socket.socket, socket.AF_INET if is_ipv4 else socket.AF_INET6, socket.SOCK_DGRAM)
        with new_socket() as server, new_socket() as sender:
            server.settimeout(5)
            server.setsockopt(*REPORT_DESTINATION[self.vip.version], 1)
            server.bind(("", port))
            sender.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
            sender.bind((str(self.vip + client), next(_SOURCE_PORTS)))
            sender.sendto(b"x", (str(self.vip), port))
            [(_, _, packet_info)] = server.recvmsg(1, 100)[1]
        return int.from_bytes(packet_info[8:12] if is_ipv4 else packet_info[:16]) - int(self.vip)


_SOURCE_PORTS = iter(range(2000, 65000))
"""A reused port would match the conntrack entry of an earlier flow."""


@pytest.fixture(params=[(SERVICES, "fd00::9"), (VIP_DNAT, "10.32.0.9")], ids=["container", "external IP"])
def balancer(request: pytest.FixtureRequest) -> Iterator[Balancer]:
    place = Namespace(new_namespace())
    subprocess.run(place.command("ip", "-batch", "-"), check=True, text=True, input=SETUP)
    yield Balancer(place, request.param[0], parse_address(request.param[1]))
    os.close(place.descriptor)


@pytest.mark.parametrize("webs", [(1,), (1, 2)])
def test_a_scale_up_moves_no_client_on_any_port(balancer: Balancer, webs: tuple[int, ...]) -> None:
    balancer.nft(balancer.script(*webs))
    before = balancer.backends()
    balancer.scale(*range(1, 21))
    assert [balancer.backends(port) for port in PORTS] == [before, before]
    assert {*balancer.backends(first_client=2000)} - {*webs}


@pytest.mark.parametrize("port", PORTS)
def test_a_backend_that_leaves_loses_its_clients_for_good(balancer: Balancer, port: int) -> None:
    balancer.nft(balancer.script(1, 2, 3))
    before = balancer.backends(port)
    balancer.scale(*{1, 2, 3} - {before[0]})
    after = balancer.backends(port)
    assert [new != old for old, new in zip(before, after, strict=True)] == [old == before[0] for old in before]
    balancer.scale(1, 2, 3)
    assert balancer.backends(port) == after


def test_services_that_share_an_address_have_separate_affinity(balancer: Balancer) -> None:
    balancer.nft(balancer.script(1, 2))
    before = balancer.backends()
    balancer.place.send(
        balancer.table.apply({Frontend(balancer.vip, "udp", 25): balancer.assignment((31, 32), 25, "mail")})
    )
    assert {*balancer.backends(25)} <= {31, 32}
    balancer.scale(*range(1, 21))
    assert balancer.backends() == before


def test_a_full_map_falls_back_to_the_hash(balancer: Balancer) -> None:
    balancer.nft(balancer.script(1, 2, 3))
    hashed = balancer.backends()
    balancer.nft(balancer.script(1, 2, 3).replace(f"size {MAX_AFFINITY_ENTRIES};", "size 5;"))
    assert balancer.backends() == hashed
    balancer.scale(4, 5)
    assert {*balancer.backends()} <= {4, 5}


@pytest.mark.parametrize("balancer", [(VIP_DNAT, "fd00::9")], indirect=True)
@pytest.mark.parametrize("suite", ["bullseye", "bookworm"])
def test_each_nft_copies_the_entries_to_a_new_table(balancer: Balancer, suite: str) -> None:
    program = release(suite).command("nft")
    balancer.nft(balancer.script(1, 2), program)
    before = balancer.backends()
    entries = parse_elements(balancer.nft(f"list map {balancer.name} {AFFINITY.name}\n", program))
    balancer.nft(
        balancer.script(*range(1, 21)) + element_command("add", balancer.name, AFFINITY.name, entries), program
    )
    assert balancer.backends() == before


@pytest.mark.parametrize("balancer", [(SERVICES, "10.32.0.9")], indirect=True)
def test_a_reload_in_a_container_keeps_the_entries(balancer: Balancer) -> None:
    trio.run(load_services_table, balancer.place.descriptor, balancer.shop(1, 2))
    before = balancer.backends()
    trio.run(load_services_table, balancer.place.descriptor, after := balancer.shop(*range(1, 21)))
    assert balancer.backends() == before
    assert balancer.place.read() == after

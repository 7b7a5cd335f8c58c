"""The load balancer table in the kernel: its elements, and what becomes of connections."""

import os
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest
import trio

from tests.lab.net.hosts import LAB
from tests.lab.net.service_namespace import Namespace
from weave.model.addresses import parse_address, parse_network
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.netlink.connection import Netlink
from weave.nft.hooks import SERVICES
from weave.nft.kernel import Nftables
from weave.traffic.balancing.frontend_table import FrontendTable
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.balancing.slots import HashSlotAssignment, assign_hash_slots
from weave.traffic.services.namespaces import ServiceClient
from weave.traffic.services.tables import ContainerServiceTables, load_services_table

pytestmark = LAB
V4, V6 = parse_address("10.32.0.9"), parse_address("fd00::9")
WEBS = [parse_address(f"10.32.1.{number}") for number in range(1, 101)]
WEB6 = parse_address("fd00::1")


def slots(count: int, port: int = 8080, **options: object) -> HashSlotAssignment:
    return assign_hash_slots(Pool(tuple(BackendAddress(web, port) for web in WEBS[:count]), **options))


FULL = {
    Frontend(V4, "tcp", 80): slots(100),
    Frontend(V4, "udp", 53): slots(1, 5353),
    Frontend(V4, "tcp", 81): assign_hash_slots(Pool((BackendAddress(WEBS[0], 1), BackendAddress(WEBS[1], 2)))),
    Frontend(V4, "udp", 10000, 20000): slots(2, 10000),
    Frontend(V6, "tcp", 80): assign_hash_slots(Pool((BackendAddress(WEB6, 8080),))),
}


@pytest.fixture
def place() -> Iterator[Namespace]:
    made = Namespace(new_namespace())
    subprocess.run(
        made.command("ip", "-batch", "-"),
        check=True,
        text=True,
        input=(
            "link set lo up\naddress add 10.32.1.1/24 dev lo\nlink add eth0 up type veth peer name eth1\n"
            "link set eth1 up\naddress add 10.32.0.1/24 dev eth0\n"
        ),
    )
    yield made
    os.close(made.descriptor)


@pytest.mark.parametrize("by_netlink", [False, True])
def test_a_table_is_read_as_it_was_written(place: Namespace, by_netlink: bool) -> None:
    assert place.read() is None
    trio.run(partial(load_services_table, place.descriptor, FULL, is_filled=not by_netlink))
    content = FrontendTable(SERVICES, FULL)
    place.send(content.initial_fill_transactions() if by_netlink else iter(()))
    assert place.read() == FULL
    place.send(content.apply({frontend: slots(3, frontend.port) for frontend in FULL if frontend.address == V4}))
    assert place.read() == content.frontends


def test_a_set_is_read_whole_while_the_kernel_resizes_it(place: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    """With real-time priority, the kernel's resize worker gets this core only during the pauses of the dump."""

    def dump_with_pauses(*arguments: object, dump=Netlink.dump_in_chunks) -> Iterator[object]:
        for chunk in dump(*arguments):
            yield chunk
            time.sleep(0.002)

    def fill_and_read() -> list[tuple[bytes, bytes]]:
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        try:
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        except PermissionError:
            pytest.skip("this machine allows no real-time priority")
        for transaction in transactions:
            kernel.transact(transaction, "fill the table")
        return kernel.raw_elements(SERVICES, "slots4")

    trio.run(partial(load_services_table, place.descriptor, FULL, is_filled=False))
    transactions = list(FrontendTable(SERVICES, FULL).initial_fill_transactions())
    kernel = Nftables(place.descriptor, partial(run_in_netns, place.descriptor))
    monkeypatch.setattr(Netlink, "dump_in_chunks", dump_with_pauses)
    with kernel.keep_socket_open(), ThreadPoolExecutor(1) as thread:
        elements = thread.submit(fill_and_read).result()
    assert len(set(elements)) == len(elements) > 4000


def test_a_service_without_backends_is_read_by_its_address_and_can_be_removed(place: Namespace) -> None:
    trio.run(load_services_table, place.descriptor, {Frontend(V4, "tcp", 80): HashSlotAssignment()})
    content = FrontendTable(SERVICES, place.read())
    assert content.frontends == {Frontend(V4, "tcp", 0): HashSlotAssignment()}
    place.send(content.apply(content.changes_to_replace_all({})))
    assert place.read() == {}


def test_100_backends_all_get_connections(place: Namespace) -> None:
    trio.run(load_services_table, place.descriptor, FULL)
    with place.socket() as server:
        server.bind(("", 8080))
        server.listen()

        def backend() -> str:
            with socket.socket() as client:
                client.connect((str(V4), 80))
                with server.accept()[0] as accepted:
                    return accepted.getsockname()[0]

        assert len(run_in_netns(place.descriptor, lambda: Counter(backend() for _ in range(2500)))) == len(WEBS)


@pytest.mark.parametrize("port", [10000, 15000, 20000])
def test_a_port_range_keeps_the_port(place: Namespace, port: int) -> None:
    trio.run(load_services_table, place.descriptor, FULL)
    with place.socket(socket.SOCK_DGRAM) as server, place.socket(socket.SOCK_DGRAM) as client:
        server.bind(("", port))
        client.sendto(b"media", (str(V4), port))
        assert server.recv(10) == b"media"


def test_other_clients_than_the_allowed_ones_are_dropped(place: Namespace) -> None:
    allowed = (parse_network("10.32.1.0/24"),)
    trio.run(load_services_table, place.descriptor, {Frontend(V4, "udp", 53): slots(1, source_ranges=allowed)})
    with place.socket(socket.SOCK_DGRAM) as client, pytest.raises(PermissionError):
        client.sendto(b"x", (str(V4), 53))
    with place.socket(socket.SOCK_DGRAM) as client:
        client.bind((str(WEBS[0]), 0))
        client.sendto(b"x", (str(V4), 53))


def test_refused_connections_are_retried_at_the_backend_that_listens(place: Namespace) -> None:
    ports = {80: slots(2), 81: slots(2, 9), 82: slots(1, 9)}
    trio.run(load_services_table, place.descriptor, {Frontend(V4, "tcp", port): item for port, item in ports.items()})
    with ExitStack() as stack:

        def connect(port: int) -> socket.socket:
            client = stack.enter_context(place.socket())
            client.setblocking(False)
            client.connect_ex((str(V4), port))
            client.settimeout(30)
            return client

        server = stack.enter_context(place.socket())
        server.bind((str(WEBS[1]), 8080))
        server.listen()
        accepted, refused = [connect(80) for _ in range(50)], [connect(81), connect(82)]
        for _ in accepted:
            server.accept()[0].close()
        for client in refused:
            with pytest.raises(ConnectionRefusedError):
                client.recv(1)


async def test_a_table_that_a_container_has_flushed_is_restored(place: Namespace) -> None:
    client, tables = ServiceClient("", "", "", (), place.path), ContainerServiceTables()
    content = {Frontend(V4, "tcp", 80): slots(2)}
    await tables.track_clients([client], is_complete=True)
    await tables.apply_frontend_changes({client: content})
    await tables.reload_damaged_tables()
    place.run("nft", "flush", "ruleset")
    await tables.reload_damaged_tables()
    assert place.read() == content

"""The DNS process answers a container's queries, whatever happens to the router. Other queries reach the resolver."""

import os
import re
import signal
import socket
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path

import pytest
import trio

from weave.controllers.dns import dns_process, dns_process_client
from weave.controllers.dns.dns_intercept import InterceptedNamespace, open_dns_nfqueue
from weave.controllers.dns.dns_process_client import DnsProcessFiles, end_dns_process
from weave.controllers.dns.dns_supervisor import DnsProcessSupervisor
from weave.dns.answer import ContainerView
from weave.dns.records.record_store import RecordStore
from weave.dns.rtypes import SERVFAIL
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.netlink.connection import Netlink
from weave.netlink.messages import set_link_up
from weave.nft.routing import STANDBY_QUEUE
from weave.runtimes.docker.dns.names import RESOLVER
from weave.system.linux.sockets import set_buffer_size

from .hosts import LAB

pytestmark = LAB
LOOPBACK = 1
DEADLINE_S = 90
QUERY = bytes.fromhex("0007 0100 0001 0000 0000 0000 03776562 00 0001 0001")
PUBLIC_QUERY = QUERY.replace(b"\3web", b"\3www\3org")
WEB = bytes([10, 32, 0, 9])
SHARED = ContainerView(frozenset({""}))


@dataclass
class Container:
    """A network namespace with Docker's resolver and a client."""

    netns_fd: int
    netns: Path
    files: DnsProcessFiles
    view: ContainerView = SHARED
    counters: Counter = field(default_factory=Counter)

    def __post_init__(self) -> None:
        self.netns.symlink_to(f"/proc/{os.getpid()}/fd/{self.netns_fd}")
        self.marker = self.files.marker(os.fstat(self.netns_fd).st_ino)
        self.resolver, self.client = map(trio.socket.from_stdlib_socket, run_in_netns(self.netns_fd, open_sockets))

    async def ask(self, query: bytes = QUERY) -> bytes:
        """Return weave's reply, or b"passed on"."""
        await self.client.send(query)
        replies = []

        async def receive(receiver: trio.socket.SocketType) -> None:
            reply = await receiver.recv(512)
            replies.append(reply if receiver is self.client else b"passed on")
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive, self.client)
            nursery.start_soon(receive, self.resolver)
        return replies[0]

    async def resolves(self) -> bool:
        return (await self.ask()).endswith(WEB)

    def list_queues(self) -> list[int]:
        table = run_in_netns(self.netns_fd, Path("/proc/thread-self/net/netfilter/nfnetlink_queue").read_text)
        return [int(line.split()[0]) for line in table.splitlines()]

    def process_pid(self) -> int:
        (pid,) = self.list_pids()
        return pid

    def list_pids(self) -> list[int]:
        pids = []
        for command in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if bytes(self.files.socket) in command.read_bytes():
                    pids.append(int(command.parent.name))
        return pids

    @asynccontextmanager
    async def router(self, *, ttl=1, knows_web=True, name_server=RESOLVER) -> AsyncIterator[DnsProcessSupervisor]:
        """Run the router's side. A router that does not know `web` is not synced."""
        store = RecordStore(me=PeerName("02:00:00:00:00:07"), ttl=ttl)
        store.set_service_ips("web", [IPv4Address(WEB)] if knows_web else [])
        supervisor = DnsProcessSupervisor(
            files=self.files,
            record_store=store,
            network_map=NetworkMap,
            build_views=lambda: dict.fromkeys(supervisor.namespaces, self.view),
            counters=self.counters,
            logs_replies=True,
        )
        with closing(InterceptedNamespace(self.netns, name_server, trio.Lock())) as self.namespace:
            async with trio.open_nursery() as nursery:
                await nursery.start(supervisor.run)
                supervisor.add(self.namespace)
                await self.namespace.open_queue(STANDBY_QUEUE)
                if knows_web:
                    supervisor.mark_synced()
                yield supervisor
                nursery.cancel_scope.cancel()


def open_sockets() -> tuple[socket.socket, socket.socket]:
    with Netlink() as netlink:
        netlink.run([set_link_up(LOOPBACK)], "bring the loopback device up")
    resolver, client = (socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(2))
    resolver.bind((str(RESOLVER), 53))
    client.connect((str(RESOLVER), 53))
    return resolver, client


@pytest.fixture
def container(tmp_path: Path, monkeypatch) -> Iterator[Container]:
    children = []
    open_process = trio.lowlevel.open_process

    async def record_child(*args, **options) -> trio.Process:
        children.append(await open_process(*args, **options))
        return children[-1]

    monkeypatch.setattr(trio.lowlevel, "open_process", record_child)
    container = Container(new_namespace(), tmp_path / "netns", DnsProcessFiles(tmp_path / "w.sock"))
    with container.resolver, container.client:
        yield container
    container.files.remove_markers()
    for child in children:
        child.kill()
        trio.run(child.wait)
    os.close(container.netns_fd)


async def wait_until(condition) -> None:
    while not condition():  # noqa: ASYNC110 - polls the kernel
        await trio.sleep(0.02)


def scenario(test):
    """Run an async test with a deadline."""

    def run(container: Container) -> None:
        async def main() -> None:
            with trio.fail_after(DEADLINE_S):
                await test(container)

        trio.run(main)

    return run


@scenario
async def test_weave_names_are_answered_and_other_queries_reach_docker_from_the_same_port(container: Container):
    async with container.router():
        for _ in range(3):  # in Python, then in C
            assert await container.resolves()
            assert await container.ask(PUBLIC_QUERY) == b"passed on"
        await wait_until(lambda: container.counters["passed_on"] == 3)
        assert (container.counters["queries_A"], container.counters["prebuilt"]) == (3, 2)
        memory = Path(f"/proc/{container.process_pid()}/smaps_rollup").read_text()
        assert int(re.search(r"Private_Dirty: +(\d+)", memory)[1]) < 20 << 10


@scenario
async def test_the_process_keeps_its_records_until_the_next_router_is_synced(container: Container):
    async with container.router():
        assert await container.resolves()
    pid = container.process_pid()
    assert await container.resolves()
    async with container.router(knows_web=False) as supervisor:
        container.counters.clear()
        assert await container.resolves()
        await wait_until(lambda: container.counters["queries"])  # so the process has this router's records
        assert await container.resolves()
        supervisor.mark_synced()
        while await container.resolves():  # noqa: ASYNC110 - polls the process
            await trio.sleep(0.02)
        assert (await container.ask(), container.process_pid()) == (b"passed on", pid)


@scenario
async def test_a_first_router_without_its_peers_state_answers_servfail(container: Container):
    async with container.router(knows_web=False):
        assert (await container.ask())[3] & 0xF == SERVFAIL
        assert await container.ask(PUBLIC_QUERY) == b"passed on"


@scenario
async def test_a_changed_view_ends_the_cached_replies(container: Container):
    async with container.router() as supervisor:
        assert await container.resolves()
        container.view = ContainerView(frozenset({"shop"}))
        supervisor.invalidate_views()
        while await container.resolves():  # noqa: ASYNC110 - polls the process
            await trio.sleep(0.02)
        assert await container.ask() == b"passed on"


@scenario
async def test_a_burst_is_queued_and_an_overflow_is_dropped(container: Container):
    for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
        set_buffer_size(container.client, option, 16 << 20)
    async with container.router():
        assert await container.resolves()
    os.kill(container.process_pid(), signal.SIGSTOP)
    for _ in range(4500):
        await container.client.send(QUERY)
    os.kill(container.process_pid(), signal.SIGCONT)
    for _ in range(2000):
        assert (await container.client.recv(512)).endswith(WEB)
    await container.client.send(PUBLIC_QUERY)
    assert await container.resolver.recv(512) == PUBLIC_QUERY  # and no query for `web` before it


@scenario
async def test_a_dead_or_hung_process_is_replaced(container: Container):
    async with container.router():
        assert await container.resolves()
        for signal_number in (signal.SIGKILL, signal.SIGSTOP):
            await wait_until(lambda: container.counters.pop("queries", 0))  # the process has served
            pid = container.process_pid()
            os.kill(pid, signal_number)
            await wait_until(lambda pid=pid: set(container.list_pids()) - {pid})
            assert await container.resolves()
            assert container.process_pid() != pid


def test_queries_bypass_the_queue_if_the_process_cannot_start(container: Container, monkeypatch) -> None:
    monkeypatch.setattr(dns_process_client, "MODULE", "weave.missing")

    async def test(container: Container) -> None:
        async with container.router():
            outcome = None
            while outcome is None:  # each attempt to start the process drops the queries that wait for it
                with trio.move_on_after(0.1):
                    outcome = await container.ask(PUBLIC_QUERY)
            assert outcome == b"passed on"

    scenario(test)(container)


async def resolve_until(container: Container, condition) -> None:
    while not condition():
        assert await container.resolves()
    assert await container.resolves()


@scenario
async def test_a_process_of_another_version_is_replaced_without_losing_a_query(container: Container):
    async with container.router():
        assert await container.resolves()
    old_pid = container.process_pid()
    async with container.router(ttl=2):
        await resolve_until(container, lambda: old_pid not in container.list_pids())
        await resolve_until(container, lambda: container.list_queues() == [STANDBY_QUEUE])
    assert container.marker.exists()
    assert container.files.socket.exists()


@scenario
async def test_the_process_ends_after_the_last_container(container: Container):
    async with container.router() as supervisor:
        assert await container.resolves()
        supervisor.remove(container.namespace)
        await wait_until(lambda: not container.list_pids() and not container.files.socket.exists())
        assert (await container.ask(), container.marker.exists()) == (b"passed on", False)


@scenario
async def test_without_a_router_the_process_releases_a_removed_container(container: Container):
    async with container.router():
        assert await container.resolves()
    container.netns.unlink()
    await wait_until(lambda: not container.list_pids())
    assert list(container.netns.parent.iterdir()) == []


@scenario
async def test_a_stop_ends_a_hung_process(container: Container):
    async with container.router():
        assert await container.resolves()
    os.kill(container.process_pid(), signal.SIGSTOP)
    await end_dns_process(container.files.api_socket)
    assert (container.list_pids(), list(container.netns.parent.iterdir())) == ([], [container.netns])
    assert await container.ask() == b"passed on"


def test_the_process_ends_if_no_router_returns(container: Container, monkeypatch) -> None:
    monkeypatch.setattr(dns_process, "ORPHAN_LIFETIME_S", 0.0)
    process = dns_process.DnsProcess(dns_process.StoreSettings("weave.local.", 1), identity="")
    container.marker.touch()
    request = dns_process.OpenQueue(0, STANDBY_QUEUE, 3, "", str(container.marker), SHARED)
    process.open_queue(request, run_in_netns(container.netns_fd, lambda: open_dns_nfqueue(RESOLVER, STANDBY_QUEUE)))
    process.run()
    assert (container.list_queues(), container.marker.exists()) == ([], False)


@scenario
async def test_the_next_router_unblocks_the_resolver_if_the_policy_has_changed(container: Container):
    for is_blocked, query in ((True, b"blocked"), (False, b"admitted")):
        with closing(InterceptedNamespace(container.netns, RESOLVER, trio.Lock())) as namespace:
            await namespace.block_resolver(is_blocked=is_blocked)
        await container.client.send(query)
    assert await container.resolver.recv(512) == b"admitted"


@scenario
async def test_a_query_to_an_unroutable_server_is_answered_or_refused(container: Container):
    async with container.router(name_server=None):
        for family, server in ((socket.AF_INET, "192.0.2.53"), (socket.AF_INET6, "2001:db8::53")):
            opened = run_in_netns(container.netns_fd, lambda family=family: socket.socket(family, socket.SOCK_DGRAM))
            with trio.socket.from_stdlib_socket(opened) as client:
                await client.connect((server, 53))
                for _ in range(2):
                    await client.send(QUERY)
                    assert (await client.recv(512)).endswith(WEB)
                await client.send(PUBLIC_QUERY)
                with suppress(ConnectionRefusedError):
                    assert (await client.recv(512))[3] & 0xF == SERVFAIL

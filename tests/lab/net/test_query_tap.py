"""A container's DNS queries come to the router first, and go on to Docker's resolver as if there were no router."""

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address
from pathlib import Path

import pytest
import trio

from weave.controllers.networks.dns_intercept import (
    bind_standby_nfqueues,
    open_dns_nfqueue,
    redirect_to_standby,
    serve_queries,
)
from weave.controllers.networks.dns_queues import DnsQueueServer
from weave.controllers.networks.dns_snapshot import take_snapshot
from weave.controllers.networks.dns_standby import InterceptedContainer, StandbyDnsProcess
from weave.dns.answer import ContainerView
from weave.dns.record_store import RecordStore
from weave.dns.reply_cache import NativeReplyCache
from weave.dns.responder import Responder
from weave.dns.rtypes import SERVFAIL
from weave.features.runtimes.docker.names import RESOLVER
from weave.model.names import PeerName
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.netlink.connection import Netlink
from weave.netlink.messages import set_link_up
from weave.nft.routing import STANDBY_QUEUE

from .hosts import DEADLINE_S, LAB

pytestmark = LAB
LOOPBACK = 1
QUERY = bytes.fromhex("0007 0100 0001 0000 0000 0000 03776562 00 0001 0001")
PLACE = (str(RESOLVER), 53)


@pytest.fixture
def container() -> Iterator[int]:
    descriptor = new_namespace()
    yield descriptor
    os.close(descriptor)


def open_sockets() -> tuple[socket.socket, socket.socket]:
    """Return Docker's resolver and a client, in a network namespace that has only its loopback device."""
    with Netlink() as netlink:
        netlink.run([set_link_up(LOOPBACK)], "bring the loopback device up")
    resolver, client = (socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(2))
    resolver.bind(PLACE)
    client.connect(PLACE)
    for opened in (resolver, client):
        opened.setblocking(False)
    return resolver, client


def test_unanswered_queries_reach_docker_from_the_same_port(container: int) -> None:
    async def main() -> None:
        opened = run_in_netns(container, open_sockets)
        resolver, client = map(trio.socket.from_stdlib_socket, opened)

        async def serve_docker() -> None:
            while True:
                query, source = await resolver.recvfrom(512)
                await resolver.sendto(b"docker: " + query, source)

        async def ask(query: bytes) -> bytes:
            await client.send(query)
            return await client.recv(512)

        async def conversation() -> list[bytes]:
            return [await ask(query) for query in (b"ours", b"other", b"ours", b"other")]

        with resolver, client, trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve_docker)
                for _ in range(2):  # a second router finds the rules of the first
                    with await open_dns_nfqueue(container, RESOLVER) as queue:
                        async with trio.open_nursery() as router:
                            router.start_soon(serve_queries, queue, {b"ours": b"weave"}.get)
                            assert await conversation() == [b"weave", b"docker: other"] * 2
                            router.cancel_scope.cancel()
                    assert await conversation() == [b"docker: ours", b"docker: other"] * 2
                nursery.cancel_scope.cancel()

    trio.run(main)


@pytest.mark.exhaustive
def test_repeated_queries_are_answered_or_passed_on_by_the_thread(container: int) -> None:
    store = RecordStore(me=PeerName("02:00:00:00:00:07"))
    store.set_service_ips("web", [IPv4Address("10.32.0.9")])
    responder = Responder(store, container_cache=NativeReplyCache.create())
    server = DnsQueueServer(responder)
    external_query = QUERY.replace(b"web", b"org")

    async def main() -> None:
        resolver, client = map(trio.socket.from_stdlib_socket, run_in_netns(container, open_sockets))
        with resolver, client, await open_dns_nfqueue(container, RESOLVER) as queue, trio.fail_after(DEADLINE_S):
            async with server.open_nursery() as router:
                router.start_soon(server.serve, queue, lambda: ContainerView(frozenset({""})))
                for _ in range(3):
                    await client.send(QUERY)
                    await client.send(external_query)
                    assert (await client.recv(512)).endswith(bytes([10, 32, 0, 9]))
                    assert await resolver.recv(512) == external_query
                router.cancel_scope.cancel()

    trio.run(main)
    assert responder.container_cache.hits.total() == 4


def test_the_standby_answers_until_it_is_released(container: int, tmp_path: Path) -> None:
    store = RecordStore(me=PeerName("02:00:00:00:00:07"))
    store.set_service_ips("web", [IPv4Address("10.32.0.9")])
    standby = StandbyDnsProcess(tmp_path / "weave.sock")
    external_query = QUERY.replace(b"web", b"org")

    async def main() -> None:
        resolver, client = map(trio.socket.from_stdlib_socket, run_in_netns(container, open_sockets))
        with resolver, client, trio.fail_after(DEADLINE_S):
            with await open_dns_nfqueue(container, RESOLVER):
                view = ContainerView(frozenset({""}))
                await standby.start([InterceptedContainer(container, RESOLVER, view)], take_snapshot(store))
            await client.send(QUERY)
            assert (await client.recv(512)).endswith(bytes([10, 32, 0, 9]))
            await client.send(external_query)
            assert await resolver.recv(512) == external_query
            standby.stop_serving_all()
            with ExitStack() as stack:
                await bind_standby_nfqueues([container], stack)  # waits until the standby has closed its queue
            await client.send(QUERY)
            assert await resolver.recv(512) == QUERY

    trio.run(main)
    assert list(tmp_path.iterdir()) == []


def test_a_query_that_is_queued_during_the_handover_is_answered(container: int) -> None:
    async def main() -> None:
        resolver, client = map(trio.socket.from_stdlib_socket, run_in_netns(container, open_sockets))
        with resolver, client, ExitStack() as stack, trio.fail_after(DEADLINE_S):
            (standby_queue,) = await bind_standby_nfqueues([container], stack)
            await redirect_to_standby(container, RESOLVER)
            await client.send(b"ours")
            stack.enter_context(await open_dns_nfqueue(container, RESOLVER, is_handover=True))
            async with trio.open_nursery() as standby:
                standby.start_soon(serve_queries, standby_queue, {b"ours": b"weave"}.get, STANDBY_QUEUE)
                assert await client.recv(512) == b"weave"
                standby.cancel_scope.cancel()

    trio.run(main)


def test_the_handover_unblocks_the_resolver_if_the_policy_has_changed(container: int) -> None:
    async def main() -> None:
        resolver, client = map(trio.socket.from_stdlib_socket, run_in_netns(container, open_sockets))
        with resolver, client, trio.fail_after(DEADLINE_S):
            (await open_dns_nfqueue(container, RESOLVER, is_blocked=True)).close()
            await client.send(b"blocked")
            (await open_dns_nfqueue(container, RESOLVER, is_handover=True)).close()
            await client.send(b"admitted")
            assert await resolver.recv(512) == b"admitted"

    trio.run(main)


@pytest.mark.parametrize(("family", "server"), [(socket.AF_INET, "192.0.2.53"), (socket.AF_INET6, "2001:db8::53")])
def test_a_query_to_an_unroutable_server_is_answered_or_refused(container: int, family: int, server: str) -> None:
    async def main() -> None:
        with await open_dns_nfqueue(container, None) as queue, trio.fail_after(DEADLINE_S):
            opened = run_in_netns(container, lambda: socket.socket(family, socket.SOCK_DGRAM))
            async with trio.open_nursery() as router:
                router.start_soon(serve_queries, queue, {b"ours": b"weave"}.get)
                with trio.socket.from_stdlib_socket(opened) as client:
                    await client.connect((server, 53))
                    await client.send(b"ours")
                    assert await client.recv(512) == b"weave"
                    await client.send(QUERY)
                    with suppress(ConnectionRefusedError):
                        assert (await client.recv(512))[3] & 0xF == SERVFAIL
                router.cancel_scope.cancel()

    trio.run(main)

"""What `queue_cache.c` answers, beside the same server without it. A socket pair stands in for an NFQUEUE."""

import re
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from ipaddress import ip_address
from pathlib import Path

import pytest
import trio

from tests.unit.dns.support import ME, make_query, register, small_catalogue
from weave.controllers.networks.dns_queues import DnsQueueServer
from weave.dns import limits, queue_cache
from weave.dns.answer import ContainerView
from weave.dns.reply_cache import NativeReplyCache
from weave.dns.responder import Responder
from weave.errors import EnvironmentFailure
from weave.netlink.codec import Message, attribute, encode_message
from weave.netlink.constants import NLMSG_ERROR
from weave.nft.routing import DNS_QUEUE

SHARED, ISOLATED = ContainerView(frozenset({""})), ContainerView(frozenset({"shop"}))
V4 = bytes([10, 32, 0, 4])
PASSED_ON = bytes.fromhex("00000001 0000002a")
"""The end of the verdict NF_ACCEPT for the packet 42."""


def queued(name: str, qtype: str = "A", *, server: str = "127.0.0.11", query_id: int = 7, **options) -> bytes:
    """Return a query as the kernel queues it."""
    query = make_query(name, qtype, id=query_id, **options).to_wire()
    udp = struct.pack(">4H", 40000, 53, 8 + len(query), 0) + query
    if ":" in server:
        ip = struct.pack(">IHBB", 6 << 28, len(udp), 17, 64) + ip_address("::1").packed
    else:
        ip = struct.pack(">BBHHHBBH", 0x45, 0, 20 + len(udp), 1, 0, 64, 17, 0) + ip_address("127.0.0.1").packed
    packet = ip + ip_address(server).packed + udp
    attributes = attribute(1, bytes.fromhex("0000002a 0800 03")) + attribute(6, bytes(4)) + attribute(10, packet)
    return encode_message(Message(3 << 8, 0, struct.pack(">BBH", socket.AF_INET, 0, DNS_QUEUE) + attributes), 0)


class Router:
    def __init__(self, *, is_native: bool = True) -> None:
        self.store = small_catalogue()
        self.responder = Responder(self.store, container_cache=NativeReplyCache.create() if is_native else None)
        self.server = DnsQueueServer(self.responder)
        self.store.on_changed.subscribe(self.server.invalidate)

    @asynccontextmanager
    async def running(self) -> AsyncIterator["Router"]:
        with ExitStack() as self._sockets, trio.fail_after(20):
            async with self.server.open_nursery() as self._nursery:
                yield self
                self._nursery.cancel_scope.cancel()

    def open_queue(self) -> tuple[socket.socket, trio.socket.SocketType]:
        queue, kernel = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        return self._sockets.enter_context(queue), self._sockets.enter_context(trio.socket.from_stdlib_socket(kernel))

    def connect(self, view: ContainerView) -> trio.socket.SocketType:
        queue, kernel = self.open_queue()
        self._nursery.start_soon(self.server.serve, queue, lambda: view)
        return kernel


async def ask(kernel: trio.socket.SocketType, datagram: bytes) -> bytes:
    await kernel.send(datagram)
    return await kernel.recv(1 << 16)


def test_the_limits_in_c_are_those_of_python() -> None:
    source = Path(queue_cache.__file__).with_suffix(".c").read_text()
    in_c = {name: int(value) for name, value in re.findall(r"(\w+_(?:BYTES|BURST)) = (\d+)", source)}
    assert len(in_c) == 4
    assert in_c == {name: getattr(limits, name) for name in in_c}


@pytest.mark.parametrize(
    ("name", "qtype", "options", "native_hits"),
    [
        *((name, "A", {}, 4) for name in ("v4", "V4.weave.local", "many", "tasks.many", "nope.weave.local")),
        ("v4", "AAAA", {"use_edns": 0}, 4),
        ("v4", "TXT", {}, 4),
        ("www.example.org", "A", {}, 4),
        ("www.example.org", "A", {"server": "192.0.2.53"}, 0),
        ("v4", "A", {"server": "2001:db8::53"}, 0),
    ],
)
async def test_the_verdicts_of_c_are_those_of_python(name: str, qtype: str, options, native_hits: int) -> None:
    async with Router().running() as native, Router(is_native=False).running() as python:
        kernels = native.connect(SHARED), python.connect(SHARED)
        for query_id in range(5):
            datagram = queued(name, qtype, query_id=query_id, **options)
            assert await ask(kernels[0], datagram) == await ask(kernels[1], datagram)
    assert native.responder.container_cache.hits.total() == native_hits
    assert native.responder.query_counts == python.responder.query_counts
    assert native.responder.passed_on_count == python.responder.passed_on_count


async def test_the_verdicts_of_a_lookup_are_sent_together() -> None:
    async with Router().running() as router:
        queue, kernel = router.open_queue()
        for _ in range(2):
            await kernel.send(queued("example.org", "A"))
            await kernel.send(queued("example.org", "AAAA"))
        router._nursery.start_soon(router.server.serve, queue, lambda: SHARED)
        assert (await kernel.recv(1 << 16)).count(PASSED_ON) == 4


async def test_a_cached_verdict_ends_with_a_change_of_the_records() -> None:
    async with Router().running() as router:
        kernel = router.connect(SHARED)
        for _ in range(2):
            assert (await ask(kernel, queued("new"))).endswith(PASSED_ON)
        register(router.store, ME, "new.weave.local.", "10.32.0.4")
        assert V4 in await ask(kernel, queued("new"))


async def test_a_cached_verdict_reaches_no_other_container() -> None:
    async with Router().running() as router:
        shared, isolated = router.connect(SHARED), router.connect(ISOLATED)
        for _ in range(2):
            assert V4 in await ask(shared, queued("v4"))
            assert (await ask(isolated, queued("v4"))).endswith(PASSED_ON)


async def test_a_cached_verdict_does_not_reach_the_next_container_with_the_same_descriptor() -> None:
    async with Router().running() as router:
        queue, kernel = router.open_queue()
        for view in (SHARED, ISOLATED):
            async with trio.open_nursery() as container:
                container.start_soon(router.server.serve, queue, lambda view=view: view)
                assert (V4 in await ask(kernel, queued("v4"))) is (view is SHARED)
                container.cancel_scope.cancel()


async def test_a_failed_queue_ends_only_its_own_task() -> None:
    async with Router().running() as router:
        other = router.connect(SHARED)
        queue, kernel = router.open_queue()
        await kernel.send(encode_message(Message(NLMSG_ERROR, 0, struct.pack("=i", -1) + bytes(16)), 0))
        with pytest.raises(EnvironmentFailure):
            await router.server.serve(queue, lambda: SHARED)
        assert V4 in await ask(other, queued("v4"))

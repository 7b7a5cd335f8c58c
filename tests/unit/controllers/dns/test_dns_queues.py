"""What `queue_cache.c` answers, beside the same server without it. Socket pairs stand in for the kernel."""

import re
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import ip_address
from pathlib import Path

import pytest

from tests.unit.dns.support import ME, make_query, register, small_catalogue
from weave.controllers.dns.dns_queues import DnsQueueServer, QueueSockets
from weave.dns import limits, queue_cache
from weave.dns.answer import ContainerView
from weave.dns.reply_cache import NativeReplyCache
from weave.dns.responder import Responder
from weave.netlink.codec import Message, attribute, encode_message
from weave.netlink.constants import NLMSG_ERROR
from weave.nft.routing import STANDBY_QUEUE

SHARED, ISOLATED = ContainerView(frozenset({""})), ContainerView(frozenset({"shop"}))
V4 = bytes([10, 32, 0, 4])
PASSED_ON = bytes.fromhex("00000001 0000002a")
"""The end of the verdict NF_ACCEPT for the packet 42."""
DROPPED = bytes.fromhex("00000000 0000002a")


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
    return encode_message(Message(3 << 8, 0, struct.pack(">BBH", socket.AF_INET, 0, STANDBY_QUEUE) + attributes), 0)


class Host:
    def __init__(self, *, is_native: bool = True) -> None:
        self.store = small_catalogue()
        self.responder = Responder(self.store, container_cache=NativeReplyCache.create() if is_native else None)
        self.server = DnsQueueServer(self.responder)


class Container:
    def __init__(self, stack: ExitStack, host: Host, view: ContainerView = SHARED) -> None:
        self.server, self.view = host.server, view
        queue, self.kernel = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        raw, self.client = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)  # ignores addresses
        with raw:
            raws = [
                socket.fromfd(raw.fileno(), family, socket.SOCK_RAW) for family in (socket.AF_INET, socket.AF_INET6)
            ]
        self.sockets = QueueSockets(queue, *raws)
        for opened in (*self.sockets, self.kernel, self.client):
            stack.enter_context(opened)

    def ask(self, datagram: bytes) -> tuple[bytes, bytes]:
        """Return the verdict, and the reply if there is one."""
        self.kernel.send(datagram)
        self.server.serve_burst(self.sockets, self.view)
        verdict = self.kernel.recv(1 << 16)
        return verdict, self.client.recv(1 << 16) if verdict.endswith(DROPPED) else b""


@pytest.fixture
def connect() -> Iterator[Callable[..., Container]]:
    with ExitStack() as stack:
        yield lambda *args: Container(stack, *args)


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
def test_the_verdicts_and_replies_of_c_are_those_of_python(connect, name, qtype, options, native_hits: int) -> None:
    native, python = Host(), Host(is_native=False)
    containers = connect(native), connect(python)
    for query_id in range(5):
        datagram = queued(name, qtype, query_id=query_id, **options)
        assert containers[0].ask(datagram) == containers[1].ask(datagram)
    assert native.responder.container_cache.hits.total() == native_hits
    assert native.responder.query_counts == python.responder.query_counts
    assert native.responder.passed_on_count == python.responder.passed_on_count


def test_the_verdicts_of_a_lookup_are_sent_together(connect) -> None:
    container = connect(Host())
    for _ in range(2):  # in Python, then in C
        container.kernel.send(queued("example.org", "A"))
        assert container.ask(queued("example.org", "AAAA"))[0].count(PASSED_ON) == 2


def test_a_cached_verdict_ends_with_a_change_of_the_records(connect) -> None:
    host = Host()
    container = connect(host)
    for _ in range(2):
        assert container.ask(queued("new"))[0].endswith(PASSED_ON)
    register(host.store, ME, "new.weave.local.", "10.32.0.4")
    host.responder.flush_cache_if_stale()
    assert V4 in container.ask(queued("new"))[1]


def test_a_cached_verdict_reaches_no_other_container(connect) -> None:
    host = Host()
    shared, isolated = connect(host), connect(host, ISOLATED)
    for _ in range(2):
        assert V4 in shared.ask(queued("v4"))[1]
        assert isolated.ask(queued("v4"))[0].endswith(PASSED_ON)


def test_a_reply_that_cannot_be_sent_is_counted_and_its_query_is_dropped(connect) -> None:
    host = Host()
    container = connect(host)
    container.client.close()
    for _ in range(2):  # in Python, then in C
        container.kernel.send(queued("v4"))
        host.server.serve_burst(container.sockets, SHARED)
        assert container.kernel.recv(1 << 16).endswith(DROPPED)
    assert host.server.counters()["dropped_udp_replies"] == 2


def test_an_error_of_the_kernel_fails_the_queue(connect) -> None:
    with pytest.raises(PermissionError):
        connect(Host()).ask(encode_message(Message(NLMSG_ERROR, 0, struct.pack("=i", -1) + bytes(16)), 0))

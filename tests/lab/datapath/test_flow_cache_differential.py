"""The same seeded traffic with and without the flow cache gives the same result, at the receiver and on the wire.

h1: client, near          h2: far

h2's NIC has GRO and interrupt moderation, and the client sends bursts, so frames wait in each queue of the normal path.
"""

import os
import random
import re
import signal
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from itertools import product

import pytest

from bench.datapath.without_decap_flag import without_decap_flag, without_tcx
from tests.lab.cached_flows import ETHTOOL_SGRO, ETHTOOL_STSO, UDP_SEGMENT, Sockets, family_of
from tests.lab.world import LAB, TRUSTED, World, world
from weave.api.report import MODE_VXLAN
from weave.errors import LocalError
from weave.features.flows.cache.controller import reason_unsupported
from weave.lab.names import SWITCH

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.skipif(bool(reason_unsupported()), reason=reason_unsupported())]
HOSTS = {"client": "h1", "near": "h1", "far": "h2"}
OPTIONS = (*TRUSTED, "--ipalloc-range=10.32.0.0/12,fd00:77::/64")
SEED = 1
ROUNDS = 150
ROUND_S = 0.02
"""The rounds last for several epochs of the cache, so each verdict is renewed several times."""
KERNELS = {"this_kernel": nullcontext, "without_decap_flag": without_decap_flag, "without_tcx": without_tcx}
TOS = 0x28
MAX_GSO_SEGMENTS = 4
"""The client's kernel segments a larger send, and passes the segments to the host as one burst."""
DATAGRAM_ID = re.compile(rb"datagram \d+:\d+;")
INNER_PORT = "udp dport 6784 @th,416,16"
"""The destination port of an IPv4 packet in VXLAN."""
METADATA = {
    4: ("meta mark", "meta priority", "ip dscp", "ip ttl"),
    6: ("meta mark", "meta priority", "ip6 dscp", "ip6 hoplimit"),
}


@dataclass(frozen=True, slots=True)
class FlowSpec:
    server: str
    version: int
    kind: socket.SocketKind
    firewall_action: str = ""
    """What the firewall of h1 does to the flow's VXLAN packets."""


KINDS = socket.SOCK_STREAM, socket.SOCK_DGRAM
ACTIONS = "meta priority set 1:10", "meta mark set 0x1", "ip dscp set cs4"
SPECS = dict(
    enumerate(
        [
            *(FlowSpec(*path) for path in product(("near", "far"), (4, 6), KINDS)),
            *(FlowSpec("far", 4, socket.SOCK_DGRAM, action) for action in ACTIONS),
        ],
        7000,
    )
)
"""The flows, by their destination port."""


@dataclass(slots=True)
class Flow:
    port: int
    sender: socket.socket
    receiver: socket.socket
    received: list[bytes] = field(default_factory=list)
    """The hash of each datagram, or of the TCP data of each burst."""
    received_bytes: int = 0

    def exchange_burst(self, rng: random.Random) -> None:
        if self.sender.type == socket.SOCK_STREAM:
            messages = [rng.randbytes(rng.choice((300, 4800, 20_000))) for _ in range(4)]
            for message in messages:
                self.sender.sendall(message, socket.MSG_EOR)
            with self.receiver.makefile("rb") as stream:
                arrived = [stream.read(sum(map(len, messages)))]
        else:
            arrived = [self.receiver.recv(2048) for _ in range(sum(self._send_datagrams(rng) for _ in range(2)))]
        self.received += (sha256(data).digest() for data in arrived)
        self.received_bytes += sum(map(len, arrived))

    def _send_datagrams(self, rng: random.Random) -> int:
        size, count = rng.choice((64, 500, 1200)), rng.choice((1, MAX_GSO_SEGMENTS, 3 * MAX_GSO_SEGMENTS))
        datagrams = [(b"datagram %d:%d;" % (self.port, rng.getrandbits(32))).ljust(size) for _ in range(count)]
        self.sender.setsockopt(socket.SOL_UDP, UDP_SEGMENT, size)
        self.sender.send(b"".join(datagrams))
        return count


def open_flow(sockets: Sockets, port: int, address: str) -> Flow:
    spec = SPECS[port]
    sender, receiver = (
        sockets.open((HOSTS[name], name), family_of(address), spec.kind) for name in ("client", spec.server)
    )
    tos_option = (socket.IPPROTO_IP, socket.IP_TOS) if spec.version == 4 else (socket.IPPROTO_IPV6, socket.IPV6_TCLASS)
    sender.setsockopt(*tos_option, TOS)
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, 5)
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 6)
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    receiver.bind((address, port))
    if spec.kind == socket.SOCK_DGRAM:
        sender.connect((address, port))
        return Flow(port, sender, receiver)
    sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    receiver.listen()
    sender.connect((address, port))
    accepted = sockets.stack.enter_context(receiver.accept()[0])
    accepted.settimeout(receiver.gettimeout())
    return Flow(port, sender, accepted)


def metadata_table(place: str) -> str:
    """Return a table that collects the marks, priorities, DSCPs and TTLs of each flow, in a server or at h1's NIC."""
    hook = "egress device eth0" if place == "h1" else "ingress device ethwe"
    match = INNER_PORT if place == "h1" else "meta l4proto { tcp, udp } th dport"
    sets, rules = "", ""
    for port, spec in SPECS.items():
        if spec.server == place or (place, spec.server, spec.version) == ("h1", "far", 4):
            for number, key in enumerate(METADATA[spec.version]):
                sets += f"set port{port}_{number} {{ typeof {key}; flags dynamic; }}\n"
                rules += f"{match} {port} add @port{port}_{number} {{ {key} }}\n"
    return f"table netdev metadata {{ {sets} chain collect {{ type filter hook {hook} priority 0; {rules} }}; }}"


def read_metadata(net: World, place: str) -> list[list[str]]:
    table = net.inside(place, "nft", "list table netdev metadata")
    net.inside(place, "nft", "delete table netdev metadata")
    sets = [
        sorted(map(str.strip, elements.split(","))) for elements in re.findall(r"elements = {(.*?)}", table, re.DOTALL)
    ]
    assert len(sets) == table.count("add @port"), table
    return sets


def read_counters(net: World, server: str) -> tuple[int, int]:
    """Return the TCP segments that a container has received out of order, and the bytes that its interface counted."""
    text = net.inside(server, "cat", "/proc/net/netstat", "/proc/net/dev")
    names, values = (line.split() for line in text.splitlines() if line.startswith("TcpExt:"))
    return int(values[names.index("TCPOFOQueue")]), int(text.partition("ethwe:")[2].split()[0])


def read_datagram_ids(tap: socket.socket) -> Iterator[bytes]:
    with suppress(BlockingIOError):
        while True:
            yield from DATAGRAM_ID.findall(tap.recv(1 << 16))


@contextmanager
def on_one_cpu(net: World) -> Iterator[None]:
    """Pin this thread, and steer all frames that the hosts receive to its CPU (RPS).

    Frames on two CPUs pass different queues, and overtake each other on any path. Without RPS, a TCP timer or a
    router's heartbeat can move the processing of a flow to another CPU.
    """
    cpus = os.sched_getaffinity(0)
    words, bit = divmod(min(cpus), 32)
    mask = f"{1 << bit:x}" + ",00000000" * words
    for host in ("h1", "h2"):
        net.inside(
            host, "sh", "-ec", f"for file in /sys/class/net/*/queues/rx-*/rps_cpus; do echo {mask} > $file; done"
        )
    os.sched_setaffinity(0, [min(cpus)])
    try:
        yield
    finally:
        os.sched_setaffinity(0, cpus)


def wait_until_cached(net: World, flows: list[Flow]) -> None:
    """Start with TCP alone, because a device may drop a packet while it gets a clsact qdisc."""

    def are_cached(busy: list[Flow]) -> bool:
        for _, flow in product(range(20), busy):
            flow.exchange_burst(random.Random())
        on_h1, on_h2 = (net.report(host)["FlowCache"]["Flows"] for host in ("h1", "h2"))
        return on_h1 >= len(busy) and on_h2 >= sum(SPECS[flow.port].server == "far" for flow in busy)

    for busy in ([flow for flow in flows if flow.sender.type == socket.SOCK_STREAM], flows):
        net.until(partial(are_cached, busy), bool, "the flows are not cached", 120)
    for flow in flows:
        flow.received, flow.received_bytes = [], 0


def observe(
    net: World, addresses: dict[tuple[str, int], str], events: Mapping[int, Callable[[], None]], *, is_cached: bool
) -> dict[str, object]:
    """Send the seeded traffic, and return what the receivers and the wire saw. Each event precedes its round."""
    for place in ("h1", "near", "far"):
        net.inside(place, "nft", metadata_table(place))
    with ExitStack() as stack, on_one_cpu(net):
        sockets, rng = Sockets(net, stack), random.Random(SEED)
        flows = [open_flow(sockets, port, addresses[spec.server, spec.version]) for port, spec in SPECS.items()]
        if is_cached:
            wait_until_cached(net, flows)
        # The counters start here, because the segments after a drop in the warm-up arrive out of order.
        before = {server: read_counters(net, server) for server in ("near", "far")}
        wire, on_wire = sockets.tap([SWITCH], "h1"), []
        for number in range(ROUNDS):
            if number in events:
                events[number]()
            for flow in flows:
                flow.exchange_burst(rng)
            on_wire += read_datagram_ids(wire)
            time.sleep(ROUND_S)
    assert on_wire
    seen: dict[str, object] = {"order on the wire": on_wire, "metadata on the wire": read_metadata(net, "h1")}
    for server, (out_of_order_before, bytes_before) in before.items():
        out_of_order, counted_bytes = read_counters(net, server)
        assert counted_bytes - bytes_before >= sum(f.received_bytes for f in flows if SPECS[f.port].server == server)
        seen[f"TCP segments out of order at {server}"] = out_of_order - out_of_order_before
        seen[f"metadata at {server}"] = read_metadata(net, server)
    return seen | {f"data of {SPECS[flow.port]}": flow.received for flow in flows}


def configure_devices(net: World) -> None:
    with ExitStack() as stack:
        sockets = Sockets(net, stack)
        sockets.set_offload([SWITCH], "h2", ETHTOOL_STSO, is_on=False)
        sockets.set_offload(["h2"], "eth0", ETHTOOL_SGRO, is_on=True)
    net.inside(
        "h2", "sh", "-c", "cd /sys/class/net/eth0; echo 50000 > gro_flush_timeout; echo 2 > napi_defer_hard_irqs"
    )
    net.inside("client", "ip", "link", "set", "ethwe", "gso_max_segs", str(MAX_GSO_SEGMENTS))
    # Tail loss probes depend on the machine's load, so the two runs would not send the same segments.
    net.inside("client", "sh", "-c", "echo 0 > /proc/sys/net/ipv4/tcp_early_retrans")
    rules = "".join(
        f"{INNER_PORT} {port} {spec.firewall_action}\n" for port, spec in SPECS.items() if spec.firewall_action
    )
    net.inside("h1", "nft", f"table ip firewall {{ chain c {{ type filter hook postrouting priority 0; {rules} }}; }}")


def wait_for_vxlan(net: World, addresses: dict[tuple[str, int], str]) -> None:
    for host in ("h1", "h2"):
        net.wait(host, lambda report: [link["Mode"] for link in report["Links"]] == [MODE_VXLAN], "has no VXLAN link")
    for address in addresses.values():
        net.until(lambda to=address: net.reaches("client", to), bool, f"no ping of {address}")


Baseline = tuple[World, dict[tuple[str, int], str], dict[str, object]]


@pytest.fixture(scope="module")
def baseline() -> Iterator[Baseline]:
    """Provide the lab, the containers' IPs, and the result without the cache."""
    with world("cachediff", 2, (*OPTIONS, "--no-flow-cache")) as net:
        addresses = {
            (name, version): cidr.partition("/")[0]
            for name, host in HOSTS.items()
            for version, cidr in zip((4, 6), net.lab.run(host, name), strict=True)
        }
        configure_devices(net)
        wait_for_vxlan(net, addresses)
        yield net, addresses, observe(net, addresses, {}, is_cached=False)


def restart_with_cache(net: World, addresses: dict[tuple[str, int], str]) -> None:
    for host in ("h1", "h2"):
        with suppress(LocalError):  # the previous test has killed the router
            net.lab.kill(host)
        net.lab.start(host, options=OPTIONS)
    wait_for_vxlan(net, addresses)


def differences(cached: dict[str, object], uncached: dict[str, object]) -> dict[str, str]:
    return {name: str(seen)[:200] for name, seen in cached.items() if seen != uncached[name]}


@pytest.mark.parametrize("kernel", ["this_kernel", "without_decap_flag"])
def test_the_cache_changes_nothing(baseline: Baseline, kernel: str) -> None:
    net, addresses, uncached = baseline
    with KERNELS[kernel]():
        restart_with_cache(net, addresses)
        cached = observe(net, addresses, {}, is_cached=True)
        forwarded = [net.report(host)["FlowCache"]["Packets"] for host in ("h1", "h2")]
    assert differences(cached, uncached) == {}
    assert min(forwarded) > len(uncached["order on the wire"]) / 2


@pytest.mark.parametrize("kernel", ["this_kernel", "without_tcx"])
def test_a_paused_and_then_killed_router_changes_nothing(baseline: Baseline, kernel: str) -> None:
    net, addresses, uncached = baseline

    def signal_routers(number: signal.Signals) -> None:
        for pid in pids:
            os.kill(pid, number)

    events = {
        ROUNDS // 3: partial(signal_routers, signal.SIGSTOP),
        2 * ROUNDS // 3: partial(signal_routers, signal.SIGKILL),
    }
    with KERNELS[kernel]():
        restart_with_cache(net, addresses)
        pids = [net.pid(host) for host in ("h1", "h2")]
        cached = observe(net, addresses, events, is_cached=True)
    assert differences(cached, uncached) == {}

"""The flow cache forwards busy flows, and never forwards a frame that the normal path would drop.

h1: router, controller       h2: router, controller
  client   near                far                    app labels are the names
"""

import os
import signal
import socket
import struct
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count

import pytest

from tests.lab.cached_flows import (
    BURST,
    ETHTOOL_STXCSUM,
    UDP_SEGMENT,
    Sockets,
    UdpFlow,
    captured,
    family_of,
    new_payload,
)
from tests.lab.policy import Controllers, controllers, from_app, policy
from tests.lab.world import LAB, SECRET, World
from weave.api.report import MODE_NONE, MODE_VXLAN
from weave.features.flows.cache.controller import reason_unsupported
from weave.lab.names import SWITCH, namespace
from weave.net.naming import host_veth_name
from weave.system.checksum import checksum
from weave.system.linux import bpf

pytestmark = [*LAB, pytest.mark.skipif(bool(reason_unsupported()), reason=reason_unsupported())]
HOSTS = {"client": "h1", "near": "h1", "far": "h2"}
RANGES = "--ipalloc-range=10.32.0.0/12,fd00:77::/64"
VXLAN = "vxlan-6784"
CHUNK = bytes(range(256)) * 128
ROUND_S = 0.01
EVERY_PATH = pytest.mark.parametrize(("server", "version"), [("near", 4), ("near", 6), ("far", 4), ("far", 6)])
_ports = count(7000)


@dataclass(frozen=True, slots=True)
class Network:
    """The lab, with the sockets of one test."""

    running: Controllers
    sockets: Sockets
    addresses: dict[str, dict[int, str]]
    vxlan: str = VXLAN

    @property
    def world(self) -> World:
        return self.running.world

    def port_of(self, name: str) -> str:
        return host_veth_name(namespace(self.world.lab.name, HOSTS[name], name), "ethwe")

    def ends(self, server: str, version: int, kind: int) -> tuple[socket.socket, socket.socket]:
        """Return a connected socket of the client, and the bound socket of the server."""
        address = self.addresses[server][version], next(_ports)
        client, bound = (
            self.sockets.open((HOSTS[name], name), family_of(address[0]), kind) for name in ("client", server)
        )
        bound.bind(address)
        if kind == socket.SOCK_STREAM:
            bound.listen()
        client.connect(address)
        return client, bound

    def udp_flow(self, server: str, version: int = 4) -> UdpFlow:
        """Return a UDP flow from the client, with a capture on every host."""
        taps = (
            [self.sockets.tap(["h1"], self.vxlan), self.sockets.tap_bridge("h2")]
            if server == "far"
            else [self.sockets.tap_bridge("h1")]
        )
        return UdpFlow(self.world, *self.ends(server, version, socket.SOCK_DGRAM), taps)

    def cached_udp(self, server: str, version: int = 4) -> UdpFlow:
        """Return a UDP flow from the client that the cache forwards on every host."""
        flow = self.udp_flow(server, version)
        flow.wait_until_cached()
        return flow

    def all_cached_udp(self, paths: Sequence[tuple[str, int]]) -> list[UdpFlow]:
        """Return a UDP flow for each server and IP version. All flows are cached at the same time."""
        flows = [self.cached_udp(*path) for path in paths]
        self.world.until(lambda: [flow.deliver() for flow in flows], lambda seen: not any(map(any, seen)), "not cached")
        return flows

    def cached_tcp(self, server: str, version: int) -> tuple[socket.socket, socket.socket, int]:
        """Return both ends of a TCP connection that the server's host caches, and the number of bytes sent so far."""
        client, listener = self.ends(server, version, socket.SOCK_STREAM)
        accepted, sent = self.sockets.stack.enter_context(listener.accept()[0]), []
        accepted.settimeout(listener.gettimeout())
        with self.sockets.tap([HOSTS[server]], self.port_of(server)) as tap:

            def normal_frames() -> list[bytes]:
                sent.append(transfer(client, accepted))
                return captured(tap, CHUNK[:64])

            self.world.until(normal_frames, lambda seen: not seen, "the connection still takes the normal path")
        return client, accepted, sum(sent)

    def warm_up(self) -> None:
        """Make all devices busy with TCP, because a device may drop a datagram while it gets a clsact qdisc."""
        for server in ("near", "far"):
            self.cached_tcp(server, 4)

    @contextmanager
    def without_offloads(self, host: str) -> Iterator[None]:
        """Make the kernel segment the packets of a host's NIC, and compute their checksums."""
        self.sockets.set_offload([host], "eth0", ETHTOOL_STXCSUM, is_on=False)
        try:
            yield
        finally:
            self.sockets.set_offload([host], "eth0", ETHTOOL_STXCSUM, is_on=True)

    @contextmanager
    def suspended(self, host: str) -> Iterator[None]:
        os.kill(pid := self.world.pid(host), signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)


def transfer(client: socket.socket, server: socket.socket) -> int:
    """Send data and check what arrives; return the number of bytes."""
    with server.makefile("rb") as stream:
        for _ in range(BURST):
            client.sendall(CHUNK)
            assert stream.read(len(CHUNK)) == CHUNK
    return BURST * len(CHUNK)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with controllers("flowcache", 2, tmp_path_factory.mktemp("policies")) as made:
        yield made


@pytest.fixture(scope="module")
def addresses(running: Controllers) -> dict[str, dict[int, str]]:
    found = {
        name: dict(
            zip(
                (4, 6),
                (
                    text.partition("/")[0]
                    for text in running.world.lab.run(host, name, arguments=("--label", f"app={name}"))
                ),
                strict=True,
            )
        )
        for name, host in HOSTS.items()
    }
    for host in ("h1", "h2"):
        running.until(host, lambda status: status["pods"] >= len(found), "does not know the containers")
    allow_client(running)
    for address in (*found["near"].values(), *found["far"].values()):
        running.world.until(lambda to=address: running.world.reaches("client", to), bool, f"no ping of {address}")
    return found


@pytest.fixture
def network(running: Controllers, addresses: dict[str, dict[int, str]]) -> Iterator[Network]:
    with ExitStack() as stack:
        made = Network(running, Sockets(running.world, stack), addresses)
        if not bpf.has_tcx():
            made.warm_up()
        yield made


def allow_client(running: Controllers) -> None:
    """Select both servers by a policy, so that the hosts drop their INVALID packets."""
    running.set(*(policy(name, name, ingress=[from_app("client")]) for name in ("near", "far")))


def test_no_frame_passes_once_a_policy_denies_the_flow(network: Network) -> None:
    """The kernel activates new rules just before it invalidates the cache, so only the end of the load is a limit."""
    flows = network.all_cached_udp([(server, version) for server in ("near", "far") for version in (4, 6)])
    with ThreadPoolExecutor(1) as pool:
        applied = pool.submit(network.running.set, *(policy(name, name, ingress=[]) for name in ("near", "far")))
        while not wait([applied], ROUND_S).done:
            for flow in flows:
                flow.send(b"keeps the flow cached", 3)
        applied.result()
    denied = new_payload()
    for flow in flows:
        flow.send(denied, 3)
    allow_client(network.running)
    assert [flow.arrivals().count(denied) for flow in flows] == [0] * len(flows)


def test_all_flows_expire_together(network: Network) -> None:
    """Otherwise conntrack could see a reply first after a flush, and policy would evaluate a connection in reverse."""
    first, second = network.all_cached_udp([("near", 4), ("near", 6)])
    before, _ = network.world.until(
        lambda: (second.deliver(), first.deliver()), lambda seen: any(seen[1]), "the verdict does not expire"
    )
    assert any(before + second.deliver())


@pytest.mark.parametrize("version", [4, 6])
def test_segments_are_valid_if_the_nic_has_no_offloads(network: Network, version: int) -> None:
    with network.without_offloads("h1"):
        network.cached_tcp("far", version)
        flow = network.cached_udp("far", version)
        flow.sender.setsockopt(socket.SOL_UDP, UDP_SEGMENT, len(segment := new_payload()))

        def normal_frames() -> list[bytes]:
            for _ in range(BURST):
                flow.send(segment * 3, 1)
                assert [flow.receiver.recv(2048) for _ in range(3)] == [segment] * 3
            return captured(flow.taps[0], segment)

        network.world.until(normal_frames, lambda seen: not seen, "UDP with GSO still takes the normal path")


@pytest.mark.parametrize(
    ("host", "family", "hook", "match"),
    [
        ("h1", "bridge", "forward", "udp dport {port}"),
        ("h1", "inet", "output", "udp dport 6784 udp length 74"),
        ("h2", "inet", "input", "udp dport 6784 udp length 74"),
    ],
)
def test_a_firewall_rule_applies_immediately_even_while_the_router_is_suspended(
    network: Network, host: str, family: str, hook: str, match: str
) -> None:
    flow = network.cached_udp("far")
    rule = match.format(port=flow.receiver.getsockname()[1])
    with network.suspended(host):
        network.world.inside(
            host, "nft", f"table {family} test {{ chain c {{ type filter hook {hook} priority 0; {rule} drop; }}; }}"
        )
        flow.send(new_payload())
        network.world.inside(host, "nft", f"delete table {family} test")
    assert flow.arrivals() == []


@pytest.mark.parametrize(
    "change",
    [
        "ip route {} 192.0.2.0/24 dev eth0",
        "ip neighbour {} 192.0.2.1 lladdr 02:00:00:00:00:01 dev eth0",
        "ip xfrm policy {} src 192.0.2.1 dst 192.0.2.2 dir out",
    ],
)
def test_a_change_of_the_underlay_invalidates_the_cache(network: Network, change: str) -> None:
    flow = network.cached_udp("far")
    for verb in ("add", "delete"):
        flow.wait_until_cached()
        network.world.inside("h1", *change.format(verb).split())
        assert flow.deliver(1)[0] == 1


def test_a_frame_larger_than_the_verified_frames_takes_the_normal_path(network: Network) -> None:
    assert network.cached_udp("far").deliver(1, padding=1000) == [1, 1]


def rewritten(frame: bytes, offset: int, field: bytes) -> bytes:
    """Return an IPv4 frame with one field replaced, and with a correct IP checksum."""
    frame = frame[:offset] + field + frame[offset + len(field) :]
    return frame[:24] + checksum(frame[14:24] + bytes(2) + frame[26:34]).to_bytes(2) + frame[26:]


def sample_frame(flow: UdpFlow, tap: socket.socket) -> tuple[bytes, bytes]:
    """Return the payload and the frame of a datagram. The UDP checksum is removed, because the NIC would fill it in."""
    flow.send(payload := new_payload(), 1)
    flow.receive_until(payload)
    [frame] = captured(tap, payload)
    return payload, frame[:40] + bytes(2) + frame[42:]


def test_a_container_cannot_use_a_cached_flow_with_a_spoofed_source(network: Network) -> None:
    flow, wire = network.cached_udp("far"), network.sockets.tap(["h1"], "eth0")
    client, near = (network.sockets.tap(("h1", name), "ethwe") for name in ("client", "near"))
    payload, frame = sample_frame(flow, client)
    flow.wait_until_cached()
    for tap, forged in (
        (near, frame),
        (client, rewritten(frame, 6, near.getsockname()[4])),
        (client, rewritten(frame, 26, socket.inet_aton(network.addresses["near"][4]))),
    ):
        for _ in range(BURST):
            tap.send(forged)
    assert flow.arrivals() == []
    assert len(captured(wire, payload)) == 1
    client.send(frame)
    flow.receive_until(payload)  # the test can inject frames


@pytest.mark.parametrize(
    ("offset", "field"), [(26, bytes([198, 51, 100, 99])), (46, bytes([0, 0, 1]))], ids=["outer source", "VNI"]
)
def test_vxlan_with_a_forged_outer_header_is_not_decapsulated(network: Network, offset: int, field: bytes) -> None:
    client, server, _ = network.cached_tcp("far", 4)
    switch, delivered = network.sockets.tap([SWITCH], "h2"), network.sockets.tap(("h2", "far"), "ethwe")
    for _ in range(BURST):
        client.send(payload := new_payload())
        assert server.recv(2048) == payload
        packet = captured(switch, payload)[0]
        next_seq = (int.from_bytes(packet[88:92]) + len(payload)) % 2**32  # only the next segment is decapsulated
        injected = packet[:88] + next_seq.to_bytes(4) + packet[92:].replace(payload, forged := new_payload())
        switch.send(rewritten(injected, offset, field))
        assert captured(delivered, forged) == []
    switch.send(injected)
    network.world.until(lambda: captured(delivered, forged), bool, "the test cannot inject packets")


@EVERY_PATH
def test_conntrack_accepts_a_cached_connection_and_weave_flows_counts_it(
    network: Network, server: str, version: int
) -> None:
    client, accepted, sent = network.cached_tcp(server, version)
    sent += transfer(client, accepted)
    client.shutdown(socket.SHUT_WR)
    assert accepted.recv(1) == b""  # the FIN takes the normal path, far outside the window that conntrack has seen

    def counted() -> int:
        report = network.world.lab.client("h1").request_json("GET", "flows")
        assert isinstance(report, dict)
        return sum(row["Bytes"] or 0 for row in report["Flows"] if row["Port"] == accepted.getsockname()[1])

    assert network.world.until(counted, lambda seen: seen >= sent, "cached bytes are not counted") < 1.2 * sent


def test_an_idle_connection_keeps_its_conntrack_entry_and_can_be_reset_after_2_gib(network: Network) -> None:
    client, accepted, _ = network.cached_tcp("near", 4)
    block = bytes(1 << 16)
    buffer = bytearray(block)
    for _ in range(33 << 10):
        client.sendall(block)
        missing = len(block)
        while missing:
            missing -= accepted.recv_into(buffer, missing, socket.MSG_TRUNC)
    network.world.wait("h1", lambda seen: seen["FlowCache"]["Flows"] == 0, "idle flows are not retired")
    entry = network.world.inside("h1", "conntrack", "-L", "-p", "tcp", "--dport", str(accepted.getsockname()[1]))
    assert int(entry.split()[2]) > 3600, entry
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    with pytest.raises(ConnectionResetError):
        accepted.recv(1)


@pytest.mark.parametrize(
    ("name", "qdisc"), [("near", "root tbf rate 1gbit burst 1mb limit 1mb"), ("client", "ingress")]
)
def test_no_frame_bypasses_the_qdisc_of_a_port(network: Network, name: str, qdisc: str) -> None:
    if qdisc == "ingress" and not bpf.has_tcx():
        pytest.skip("the kernel lacks tcx, so the cache's clsact qdisc takes the place of the ingress qdisc")
    flow = network.cached_udp("near")
    with network.suspended("h1"):
        network.world.inside("h1", "tc", "qdisc", "add", "dev", network.port_of(name), *qdisc.split())
        assert flow.deliver() == [BURST]
    network.world.until(
        lambda: (flow.deliver(), network.world.report("h1")["FlowCache"]["Flows"]),
        lambda seen: seen == ([BURST], 0),
        "the flow is not retired",
    )
    assert flow.deliver() == [BURST]
    network.world.inside("h1", "tc", "qdisc", "delete", "dev", network.port_of(name), qdisc.split()[0])


def test_an_address_that_was_detached_cannot_send(network: Network) -> None:
    container, extra = namespace(network.world.lab.name, "h1", "client"), "10.47.0.9"
    network.world.weave("h1", "attach", f"{extra}/12", container)
    sender, receiver = (
        network.sockets.open(("h1", name), socket.AF_INET, socket.SOCK_DGRAM) for name in ("client", "near")
    )
    sender.bind((extra, 0))
    receiver.bind(address := (network.addresses["near"][4], next(_ports)))
    sender.connect(address)
    flow = UdpFlow(network.world, sender, receiver, [network.sockets.tap_bridge("h1")])
    network.world.until(
        lambda: network.world.lab.execute("client", "ping", "-c1", "-W1", "-I", extra, address[0]),
        lambda done: done.returncode == 0,
        "the policy does not allow the new address",
    )
    flow.wait_until_cached()
    client = network.sockets.tap(("h1", "client"), "ethwe")
    payload, frame = sample_frame(flow, client)
    network.world.lab.client("h1").request_or_raise(
        "DELETE", "attachment", container, body={"addresses": [f"{extra}/12"]}
    )
    delivered = network.sockets.tap(("h1", "near"), "ethwe")
    client.send(frame)
    network.cached_udp("near")
    assert captured(delivered, payload) == []


def test_the_cache_ends_with_the_router_and_an_encrypted_link_carries_no_plaintext(network: Network) -> None:
    flow, world = network.cached_udp("far"), network.world
    assert "FlowCache: on (" in world.weave("h2", "status")
    world.lab.kill("h2")
    assert flow.deliver()[1] == BURST
    world.lab.start("h2", options=(*SECRET, RANGES, "--no-flow-cache"))  # h2 no longer trusts the underlay
    assert not world.report("h2")["FlowCache"]["Enabled"]

    def modes() -> list[str]:
        flow.send(b"keeps the flow busy")
        return [link["Mode"] for link in world.report("h1")["Links"]]

    world.until(modes, lambda seen: seen and seen[0] not in (MODE_VXLAN, MODE_NONE), "the link is not encrypted")
    world.until(lambda: world.reaches("client", network.addresses["far"][4]), bool, "the link carries no traffic")
    wire = network.sockets.tap(["h1"], "eth0")
    flow.send(secret := new_payload())
    flow.receive_until(secret)
    assert captured(wire, secret) == []

"""The flow cache on a WireGuard link, which is the default installation's path. It needs a stock kernel.

h1: router, controller       h2: router, controller
  client   near                far                    app labels are the names
"""

import signal
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from tests.lab.cached_flows import Sockets, captured, new_payload
from tests.lab.datapath import test_flow_cache as plain
from tests.lab.datapath.test_flow_cache import CHUNK, Network, addresses, allow_client, transfer
from tests.lab.policy import Controllers, controllers, from_app, policy
from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.world import LAB, SECRET
from weave.api.report import MODE_WIREGUARD
from weave.lab.names import namespace
from weave.net.model import WIREGUARD_DEVICE
from weave.system.checksum import ones_complement_sum

__all__ = ["addresses"]
pytestmark = LAB
WIREGUARD_MTU = 1420
SILENCE_S = 1.5
"""Longer than a verdict lasts."""


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with controllers("wgcache", 2, tmp_path_factory.mktemp("policies"), security=SECRET) as made:
        wait_for_wireguard(made)
        yield made


def wait_for_wireguard(running: Controllers) -> None:
    running.world.wait_for_link("h1", "h2", MODE_WIREGUARD)
    running.world.wait_for_link("h2", "h1", MODE_WIREGUARD)


@pytest.fixture
def network(running: Controllers, addresses: dict[str, dict[int, str]]) -> Iterator[Network]:
    with ExitStack() as stack:
        made = Network(running, Sockets(running.world, stack), addresses, vxlan="vxlan6-6784")
        made.warm_up()
        yield made


@dataclass(frozen=True, slots=True)
class Stream:
    """A TCP connection from the client to the far server."""

    network: Network
    client: socket.socket
    server: socket.socket

    def count_compressed_batches(self) -> int:
        """Send data, and count the compressed batches that reach h1's WireGuard device unsegmented."""
        with self.network.sockets.tap(["h1"], WIREGUARD_DEVICE) as tap:
            transfer(self.client, self.server)
            packets = captured(tap, CHUNK[:64])
        return sum(ip6[6] == socket.IPPROTO_DSTOPTS and int.from_bytes(ip6[4:6]) > WIREGUARD_MTU for ip6 in packets)

    def wait_until_compressed(self) -> None:
        self.network.world.until(self.count_compressed_batches, bool, "no batch is compressed")

    def transfer_during(self, event: Callable[[], object]) -> None:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(event)
            while not running.done():
                transfer(self.client, self.server)
            running.result()
        transfer(self.client, self.server)

    def assert_blocked(self) -> None:
        self.client.sendall(CHUNK)
        time.sleep(SILENCE_S)
        self.server.setblocking(False)
        with pytest.raises(BlockingIOError):
            self.server.recv(1)


@pytest.fixture
def stream(network: Network) -> Stream:
    made = Stream(network, *network.cached_tcp("far", 4)[:2])
    made.wait_until_compressed()
    return made


def test_no_datagram_passes_once_a_policy_denies_the_flow(network: Network) -> None:
    plain.test_no_frame_passes_once_a_policy_denies_the_flow(network)


@pytest.mark.parametrize("version", [4, 6])
def test_conntrack_accepts_a_cached_connection_and_weave_flows_counts_it(network: Network, version: int) -> None:
    plain.test_conntrack_accepts_a_cached_connection_and_weave_flows_counts_it(network, "far", version)


@pytest.mark.parametrize("version", [4, 6])
def test_tcp_and_udp_batches_are_segmented_correctly(network: Network, version: int) -> None:
    plain.test_segments_are_valid_if_the_nic_has_no_offloads(network, version)


@pytest.mark.parametrize("version", [4, 6])
def test_round_trips_skip_both_vxlan_devices(network: Network, version: int) -> None:
    client, server, _ = network.cached_tcp("far", version)
    taps = [network.sockets.tap([host], network.vxlan) for host in ("h1", "h2")]

    def normal_frames() -> list[bytes]:
        payload = new_payload()
        for sender, receiver in [(client, server), (server, client)] * 50:
            sender.send(payload)
            assert receiver.recv(2048) == payload
        return [frame for tap in taps for frame in captured(tap, payload)]

    network.world.until(normal_frames, lambda seen: not seen, "round trips still pass a VXLAN device")


def test_no_compressed_batch_leaves_in_plaintext(stream: Stream) -> None:
    wire = stream.network.sockets.tap(["h1"], "eth0")
    stream.wait_until_compressed()
    packets = captured(wire, b"")
    assert packets
    assert [packet for packet in packets if CHUNK[:16] in packet] == []


def test_a_restored_batch_has_the_tcp_checksum_from_which_a_nic_continues(stream: Stream) -> None:
    """A container may forward the batch. The expected value is that of the kernel's own batches, at the client."""

    def list_checksum_seeds(tap: socket.socket) -> set[int]:
        """Subtract each batch's length from its checksum field."""
        batches = [frame for frame in captured(tap, CHUNK[:64]) if int.from_bytes(frame[16:18]) > WIREGUARD_MTU]
        return {ones_complement_sum(frame[50:52] + bytes(~byte & 0xFF for byte in frame[16:18])) for frame in batches}

    sent, received = (stream.network.sockets.tap(place, "ethwe") for place in (("h1", "client"), ("h2", "far")))
    stream.wait_until_compressed()
    [expected] = list_checksum_seeds(sent)
    assert list_checksum_seeds(received) == {expected}


def test_a_denial_stops_a_stream_at_once(stream: Stream) -> None:
    stream.network.running.set(policy("far", "far", ingress=[]))
    try:
        stream.assert_blocked()
    finally:
        allow_client(stream.network.running)


@pytest.mark.parametrize(("host", "hook"), [("h1", "output"), ("h2", "input")])
def test_the_hosts_firewall_stops_a_stream_at_once(stream: Stream, host: str, hook: str) -> None:
    world = stream.network.world
    world.inside(
        host, "nft", f"table inet test {{ chain c {{ type filter hook {hook} priority 0; udp dport 6784 drop; }}; }}"
    )
    try:
        stream.assert_blocked()
    finally:
        world.inside(host, "nft", "delete table inet test")


def test_a_stream_survives_a_changed_policy_that_allows_it(stream: Stream) -> None:
    wider = policy("far", "far", ingress=[from_app("near"), from_app("client")])
    stream.transfer_during(lambda: stream.network.running.set(wider))
    stream.wait_until_compressed()
    allow_client(stream.network.running)


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_a_stream_survives_the_crash_of_a_router(stream: Stream, host: str) -> None:
    lab = stream.network.world.lab
    stream.transfer_during(lambda: lab.kill(host))
    assert stream.count_compressed_batches() == 0
    lab.start(host)
    wait_for_wireguard(stream.network.running)
    stream.wait_until_compressed()


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_a_stream_survives_a_rollback_and_an_upgrade(stream: Stream, host: str, tmp_path: Path) -> None:
    def restart(source: Path) -> None:
        lab.kill(host, signal.SIGTERM)
        with chdir(source):  # `python -m` imports from the working directory first
            lab.start(host)

    lab, checkout = stream.network.world.lab, Path.cwd()
    stream.transfer_during(partial(restart, weave_release(LAST_RELEASE, tmp_path)))
    wait_for_wireguard(stream.network.running)
    stream.transfer_during(partial(time.sleep, SILENCE_S))  # the cache of 4.0.0 admits the flow
    assert stream.count_compressed_batches() == 0
    stream.transfer_during(partial(restart, checkout))
    stream.wait_until_compressed()


def test_a_stream_follows_its_ip_to_another_host_and_back(stream: Stream) -> None:
    network = stream.network
    netns = namespace(network.world.lab.name, "h2", "far")
    addresses = f"{network.addresses['far'][4]}/12", f"{network.addresses['far'][6]}/64"
    for old, new in (("h2", "h1"), ("h1", "h2")):
        network.world.weave(old, "detach", netns)
        network.world.weave(new, "attach", "--label=app=far", *addresses, netns)
        transfer(stream.client, stream.server)
    stream.wait_until_compressed()

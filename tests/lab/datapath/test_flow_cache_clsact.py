"""Without tcx, the flow cache uses clsact filters. They end with the router, and leave other programs' filters alone.

h1: client, near, policy controller          h2: far
"""

import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from bench.datapath.without_decap_flag import without_tcx
from tests.lab.cached_flows import BURST, Sockets, new_payload
from tests.lab.datapath.test_flow_cache import VXLAN, Network, addresses, allow_client
from tests.lab.policy import Controllers, controllers, policy
from tests.lab.world import LAB
from weave.features.flows.cache.controller import reason_unsupported
from weave.lab import kernel
from weave.lab.names import namespace

__all__ = ["addresses"]
pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.skipif(bool(reason_unsupported()), reason=reason_unsupported())]
FOREIGN_FILTER = "u32 match ip dst 192.0.2.1/32 flowid 1:1"
EXPIRY_S = 1.0


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with without_tcx(), controllers("clsact", 2, tmp_path_factory.mktemp("policies")) as made:
        yield made


@pytest.fixture
def network(running: Controllers, addresses: dict[str, dict[int, str]]) -> Iterator[Network]:
    with ExitStack() as stack:
        made = Network(running, Sockets(running.world, stack), addresses)
        made.warm_up()
        yield made


def tc(network: Network, host: str, command: str) -> str:
    return kernel.run("tc", "-n", namespace(network.world.lab.name, host), *command.split())


def filters(network: Network, host: str, device: str) -> str:
    return "".join(tc(network, host, f"filter show dev {device} {hook}") for hook in ("ingress", "egress"))


def deny_all(network: Network) -> None:
    network.running.set(*(policy(name, name, ingress=[]) for name in ("near", "far")))


def test_a_policy_change_applies_immediately_while_the_routers_are_paused(network: Network) -> None:
    flows = network.all_cached_udp([("near", 4), ("far", 4)])
    with network.suspended("h1"), network.suspended("h2"):
        deny_all(network)
        for flow in flows:
            flow.send(new_payload())
        allow_client(network.running)
    assert [flow.arrivals() for flow in flows] == [[], []]


def test_the_filters_are_written_again_after_another_program_has_deleted_the_qdisc(network: Network) -> None:
    flow = network.cached_udp("near")
    tc(network, "h1", f"qdisc delete dev {network.port_of('client')} clsact")
    network.cached_tcp("near", 4)
    flow.wait_until_cached()


def test_no_frame_bypasses_the_filter_of_another_program_and_the_filter_stays(network: Network) -> None:
    flow, port = network.cached_udp("near"), network.port_of("near")
    with network.suspended("h1"):
        tc(network, "h1", f"filter add dev {port} egress {FOREIGN_FILTER}")
        assert flow.deliver() == [BURST]
    left = network.world.until(
        lambda: filters(network, "h1", port), lambda shown: "weave" not in shown, "weave keeps its filters"
    )
    assert "u32" in left
    assert flow.deliver() == [BURST]
    tc(network, "h1", f"qdisc delete dev {port} clsact")


def test_the_qdiscs_of_the_bandwidth_plugin_stay_untouched_on_a_busy_port(network: Network) -> None:
    port = network.port_of("near")
    with network.suspended("h1"):
        network.world.inside("h1", "sh", "-c", f"tc qdisc delete dev {port} clsact; tc qdisc add dev {port} ingress")
        tc(network, "h1", f"filter add dev {port} parent ffff: {FOREIGN_FILTER}")
    before = tc(network, "h1", f"qdisc show dev {port}"), filters(network, "h1", port)
    near = network.udp_flow("near")
    far = network.cached_udp("far")
    network.world.until(lambda: near.deliver() + far.deliver(), lambda seen: seen == [BURST, 0, 0], "not cached")
    assert (tc(network, "h1", f"qdisc show dev {port}"), filters(network, "h1", port)) == before
    tc(network, "h1", f"qdisc delete dev {port} ingress")


def test_the_filters_of_a_killed_router_do_nothing_and_the_next_router_removes_them(network: Network) -> None:
    flows, lab = network.all_cached_udp([("near", 4), ("far", 4)]), network.world.lab
    for host in ("h1", "h2"):
        lab.kill(host)
    time.sleep(EXPIRY_S)
    for _ in range(2):  # the first frames could have renewed a verdict
        assert [flow.deliver() for flow in flows] == [[BURST], [BURST, BURST]]
    assert all("weave" in filters(network, "h1", device) for device in ("eth0", VXLAN, network.port_of("client")))
    for host in ("h1", "h2"):
        lab.start(host)
        assert "clsact" not in tc(network, host, "qdisc show")


def test_a_stop_and_a_forced_reset_leave_only_the_filters_of_other_programs(network: Network) -> None:
    lab = network.world.lab
    lab.kill("h1")
    tc(network, "h1", f"filter add dev eth0 ingress {FOREIGN_FILTER}")
    assert "weave" in filters(network, "h1", "eth0")
    network.world.weave("h1", "reset", "--force", f"--state-dir={lab.state_dir('h1')}")
    assert "u32" in filters(network, "h1", "eth0")
    assert "weave" not in filters(network, "h1", "eth0")
    assert "weave" in filters(network, "h2", "eth0")
    network.world.weave("h2", "stop")
    assert "clsact" not in tc(network, "h2", "qdisc show")

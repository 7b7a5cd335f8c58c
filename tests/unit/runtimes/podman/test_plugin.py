"""netavark's requests on a host without a kernel: subnets, gateways, names, and networks of earlier releases."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import RANGE, FakeHost, fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.podman.fake_podman import add_process
from weave.api.address_request import DynamicIpRequest
from weave.api.diagnosis.severity import BROKEN
from weave.cni.request import RawCniRequest
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import NETWORKS, NetworkEntry
from weave.controllers.networks.subnets import choose_subnet
from weave.errors import EnvironmentFailure, LocalError
from weave.mesh.gossip.entries import ChannelChange
from weave.model.containers.runtime_containers import Health
from weave.model.names import PeerName
from weave.runtimes.podman.controller import NEW_NETWORK_S, PodmanController
from weave.runtimes.podman.health import HealthLogReader
from weave.runtimes.podman.labels import PodmanLabelController
from weave.runtimes.podman.plugin import NetavarkPlugin

COMPOSE = {"io.podman.compose.project": "shop"}
COMMON = {"subnet": "common"}
OWN = str(choose_subnet("shop", RANGE, [], []))
LEGACY = {"name": "shop", "options": {"names": "network"}, "ipam_options": {"driver": "none"}, "subnets": []}
"""A Compose network as earlier releases made Podman store it."""


@dataclass(frozen=True)
class PodmanHost:
    home: FakeHost
    networks: NetworkController
    controller: PodmanController
    plugin: NetavarkPlugin
    directory: Path

    async def call(self, verb: str, body: object, container: str = "c1") -> Any:
        variables = {"CNI_CONTAINERID": container, "CNI_IFNAME": "eth0", "CNI_NETNS": "/", "CNI_PATH": "/"}
        output = await self.plugin.handle_request(
            RawCniRequest({"CNI_COMMAND": verb, **variables}, json.dumps(body).encode())
        )
        await self.controller.reconciler.reconcile_now()
        return json.loads(output or "null")

    async def create(self, **settings: object) -> Any:
        return await self.call("CREATE", {"name": "shop", **settings})

    async def set_up(self, network: object, container: str = "c1", name: str = "web_1", **options: object) -> Any:
        request = {"container_id": container, "container_name": name, "network": network}
        return await self.call("ADD", {**request, "network_options": {"aliases": ["web"], **options}}, container)


@asynccontextmanager
async def podman_host(
    directory: Path, upstream: str = "192.0.2.53", absent_peers: tuple[PeerName, ...] = ()
) -> AsyncIterator[PodmanHost]:
    async with fake_host(absent_peers=absent_peers) as home:
        networks = build_networks(home)
        networks.dns_interceptor.add_interface = AsyncMock(return_value=True)  # needs a kernel
        controller = PodmanController(networks, home.containers, home.exposure, home.runtime_inventory, directory)
        plugin = NetavarkPlugin(
            networks=networks,
            controller=controller,
            labels=PodmanLabelController(home.containers),
            containers=home.containers,
            address_manager=home.address_manager,
            exposure=home.exposure,
            ports=AsyncMock(),
            readiness=Mock(),
            dns_domain="weave.local.",
            upstream_servers=lambda: [upstream],
        )
        yield PodmanHost(home, networks, controller, plugin, directory)


def address_of(status: Any) -> str:
    return str(status["interfaces"]["eth0"]["subnets"][0]["ipnet"])


@pytest.mark.parametrize(
    ("settings", "subnets"),
    [
        ({}, [OWN]),
        ({"name": "weave"}, []),
        ({"labels": COMPOSE}, [OWN]),
        ({"internal": True}, [OWN]),
        ({"options": {"subnet": "own"}}, [OWN]),
        ({"labels": COMPOSE, "options": {"subnet": "common"}}, []),
        ({"subnets": [{"subnet": "10.32.0.64/28"}]}, ["10.32.0.64/28"]),
    ],
)
async def test_a_network_gets_the_same_subnet_as_with_docker(
    settings: dict[str, object], subnets: list[str], tmp_path: Path
) -> None:
    async with podman_host(tmp_path) as host:
        assert [entry["subnet"] for entry in (await host.create(**settings))["subnets"]] == subnets
        assert [report["Subnets"] for report in host.networks.network_reports()] == [subnets]


async def test_a_network_is_shared_if_another_host_shares_its_name(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        remote = NETWORKS.encode(NetworkEntry("shop", ()))
        host.networks.registry.apply_network_gossip([ChannelChange(PeerName("02:00:00:00:00:02"), b"id", remote)])
        assert (await host.create())["subnets"] == []


async def test_a_network_joins_the_docker_network_of_its_name_unless_it_is_host_scoped(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        remote = NETWORKS.encode(NetworkEntry("shop", (ip_network("10.32.0.64/28"),)))
        host.networks.registry.apply_network_gossip([ChannelChange(PeerName("02:00:00:00:00:02"), b"id", remote)])
        assert (await host.create())["subnets"] == [{"subnet": "10.32.0.64/28"}]
        assert (await host.create(options={"scope": "host"}))["subnets"] != [{"subnet": "10.32.0.64/28"}]


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [
        ({"subnets": [{"subnet": "172.28.0.0/16"}]}, "not part of weave's range"),
        ({"ipv6_enabled": True}, "no IPv6 range"),
        ({"options": {"scope": "x"}}, "should be global or host"),
    ],
)
async def test_an_invalid_network_is_refused(settings: dict[str, object], complaint: str, tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        with pytest.raises(LocalError, match=complaint):
            await host.create(**settings)


@pytest.mark.parametrize(
    ("subnet", "complaint"),
    [
        ("10.32.0.64/28", "overlaps the subnet 10.32.0.64/28 of the network shop"),
        ("10.32.0.64/29", "overlaps the subnet 10.32.0.64/28"),
        ("10.32.0.64/26", "overlaps the subnet 10.32.0.64/28"),
        ("10.32.0.128/28", "contains 10.32.0.130"),
    ],
)
async def test_a_subnet_in_use_is_refused(subnet: str, complaint: str, tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        await host.create(subnets=[{"subnet": "10.32.0.64/28"}])
        await host.set_up(await host.create(name="mesh", options=COMMON), static_ips=["10.32.0.130"])
        with pytest.raises(LocalError, match=complaint):
            await host.create(name="blog", subnets=[{"subnet": subnet}])
        assert [report["Name"] for report in host.networks.network_reports()] == ["mesh", "shop"]


async def test_the_subnet_of_a_removed_network_is_free_at_once(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        await host.create(subnets=[{"subnet": "10.32.0.64/28"}])
        (tmp_path / "shop.json").touch()
        await host.controller.reconciler.reconcile_now()
        (tmp_path / "shop.json").unlink()
        await host.create(name="blog", subnets=[{"subnet": "10.32.0.64/28"}])
        assert [report["Name"] for report in host.networks.network_reports()] == ["blog"]


async def test_a_timeout_names_the_unreachable_owner_of_the_subnet(tmp_path: Path, autojump_clock: MockClock) -> None:
    owner = PeerName("02:00:00:00:00:02")
    async with podman_host(tmp_path, absent_peers=(owner,)) as host:
        network = await host.create(subnets=[{"subnet": "10.32.0.192/28"}])
        with pytest.raises(EnvironmentFailure, match=f"an IP in 10.32.0.192/28.*rmpeer {owner}"), trio.fail_after(28):
            await host.set_up(network)
        assert host.networks.allocation_timeouts.findings()


async def test_conflicts_that_arise_in_a_partition_are_reported(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        subnets = (ip_network("10.32.0.64/28"),)
        await host.set_up(await host.create(name="mesh", options=COMMON), static_ips=["10.32.0.70"])
        assert not host.networks.subnet_allocator.subnet_overlap_findings()
        await host.controller.register_network("shop", NetworkEntry("shop", subnets))
        assert "10.32.0.70/24 is cut off" in host.networks.subnet_allocator.subnet_overlap_findings()[0].text
        assert_replayed("network-covers-address", BROKEN, host.networks.subnet_allocator.subnet_overlap_findings())
        remote = NETWORKS.encode(NetworkEntry("blog", subnets))
        host.networks.registry.apply_network_gossip([ChannelChange(PeerName("02:00:00:00:00:02"), b"id", remote)])
        assert_replayed("network-subnets-overlap", BROKEN, host.networks.subnet_allocator.subnet_overlap_findings())
        assert (
            "shop is not isolated from the network blog"
            in host.networks.subnet_allocator.subnet_overlap_findings()[0].text
        )


async def test_a_network_is_gossiped_until_podman_removes_its_file(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with podman_host(tmp_path) as host:
        await host.create()
        (tmp_path / "shop.json").touch()
        await trio.sleep(2 * NEW_NETWORK_S)
        await host.controller.reconciler.reconcile_now()
        assert host.networks.network_reports()
        (tmp_path / "shop.json").unlink()
        await host.controller.reconciler.reconcile_now()
        assert not host.networks.network_reports()


async def test_the_gateway_exposes_nothing_and_goes_with_the_last_container(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        before = set(host.home.kernel.bridge)
        await host.set_up(await host.create(labels=COMPOSE))
        assert (host.home.kernel.masqueraded, host.home.exposure.exposed_subnets) == ({ip_network(OWN)}, set())
        assert await host.home.exposure.unexpose([]) == []
        await host.call("DEL", {})
        assert (host.home.kernel.masqueraded, host.home.kernel.bridge) == (set(), before)


async def test_the_gateway_of_an_egress_ip_keeps_the_masquerading(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        await host.set_up(await host.create(labels=COMPOSE))
        await host.home.exposure.ensure_gateway_address(ip_network(OWN), masquerade=False)
        assert host.home.kernel.masqueraded == {ip_network(OWN)}


async def test_a_failed_setup_leaves_no_gateway_and_no_address(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        network = await host.create(labels=COMPOSE)
        before = await host.home.state()
        with pytest.raises(LocalError, match="outside the network shop"):
            await host.set_up(network, static_ips=["10.45.0.9"])
        await host.controller.reconciler.reconcile_now()
        assert await host.home.state() == before


async def test_a_name_gets_its_previous_address_unless_that_is_in_use(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        network = await host.create(options=COMMON)
        assert address_of(await host.set_up(network, static_ips=["10.32.0.77"])) == "10.32.0.77/24"
        await host.call("DEL", {})
        assert address_of(await host.set_up(network, "c2")) == "10.32.0.77/24"
        assert address_of(await host.set_up(network, "c3")) != "10.32.0.77/24"


@pytest.mark.parametrize(("upstream", "servers"), [("192.0.2.53", []), ("127.0.0.1", ["10.32.0.1"])])
async def test_weave_dns_is_the_name_server_only_if_the_hosts_is_unusable(
    upstream: str, servers: list[str], tmp_path: Path
) -> None:
    async with podman_host(tmp_path, upstream) as host:
        assert (await host.set_up(await host.create(options=COMMON)))["dns_server_ips"] == servers


async def test_disable_dns_registers_no_name(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        status = await host.set_up(await host.create(dns_enabled=False))
        assert (status["dns_search_domains"], host.home.record_store.entries()) == ([], [])


async def test_a_legacy_network_keeps_its_subnet_names_and_name_server(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        status = await host.set_up(LEGACY)
        assert address_of(status) == "10.32.0.2/24"
        assert status["dns_server_ips"] == ["10.32.0.1"]
        assert status["dns_search_domains"] == ["shop.weave.local", "weave.local"]
        assert host.home.record_store.addresses("web.shop.weave.local") == [ip_address("10.32.0.2")]


async def test_hide_closes_a_gateway_that_an_earlier_release_exposed_and_keeps_its_masquerading(tmp_path: Path) -> None:
    async with podman_host(tmp_path) as host:
        await host.home.exposure.expose([DynamicIpRequest(RANGE)], None, masquerade=True)
        await host.set_up({**LEGACY, "options": {"no_default_route": "true"}})  # adds no gateway itself
        assert await host.home.exposure.unexpose([])
        assert (host.home.kernel.masqueraded, host.home.exposure.exposed_subnets) == ({RANGE}, set())


def test_health_is_read_from_the_directory_that_conmon_names(tmp_path: Path) -> None:
    for pid, (container, status) in enumerate({"a": "healthy", "b": "unhealthy"}.items(), 1):
        root = add_process(tmp_path, pid, "/usr/bin/conmon", "-c", container, "-p", f"/run/{container}/u/pidfile")
        (root / f"run/{container}").mkdir(parents=True)
        (root / f"run/{container}/healthcheck.log").write_text(json.dumps({"Status": status}))
    assert HealthLogReader(tmp_path).read_health({"a", "b", "c"}) == {"a": Health.HEALTHY, "b": Health.UNHEALTHY}

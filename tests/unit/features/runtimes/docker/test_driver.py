"""Docker's calls, answered by a host without a kernel: addresses are held, taken over by containers, and freed."""

import json
from collections.abc import Mapping, Sequence
from ipaddress import ip_interface, ip_network
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import ME, RANGE, FakeHost, fake_host
from tests.unit.controllers.networks.host import build_networks
from weave.controllers.networks.controller import NetworkController
from weave.errors import EnvironmentFailure
from weave.features.runtimes.docker.connectivity.controller import ConnectivityController
from weave.features.runtimes.docker.connectivity.ipv6 import Ipv6Controller
from weave.features.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.features.runtimes.docker.daemon import DockerDaemon
from weave.features.runtimes.docker.driver.creation import NetworkProvisioner
from weave.features.runtimes.docker.driver.ipam import UNUSED_S, DockerIpamDriver
from weave.features.runtimes.docker.driver.network import DockerDriver
from weave.features.runtimes.docker.driver.policy_labels import PolicyLabelRecord
from weave.features.runtimes.docker.driver.protocol import build_plugin_app
from weave.features.runtimes.docker.driver.sandboxes import NAMESPACE_INTERVAL_S
from weave.features.runtimes.docker.engine import JoiningContainer
from weave.features.runtimes.docker.hairpin import HairpinRule
from weave.features.runtimes.docker.names import DockerDnsController
from weave.hooks import AsyncHook
from weave.model.addresses import IPNetwork
from weave.system.concurrency import poll_until

ENDPOINT = "e" * 64
POOL = str(RANGE)


class FakeEngine:
    """Docker while it starts the container `web`."""

    daemon_pid = 0

    def __init__(self, *, is_internal: bool = False) -> None:
        self.address = ""
        self.is_internal = is_internal
        self.containers: list[dict[str, object]] = []
        self.networks: dict[str, dict[str, object]] = {}
        self.created: list[object] = []
        self.info: dict[str, object] = {}
        self.locked: set[str] = set()
        self.is_silent = False

    async def find_container_by_endpoint(self, _network: str, _endpoint: str) -> JoiningContainer:
        if self.is_silent:
            await trio.sleep_forever()
        labels = {"app": "shop", "com.docker.compose.service": "web", "odd": "a b"}
        return JoiningContainer(
            "c0ffee",
            "web",
            labels,
            "02:00:00:00:00:99",
            (self.address,),
            is_running=False,
            is_network_internal=self.is_internal,
        )

    async def inspect(self, *_segments: str, **_options: object) -> dict[str, object]:
        return {"Id": "c0ffee", "Name": "/web", "State": {"Pid": 0}, "NetworkSettings": {}}

    async def call(
        self, method: str, *segments: str, query: object = None, body: object = None, deadline_s: float = 5.0
    ) -> object:
        """Answer as Docker does; a container that it starts is locked."""
        if self.is_silent:
            await trio.sleep(deadline_s)
            raise EnvironmentFailure("no answer")
        with trio.move_on_after(deadline_s) as timeout:
            await poll_until(lambda: segments[0] != "containers" or segments[1] not in self.locked, 0.01)
        if timeout.cancelled_caught:
            raise EnvironmentFailure("no answer")
        if segments[0] == "containers":
            return self.containers if segments[1] == "json" else {}
        if segments == ("info",):
            return self.info
        if segments == ("networks", "create"):
            self.created.append(body)
        elif segments[0] == "networks":
            return list(self.networks.values()) if len(segments) == 1 else self.networks[segments[1]]
        return {}


async def call(driver: DockerDriver, method: str, **request: object) -> Mapping[str, object]:
    """Call the plugin as Docker does; return what it answered."""
    body, response = json.dumps(request).encode(), bytearray()

    async def receive() -> dict[str, object]:
        return {"type": "http.request", "body": body}

    async def send(message: Mapping[str, object]) -> None:
        response.extend(message.get("body", b""))  # type: ignore[arg-type]

    await build_plugin_app(driver.handlers_by_plugin_method)({"type": "http", "path": f"/{method}"}, receive, send)  # type: ignore[arg-type]
    answer = json.loads(response)
    assert isinstance(answer, dict)
    return answer


def made(
    home: FakeHost,
    engine: object,
    *,
    is_gateway: bool = False,
    ranges: Sequence[IPNetwork] = (RANGE,),
    networks: NetworkController | None = None,
) -> DockerDriver:
    """Return the driver of a host."""
    daemon = DockerDaemon(engine)  # type: ignore[arg-type]
    networks = networks or build_networks(home, ranges)
    addresses = DockerIpamDriver(
        address_manager=home.address_manager, networks=networks, daemon=daemon, containers=home.containers
    )
    return DockerDriver(
        local_peer=ME,
        daemon=daemon,
        address_manager=home.address_manager,
        containers=home.containers,
        datapath=home.kernel,  # type: ignore[arg-type]
        names=names_of(home, engine, networks),
        networks=networks,
        addresses=addresses,
        provisioner=NetworkProvisioner(daemon, networks),
        hairpin=HairpinRule(is_enabled=False),
        connectivity=connectivity_of(home, daemon, networks),
        policy_labels=PolicyLabelRecord(home.store),
        gateways=lambda: [home.address_manager.bridge_ip] if is_gateway and home.address_manager.bridge_ip else [],
    )


def connectivity_of(home: FakeHost, daemon: DockerDaemon, networks: NetworkController) -> ConnectivityController:
    """Return the controller of a host's network options."""
    shared = {
        "records": ConnectivityRecords(home.store),
        "attachments": home.containers.attachments,
        "isolation": networks.isolation,
    }
    ipv6 = Ipv6Controller(
        Path("/nonexistent/weave.sock"), "weave", exposure=home.exposure, load_dnat=AsyncHook(), **shared
    )
    return ConnectivityController(
        "weave", daemon=daemon, ipv6=ipv6, inventory=home.runtime_inventory, foreign_interfaces=tuple, **shared
    )


def names_of(home: FakeHost, engine: object, networks: NetworkController | None = None) -> DockerDnsController:
    """Return what answers names on a host."""
    dns_views = (networks or build_networks(home)).dns_interceptor
    return DockerDnsController(engine, home.containers, home.name_registrar, dns_views)  # type: ignore[arg-type]


async def join(
    driver: DockerDriver, endpoint: str = ENDPOINT, pool: str = POOL, **requested: object
) -> tuple[str, object]:
    """Start a container as Docker does; return its address, and the answer to `Join`."""
    address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=pool, **requested))["Address"])
    await call(driver, "NetworkDriver.CreateEndpoint", EndpointID=endpoint, Interface={"Address": address})
    joined = await call(driver, "NetworkDriver.Join", NetworkID="n", EndpointID=endpoint, SandboxKey=f"/{endpoint[:9]}")
    return address, joined


async def test_a_container_takes_its_address_over_and_frees_it_when_it_leaves(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine)
        await nursery.start(driver.run)
        engine.address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"])
        joined = await call(driver, "NetworkDriver.Join", NetworkID="n", EndpointID=ENDPOINT, SandboxKey="/s")
        assert joined["InterfaceName"] == {"SrcName": "wveeeeeeeeeeee", "DstPrefix": "ethwe"}
        [attachment] = home.containers.attachments()
        assert (attachment.container, attachment.interface) == ("c0ffee", "ethwe0")
        assert attachment.labels == {"app": "shop", "com.docker.compose.service": "web"}
        assert home.service.owned()["c0ffee/ethwe0"] == list(attachment.addresses)
        await call(driver, "NetworkDriver.Leave", EndpointID=ENDPOINT)
        await call(driver, "IpamDriver.ReleaseAddress", PoolID=POOL, Address=engine.address.partition("/")[0])
        assert home.containers.attachments() == []
        assert set(home.service.owned()) == {"weave:expose"}
        nursery.cancel_scope.cancel()


async def test_a_name_resolves_only_once_docker_has_brought_the_interface_up(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        home.kernel.are_links_up = False
        driver = made(home, FakeEngine())
        await nursery.start(driver.run)
        address, _ = await join(driver)
        await trio.sleep(0.2)
        assert home.name_registrar.resolve("web") == []
        home.kernel.are_links_up = True
        await trio.sleep(2 * NAMESPACE_INTERVAL_S)
        assert home.name_registrar.resolve("web") == [ip_interface(address).ip]
        nursery.cancel_scope.cancel()


async def test_an_address_that_no_container_takes_is_freed(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        driver = made(home, FakeEngine())
        await nursery.start(driver.run)
        await call(driver, "IpamDriver.RequestAddress", PoolID=POOL, Address="10.32.0.9")
        await trio.sleep(UNUSED_S / 2)
        assert len(home.service.owned()) == 2
        await trio.sleep(2 * UNUSED_S)
        assert set(home.service.owned()) == {"weave:expose"}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("method", "request_", "reason"),
    [
        ("IpamDriver.RequestPool", {"Pool": "192.168.9.0/24"}, "is not part of weave's range"),
        ("IpamDriver.RequestPool", {"V6": True}, "no IPv6 range"),
        ("IpamDriver.RequestPool", {"Pool": POOL, "SubPool": "10.33.0.0/24"}, "is not part of the subnet"),
        (
            "NetworkDriver.CreateNetwork",
            {"NetworkID": "n", "IPv4Data": [{"AddressSpace": "x", "Pool": "10.99.0.0/24"}]},
            "10.99.0.0/24 is not part of weave's range",
        ),
        (
            "NetworkDriver.CreateNetwork",
            {"NetworkID": "n", "IPv6Data": [{"AddressSpace": "x", "Pool": "fd00::/64"}]},
            "omit --ipv6",
        ),
        (
            "NetworkDriver.CreateNetwork",
            {"NetworkID": "n", "Options": {"com.docker.network.generic": {"subnet": "x"}}},
            "should be common or own",
        ),
        (
            "NetworkDriver.CreateNetwork",
            {"NetworkID": "n", "Options": {"com.docker.network.generic": {"scope": "x"}}},
            "should be global or host",
        ),
        (
            "NetworkDriver.CreateNetwork",
            {
                "NetworkID": "n",
                "IPv4Data": [{"AddressSpace": "weave", "Pool": POOL}],
                "Options": {"com.docker.network.generic": {"scope": "host"}},
            },
            "cannot share its subnet",
        ),
        ("NetworkDriver.CreateEndpoint", {"Options": {"com.docker.network.endpoint.ifname": "a/b"}}, "not a valid"),
        ("NetworkDriver.CreateNetwork", {}, "has no NetworkID"),
        ("NetworkDriver.CreateEndpoint", {"Interface": {"Address": "172.19.0.2/16"}}, "--ipam-driver weave"),
    ],
)
async def test_a_refusal_is_a_sentence(
    method: str, request_: dict[str, object], reason: str, autojump_clock: MockClock
) -> None:
    async with fake_host() as home:
        response = await call(made(home, FakeEngine()), method, **request_)
        assert reason in str(response["Err"])


async def test_a_method_that_the_driver_lacks_is_not_found(autojump_clock: MockClock) -> None:
    async with fake_host() as home:
        plugin = build_plugin_app(made(home, FakeEngine()).handlers_by_plugin_method)
        statuses = []

        async def receive() -> dict[str, object]:
            return {"type": "http.request", "body": b"{}"}

        async def send(message: Mapping[str, object]) -> None:
            statuses.extend([message["status"]] if "status" in message else [])

        for method in ("NetworkDriver.DeleteNetwork", "NetworkDriver.FromTheFuture"):
            await plugin({"type": "http", "path": f"/{method}"}, receive, send)  # type: ignore[arg-type]
        assert statuses == [200, 404]


@pytest.mark.parametrize(
    ("is_gateway", "is_internal", "ports", "expected"),
    [(True, False, [], True), (False, False, [], False), (True, True, [], False), (True, False, [{"Port": 80}], False)],
)
async def test_the_bridge_is_the_gateway_where_it_provides_egress(
    is_gateway: bool, is_internal: bool, ports: list[object], expected: bool, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        bridge = await home.address_manager.ensure_bridge_ip()
        engine = FakeEngine(is_internal=is_internal)
        driver = made(home, engine, is_gateway=is_gateway)
        await nursery.start(driver.run)
        engine.address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"])
        joined = await call(
            driver,
            "NetworkDriver.Join",
            NetworkID="n",
            EndpointID=ENDPOINT,
            SandboxKey="/s",
            Options={"com.docker.network.portmap": ports},
        )
        gateway = {"Gateway": str(bridge.ip), "DisableGatewayService": True}
        assert {key: joined[key] for key in gateway if key in joined} == (gateway if expected else {})
        nursery.cancel_scope.cancel()


async def test_a_network_may_have_ipv6_addresses_alone(autojump_clock: MockClock) -> None:
    async with fake_host() as home:
        engine = FakeEngine()
        engine.networks["n"] = {"Id": "n", "Name": "mesh"}
        driver = made(home, engine, ranges=[ip_network("fd00:32::/64")])
        response = await call(
            driver,
            "NetworkDriver.CreateEndpoint",
            NetworkID="n",
            EndpointID=ENDPOINT,
            Interface={"Address": "", "AddressIPv6": "fd00:32::5/64", "MacAddress": ""},
        )
        assert "Err" not in response


async def test_docker_gets_no_gateway_for_an_address_without_a_subnet_route(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        await home.address_manager.ensure_bridge_ip()
        engine = FakeEngine()
        driver = made(home, engine, is_gateway=True)
        await nursery.start(driver.run)
        address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"])
        engine.address = f"{address.partition('/')[0]}/32"
        joined = await call(driver, "NetworkDriver.Join", NetworkID="n", EndpointID=ENDPOINT, SandboxKey="/s")
        assert "InterfaceName" in joined
        assert "Gateway" not in joined
        nursery.cancel_scope.cancel()

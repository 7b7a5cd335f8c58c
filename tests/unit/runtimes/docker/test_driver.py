"""Docker's calls, answered by a host without a kernel: addresses are held, taken over by containers, and freed."""

from collections.abc import Mapping
from ipaddress import ip_interface, ip_network

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import fake_host
from tests.unit.runtimes.docker.driver_host import ENDPOINT, POOL, FakeEngine, call, join, made
from weave.runtimes.docker.driver.ipam import UNUSED_S
from weave.runtimes.docker.driver.protocol import build_plugin_app
from weave.runtimes.docker.driver.sandboxes import NAMESPACE_INTERVAL_S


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
        *(
            (
                "NetworkDriver.CreateNetwork",
                {
                    "NetworkID": "n",
                    "IPv4Data": [{"AddressSpace": "weave", "Pool": POOL}],
                    "Options": {"com.docker.network.generic": {f"com.docker.network.bridge.{key}": value}},
                },
                "cannot enforce the option",
            )
            for key, value in (("inhibit_ipv4", "true"), ("gateway_mode_ipv4", "routed"))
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

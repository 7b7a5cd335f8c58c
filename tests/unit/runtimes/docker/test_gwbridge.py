"""weave creates `docker_gwbridge` only if Docker's own would have the wrong MTU or too few IPs."""

from ipaddress import ip_network
from typing import Any

import pytest
import trio

from tests.unit.codes.assertions import assert_replayed
from tests.unit.runtimes.docker.driver_host import FakeEngine
from weave.api.diagnosis.severity import WARNING
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.daemon import DefaultAddressPool, DockerDaemon, parse_network_info
from weave.runtimes.docker.connectivity import gwbridge
from weave.runtimes.docker.connectivity.gwbridge_spec import MTU, choose_subnet, gwbridge_findings
from weave.runtimes.docker.connectivity.options import HOST_BINDING, ICC, MASQUERADE

SMALL_POOL = [{"Base": "172.30.0.0/16", "Size": 28}]


def bridge(name: str, subnet: str, mtu: str = "1500") -> dict[str, Any]:
    return {"Id": name, "Name": name, "Options": {MTU: mtu}, "IPAM": {"Config": [{"Subnet": subnet}]}}


@pytest.mark.parametrize(
    ("pools", "taken", "expected"),
    [
        ({"172.16.0.0/12": 16, "192.168.0.0/16": 24}, [], None),
        ({"172.16.0.0/12": 20}, [], None),
        ({"172.16.0.0/12": 24, "fd00::/48": 64}, ["172.16.0.0/24", "172.16.20.1/32", "fd00::/64"], "172.16.32.0/20"),
        ({"10.0.0.0/8": 24}, ["10.0.0.0/11", "10.1.0.0/16", "10.32.0.0/12"], "10.48.0.0/20"),
        ({"10.0.0.0/8": 16, "172.30.0.0/16": 24}, ["10.0.0.0/8"], "172.30.0.0/20"),
        ({"172.30.0.0/24": 29}, ["172.30.0.0/29"], "172.30.0.64/26"),
        ({"172.30.0.0/24": 29}, [f"172.30.0.{first}/29" for first in (0, 64, 128, 192)], "172.30.0.32/27"),
        ({"172.30.0.0/22": 24}, [], None),
        ({"172.30.0.0/16": 24}, ["128.0.0.0/1"], None),
    ],
)
def test_the_subnet_is_a_free_part_of_a_small_pool(
    pools: dict[str, int], taken: list[str], expected: str | None
) -> None:
    configured = [DefaultAddressPool(ip_network(base), size) for base, size in pools.items()]
    assert choose_subnet(configured, [*map(ip_network, taken)]) == (expected and ip_network(expected))


@pytest.fixture
def defaults(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Return the daemon's `default-network-opts`, on a host without `docker_gwbridge`."""
    options: dict[str, str] = {}
    monkeypatch.setattr(gwbridge, "read_bridge_defaults", lambda _: options)
    monkeypatch.setattr(gwbridge, "_has_interface", lambda _: False)
    return options


class BridgeEngine(FakeEngine):
    """Docker with `docker0`."""

    def __init__(self, pools: list[Any], mtu: str = "1500") -> None:
        super().__init__()
        self.info = {"DefaultAddressPools": pools}
        self.networks["bridge"] = bridge("bridge", "172.30.0.0/28", mtu)

    async def call(self, method: str, *segments: str, **options: Any) -> object:
        await trio.lowlevel.checkpoint()
        if method == "POST":
            self.networks["new"] = options["body"]
        return await super().call(method, *segments, **options)

    async def join_twice(self) -> list[Any]:
        creator = gwbridge.GwbridgeCreator(DockerDaemon(self), lambda: [ip_network("172.30.16.0/24")])
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(creator.ensure)
        return self.created


@pytest.mark.usefixtures("defaults")
@pytest.mark.parametrize(
    ("pools", "docker0_mtu", "expected"),
    [
        ([], "1500", []),
        ([], "9000", []),
        ([], "1400", [("1400", [])]),
        (SMALL_POOL, "1500", [("1500", [{"Subnet": "172.30.32.0/20"}])]),
    ],
)
async def test_it_is_created_once_and_only_if_needed(pools: list[Any], docker0_mtu: str, expected: object) -> None:
    created = await BridgeEngine(pools, docker0_mtu).join_twice()
    assert [(body["Options"][MTU], body["IPAM"]["Config"]) for body in created] == expected


async def test_it_takes_only_the_mtu_from_the_daemons_defaults(defaults: dict[str, str]) -> None:
    defaults |= {MTU: "1400", ICC: "true", MASQUERADE: "false", HOST_BINDING: "127.0.0.1"}
    [body] = await BridgeEngine([]).join_twice()
    assert defaults | body["Options"] == {
        "com.docker.network.bridge.name": "docker_gwbridge",
        MTU: "1400",
        ICC: "false",
        MASQUERADE: "true",
        HOST_BINDING: "0.0.0.0",
    }


@pytest.mark.usefixtures("defaults")
async def test_a_failure_leaves_it_to_docker(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def fail(_pid: int) -> None:
        raise EnvironmentFailure("cannot read the configuration of dockerd")

    monkeypatch.setattr(gwbridge, "read_bridge_defaults", fail)
    assert await BridgeEngine(SMALL_POOL).join_twice() == []
    assert "cannot create docker_gwbridge" in caplog.text


def list_findings(subnet: str, mtu: str, defaults: dict[str, str], used_ips: int) -> list[Any]:
    return [*gwbridge_findings([parse_network_info(bridge("docker_gwbridge", subnet, mtu))], defaults, used_ips)]


def test_an_existing_one_is_reported_if_its_mtu_is_too_large() -> None:
    assert_replayed("gwbridge-mtu-too-large", WARNING, list_findings("172.18.0.0/16", "1500", {MTU: "1400"}, 1))
    assert not list_findings("172.18.0.0/16", "1400", {MTU: "1400"}, 1)
    assert not list_findings("172.18.0.0/16", "9000", {}, 1)


def test_an_existing_one_is_reported_if_few_ips_are_free() -> None:
    assert_replayed("gwbridge-too-small", WARNING, list_findings("172.18.0.0/27", "1500", {}, 1))
    assert_replayed("gwbridge-too-small", WARNING, list_findings("172.18.0.0/24", "1500", {}, 240))
    assert not list_findings("172.18.0.0/24", "1500", {}, 100)

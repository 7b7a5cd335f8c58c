"""A fake Docker engine, and the driver's calls on a host without a kernel."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from tests.unit.controllers.host import ME, RANGE, FakeHost
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.cached import cache_of
from weave.controllers.networks.controller import NetworkController
from weave.errors import EnvironmentFailure
from weave.hooks import AsyncHook
from weave.model.addresses import IPNetwork
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import JoiningContainer, RequestTimeout
from weave.runtimes.docker.connectivity.controller import ConnectivityController
from weave.runtimes.docker.connectivity.ipv6 import Ipv6Controller
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.dns.names import DockerDnsController
from weave.runtimes.docker.driver.creation import NetworkProvisioner
from weave.runtimes.docker.driver.ipam import DockerIpamDriver
from weave.runtimes.docker.driver.network import DockerDriver
from weave.runtimes.docker.driver.policy_labels import PolicyLabelRecord
from weave.runtimes.docker.driver.protocol import build_plugin_app
from weave.runtimes.docker.hairpin import HairpinRule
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
        self.inspected: list[str] = []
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

    async def negotiate_api_version(self) -> str:
        await self.call("GET", "_ping")
        return "1.41"

    async def call(
        self, method: str, *segments: str, query: object = None, body: object = None, deadline_s: float = 5.0
    ) -> object:
        """Answer as Docker does; a container that it starts is locked."""
        if self.is_silent:
            await trio.sleep(deadline_s)
            raise RequestTimeout("no answer")
        if segments[0] == "containers" and segments[1] != "json":
            self.inspected.append(segments[1])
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
    daemon: DockerDaemon | None = None,
) -> DockerDriver:
    """Return the driver of a host."""
    daemon = daemon or DockerDaemon(engine)  # type: ignore[arg-type]
    cache = ContainerCache(daemon)
    networks = networks or build_networks(home, ranges)
    addresses = DockerIpamDriver(
        address_manager=home.address_manager, networks=networks, daemon=daemon, cache=cache, containers=home.containers
    )
    return DockerDriver(
        local_peer=ME,
        daemon=daemon,
        cache=cache,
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
        label_origins=LabelOriginRecord(engine, cache, home.store),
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
        "weave",
        daemon=daemon,
        cache=ContainerCache(daemon),
        ipv6=ipv6,
        inventory=home.runtime_inventory,
        foreign_interfaces=tuple,
        **shared,
    )


def names_of(home: FakeHost, engine: object, networks: NetworkController | None = None) -> DockerDnsController:
    """Return what answers names on a host."""
    dns_views = (networks or build_networks(home)).dns_interceptor
    return DockerDnsController(cache_of(engine), home.containers, home.name_registrar, dns_views)


async def join(
    driver: DockerDriver, endpoint: str = ENDPOINT, pool: str = POOL, **requested: object
) -> tuple[str, object]:
    """Start a container as Docker does; return its address, and the answer to `Join`."""
    address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=pool, **requested))["Address"])
    await call(driver, "NetworkDriver.CreateEndpoint", EndpointID=endpoint, Interface={"Address": address})
    joined = await call(driver, "NetworkDriver.Join", NetworkID="n", EndpointID=endpoint, SandboxKey=f"/{endpoint[:9]}")
    return address, joined

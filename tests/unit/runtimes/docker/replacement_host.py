"""A host whose Docker and whose nftables are fakes, for the tests of replacements. `old` has the name `web`."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.unit.controllers.host import FakeHost, fake_host, spec
from tests.unit.controllers.networks.host import build_networks
from weave.api.control import DetachSpec
from weave.api.replacements import Phase
from weave.api.report import FeatureRows
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.previous_addresses import ReservationKind
from weave.controllers.networks.registry import NetworkEntry
from weave.errors import EnvironmentFailure
from weave.model.addresses import parse_address, parse_network
from weave.net.model import Endpoint
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.replacement import hold, sockets
from weave.runtimes.docker.replacement.controller import REPLACEMENTS, ReplacementController
from weave.runtimes.docker.replacement.handover import Handover
from weave.runtimes.docker.replacement.state import Replacement, Request, Traffic
from weave.runtimes.docker.replacement.switch import Environment

PERMANENT_IP = parse_address("10.32.0.5")
TIMEOUT_S = 400
LABELS = {
    f"com.docker.compose.{key}": value
    for key, value in (("project", "shop"), ("service", "web"), ("container-number", "2"))
}


@dataclass
class Host:
    """Docker gives a container that it starts the previous IP of its name, as the driver does."""

    home: FakeHost
    networks: NetworkController
    names: dict[str, str] = field(default_factory=dict)
    states: dict[str, str] = field(default_factory=dict)
    primary_ips: dict[str, list[str]] = field(default_factory=dict)
    scripts: list[str] = field(default_factory=list)
    starts: list[str] = field(default_factory=list)
    ports: frozenset[int] = frozenset({80})
    """The ports on which any running container listens."""
    remote_endpoints: list[Endpoint] = field(default_factory=list)
    is_nft_broken: bool = False
    is_serving: bool = True
    holds: hold.HoldRegistry = field(init=False)

    def create(self, container: str, name: str) -> None:
        self.names[container], self.states[container], self.primary_ips[container] = name, "created", []

    async def start(self, container: str, name: str, *addresses: str) -> None:
        self.names[container], self.states[container] = name, "running"
        self.primary_ips[container] = [address.partition("/")[0] for address in addresses]
        for number, address in enumerate(addresses):
            request = spec(container, address, interface=f"ethwe{number}")
            await self.home.containers.attach(
                replace(request, netns=Path("/proc/self/ns/net"), fqdns=("web.weave.local",))
            )

    async def start_with_previous_ip(self, container: str) -> None:
        self.starts.append(container)
        previous = self.networks.previous_addresses.list_previous_ips(self.names[container])
        ip = previous[0] if previous else parse_address("10.32.0.6")
        await self.holds.release_ip(ip)
        await self.start(container, self.names[container], f"{ip}/24")
        for secondary in previous[1:]:
            await self.home.containers.attach(
                replace(spec(container, f"{secondary}/24", interface="ethwe0"), netns=Path("/proc/self/ns/net"))
            )

    async def stop(self, container: str) -> None:
        if self.states[container] == "running":
            self.states[container], self.primary_ips[container] = "exited", []
            await self.home.containers.detach(DetachSpec(container))

    def describe(self, container: str) -> dict[str, Any]:
        networks = {ip: {"EndpointID": ip, "IPAddress": ip} for ip in self.primary_ips[container]}
        name = f"/{self.names[container]}"
        return {
            "Id": container,
            "Name": name,
            "Names": [name],
            "Labels": LABELS,
            "NetworkSettings": {"Networks": networks},
        }

    async def inspect(self, _kind: str, id_or_name: str, *_segments: str, **_options: object) -> dict[str, Any]:
        await trio.sleep(0.01)
        if not self.is_serving:
            raise EnvironmentFailure("cannot reach Docker")
        for container, name in self.names.items():
            if id_or_name in (container, name):
                return self.describe(container) | {"State": {"Status": self.states[container], "Pid": "1"}}
        raise NoSuchObject(id_or_name)

    async def call(self, method: str, _kind: str, container: str = "", verb: str = "", **options: Any) -> object:
        if method == "GET":
            if not self.is_serving:
                raise EnvironmentFailure("cannot reach Docker")
            return [self.describe(listed) | {"State": self.states[listed]} for listed in self.names]
        await self.inspect("containers", container)
        if verb == "stop":
            await self.stop(container)
        elif verb == "start":
            await self.start_with_previous_ip(container)
        elif verb == "rename":
            self.names[container] = options["query"]["name"]
        else:
            del self.names[container], self.states[container]
        return None

    async def load_script(self, script: str, *_arguments: object) -> None:
        if self.is_nft_broken:
            raise EnvironmentFailure("nft has failed")
        self.scripts.append(script)

    def list_ips(self, container: str) -> list[set[str]]:
        return [{*map(str, row.addresses)} for row in self.home.containers.attachments() if row.container == container]

    def list_running(self) -> list[str]:
        return [container for container, state in self.states.items() if state == "running"]

    @asynccontextmanager
    async def router(self, *stored: Replacement) -> AsyncIterator[ReplacementController]:
        """Run a controller with the stored records during the block."""
        home, handover = self.home, Handover(self.home.containers, self.networks)
        await home.store.commit([REPLACEMENTS.put(replacement.key, replacement) for replacement in stored])
        daemon = DockerDaemon(self, lambda: self.is_serving)  # type: ignore[arg-type]
        environment = Environment(
            daemon,
            ContainerCache(daemon),
            handover,
            FeatureRows,
            lambda _: None,
            lambda _: {},
            lambda: self.remote_endpoints,
        )
        self.holds = hold.HoldRegistry(home.store, handover, home.name_registrar, home.runtime_inventory)
        controller = ReplacementController(environment, home.store, self.holds, lambda _: None)
        await controller.load()
        with trio.fail_after(TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                await nursery.start(controller.run)
                yield controller
                nursery.cancel_scope.cancel()

    async def resume(self, *stored: Replacement) -> str:
        async with self.router(*stored) as controller:
            return await finish(controller)

    async def replace(self, old: str, new: str, **settings: Any) -> str:
        async with self.router() as controller:
            await controller.begin(Request(old=old, new=new, **settings))
            return await finish(controller)


async def reach(controller: ReplacementController, phase: Phase) -> None:
    while all(row["Phase"] != phase for row in controller.list_reports()):  # noqa: ASYNC110 - the API has no event
        await trio.sleep(0.005)


async def finish(controller: ReplacementController) -> str:
    """Wait until the running replacement has ended; return its error."""
    keys = [row["Old"] for row in controller.list_reports() if row["Phase"] != Phase.ENDED]
    while any(row["Phase"] != Phase.ENDED for row in controller.list_reports()):  # noqa: ASYNC110 - as above
        await trio.sleep(0.1)
    return "".join(row["Error"] for row in controller.list_reports() if row["Old"] in keys)


@asynccontextmanager
async def docker_host(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    async def run_job(_descriptor: int, job: Any) -> object:
        return job(None)

    async with fake_host() as home:
        host = Host(home, build_networks(home))
        await home.network_registry.put("n", NetworkEntry("shop", (parse_network("10.32.0.64/26"),)))
        await host.networks.previous_addresses.reserve_ips(ReservationKind.PERMANENT, "web", [PERMANENT_IP])
        monkeypatch.setattr(sockets.nft, "load", host.load_script)
        monkeypatch.setattr(sockets, "run_in_netns_async", run_job)
        monkeypatch.setattr(sockets, "_list_listening_ports", lambda: host.ports)
        monkeypatch.setattr(sockets, "_read_traffic", lambda _ports: Traffic())
        monkeypatch.setattr(hold, "new_namespace", lambda: os.open("/proc/self/ns/net", os.O_RDONLY))
        await host.start("old", "web", "10.32.0.5/24")
        yield host

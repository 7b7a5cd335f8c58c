"""The phases of a replacement, its failures, and the handover of IPs. `old` has the name `web`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.unit.controllers.host import FakeHost, fake_host, spec
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.cached import cache_of
from weave.api.control import DetachSpec
from weave.api.errors import Conflict
from weave.api.replacements import Phase
from weave.api.report import FeatureRows
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.previous_addresses import ReservationKind
from weave.controllers.networks.registry import NetworkEntry
from weave.errors import EnvironmentFailure
from weave.model.addresses import parse_address, parse_network
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.replacement import sockets
from weave.runtimes.docker.replacement.controller import ReplacementController
from weave.runtimes.docker.replacement.handover import Handover
from weave.runtimes.docker.replacement.state import Replacement, Traffic
from weave.runtimes.docker.replacement.switch import Environment

PERMANENT_IP = parse_address("10.32.0.5")
STOPPING = Replacement(
    old="old", new="new", phase=Phase.STOPPING, ports=frozenset({80}), name="web", addresses=(PERMANENT_IP,)
)
TIMEOUT_S = 200


@dataclass
class Host:
    """A host whose Docker and whose nftables in containers are fakes."""

    home: FakeHost
    networks: NetworkController
    socket: Path
    names: dict[str, str] = field(default_factory=dict)
    states: dict[str, str] = field(default_factory=dict)
    primary_ips: dict[str, list[str]] = field(default_factory=dict)
    scripts: list[str] = field(default_factory=list)
    is_nft_broken: bool = False

    async def start(self, container: str, name: str, *addresses: str) -> None:
        self.names[container], self.states[container] = name, "running"
        self.primary_ips[container] = [address.partition("/")[0] for address in addresses]
        for number, address in enumerate(addresses):
            request = spec(container, address, interface=f"ethwe{number}")
            await self.home.containers.attach(replace(request, netns=Path("/proc/self/ns/net")))

    def describe(self, container: str) -> dict[str, Any]:
        networks = {ip: {"EndpointID": ip, "IPAddress": ip} for ip in self.primary_ips[container]}
        name = f"/{self.names[container]}"
        return {"Id": container, "Name": name, "Names": [name], "NetworkSettings": {"Networks": networks}}

    async def inspect(self, _kind: str, id_or_name: str, *_segments: str, **_options: object) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        for container, name in self.names.items():
            if id_or_name in (container, name):
                return self.describe(container) | {"State": {"Status": self.states[container]}}
        raise NoSuchObject(id_or_name)

    async def call(self, method: str, _kind: str, container: str, verb: str = "", **options: Any) -> object:
        if method == "GET":
            return [self.describe(listed) | {"State": self.states[listed]} for listed in self.names]
        await self.inspect("containers", container)
        if verb == "stop":
            self.states[container] = "exited"
            await self.home.containers.detach(DetachSpec(container))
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

    def build_controller(self) -> ReplacementController:
        handover = Handover(self.home.containers, self.networks)
        environment = Environment(self, cache_of(self), handover, FeatureRows, lambda _: None)  # type: ignore[arg-type]
        return ReplacementController(environment, self.socket, lambda _: None)

    async def restart_router(self, stored: Replacement) -> ReplacementController:
        self.build_controller()._save(stored)
        controller = self.build_controller()
        await controller.load()
        return controller

    async def resume(self, stored: Replacement) -> str:
        return await finish(await self.restart_router(stored))


async def finish(controller: ReplacementController, *request: Any) -> str:
    """Run a controller until its replacement has ended; return the error."""
    with trio.fail_after(TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            await nursery.start(controller.run)
            if request:
                await controller.begin(*request)
            while controller.list_reports()[0]["Phase"] != Phase.ENDED:  # noqa: ASYNC110 - the API has no event
                await trio.sleep(1)
            nursery.cancel_scope.cancel()
    return controller.list_reports()[0]["Error"]


@asynccontextmanager
async def docker_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    async def run_job(_descriptor: int, job: Any) -> object:
        return job(None)

    async with fake_host() as home:
        host = Host(home, build_networks(home), tmp_path / "weave.sock")
        await home.network_registry.put("n", NetworkEntry("shop", (parse_network("10.32.0.64/26"),)))
        await host.networks.previous_addresses.reserve_ips(ReservationKind.PERMANENT, "web", [PERMANENT_IP])
        monkeypatch.setattr(sockets.nft, "load", host.load_script)
        monkeypatch.setattr(sockets, "run_in_netns_async", run_job)
        monkeypatch.setattr(sockets, "_list_listening_ports", lambda: frozenset({80}))
        monkeypatch.setattr(sockets, "_read_traffic", lambda _ports: Traffic())
        await host.start("old", "web", "10.32.0.5/24")
        yield host


async def test_updates_pass_on_the_name_the_permanent_ip_and_one_former_ip(
    tmp_path, monkeypatch, autojump_clock
) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        for number in (6, 7, 8):
            await host.start(f"c{number}", f"web-{number}", f"10.32.0.{number}/24")
            assert await finish(host.build_controller(), "web", f"web-{number}", "", 0) == ""
        assert host.names == {"c8": "web"}
        assert host.list_ips("c8") == [{"10.32.0.5/24", "10.32.0.7/24", "10.32.0.8/24"}]
        assert host.networks.previous_addresses.list_previous_ips("web") == [parse_address("10.32.0.8"), PERMANENT_IP]


@pytest.mark.parametrize(
    ("primary_ips", "expected"),
    [
        (["10.32.0.6/24", "10.32.0.71/26"], [{"10.32.0.5/24", "10.32.0.6/24"}, {"10.32.0.70/26", "10.32.0.71/26"}]),
        (["10.32.0.6/24"], [{"10.32.0.5/24", "10.32.0.6/24"}]),
    ],
    ids=["same networks", "left the isolated network"],
)
async def test_an_ip_stays_in_its_network_although_the_common_subnet_contains_it(
    primary_ips: list[str], expected: list[set[str]], tmp_path, monkeypatch, autojump_clock
) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        await host.start("old", "web", "10.32.0.5/24", "10.32.0.70/26")
        await host.start("new", "web-2", *primary_ips)
        assert await finish(host.build_controller(), "old", "new", "", 0) == ""
        assert host.list_ips("new") == expected


async def test_an_ip_from_another_host_passes_through_later_updates(tmp_path, monkeypatch, autojump_clock) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        for _ in range(2):
            await host.build_controller().inherit_ips("web", [*map(parse_address, ("10.32.0.40", "10.32.0.70"))])
        assert host.list_ips("old") == [{"10.32.0.5/24", "10.32.0.40/24"}]
        for number in (6, 7):
            await host.start(f"c{number}", f"web-{number}", f"10.32.0.{number}/24")
            assert await finish(host.build_controller(), "web", f"web-{number}", "", 0) == ""
        assert host.list_ips("c7") == [{"10.32.0.40/24", "10.32.0.6/24", "10.32.0.7/24"}]


async def test_an_ip_that_is_in_use_is_not_inherited(tmp_path, monkeypatch, autojump_clock) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        await host.start("other", "other", "10.32.0.40/24")
        with pytest.raises(Conflict):
            await host.build_controller().inherit_ips("web", [parse_address("10.32.0.40")])
        store = host.networks.previous_addresses
        assert (store.list_previous_ips("web"), store.list_inherited_ips()) == ([PERMANENT_IP], set())


async def test_a_router_that_restarts_before_the_rename_keeps_the_permanent_ip(
    tmp_path, monkeypatch, autojump_clock
) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        await host.start("new", "web-2", "10.32.0.6/24")
        await host.call("POST", "containers", "old", "stop")
        await host.call("DELETE", "containers", "old")
        controller, store = await host.restart_router(STOPPING), host.networks.previous_addresses
        await store.release_previous_ips("web")  # the driver's first resync finds no container of this name
        assert await finish(controller) == ""
        assert (host.names, store.list_inherited_ips()) == ({"new": "web"}, {PERMANENT_IP})


async def test_an_abort_after_a_router_restart_deletes_the_table_in_the_old_container(
    tmp_path, monkeypatch, autojump_clock
) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        await host.start("new", "web-2", "10.32.0.6/24")
        await host.resume(replace(STOPPING, phase=Phase.ABORTING))
        assert host.scripts == ["table inet weave_drain\ndelete table inet weave_drain\n"]


async def test_a_new_container_is_stopped_also_if_nft_fails(tmp_path, monkeypatch, autojump_clock) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        await host.start("new", "web-2", "10.32.0.6/24")
        host.is_nft_broken = True
        assert await finish(host.build_controller(), "old", "new", "", 0) == "nft has failed"
        assert host.states == {"old": "running", "new": "exited"}


@pytest.mark.parametrize("old_state", ["running", "exited"])
async def test_the_old_container_stays_if_the_new_container_is_gone(
    old_state: str, tmp_path, monkeypatch, autojump_clock
) -> None:
    async with docker_host(tmp_path, monkeypatch) as host:
        host.states["old"] = old_state
        assert await host.resume(STOPPING) == "the new container is removed"
        assert host.states == {"old": old_state}

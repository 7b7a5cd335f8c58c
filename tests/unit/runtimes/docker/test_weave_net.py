"""What the router makes of the containers that the takeover from Weave Net has affected."""

import socket
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from store import MemoryStore
from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import fake_host
from tests.unit.runtimes.docker.cached import cache_of
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.model.addresses import parse_ip_interface
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.weave_net import dns
from weave.runtimes.docker.weave_net.containers import WeaveNetContainers
from weave.runtimes.docker.weave_net.record import TakeoverRecord, read_record, write_record

DOCKER0 = parse_ip_interface("172.17.0.1/16")
DEVICES = frozenset({"weave", "vethwe-bridge", "vethwepl4711", "vethwl0123abcde"})


def container(pid: int, *, network: str = "bridge", endpoint: str = "f" * 64, servers: object = None) -> dict[str, Any]:
    return {
        "State": {"Pid": pid},
        "HostConfig": {"Dns": servers},
        "ResolvConfPath": "",
        "NetworkSettings": {"Networks": {network: {"EndpointID": endpoint}}},
    }


class FakeHost:
    """Docker and the state file of a host after the takeover. A container's id is its name."""

    def __init__(self, **containers: dict[str, Any]) -> None:
        self.containers = containers
        self.attached: list[str] = []
        self.store = MemoryStore()

    async def call(self, *_request: str, **_options: object) -> object:
        return [
            {**row, "Id": name, "Names": [name], "State": "running" if row["State"]["Pid"] else "exited"}
            for name, row in self.containers.items()
        ]

    async def inspect(self, _kind: str, name: str, _format: str, **_options: object) -> Mapping[str, Any]:
        return {**self.containers[name], "Id": name, "Name": name}

    async def take_over(self) -> WeaveNetContainers:
        await write_record(self.store, TakeoverRecord(deleted_devices=DEVICES))
        return await self.start_router()

    async def start_router(self) -> WeaveNetContainers:
        attachments: Any = [SimpleNamespace(container=name) for name in self.attached]
        daemon = DockerDaemon(self)  # type: ignore[arg-type]
        controller = WeaveNetContainers(self.store, daemon, cache_of(self), lambda: attachments, lambda: [DOCKER0])
        await controller.restore_state()
        await controller.reconciler.reconcile_now()
        return controller


async def list_reported(controller: WeaveNetContainers) -> list[str]:
    return [finding.container.name for finding in await controller.list_findings() if finding.container]


async def test_a_container_is_reported_until_it_is_attached() -> None:
    plugin = container(5, network="weave", endpoint="0123abcde" + "f" * 55)
    host = FakeHost(web=container(4711), app=plugin, other=container(47))
    controller = await host.take_over()
    assert await list_reported(controller) == ["web", "app"]
    assert_replayed("runtime-interface-lost", BROKEN, await controller.list_findings())
    host.containers["web"], host.attached = container(9000), ["app"]
    assert await list_reported(await host.start_router()) == ["web"], "a restart attaches no container of the proxy"
    host.attached = []
    assert await list_reported(await host.start_router()) == ["web"], "app was detached on purpose"


async def test_nothing_remains_if_no_container_used_the_name_server() -> None:
    host = FakeHost(web=container(4711, servers=["192.0.2.53"]))
    await host.take_over()
    host.containers = {"new": container(4711, servers=["172.17.0.1"])}
    await host.start_router()
    assert await read_record(host.store) == TakeoverRecord()


async def test_the_name_server_outlasts_its_clients() -> None:
    host = FakeHost(stopped=container(0, servers=["172.17.0.1"]))
    await host.take_over()
    host.containers = {}
    await host.start_router()
    assert (await read_record(host.store)).dns_address == DOCKER0


async def test_the_name_server_may_be_the_default_of_the_daemon(tmp_path: Path) -> None:
    (tmp_path / "resolv.conf").write_text("nameserver 172.17.0.1\n")
    host = FakeHost(web=container(1) | {"ResolvConfPath": str(tmp_path / "resolv.conf")})
    await host.take_over()
    assert (await read_record(host.store)).dns_address == DOCKER0


async def test_a_client_outside_docker0_is_reported() -> None:
    host = FakeHost(app=container(1, network="shop", servers=["172.17.0.1"]), web=container(2, servers=["172.17.0.1"]))
    [finding] = await (await host.take_over()).list_findings()
    assert finding.fix_command == "docker network connect bridge app"
    assert_replayed("weave-net-dns-unreachable", WARNING, [finding])


async def test_a_port_that_is_taken_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other_server:
        other_server.bind(("127.0.0.1", 0))
        monkeypatch.setattr(dns, "DOCKER_BRIDGE", "lo")
        monkeypatch.setattr(dns, "DNS_PORT", other_server.getsockname()[1])
        async with fake_host() as home, trio.open_nursery() as nursery:
            server = dns.DockerBridgeDns(home.name_registrar.record_store, Path("/dev/null"), AsyncMock())
            await server.enable(parse_ip_interface("127.0.0.1/8"))
            await nursery.start(server.run)
            await wait_all_tasks_blocked(0.01)
            [error] = server.list_errors()
            nursery.cancel_scope.cancel()
    assert "another program uses this port" in error
    assert "--no-weave-net-dns" in error

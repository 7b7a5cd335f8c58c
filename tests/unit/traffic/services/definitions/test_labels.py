"""The label `weave.service`: who owns its service, and when the service ends."""

import random
from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.traffic.services.host import PEER, Host
from weave.api.diagnosis.severity import BROKEN
from weave.api.traffic.services import LABEL, ONE_OFF_LABEL, parse_service_label
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.controllers.lww import VersionedValue
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import parse_ip_interface
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.model.containers.runtime_containers import ContainerDetails
from weave.net.model import Endpoint
from weave.traffic.services.gossip import DEFINITIONS, Service

OTHER_IP = parse_ip_interface("10.32.9.9/12")


def compose_labels(workload: str, label: str) -> dict[str, str]:
    project, _, service = workload.rpartition("/")
    compose = {COMPOSE_PROJECT: project, COMPOSE_SERVICE: service} if project else {}
    return compose | ({LABEL: label} if label else {})


class Runtime:
    """Starts and removes the containers of one host, and waits for the controllers."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.running: dict[str, ContainerDetails] = {}
        self._count = 0
        host.runtime_inventory.detail_sources.subscribe(self._list_details)

    async def start(self, workload: str, label: str = "", more: dict[str, str] | None = None) -> str:
        self._count += 1
        name = f"{workload.replace('/', '-')}-{self._count}"
        labels = compose_labels(workload, label) | (more or {})
        self.running[name] = ContainerDetails(container_id=name, name=name, labels=labels, created_at=self._count)
        self.host.attach(name, f"10.32.0.{self._count}", **labels_for_policy_selectors(labels))
        await self.settle()
        return name

    async def remove(self, name: str) -> None:
        del self.running[name]
        self.host.attachments[:] = [row for row in self.host.attachments if row.container != name]
        await self.settle()

    async def settle(self) -> None:
        self.host.services.containers_changed()
        self.host.services.labels.component.on_containers_changed()
        await trio.sleep(5)

    async def receive(self, version: int, service: Service | None) -> None:
        change = ChannelChange(PEER, b"web", DEFINITIONS.encode(VersionedValue(version, service)))
        self.host.services.component.gossip_handlers[DEFINITIONS.channel]([change])
        await self.settle()

    @property
    def service(self) -> Service | None:
        return self.host.services.definitions().get("web")

    @property
    def ports(self) -> list[int]:
        return [port.port for port in self.service.spec.ports] if self.service else []

    @property
    def rejected(self) -> list[str]:
        return [name for row in self.host.services.labels.component.check.findings() for name in row.affected_ids]

    async def _list_details(self) -> list[ContainerDetails]:
        return [*self.running.values()]


@pytest.fixture
async def runtime(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock) -> Runtime:
    host = Host(monkeypatch)
    await host.start(nursery)
    return Runtime(host)


@pytest.mark.parametrize("workload", ["shop/web", "web"])
async def test_a_service_ends_when_its_workload_runs_without_the_label(
    runtime: Runtime, autojump_clock: MockClock, workload: str
) -> None:
    old = await runtime.start(workload, "web 80")
    addresses = runtime.service.addresses
    await runtime.start(workload)
    assert runtime.ports == [80], "the update may still fail"
    await runtime.remove(old)
    assert (runtime.service, runtime.host.addresses.allocated) == (None, {})
    await runtime.start(workload, "web 80")
    assert runtime.service.addresses == addresses


async def test_a_renamed_service_ends(runtime: Runtime, autojump_clock: MockClock) -> None:
    await runtime.remove(await runtime.start("shop/web", "web 80"))
    await runtime.start("shop/web", "front 80")
    assert [*runtime.host.services.definitions()] == ["front"]


@pytest.mark.parametrize("more", [{ONE_OFF_LABEL: "True"}, {"com.docker.compose.version": "5.5.1"}])
async def test_an_outage_a_one_off_or_an_init_container_ends_nothing(
    runtime: Runtime, autojump_clock: MockClock, more: dict[str, str]
) -> None:
    await runtime.remove(await runtime.start("shop/web", "web 80"))
    await runtime.start("shop/web", more=more)
    await runtime.start("shop/db")
    assert runtime.ports == [80]


async def test_a_stopping_container_without_an_endpoint_ends_nothing(
    runtime: Runtime, autojump_clock: MockClock
) -> None:
    await runtime.start("shop/web", "web 80")
    runtime.host.services.labels._endpoints = list
    await runtime.settle()
    assert runtime.ports == [80]


async def test_a_replica_with_the_label_on_another_host_keeps_the_service(
    runtime: Runtime, autojump_clock: MockClock
) -> None:
    labels = compose_labels("shop/web", "web")
    runtime.host.remote_endpoints.append(Endpoint("02:00:00:00:09:09", (OTHER_IP,), "c9", "eth0", PEER, labels=labels))
    await runtime.remove(await runtime.start("shop/web", "web 80"))
    await runtime.start("shop/web")
    assert runtime.ports == [80]
    runtime.host.remote_endpoints.clear()
    await runtime.settle()
    assert runtime.service is None


async def test_a_failed_update_restores_the_settings(runtime: Runtime, autojump_clock: MockClock) -> None:
    await runtime.start("shop/web", "web 80")
    new = await runtime.start("shop/web", "web 81")
    assert runtime.ports == [81]
    await runtime.remove(new)
    assert runtime.ports == [80]


async def test_another_project_can_neither_change_a_service_nor_get_its_clients(
    runtime: Runtime, autojump_clock: MockClock
) -> None:
    first = await runtime.start("shop/web", "web 80")
    newcomer = await runtime.start("blog/web", "web 80 81")
    assert (runtime.ports, runtime.rejected) == ([80], [newcomer])
    assert [row["ContainerID"] for row in runtime.host.services.status.reports()[0]["Backends"]] == [first]
    await runtime.remove(first)
    assert (runtime.ports, runtime.rejected) == ([80], [newcomer]), "a stopped project keeps its service"
    await runtime.host.services.labels.release_project("shop")
    await runtime.settle()
    assert (runtime.ports, runtime.rejected, runtime.service.owners) == ([80, 81], [], ("blog/web",))


async def test_equal_labels_share_a_service_until_the_last_project_is_down(
    runtime: Runtime, autojump_clock: MockClock
) -> None:
    for project in ("shop", "blog"):
        await runtime.remove(await runtime.start(f"{project}/web", "web 80"))
    changed = await runtime.start("shop/web", "web 81")
    assert (runtime.ports, runtime.rejected) == ([80], [changed])
    await runtime.remove(changed)
    await runtime.host.services.labels.release_project("shop")
    assert runtime.service.owners == ("blog/web",)
    await runtime.host.services.labels.release_project("blog")
    assert runtime.service is None


async def test_a_service_of_the_operator_stays(runtime: Runtime, autojump_clock: MockClock) -> None:
    await runtime.host.services.commands.add(parse_service_label("web 80"))
    await runtime.remove(await runtime.start("shop/web", "web 80"))
    changed = await runtime.start("shop/web", "web 81")
    assert runtime.rejected == [changed]
    await runtime.remove(changed)
    await runtime.start("shop/web")
    await runtime.host.services.labels.release_project("shop")
    assert runtime.ports == [80]


async def test_a_service_of_4_0_0_stays_until_a_label_adopts_it(runtime: Runtime, autojump_clock: MockClock) -> None:
    await runtime.receive(1, Service(parse_service_label("web 80"), (OTHER_IP,)))
    await runtime.remove(await runtime.start("shop/web"))
    await runtime.host.services.labels.release_project("shop")
    assert runtime.ports == [80]
    await runtime.start("shop/web", "web 81")
    assert (runtime.ports, runtime.service.owners, runtime.service.addresses) == ([81], ("shop/web",), (OTHER_IP,))
    await runtime.receive(9, replace(runtime.service, owners=()))
    assert runtime.service.owners == ("shop/web",), "a router of 4.0.0 omits the owners when it writes"


async def test_a_running_container_restores_a_service_unless_a_command_has_removed_it(
    runtime: Runtime, autojump_clock: MockClock
) -> None:
    await runtime.start("shop/web", "web 80")
    await runtime.receive(2, None)
    assert runtime.ports == [80]
    await runtime.host.services.commands.remove("web")
    await trio.sleep(100)
    await runtime.settle()
    assert runtime.service is None


async def test_a_label_without_a_port_is_a_finding_until_the_container_is_removed(
    runtime: Runtime, autojump_clock: MockClock
) -> None:
    container = await runtime.start("shop/web", "web")
    [finding] = runtime.host.services.labels.component.warnings()
    assert_replayed("service-label-invalid", BROKEN, [finding])
    assert f"weave.service='web' of container {container} has no effect" in finding.cause
    await runtime.remove(container)
    assert not runtime.rejected


@pytest.mark.parametrize(("one_off", "is_backend"), [("True", False), ("False", True)])
def test_a_container_of_compose_run_is_no_backend(one_off: str, is_backend: bool) -> None:
    labels = labels_for_policy_selectors({LABEL: "shop 80", ONE_OFF_LABEL: one_off})
    assert labels[LABEL] == "shop", "policies still select the container"
    assert parse_service_label("shop 80").selects_container((), labels) is is_backend


@pytest.mark.parametrize("seed", range(10))
async def test_random_deployments_never_change_the_service_of_another_project(
    runtime: Runtime, autojump_clock: MockClock, seed: int
) -> None:
    chance = random.Random(seed)
    current: dict[str, str] = {}
    for _ in range(25):
        project, before = chance.choice(("shop", "blog")), runtime.service
        label = chance.choice(("web 80", "web 81", "", None))
        old = current.pop(project, None)
        if label is not None:
            current[project] = await runtime.start(f"{project}/web", label)
        if old is not None:
            await runtime.remove(old)
        if label is None:
            await runtime.host.services.labels.release_project(project)
            await runtime.settle()
        if before is not None and set(before.owners) - {f"{project}/web"}:
            others = [runtime.running[name].labels.get(LABEL) for key, name in current.items() if key != project]
            assert runtime.service.addresses == before.addresses
            assert runtime.service.spec in (before.spec, *map(parse_service_label, filter(None, others)))
        declared = {name: row.labels[LABEL] for name, row in runtime.running.items() if LABEL in row.labels}
        assert (runtime.service is None) == (not declared)
        assert {*runtime.rejected} == {name for name, text in declared.items() if text != f"web {runtime.ports[0]}"}

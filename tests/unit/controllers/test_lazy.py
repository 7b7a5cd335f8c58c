"""A lazy feature is loaded at its first use, and no failed import ends the router."""

from pathlib import Path

import pytest
import trio
import trio.testing

import weave
from weave.api.errors import RouterNotReady
from weave.controllers.component import Component, ComponentRegistry, restore_component_states, start_component_tasks
from weave.controllers.lazy import LazyFeature, OnDemandFeature
from weave.errors import EnvironmentFailure


class RecordingFeature:
    def __init__(self, events: list[str]) -> None:
        async def restore() -> None:
            events.append("restored")

        async def run(task_status: trio.TaskStatus[None]) -> None:
            await trio.lowlevel.checkpoint()
            events.append("started")
            task_status.started()

        self.components = [
            Component(
                name="feature",
                restore_state=restore,
                tasks=(run,),
                on_containers_changed=lambda: events.append("containers"),
            )
        ]


class Host:
    def __init__(self, *, has_state: bool = False, may_restart: bool = True, is_installed: bool = True) -> None:
        async def has_previous_state() -> bool:
            return has_state

        self.events: list[str] = []
        self.is_installed = is_installed
        self.registry = ComponentRegistry()
        self.lazy = LazyFeature(
            "feature",
            self.build,
            self.registry,
            has_previous_state=has_previous_state,
            restart=self.restart if may_restart else None,
        )

    def build(self) -> RecordingFeature:
        if not self.is_installed:
            raise ModuleNotFoundError("No module named 'feature'")
        return RecordingFeature(self.events)

    async def restart(self) -> None:
        if not self.is_installed:
            raise EnvironmentFailure("the package is incomplete")
        self.events.append("restart")

    async def start(self, nursery: trio.Nursery) -> Host:
        await restore_component_states([self.lazy.component])
        await start_component_tasks(nursery, [self.lazy.component])
        return self


@pytest.fixture
def upgraded(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "__init__.py").touch()
    monkeypatch.setattr(weave, "__file__", str(tmp_path / "__init__.py"))


async def test_reports_and_containers_do_not_load_a_feature(nursery: trio.Nursery) -> None:
    host = await Host().start(nursery)
    host.registry.on_containers_changed()
    assert (host.registry.metrics(), host.registry.warnings(), host.lazy.loaded) == ([], [], None)


async def test_a_request_waits_for_the_tasks_of_a_feature_which_then_receives_events(nursery: trio.Nursery) -> None:
    host = await Host().start(nursery)
    assert await host.lazy.start() is await host.lazy.start()
    host.registry.on_containers_changed()
    assert host.events == ["restored", "started", "containers"]


async def test_the_start_of_the_router_waits_for_a_feature_with_previous_state(nursery: trio.Nursery) -> None:
    host = await Host(has_state=True).start(nursery)
    assert host.events == ["restored", "started"]


@pytest.mark.usefixtures("upgraded")
async def test_an_imported_feature_starts_after_an_upgrade(nursery: trio.Nursery) -> None:
    events: list[str] = []
    feature = OnDemandFeature("feature", lambda: RecordingFeature(events), ComponentRegistry())
    await start_component_tasks(nursery, [feature.component])
    assert events == []
    await feature.start()
    assert events == ["restored", "started"]


@pytest.mark.usefixtures("upgraded")
async def test_an_upgraded_router_restarts_once_the_package_is_complete(
    nursery: trio.Nursery, autojump_clock: trio.abc.Clock
) -> None:
    host = await Host(is_installed=False).start(nursery)
    with pytest.raises(RouterNotReady, match="the router restarts"):
        await host.lazy.start()
    await trio.sleep(60)
    assert (host.events, len(host.registry.warnings())) == ([], 1)
    host.is_installed = True
    await trio.sleep(60)
    assert host.events == ["restart"]


@pytest.mark.usefixtures("upgraded")
async def test_a_feature_that_may_not_restart_the_router_asks_for_a_restart(nursery: trio.Nursery) -> None:
    host = await Host(may_restart=False).start(nursery)
    with pytest.raises(RouterNotReady, match="run `weave restart`"):
        host.lazy.load()
    await trio.testing.wait_all_tasks_blocked()
    (warning,) = host.registry.warnings()
    assert "run `weave restart`" in warning.text
    assert host.events == []


@pytest.mark.parametrize("has_state", [False, True])
async def test_a_failed_import_is_reported_and_retried(
    has_state: bool, nursery: trio.Nursery, autojump_clock: trio.abc.Clock
) -> None:
    host = await Host(has_state=has_state, is_installed=False).start(nursery)
    with pytest.raises(RouterNotReady, match="No module named 'feature'; reinstall weave"):
        await host.lazy.start()
    await trio.sleep(60)
    assert len(host.registry.warnings()) == 1
    host.is_installed = True
    await trio.sleep(60)
    assert (host.events, host.registry.warnings()) == (["restored", "started"], [])

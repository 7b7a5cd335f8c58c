"""A replacement that stops first: its hold, Compose's recreation, and the recovery from a reboot."""

import random

import pytest
import trio

from tests.unit.runtimes.docker.replacement_host import PERMANENT_IP, Host, docker_host, finish, reach
from weave.api.control import DetachSpec
from weave.api.replacements import MAX_HOLD_S, Order, Phase
from weave.controllers.networks.previous_addresses import ReservationKind
from weave.runtimes.docker.replacement.state import Request

STOP_FIRST = Request(old="old", new="new", order=Order.STOP_FIRST)
RECREATE = Request(old="old", new="", order=Order.RECREATE)


def is_holding(host: Host) -> bool:
    scripts = [script for script in host.scripts if "weave_syn_hold" in script]
    return bool(scripts) and f"{PERMANENT_IP} timeout" in scripts[-1]


def assert_no_remains(host: Host) -> None:
    assert not is_holding(host)
    assert not host.home.runtime_inventory.held_containers
    assert not host.home.runtime_inventory.unready_containers
    assert {row.container for row in host.home.containers.attachments()} == set(host.list_running())
    assert bool(host.home.name_registrar.resolve("web.weave.local")) == bool(host.list_running())


async def test_the_name_resolves_and_syns_wait_until_the_successor_listens(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host, host.router() as controller:
        host.create("new", "web-2")
        await controller.begin(STOP_FIRST)
        host.ports = frozenset()
        with trio.move_on_after(20):
            while True:
                assert host.home.name_registrar.resolve("web.weave.local") == [PERMANENT_IP]
                assert host.states.get("old") == "running" or is_holding(host)
                await trio.sleep(0.005)
        host.ports = frozenset({80})
        assert await finish(controller) == ""
        assert (host.names, host.list_ips("new")) == ({"new": "web"}, [{"10.32.0.5/24"}])
        assert_no_remains(host)


async def test_the_hold_expires_and_a_server_that_never_listens_fails(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host, host.router() as controller:
        host.create("new", "web-2")
        await controller.begin(STOP_FIRST)
        host.ports = frozenset()
        await reach(controller, Phase.STOPPING)
        await trio.sleep(MAX_HOLD_S)
        assert_no_remains(host)
        assert await finish(controller) == "the new container is not ready after 120 s: it listens on no port"
        assert host.states == {"new": "running"}


async def test_the_hold_ends_when_the_successor_exits(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host, host.router() as controller:
        host.create("new", "web-2")
        await controller.begin(STOP_FIRST)
        host.ports = frozenset()
        await trio.sleep(5)
        await host.stop("new")
        with trio.fail_after(0.5):
            assert await finish(controller) == "the new container has exited with status 0"
        assert_no_remains(host)


async def test_the_ports_of_a_replica_outlast_versions_that_never_listen(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        async with host.router() as controller:
            host.create("new", "web-2")
            await controller.begin(STOP_FIRST)
            host.ports = frozenset()
            await finish(controller)
        host.create("next", "web-3")
        assert "listens on no port" in await host.replace("new", "next", order=Order.STOP_FIRST)
        async with host.router() as controller:
            assert await controller.read_readiness(["web", "new"]) == {
                "next": {"Reason": "listens on no port", "HasFailed": True, "IsStable": True, "Ports": [80]}
            }


async def test_a_move_has_the_ip_until_its_release(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host, host.router() as controller:
        await controller.begin(Request(old="old", new="", order=Order.MOVE))
        await reach(controller, Phase.DRAINED)
        await host.stop("old")
        await trio.sleep(20)
        assert (is_holding(host), host.list_ips("hold:old")) == (True, [{"10.32.0.5/24"}])
        await controller.release("old")
        assert_no_remains(host)


async def recreate_like_compose(host: Host, name: str, steps: int = 4) -> None:
    async def create() -> None:
        host.create("new", f"0123456789ab_{name}")

    for step in (
        create,
        lambda: host.stop("old"),
        lambda: host.call("DELETE", "containers", "old"),
        lambda: host.call("POST", "containers", "new", "rename", query={"name": name}),
    )[:steps]:
        await step()
        await trio.sleep(0.3)


@pytest.mark.parametrize(("created", "expected"), [("shop-web-2", "shop-web-1"), ("db", "db")])
async def test_a_recreated_container_gets_the_ip_under_any_name(created, expected, monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host, host.router() as controller:
        host.names["old"] = "shop-web-1"
        await host.networks.previous_addresses.reserve_ips(ReservationKind.PERMANENT, "shop-web-1", [PERMANENT_IP])
        await controller.begin(RECREATE)
        await reach(controller, Phase.DRAINED)
        await recreate_like_compose(host, created)
        await reach(controller, Phase.HOLDING)
        await host.start_with_previous_ip("new")
        assert await finish(controller) == ""
        assert (host.names, host.list_ips("new")) == ({"new": expected}, [{"10.32.0.5/24"}])
        assert_no_remains(host)


async def reboot(host: Host, restarted: bool, downtime_s: float) -> None:
    """Restart the router and Docker. With `restarted`, the containers have a restart policy."""
    running = host.list_running()
    for container in running:
        await host.stop(container)
    await host.home.containers.detach(DetachSpec("hold:old"))
    host.is_serving = False
    async with host.router() as controller:
        await trio.sleep(downtime_s)
        for container in running if restarted else ():
            await host.start_with_previous_ip(container)
        host.is_serving = True
        if "web" not in host.names.values():
            await host.networks.previous_addresses.release_previous_ips("web")
        await finish(controller)


@pytest.mark.parametrize(("steps", "survivor"), [(0, "old"), (1, "old"), (2, "old"), (3, "new"), (4, "new")])
async def test_one_container_runs_after_a_reboot_in_a_recreation(steps, survivor, monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        async with host.router() as controller:
            await controller.begin(RECREATE)
            await reach(controller, Phase.DRAINED)
            await recreate_like_compose(host, "web", steps)
        await reboot(host, restarted=True, downtime_s=100)
        assert (host.list_running(), host.names[survivor]) == ([survivor], "web")
        assert host.list_ips(survivor) == [{"10.32.0.5/24"}]
        assert_no_remains(host)


async def test_the_router_never_starts_a_container_without_its_hook(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host, host.router() as controller:
        await controller.begin(Request(old="old", new="", order=Order.RECREATE, has_start_hook=True))
        await reach(controller, Phase.DRAINED)
        await recreate_like_compose(host, "web")
        await finish(controller)
        assert host.states == {"new": "created"}


@pytest.mark.parametrize("order", [Order.STOP_FIRST, Order.START_FIRST])
@pytest.mark.parametrize("seed", range(8))
async def test_one_container_runs_after_a_reboot_at_any_time(order, seed, monkeypatch, autojump_clock) -> None:
    rng = random.Random(seed)
    async with docker_host(monkeypatch) as host:
        host.create("new", "web-2")
        async with host.router() as controller:
            await controller.begin(Request(old="old", new="new", order=order))
            phases = [Phase.DRAINING, Phase.STOPPING, Phase.HOLDING if order is Order.STOP_FIRST else Phase.STARTING]
            await reach(controller, rng.choice(phases))
            await trio.sleep(rng.uniform(0, 0.05))
            has_ended = controller.list_reports()[0]["Phase"] == Phase.ENDED
        await reboot(host, restarted=has_ended or rng.random() < 0.5, downtime_s=rng.choice([1, 200]))
        (survivor,) = host.list_running()
        assert host.names[survivor] == "web"
        assert "10.32.0.5/24" in host.list_ips(survivor)[0]
        assert order is Order.START_FIRST or (survivor, "old" in host.starts[host.starts.index("new") :]) == (
            "new",
            False,
        )
        assert_no_remains(host)

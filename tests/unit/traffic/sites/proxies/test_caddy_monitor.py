"""When a Caddy counts as outdated, and when it gets a retry."""

from pathlib import Path

import trio

from weave.traffic.sites.proxies.caddy_monitor import RELOAD_TIMEOUT_S, CaddyMonitor


async def test_a_caddy_is_outdated_only_while_it_makes_no_progress(nursery: trio.Nursery, autojump_clock) -> None:
    loaded = 0

    async def read_revision(_netns: Path) -> str:
        return str(loaded)

    async def write(revision: int) -> frozenset[str]:
        monitor.expect({"caddy": (Path("netns"), str(revision))})
        await trio.sleep(0.6 * RELOAD_TIMEOUT_S)
        return monitor.outdated_containers

    monitor = CaddyMonitor(read_revision)
    await nursery.start(monitor.reconciler.run)
    for loaded in range(3):
        assert not await write(loaded + 1)
    assert await write(4) == {"caddy"}
    loaded = 4
    assert not await write(4)


async def test_a_caddy_gets_one_retry_after_each_start(nursery: trio.Nursery, autojump_clock) -> None:
    async def read_revision(_netns: Path) -> str:
        return loaded

    loaded = ""
    monitor = CaddyMonitor(read_revision)
    await nursery.start(monitor.reconciler.run)
    monitor.expect({"caddy": (Path("netns"), "new")})
    for loaded, retry_count in (("", 0), ("old", 1), ("", 1), ("old", 2), ("new", 2)):
        await trio.sleep(3 * RELOAD_TIMEOUT_S)
        assert monitor.retry_count == retry_count, loaded

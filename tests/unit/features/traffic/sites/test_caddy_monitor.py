"""When a Caddy counts as outdated."""

from pathlib import Path

import trio

from weave.features.traffic.sites.caddy_monitor import RELOAD_TIMEOUT_S, CaddyMonitor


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

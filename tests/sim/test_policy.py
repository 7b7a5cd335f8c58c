"""A list of confirmations replaces the hosts' own records, and neither ends a hold early nor causes one."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.sim.policy import Site
from tests.sim.world import InvariantBroken
from tests.unit.nft.fake_kernel import FakeKernel
from weave.api.policy_set import ENFORCE_TIMEOUT_S
from weave.features.policy.policy_set import summaries
from weave.features.policy.policy_set.storage import Replica
from weave.nft.managed import ManagedTable

pytestmark = pytest.mark.slow

HOST_COUNT = 4
DETECTION_S = ENFORCE_TIMEOUT_S + 6
RECONNECT_S = 130.0
StartSite = Callable[..., Awaitable[Site]]


@pytest.fixture
def start_site(nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> StartSite:
    def make_table(*args, **kwargs) -> ManagedTable:
        return ManagedTable(*args, **kwargs, kernel=FakeKernel())

    async def start(seed: int = 1) -> Site:
        site = Site(seed, HOST_COUNT, nursery, tmp_path)
        await site.start()
        return site

    monkeypatch.setattr("weave.features.policy.policy_set.hold.controller.ManagedTable", make_table)
    return start


async def test_only_the_applying_host_publishes(start_site: StartSite, autojump_clock: MockClock) -> None:
    site = await start_site()
    for applying in site.hosts[:2]:
        before = {host: host.record_count for host in site.policy_hosts if host is not applying}
        await site.edit(applying)
        await site.run(DETECTION_S, site.check_nothing_is_held)
        assert {host: host.record_count for host in before} == before
    site.check_converged()


async def test_a_slow_host_does_not_delay_the_list(start_site: StartSite, autojump_clock: MockClock) -> None:
    site = await start_site()
    applying, fast, _, slow = site.hosts
    slow.compile_s, before = 5, fast.record_count
    await site.edit(applying)
    await site.run(DETECTION_S, site.check_nothing_is_held)
    assert fast.record_count == before


@pytest.mark.parametrize("restarted", [0, 1], ids=["applying host", "other host"])
async def test_listed_hosts_are_not_held_after_restarts(
    start_site: StartSite, autojump_clock: MockClock, restarted: int
) -> None:
    site = await start_site()
    for _ in range(2):
        await site.edit(site.hosts[0])
        await site.run(0.5)
    site.hosts[restarted].stop_router()
    await site.run(0.5, site.check_nothing_is_held)
    await site.hosts[restarted].start_router()
    await site.run(DETECTION_S, site.check_nothing_is_held)


@pytest.mark.parametrize("restarted", [0, 1], ids=["applying host", "other host"])
async def test_a_confirmation_outlasts_its_host_and_its_list(
    start_site: StartSite, autojump_clock: MockClock, restarted: int
) -> None:
    site = await start_site()
    await site.edit(site.hosts[0])
    await site.run(0.5)
    site.hosts[3].stop_router(is_silent=True)
    site.hosts[restarted].stop_router()
    await site.hosts[restarted].start_router()
    await site.run(2)
    await site.run(DETECTION_S, site.check_nothing_is_held)


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_silent", [False, True], ids=["killed", "power cut"])
@pytest.mark.parametrize("delay_s", [0.02, 0.06, 0.1, 0.14, 0.2])
async def test_the_applying_host_dies_midway(
    start_site: StartSite, autojump_clock: MockClock, delay_s: float, is_silent: bool
) -> None:
    site = await start_site()
    applying, *others, away = site.hosts
    site.network.partition([away.ip], [host.ip for host in (applying, *others)])
    await site.edit(applying)
    await site.run(delay_s)
    applying.stop_router(is_silent=is_silent)
    await site.run(DETECTION_S)
    site.check_missed_changes_are_held()
    assert not any(host.holds(other) for host in others for other in others)


async def test_a_host_that_is_listed_late_is_held_if_it_misses_the_rollback(
    start_site: StartSite, autojump_clock: MockClock
) -> None:
    site = await start_site()
    applying, other, away, slow = site.hosts
    slow.compile_s = 5
    await site.edit(applying)
    await site.run(0.5)
    site.network.partition([away.ip], [applying.ip, other.ip, slow.ip])
    await applying.running.replica.change({"policy 2": None})
    await site.run(DETECTION_S)
    assert (applying.holds(away), other.holds(away)) == (True, True)


async def test_a_host_whose_memory_is_reverted_gets_the_set_again(
    start_site: StartSite, autojump_clock: MockClock
) -> None:
    site = await start_site()
    reverted = site.hosts[1]
    snapshot = reverted.running.replica.policies
    await site.edit(site.hosts[0])
    await site.run(1)
    reverted.running.replica._set_replica(Replica(snapshot, is_complete=True))
    await site.run(5)
    site.check_converged()


async def test_a_listed_host_that_leaves_publishes_no_record(start_site: StartSite, autojump_clock: MockClock) -> None:
    site = await start_site()
    leaving = site.hosts[1]
    await site.edit(site.hosts[0])
    await site.run(1)
    await leaving.running.registry.reset()
    leaving.retire()
    site.hosts[2].stop_router()
    await site.run(1)
    assert not any(peer.uid for peer in site.hosts[0].core.peers() if peer.name == leaving.name)


async def suffer_random_faults(site: Site) -> None:
    """Let a fault follow each edit, in the time in which the edit is confirmed."""
    rng = site.world.rng("faults")
    for _ in range(5):
        for host in site.hosts:
            host.compile_s = rng.choice([0.02, 0.05, 0.1, 0.3, 2.5])
        for host in rng.sample(site.policy_hosts, rng.choice([1, 1, 2])):
            await site.edit(host)
        await site.run(rng.choice([0, 0.04, 0.1, 0.2, 0.4, 1, 2.2]))
        victim = rng.choice([host for host in site.hosts if host.is_up])
        match rng.choice(["partition", "heal", "stop", "restart"]):
            case "partition":
                ips = rng.sample([host.ip for host in site.hosts], len(site.hosts))
                size = rng.choice([1, 2])
                site.network.partition(ips[:size], ips[size:])
            case "heal":
                site.network.heal()
            case "stop" if len(site.policy_hosts) > 2:
                victim.stop_router(is_silent=rng.random() < 0.5)
            case _:
                victim.stop_router()
                await site.run(rng.choice([0.1, 1]))
                await victim.start_router()
        await site.run(DETECTION_S + 10)
        site.check_missed_changes_are_held()
    site.network.heal()
    for host in (host for host in site.hosts if not host.is_up):
        await host.start_router()
    await site.run(RECONNECT_S)
    site.check_converged()


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", [1, 2, 3])
async def test_missed_changes_are_held_under_random_faults(
    start_site: StartSite, autojump_clock: MockClock, seed: int
) -> None:
    await suffer_random_faults(await start_site(seed))


async def test_a_list_that_confirms_every_host_is_found(
    start_site: StartSite, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = await start_site()
    apply = summaries.apply_confirmations
    monkeypatch.setattr(
        summaries,
        "apply_confirmations",
        lambda summary, lists: apply(summary, [replace(listed, ids={summary.summary_id}) for listed in lists]),
    )
    site.network.partition([site.hosts[3].ip], [host.ip for host in site.hosts[:3]])
    await site.edit(site.hosts[0])
    with pytest.raises(InvariantBroken, match="believes"):
        await site.run(5)

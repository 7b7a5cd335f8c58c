"""The VIP lifecycle on a simulated LAN: random faults, and the scenarios that must have one exact outcome."""

from random import Random

import pytest

from tests.sim import vips
from tests.sim.vip_lan import Host, Lan
from weave.traffic.vip.core import events
from weave.traffic.vip.core.lifecycle import Phase

SEEDS = range(6)
SEEDS_PER_BATCH = 50
"""Keeps each test far below the timeout, also on a busy machine."""


@pytest.mark.parametrize("seed", [*range(1, 21), 133, 431, 611, 680])
def test_random_faults(seed):
    vips.run_seed(seed)


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.parametrize("first_seed", range(1, 1001, SEEDS_PER_BATCH))
def test_a_thousand_seeds(first_seed):
    for seed in range(first_seed, first_seed + SEEDS_PER_BATCH):
        vips.run_seed(seed)


def start(seed: int, hosts: int, *, has_gateway: bool = True) -> tuple[Lan, Host, Host]:
    """Return a settled LAN with one VIP, its owner and its standby."""
    lan = Lan(Random(seed), hosts, 1, has_gateway=has_gateway)
    for host in lan.hosts:
        host.start()
    lan.run(10)
    by_phase = {host.core.phase(lan.vips[0]): host for host in lan.hosts}
    lan.log.clear()
    return lan, by_phase[Phase.OWNER], by_phase[Phase.STANDBY]


def actors(lan: Lan, effect_type: type) -> list[Host]:
    return [host for _, host, effect in lan.log if isinstance(effect, effect_type)]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("has_gateway", [True, False])
@pytest.mark.parametrize("hosts", [2, 3])
def test_a_standby_that_returns_from_isolation_takes_nothing(seed, hosts, has_gateway):
    lan, owner, standby = start(seed, hosts, has_gateway=has_gateway)
    repair = vips.isolate(lan, standby)
    lan.run(20)
    repair()
    lan.run(20)
    assert (actors(lan, events.Withdraw), lan.client_cache) == ([standby], {lan.vips[0]: owner})


@pytest.mark.parametrize("seed", SEEDS)
def test_an_owner_that_returns_from_isolation_takes_nothing_and_sends_its_connections(seed):
    lan, owner, standby = start(seed, 2)
    repair = vips.isolate(lan, owner)
    lan.run(20)
    repair()
    lan.run(20)
    assert owner not in actors(lan, events.SendGratuitous)
    assert (lan.owners(lan.vips[0]), actors(lan, events.FinishHandover)) == ([standby], [owner])


@pytest.mark.xfail(reason="the new owner takes the returning host for an address conflict, and both withdraw")
def test_an_owner_that_returns_from_isolation_does_not_interrupt_a_successor_outside_the_mesh():
    lan, owner, standby = start(0, 2)
    standby.power_off()
    vips.leave_mesh(lan, standby)
    repair = vips.isolate(lan, owner)
    standby.start()
    lan.run(60)
    repair()
    lan.run(20)
    assert actors(lan, events.Withdraw) == [owner]


def test_a_drained_owner_waits_for_a_successor_whose_router_is_restarting():
    lan, owner, standby = start(1, 2)
    standby.stop(is_restart=True)
    lan.run(2)
    vips.drain(lan, owner)
    lan.run(10)
    assert lan.owners(lan.vips[0]) == [owner]
    standby.start()
    lan.run(10)
    assert (lan.owners(lan.vips[0]), actors(lan, events.StartHandover)) == ([standby], [owner])


def test_a_drained_owner_hands_over_to_a_cordoned_host():
    lan, owner, standby = start(1, 2)
    vips.cordon(lan, standby)
    lan.run(2)
    vips.drain(lan, owner)
    lan.run(2)
    assert (lan.owners(lan.vips[0]), actors(lan, events.StartHandover)) == ([standby], [owner])


def test_a_vip_stays_if_all_hosts_are_cordoned():
    lan, owner, standby = start(1, 2)
    for host in (standby, owner):
        vips.cordon(lan, host)
        lan.run(10)
    assert (lan.owners(lan.vips[0]), actors(lan, events.Withdraw)) == ([owner], [])


def test_an_owner_whose_lease_expired_during_a_stall_acquires_its_vip_again():
    lan, owner, _ = start(1, 3)
    owner.answered_vips.clear()
    owner.invalidate()
    lan.run(5)
    assert actors(lan, events.Announce) == [owner]


def test_a_vip_that_cannot_be_announced_goes_to_the_standby():
    lan, owner, standby = start(1, 2)
    owner.step(events.AnnounceFailed(lan.vips[0], "no such device"))
    lan.run(2)
    assert lan.owners(lan.vips[0]) == [standby]

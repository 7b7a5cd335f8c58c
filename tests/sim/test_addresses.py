"""No address at two living containers, for a few seeds; docs/dev/testing.md has the command for many.

The same scenarios must find each planted mistake, or they prove nothing.
"""

import pytest

from tests.sim.addresses import ADDRESS_SCENARIOS
from tests.sim.containers import HostAllocator
from tests.sim.departures import departures
from tests.sim.world import InvariantBroken, World
from weave.ipam.core import IpamCore
from weave.ipam.effects import Effect
from weave.ipam.requests.space_grants import SpaceGranter

pytestmark = pytest.mark.slow
PEERS = 3
SEEDS = range(1, 9)
SPACE_PASSED_ON = 370
"""With this seed a host gets space of another one that was taken over while it was only cut off."""


@pytest.mark.parametrize("scenario", ADDRESS_SCENARIOS)
def test_no_address_is_allocated_to_two_running_containers(scenario: str) -> None:
    for seed in SEEDS:
        ADDRESS_SCENARIOS[scenario](World(seed), PEERS)


def test_partitioned_host_shares_no_address_with_a_grantee_of_its_taken_over_space() -> None:
    ADDRESS_SCENARIOS["takeover-and-return"](World(SPACE_PASSED_ON), PEERS)


def ignore(_self: object, *_events: object) -> list[Effect]:
    return []


@pytest.mark.parametrize(
    ("place", "method", "scenario", "seed"),
    [
        (HostAllocator, "_others_use", "takeover-and-return", 6),
        (HostAllocator, "services_changed", "snapshot-rollback", 1),
        (IpamCore, "clone_seen", "clone", 1),
        (IpamCore, "resync", "suspension", 1),
        (SpaceGranter, "_grant_reclaimed_ranges", "split-removal", 1),
    ],
)
@pytest.mark.exhaustive
def test_router_that_ignores_what_it_learns_is_found(
    monkeypatch: pytest.MonkeyPatch, place: type, method: str, scenario: str, seed: int
) -> None:
    monkeypatch.setattr(place, method, ignore)
    with pytest.raises(InvariantBroken):
        ADDRESS_SCENARIOS[scenario](World(seed), PEERS)


@pytest.mark.exhaustive
def test_hosts_that_join_and_leave_are_collected() -> None:
    departures(World(1), 60)

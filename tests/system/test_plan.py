"""The planned labs and their cells cover every pair of values."""

from itertools import combinations, product

import pytest

from tests.system.known_failures import KNOWN_FAILURES
from tests.system.matrix import FINAL_EVENTS, Client, Event, Setup, Target, Traffic, cells
from tests.system.plan import DEFAULT_SEED, DIMENSIONS, FaultKind, chaos, plan, soak
from tests.system.verdict import cases, cause

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [DEFAULT_SEED, 2, 3])
def test_every_pair_of_settings_and_events_is_in_a_lab(seed: int) -> None:
    rows = [
        {**{name: getattr(scenario.setup, name) for name in DIMENSIONS}, "event": event}
        for scenario in plan(seed)
        for event in scenario.events
    ]
    dimensions = {**DIMENSIONS, "event": tuple(Event)}
    missing = {
        (a, b, pair)
        for a, b in combinations(dimensions, 2)
        for pair in {*product(dimensions[a], dimensions[b])} - {(row[a], row[b]) for row in rows}
    }
    assert missing == {("link", "oldest_nft", ("direct", True)), ("http_rules", "oldest_nft", (True, True))}


def test_the_seed_decides_the_plan() -> None:
    assert plan(2) == plan(2) != plan(3)
    assert soak(2, 20) == soak(2, 20) != soak(3, 20)


def test_overlapping_faults_never_hit_the_same_router_or_link() -> None:
    rounds = chaos(1, 30).chaos
    assert {fault.kind for faults in rounds for fault in faults} == set(FaultKind)
    assert all(len({frozenset((fault.host, fault.peer)) for fault in faults}) == len(faults) > 1 for faults in rounds)


def test_only_the_last_event_of_a_lab_moves_the_vips() -> None:
    for scenario in [*plan(DEFAULT_SEED), soak(1, 20)]:
        assert scenario.events[0] is Event.NONE
        assert [event for event in scenario.events if event in FINAL_EVENTS] == [scenario.events[-1]]


@pytest.mark.parametrize("event", Event)
def test_a_lab_has_every_client_target_and_traffic_after_each_event(event: Event) -> None:
    found = list(cells(Setup(egress=True, http_rules=True, second_cluster=True), event))
    assert {cell.target for cell in found} == set(Target)
    assert {(cell.traffic, cell.family) for cell in found} == set(product(Traffic, (4, 6)))
    assert {client for client in Client if client.host != "h1"} <= {cell.client for cell in found}


def test_the_default_labs_show_every_known_failure() -> None:
    shown = {
        known
        for scenario in plan(DEFAULT_SEED)
        for event in scenario.events
        for case in cases(scenario.setup, event)
        if (known := cause(case)) and known.is_certain(case)
    }
    assert [known.cause for known in KNOWN_FAILURES if known not in shown] == []

"""The model says what the docs say about each kind of container, and the matrix covers every kind."""

from dataclasses import replace
from itertools import product

import pytest

from tests.system.containers.matrix import (
    ALLOWED_SITE,
    CONTAINERS,
    LAN_CLIENT,
    UNLISTED_SITE,
    Case,
    Cell,
    Container,
    Event,
    Kind,
    Machine,
    Path,
    Role,
    Setup,
    State,
    Traffic,
    cells,
)
from tests.system.containers.model import Source, expect, is_denied, mismatch
from tests.system.containers.plan import plan
from tests.system.model import Outcome
from tests.system.replies import Reply

STATE = State(Setup())
DB = Container("h1", Role.SELECTED, Kind.COMPOSE, is_published=True)
WEB, JOB = (Container("h1", role, Kind.COMPOSE) for role in (Role.ALLOWED, Role.UNLISTED))
REMOTE_JOB = replace(JOB, host="h2")


@pytest.mark.parametrize(
    ("cell", "outcome"),
    [
        (Cell(WEB, DB, Path.ADDRESS, Traffic.GET), Outcome.ANSWER),
        (Cell(JOB, DB, Path.PUBLISHED, Traffic.GET), Outcome.NO_ANSWER),
        (Cell(WEB, DB, Path.PUBLISHED, Traffic.GET), Outcome.ANY),
        (Cell(LAN_CLIENT, DB, Path.PUBLISHED, Traffic.UDP), Outcome.ANSWER),
        (Cell(LAN_CLIENT, DB, Path.PUBLISHED, Traffic.POST), Outcome.FORBIDDEN),
        (Cell(LAN_CLIENT, DB, Path.PUBLISHED_IPV6, Traffic.GET), Outcome.NO_ANSWER),
        (Cell(Machine("h1"), DB, Path.PUBLISHED_LOOPBACK, Traffic.STREAM), Outcome.NO_ANSWER),
        (Cell(Machine("h1"), DB, Path.PUBLISHED_LOOPBACK, Traffic.PUBLIC), Outcome.ANSWER),
        (Cell(REMOTE_JOB, DB, Path.PUBLISHED, Traffic.STREAM), Outcome.ANSWER),
        (Cell(REMOTE_JOB, DB, Path.PUBLISHED, Traffic.UDP), Outcome.NO_ANSWER),
        (Cell(DB, ALLOWED_SITE, Path.INTERNET, Traffic.UDP), Outcome.ANSWER),
        (Cell(DB, UNLISTED_SITE, Path.INTERNET, Traffic.UDP), Outcome.NO_ANSWER),
        (Cell(JOB, UNLISTED_SITE, Path.INTERNET, Traffic.UDP), Outcome.ANSWER),
    ],
    ids=str,
)
def test_outcome(cell: Cell, outcome: Outcome) -> None:
    assert expect(Case(STATE, cell)).outcome is outcome


def test_an_open_outcome_admits_no_replaced_source() -> None:
    case = Case(STATE, Cell(WEB, DB, Path.PUBLISHED, Traffic.GET))
    assert mismatch(case, Reply(error="reset")) is None
    assert mismatch(case, Reply(DB.name, Source.CLIENT)) is None
    assert mismatch(case, Reply(DB.name, Source.REPLACED))


@pytest.mark.slow
def test_only_policies_deny_and_a_flush_opens_nothing() -> None:
    for cell in cells(STATE.setup):
        assert not is_denied(Case(STATE.after(Event.REMOVE_POLICIES), cell))
        assert is_denied(Case(STATE.after(Event.FLUSH), cell)) == is_denied(Case(STATE, cell))


def test_every_selected_container_has_allowed_and_denied_cells_as_server_and_as_client() -> None:
    selected = [container for container in CONTAINERS if container.role is Role.SELECTED]
    outcomes = [(cell, expect(Case(STATE, cell)).outcome) for cell in cells(STATE.setup)]
    required = set(product(selected, (Outcome.ANSWER, Outcome.NO_ANSWER)))
    assert {container.kind for container in selected} == set(Kind)
    assert required <= {(cell.server, outcome) for cell, outcome in outcomes}
    assert required <= {(cell.client, outcome) for cell, outcome in outcomes}


def test_each_history_has_every_event() -> None:
    assert plan(7) == plan(7) != plan(8)
    assert all({Event.NONE, *scenario.events} == set(Event) for scenario in plan(7))

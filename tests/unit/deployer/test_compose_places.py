"""When an empty place counts as lost."""

import json

import pytest

from weave.deployer.compose.data import places
from weave.deployer.compose.state import (
    EMPTY,
    FILLED,
    Container,
    HostPlaces,
    HostState,
    Place,
    Record,
    Status,
    parse_registry,
)

PLACE = Place("db", "/data", "/srv/usb", Status.STARTED)


@pytest.mark.parametrize(
    ("observations", "is_gone"),
    [
        ([("running", FILLED), ("", EMPTY)], True),
        ([("running", FILLED), ("exited", EMPTY)], True),
        ([("running", FILLED), ("restarting", EMPTY)], True),
        ([("running", FILLED), ("exited", EMPTY), ("", EMPTY)], True),
        ([("running", EMPTY), ("", FILLED), ("", EMPTY)], True),
        ([("running", FILLED), ("", EMPTY), ("", FILLED)], False),
        ([("running", FILLED), ("running", EMPTY), ("", EMPTY)], False),
        ([("running", EMPTY), ("", EMPTY)], False),
    ],
)
def test_an_empty_place_is_gone_unless_its_running_service_was_seen_with_it(
    observations: list[tuple[str, str]], is_gone: bool
) -> None:
    registry = {"a": HostPlaces(1, (PLACE,))}
    for status, content in observations:
        containers = [Container("1", "db", {"/data": "/srv/usb"}, status=status, uptime_s=9)] if status else []
        state = HostState({}, "/srv/shop", record=Record("a"), containers=containers, contents={"/srv/usb": content})
        revised = places.revise(registry, places.locate(registry, {"a": state}))
        registry = parse_registry(json.loads(json.dumps(revised)))
    (place,) = registry["a"].places
    assert places.is_gone(place, state) == is_gone

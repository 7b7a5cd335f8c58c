"""Which host a nickname means, after a host was renamed, rebuilt, duplicated or removed."""

from dataclasses import replace

import pytest

from tests.unit.controllers.presence.snapshots import connected_presence
from weave.api.presence import HostState
from weave.controllers.hosts.nicknames import MAX_FORMER_NICKNAMES, match_nicknames, retain_former_nicknames

PRESENCE = replace(
    connected_presence("up", ["up2", "rebooted"]),
    carrying=frozenset({"up", "up2", "restarting"}),
    states={"removed": HostState.REMOVED},
)


@pytest.mark.parametrize(
    ("nicknames", "candidates"),
    [
        pytest.param({"down": ["H1"]}, {"down"}, id="down"),
        pytest.param({"up": ["vps", "h1"]}, {"up"}, id="renamed"),
        pytest.param({"down": ["h1"], "up": ["h1"]}, {"up"}, id="rebuilt"),
        pytest.param({"down": ["h1"], "restarting": ["h1"]}, {"restarting"}, id="rebuilt and restarting"),
        pytest.param({"down": ["h1"], "up": ["vps", "h1"]}, {"up"}, id="rebuilt and renamed"),
        pytest.param({"up": ["old", "h1"], "up2": ["h1"]}, {"up2"}, id="replaced"),
        pytest.param({"up": ["h1"], "rebooted": ["h1"]}, {"up", "rebooted"}, id="ambiguous"),
        pytest.param({"removed": ["h1"], "down": ["h1"]}, {"down"}, id="removed"),
    ],
)
def test_a_nickname_means_the_host_that_takes_precedence(nicknames, candidates) -> None:
    assert match_nicknames(nicknames, PRESENCE)["h1"].candidates == candidates


def test_a_host_keeps_its_newest_former_nicknames_that_are_not_in_use() -> None:
    names = [f"h{number}" for number in range(20)]
    assert retain_former_nicknames(names, ["H0"]) == tuple(names[1 : MAX_FORMER_NICKNAMES + 1])

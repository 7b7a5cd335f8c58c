"""A relay and two new sites behind NAT join with exactly the commands of docs/clusters.md."""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.lab.sites import Sites
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.compat]
GUIDE = Path(__file__).parents[3] / "docs" / "clusters.md"
MAX_COMMANDS = 9


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[Sites]:
    with ExitStack() as stack:
        yield Sites(tmp_path, stack)


def documented_commands() -> list[tuple[str, str]]:
    section = GUIDE.read_text().partition("\n## Join new locations\n")[2].partition("\n## ")[0]
    return re.findall(r"(?m)^    (\w+)\$ +(.+)$", section)


def assert_a_lan_in_the_network_range_is_refused(sites: Sites, host: str, command: str, token: str) -> None:
    sites.succeed(host, "ip address add 10.50.1.2/24 dev eth0")
    assert "--network-range 10.32.0.0/11 contains 10.50.1.2" in sites.run(host, command, token).stderr
    sites.succeed(host, "test ! -e /etc/weave && ip address del 10.50.1.2/24 dev eth0")


def test_the_documented_commands_join_two_new_sites_through_a_relay(sites: Sites) -> None:
    commands = documented_commands()
    assert len(commands) <= MAX_COMMANDS
    output = ""
    for host, command in commands:
        if host.startswith("office") and "join" in command:  # the refusal must not use up the token
            assert_a_lan_in_the_network_range_is_refused(sites, host, command, output)
        output = sites.succeed(host, command, stdin=output)

    sites.wait_for_clusters("home2", ("home", "10.48.0.0/16", 2), ("hub", 1), ("office", "10.49.0.0/16", 2))
    sites.attach("home2")
    sites.attach("office2")
    sites.wait_until_reaches("home2", "db.office")
    sites.succeed("relay", "weave check")

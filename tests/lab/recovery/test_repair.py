"""Foreign changes to weave's kernel state are repaired.

The periodic resync runs every five minutes, so a repair within the deadline of a test follows a kernel notification.
`bench recovery` measures how long repairs take.
"""

import json
from collections.abc import Iterator

import pytest

from tests.lab.world import LAB, World
from weave.nft.hooks import BASE_CHAINS

pytestmark = LAB
ADDRESSES = 4
"""From this command of `state_of` on, each output line begins with an interface index."""


@pytest.fixture
def talking(shared: World) -> Iterator[tuple[World, str]]:
    """Give a lab in which c1 on h1 reaches c2 on h2, and h1 has entries for it: by flooding it is reached sooner."""
    with shared.containers("h1", "c1"), shared.containers("h2", "c2") as [there]:
        shared.until(lambda: str(state_of(shared)), lambda seen: f"{there} " in seen, "h1 has no entry for c2")
        shared.until(lambda: shared.reaches("c1", there), bool, "c1 does not reach c2")
        yield shared, there


@pytest.mark.parametrize(
    "harm",
    [
        ("nft", "flush", "ruleset"),
        ("nft", "delete", "table", "inet", "weave"),
        ("nft", "delete", "table", "inet", "weave_links"),
        ("nft", "flush", "chain", "inet", "weave_links", "output"),
        ("nft", "flush", "set", "inet", "weave_links", "plain4"),
        ("ip", "link", "delete", "vxlan-6784"),
        ("ip", "link", "set", "vxlan-6784", "down"),
        ("ip", "link", "set", "vxlan-6784", "nomaster"),
        ("ip", "link", "set", "weave", "mtu", "1300"),
        ("bridge", "fdb", "flush", "dev", "vxlan-6784"),
        ("ip", "neigh", "flush", "dev", "weave", "nud", "permanent"),
        ("ip", "address", "flush", "dev", "weave"),
    ],
    ids=" ".join,
)
def test_foreign_changes_are_repaired(talking: tuple[World, str], harm: tuple[str, ...]) -> None:
    world, there = talking
    before = state_of(world)
    world.inside("h1", *harm)
    world.until(lambda: state_of(world), lambda seen: seen == before, f"after {' '.join(harm)}")
    world.until(lambda: world.reaches("c1", there), bool, "c1 does not reach c2 after the repair")


def test_every_weave_chain_in_the_kernel_is_in_the_hook_list(shared: World) -> None:
    listed = json.loads(shared.inside("h1", "nft", "-j", "list", "chains"))["nftables"]
    found = {
        (f"{chain['family']} {chain['hook']}", chain["table"], chain["name"], chain["prio"])
        for item in listed
        for chain in [item.get("chain", {})]
        if "hook" in chain and "weave" in chain["table"]
    }
    places = {
        (hook, place.table.name, place.name, place.priority) for hook, places in BASE_CHAINS.items() for place in places
    }
    assert {"weave", "weave_flows", "weave_links"} <= {table for _, table, _, _ in found}
    assert found <= places


def state_of(world: World) -> list[list[str]]:
    """Return weave's kernel state on h1, without counters, times and indexes."""
    commands = (
        ("nft", "-s", "list", "table", "inet", "weave"),
        ("nft", "-s", "list", "table", "inet", "weave_links"),
        ("bridge", "fdb", "show", "dev", "vxlan-6784", "self"),
        ("ip", "-o", "neigh", "show", "dev", "weave", "nud", "permanent"),
        ("ip", "-o", "-4", "address", "show", "dev", "weave"),
        ("bridge", "-o", "link", "show", "dev", "vxlan-6784"),
        ("ip", "-o", "link", "show", "dev", "weave"),
    )
    seen = [world.lab.execute("h1", *command).stdout for command in commands]
    return [
        sorted(line.partition(":")[2] if number >= ADDRESSES else line for line in text.splitlines())
        for number, text in enumerate(seen)
    ]

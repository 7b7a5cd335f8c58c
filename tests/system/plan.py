"""Choose labs and events that cover every pair of values. No I/O: the seed decides.

Each lab probes all cells, so only the pairs among features, host settings and events need planning.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from enum import StrEnum
from itertools import combinations, product
from random import Random
from typing import Any

from tests.system.matrix import FINAL_EVENTS, HOSTS, Event, Setup

DEFAULT_SEED = 1
"""The labs of this seed show every known failure."""
LABS = 15
"""The minimum for five link modes and three kinds of NIC. The planner adds a lab if these do not suffice."""
MAX_STEPS = 2_000
FAULT_DELAYS_S = (1, 3, 12)
"""The longest delay exceeds the 10 s after which peers declare a silent host dead."""
NOISE = 3
"""Random part of the cost of a move, in pairs. It lets the search leave a local minimum."""
DIMENSIONS: Mapping[str, tuple[Any, ...]] = {
    field.name: (False, True) if field.type is bool else tuple(type(field.default))  # type: ignore[arg-type]
    for field in fields(Setup)
}
COSTLY = "second_cluster"
"""This dimension needs another router. The planner chooses it last, and turns it on in as few labs as possible."""
SEARCHED = tuple(name for name in DIMENSIONS if name != COSTLY)
SETTINGS = {
    name if value is True else value.name.lower(): (name, value)
    for name, choices in DIMENSIONS.items()
    for value in choices[1:]
}
"""The word on the command line for each value that is not a default."""
REVERSIBLE_EVENTS = tuple(event for event in Event if event is not Event.NONE and event not in FINAL_EVENTS)

Value = tuple[str, object]
Pair = tuple[Value, Value]


class FaultKind(StrEnum):
    """A fault that lasts until the test ends it. Each value is a template for the report."""

    SUSPEND = "SIGSTOP to the router of {host}"
    KILL = "SIGKILL to the router of {host}"
    ONE_WAY_CUT = "no frames from {host} to {peer}"
    CUT = "no frames between {host} and {peer}"


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault, and the time until the next fault starts or all faults end."""

    kind: FaultKind
    host: str
    peer: str
    delay_s: int

    def __str__(self) -> str:
        return f"{self.kind.format(host=self.host, peer=self.peer)}, then {self.delay_s} s"


@dataclass(frozen=True, slots=True)
class Scenario:
    """One lab, and its events in order."""

    setup: Setup
    events: tuple[Event, ...]
    only: str = ""
    """A regular expression. If it is set, the lab probes only the cells that match, and does not run `weave check`."""
    chaos: tuple[tuple[Fault, ...], ...] = ()
    """Rounds of overlapping faults, which follow the events."""

    def __str__(self) -> str:
        return f"{self.setup}; events: {' '.join(self.events)}"

    def pairs(self, dimensions: Iterable[str] = SEARCHED) -> set[Pair]:
        """Return the pairs of values that the scenario covers, among these dimensions and the events."""
        values = [(name, getattr(self.setup, name)) for name in dimensions]
        return {*combinations(values, 2), *product(values, [("event", event) for event in self.events])}


def required_pairs(dimensions: Iterable[str] = SEARCHED) -> set[Pair]:
    """Return every pair of values that a supported lab can have, among these dimensions and the events."""
    values = [(name, value) for name in dimensions for value in DIMENSIONS[name]]
    settings = {(a, b) for a, b in combinations(values, 2) if a[0] != b[0] and Setup(**dict([a, b])).is_supported}
    return settings | set(product(values, [("event", event) for event in Event]))


def plan(seed: int) -> list[Scenario]:
    """Return scenarios that cover every pair. The first has the defaults, so that no setting masks a fault."""
    random = Random(seed)
    while (scenarios := _with_costly(_search(random))) is None:
        pass
    return scenarios


def _search(random: Random) -> list[Scenario]:
    """Return scenarios that cover every pair of the `SEARCHED` dimensions and the events."""
    scenarios = [
        Scenario(Setup(), (Event.NONE, *REVERSIBLE_EVENTS, random.choice(FINAL_EVENTS))),
        *(_random_scenario(random) for _ in range(LABS - 1)),
    ]
    while not _cover(scenarios, random):
        scenarios.append(_random_scenario(random))
    for event in REVERSIBLE_EVENTS:
        _distribute(event, scenarios, random)
    return scenarios


def soak(seed: int, length: int) -> Scenario:
    """Return one random lab with a long random schedule of events."""
    random = Random(seed)
    start = _random_scenario(random)
    events = (Event.NONE, *random.choices(REVERSIBLE_EVENTS, k=length), start.events[-1])
    return Scenario(replace(start.setup, second_cluster=random.random() < 0.5), events)


def chaos(seed: int, rounds: int) -> Scenario:
    """Return one random lab with rounds of overlapping faults."""
    random = Random(seed)
    setup, faults = _random_scenario(random).setup, tuple(_random_faults(random) for _ in range(rounds))
    return Scenario(replace(setup, second_cluster=random.random() < 0.5), (Event.NONE,), chaos=faults)


def parse_setup(words: Iterable[str]) -> Setup:
    """Return the setup that words such as `egress`, `sleeve` and `same_lan` describe."""
    return Setup(**dict(SETTINGS[word] for word in words))


def replay_command(seed: int, selection: str) -> str:
    """Return the command that runs one scenario again."""
    return f".venv/bin/python -m tests.system --seed {seed} {selection}"


def _random_scenario(random: Random) -> Scenario:
    while True:
        setup = Setup(**{name: random.choice(DIMENSIONS[name]) for name in SEARCHED})
        if setup.is_supported:
            return Scenario(setup, (Event.NONE, random.choice(FINAL_EVENTS)))


def _random_faults(random: Random) -> tuple[Fault, ...]:
    """Return two to four faults, with at most one fault for each router and for each pair of hosts."""
    routers = [(random.choice((FaultKind.SUSPEND, FaultKind.KILL)), host, "") for host in HOSTS]
    links = [
        (random.choice((FaultKind.ONE_WAY_CUT, FaultKind.CUT)), *random.sample(pair, 2))
        for pair in combinations(HOSTS, 2)
    ]
    return tuple(
        Fault(kind, host, peer, random.choice(FAULT_DELAYS_S))
        for kind, host, peer in random.sample([*routers, *links], random.randint(2, 4))
    )


def _cover(scenarios: list[Scenario], random: Random) -> bool:
    """Move each missing pair into the lab where that loses the fewest other pairs; return whether none is missing."""
    required = sorted((pair for pair in required_pairs() if pair[1][1] not in REVERSIBLE_EVENTS), key=repr)
    covered = [scenario.pairs() for scenario in scenarios]
    for _ in range(MAX_STEPS):
        counts = Counter(pair for pairs in covered for pair in pairs)
        missing = [pair for pair in required if pair not in counts]
        if not missing:
            return True
        pair, moves = random.choice(missing), []
        for index in range(1, len(scenarios)):
            changed = _with_values(scenarios[index], dict(pair))
            if changed.setup.is_supported:
                pairs = changed.pairs()
                loss = sum(counts[old] == 1 for old in covered[index] - pairs) - len(pairs.intersection(missing))
                moves.append((loss + NOISE * random.random(), index, changed, pairs))
        if moves:
            _, index, scenarios[index], covered[index] = min(moves, key=lambda move: move[0])
    return False


def _with_costly(scenarios: list[Scenario]) -> list[Scenario] | None:
    """Turn `COSTLY` on in the fewest labs that cover all its pairs; None if no choice of labs covers them."""
    required = required_pairs(DIMENSIONS) - required_pairs()
    variants = [(each, replace(each, setup=replace(each.setup, second_cluster=True))) for each in scenarios]
    covered = [[each.pairs(DIMENSIONS) & required for each in both] for both in variants]
    for size in range(len(scenarios)):
        for chosen in combinations(range(1, len(scenarios)), size):
            if required == set().union(*(both[index in chosen] for index, both in enumerate(covered))):
                return [both[index in chosen] for index, both in enumerate(variants)]
    return None


def _with_values(scenario: Scenario, values: dict[str, Any]) -> Scenario:
    event = values.pop("event", scenario.events[-1])
    return Scenario(replace(scenario.setup, **values), (Event.NONE, event))


def _distribute(event: Event, scenarios: list[Scenario], random: Random) -> None:
    """Add an event to as few labs as possible, preferably to short ones, so that it meets every value."""
    missing = {pair for pair in required_pairs() if pair[1][1] is event} - scenarios[0].pairs()
    order = sorted(range(1, len(scenarios)), key=lambda index: (len(scenarios[index].events), random.random()))
    covered = {index: Scenario(scenarios[index].setup, (event,)).pairs() for index in order}
    groups: Iterable[tuple[int, ...]] = (group for size in range(len(order) + 1) for group in combinations(order, size))
    for index in next(group for group in groups if missing <= {pair for index in group for pair in covered[index]}):
        *before, last = scenarios[index].events
        scenarios[index] = replace(scenarios[index], events=(*before, event, last))

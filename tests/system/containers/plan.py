"""The scenarios: a setup, and a history of events. No I/O."""

from dataclasses import dataclass
from itertools import product
from random import Random

from tests.system.containers.matrix import Event, Runtime, Setup

SETUPS = [Setup(runtime, is_exposed) for is_exposed, runtime in product((False, True), Runtime)]


@dataclass(frozen=True, slots=True)
class Scenario:
    """A lab, and the events that follow the first probes."""

    setup: Setup
    events: tuple[Event, ...]

    @property
    def replay_command(self) -> str:
        options = [f"--runtime {self.setup.runtime}", *["--exposed"] * self.setup.is_exposed]
        return f".venv/bin/python -m tests.system.containers {' '.join(options)} --events {' '.join(self.events)}"


def plan(seed: int) -> list[Scenario]:
    """Return one scenario for each setup, with every event in a random order.

    An event that changes the state is followed by the event that restores the state, so that each event is compared
    with the fresh lab.
    """
    random = Random(seed)
    pairs = [(Event.FLUSH, Event.RESTART_RUNTIME), (Event.REMOVE_POLICIES, Event.ADD_POLICIES)]
    paired = {event for pair in pairs for event in pair}
    groups = [*pairs, *((event,) for event in Event if event not in (*paired, Event.NONE))]
    return [
        Scenario(setup, tuple(event for group in random.sample(groups, len(groups)) for event in group))
        for setup in SETUPS
    ]

"""History independence: the kernel state depends only on the configuration, and not on the operations that led to it.

One lab goes through a history, while its containers send UDP flows. A second lab gets only the final configuration,
and starts the same flows afterwards. Both labs must reach the same kernel state.
"""

import time
from dataclasses import dataclass
from itertools import count

from tests.system.policy_lab import DEADLINE_S
from tests.system.properties import kernel_state
from tests.system.properties.history import Step, generate
from tests.system.properties.network import Network, Violation, network
from tests.system.properties.restart import SETTLE_EVERY

FIRST_POLL_S, POLL_BACKOFF = 2.0, 2.0
"""One comparison costs a second of CPU time."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A history."""

    history: list[Step]

    def __str__(self) -> str:
        return f"{len(self.history) - 1} operations; h3 {self.history[-1].configuration.east}"


def plan(seed: int) -> Scenario:
    """Return the scenario of a seed."""
    return Scenario(generate(seed))


def check(scenario: Scenario) -> None:
    """Raise `Violation` unless the kernel state after the history equals the kernel state of fresh hosts."""
    with network(scenario.history[0].configuration, has_flows=True) as used:
        for index, step in enumerate(scenario.history[1:], 1):
            used.perform(step)
            if index % SETTLE_EVERY == 0:
                used.settle()
        used.settle()  # domain name rules must see the same DNS responses in both labs
        with network(used.configuration, has_flows=False) as fresh:
            fresh.settle()
            fresh.start_flows()
            _wait_until_equal(used, fresh)


def _wait_until_equal(used: Network, fresh: Network) -> None:
    deadline = time.monotonic() + DEADLINE_S
    for attempt in count():
        time.sleep(FIRST_POLL_S * POLL_BACKOFF**attempt)
        is_last = time.monotonic() > deadline
        after_history = kernel_state.read(used)
        expected = kernel_state.read(fresh)
        if after_history == expected:
            return
        if is_last:
            raise Violation(
                "the kernel state differs from that of fresh hosts",
                [
                    *(f"only after the history: {line}" for line in _outermost(after_history - expected)),
                    *(f"only on fresh hosts: {line}" for line in _outermost(expected - after_history)),
                ],
            )


def _outermost(lines: set[str]) -> list[str]:
    """Sort the lines, and omit the content of each table that is itself in the list."""
    return sorted(line for line in lines if ", " not in line or line.partition(", ")[0] not in lines)

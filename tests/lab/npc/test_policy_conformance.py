"""One conformance case in twenty on the real kernel; `python -m tests.conformance.policy --kernel` runs them all."""

from collections.abc import Iterator

import pytest

from tests.conformance.policy.case import Case, apply, expected
from tests.conformance.policy.kernel import KernelEngine, kernel_engine
from tests.conformance.policy.naive import allows
from tests.conformance.policy.runner import run
from tests.conformance.policy.suites import cases
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.exhaustive]
EVERY = 20
CASES = list(cases())[::EVERY]
EPHEMERAL_PORT = 40000


@pytest.fixture(scope="module")
def engine() -> Iterator[KernelEngine]:
    with kernel_engine() as made:
        yield made


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.suite}, {case.category}, {case.name}")
def test_packet_verdicts_match_the_conformance_case(engine: KernelEngine, case: Case) -> None:
    made, failures = run(case, engine)
    assert made
    assert not failures


@pytest.mark.parametrize("case", CASES[::4], ids=lambda case: f"{case.suite}, {case.category}, {case.name}")
def test_without_conntrack_a_reply_needs_a_rule_of_its_own(engine: KernelEngine, case: Case) -> None:
    world = apply(case.steps[0], case.world)
    tracked = expected(case.steps[0], world)
    untracked = {
        probe: is_allowed and allows(world.values(), probe.destination, probe.source, probe.protocol, EPHEMERAL_PORT)
        for probe, is_allowed in tracked.items()
    }
    with engine.without_conntrack():
        assert engine(world, untracked) == untracked
    assert engine(world, tracked) == tracked, "the header rules must not match a tracked packet"

"""Run one scenario: build its lab, and after each event probe all cells and ask `weave check`."""

import re
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from tests.system import busy, check_cells, events, faults, invariants, prober
from tests.system.deployment import Deployment, deployment
from tests.system.matrix import FINAL_EVENTS, HOSTS, Case, Event, Phase, Setup
from tests.system.model import RECOVERY_S, is_answered
from tests.system.plan import Fault, Scenario
from tests.system.verdict import Result, Verdict, cases, cause, evaluate, evaluate_check, lost, may_retry, violations

PROBE_TIMEOUT_S = 1.5
"""Allows for one retransmitted SYN."""
MAX_PROBE_TIMEOUT_S = 6.0
"""The timeout doubles with each retry up to this limit, because a busy machine can delay every reply."""
GRACE_S = 40.0
"""Added to the model's recovery time, for a busy machine."""
CHECK_GRACE_FACTOR = 4
"""`weave check` gets this multiple of the grace period. On a busy machine, a check takes 30 s and can time out."""
RACE_S = 0.3
"""Head start of the racing connections over the failing health check, which takes at least 0.5 s more."""
SPARES_S = 15.0
"""The longest wait for the spare backends. The racing connections then show whether one is missing."""
SAMPLED_CELLS = 2
"""The cells that are compared with `weave check FROM TO` at rest. After each event, one cell is compared."""


def run(
    scenario: Scenario,
    grace_s: float = GRACE_S,
    on_step: Callable[[Event, Verdict], None] = lambda _event, _verdict: None,
    *,
    checks_all: bool = False,
) -> Verdict:
    """Run a scenario, and return its verdict. An error ends the scenario, and becomes the first failure.

    With `checks_all`, every cell is compared with `weave check FROM TO`; otherwise only a sample is.
    """
    verdict = Verdict()
    try:
        with deployment(scenario.setup) as site:
            runner, samples = Runner(site, verdict, grace_s, scenario.only, checks_all), []
            for event in scenario.events:
                samples.append(invariants.usage(site.lab))
                runner.step(event)
                on_step(event, verdict)
            verdict.failures += invariants.growth(samples)
            for overlapping in scenario.chaos:
                runner.disturb(overlapping)
            verdict.failures += invariants.tracebacks(site.lab)
    except Exception as exc:
        verdict.add_error(exc)
    return verdict


class Runner:
    """Takes a lab through events."""

    def __init__(self, site: Deployment, verdict: Verdict, grace_s: float, only: str, checks_all: bool) -> None:
        self._checks_all = checks_all
        self._site, self._grace_s, self._only = site, grace_s, only
        self._verdict = verdict
        self._working = [case for case in self._cases(Event.NONE) if is_answered(case) and not cause(case)]
        self._lost_at_rest: list[Case] = []

    def step(self, event: Event) -> None:
        """Open connections, make an event happen, evaluate every cell, and restore the lab."""
        site, batch = self._site, self._cases(event)
        by_phase = {phase: [case for case in batch if case.cell.phase is phase] for phase in Phase}
        if event is not Event.NONE:
            events.await_bgp(site)
            evaluate(self._converge(self._working, 0.0, hold=True), self._verdict)
            events.add_spares(site, event)
        if event is Event.EXIT:
            self._await_spares(by_phase[Phase.RACING])
        with busy.cached_connections(site, event, [] if event is Event.NONE else self._working):
            if event is Event.EXIT:
                events.close_ports(site)
            racing = prober.launch(site, by_phase[Phase.RACING], self._grace_s)
            time.sleep(RACE_S if racing else 0.0)
            recovered_at = time.monotonic() + RECOVERY_S.get(event, 0.0)
            events.trigger(site, event)
            results = prober.collect(site, racing)
        results |= self._converge(by_phase[Phase.NEW], recovered_at)
        prober.broadcast(site, "push")
        results |= self._converge(by_phase[Phase.OPEN], 0.0)
        evaluate(results, self._verdict)
        if event not in FINAL_EVENTS:
            site.wait_for_links()  # the cells must not have passed on a lasting fallback
        if event is Event.NONE:
            self._lost_at_rest = lost(results)
        if not self._only:
            self._check(event, [*self._lost_at_rest, *lost(results)])
        self._check_cells(event, results)
        prober.broadcast(site, "release")
        events.restore(site, event)

    def disturb(self, overlapping: Sequence[Fault]) -> None:
        """Start faults one after another and probe continuously; then end the faults, and evaluate every cell."""
        site, first_new = self._site, len(self._verdict.failures)
        batch = [
            case
            for case in self._cases(Event.NONE)  # any host may own a VIP afterwards
            if not any(cause(replace(case, owner=host)) for host in HOSTS)
        ]
        wrong: set[str] = set()
        with ExitStack() as stack:
            for fault in overlapping:
                stack.enter_context(faults.injected(site, fault))
                until = time.monotonic() + fault.delay_s
                while time.monotonic() < until:
                    wrong.update(violations(prober.probe(site, batch, PROBE_TIMEOUT_S)))
        self._verdict.failures += (f"during the faults: {line}" for line in sorted(wrong))
        site.wait_for_links()
        results = self._converge(batch, 0.0)
        evaluate(results, self._verdict)
        if not self._only:
            self._check(Event.NONE, [*self._lost_at_rest, *lost(results)])
        if len(self._verdict.failures) > first_new:
            self._verdict.failures.insert(first_new, f"faults: {'; '.join(map(str, overlapping))}")

    def _await_spares(self, racing: Sequence[Case]) -> None:
        """Probe until a spare backend has answered each client. The report lists a backend before the kernel has it."""
        deadline = time.monotonic() + SPARES_S
        pending = [case for case in racing if is_answered(case)]
        while pending and time.monotonic() < deadline:
            results = prober.probe(self._site, pending, MAX_PROBE_TIMEOUT_S)
            pending = [case for case in pending if not any(reply.server.startswith("spare") for reply in results[case])]

    def _cases(self, event: Event) -> list[Case]:
        """Return the cases of an event. The filter sees each cell as it is at rest, so it selects all its phases."""
        return [
            case
            for case in cases(self._site.setup, event)
            if re.search(self._only, str(Case(Setup(), Event.NONE, case.cell)))
        ]

    def _converge(self, batch: Sequence[Case], recovered_at: float, *, hold: bool = False) -> Mapping[Case, Result]:
        """Probe until every cell is right and every known failure has shown, or until the deadline.

        Silence proves nothing while the network converges. So cells that should get no answer, and the known failures,
        are probed last, and not before the model's recovery time.
        """
        early = [case for case in batch if is_answered(case) and not cause(case)]
        results = self._retry(early, max(recovered_at, time.monotonic()) + self._grace_s, hold)
        time.sleep(max(0.0, recovered_at - time.monotonic()))
        late = [case for case in batch if case not in results]
        return results | self._retry(late, time.monotonic() + self._grace_s, hold)

    def _retry(self, pending: Sequence[Case], deadline: float, hold: bool) -> dict[Case, Result]:
        """Repeat the probes that lack their answer. A wrong answer is final, so a transient leak fails the test."""
        results: dict[Case, Result] = {}
        timeout_s = PROBE_TIMEOUT_S
        while pending:
            if pending[0].event is Event.NONE:  # after a failover, the new owner must update the caches itself
                self._site.underlay.flush_neighbours()
            results |= prober.probe(self._site, pending, timeout_s, hold=hold)
            pending = [case for case in pending if may_retry(case, results[case])]
            if not pending or time.monotonic() > deadline:
                break
            timeout_s = min(2 * timeout_s, MAX_PROBE_TIMEOUT_S)
            time.sleep(0.2)
        return results

    def _check(self, event: Event, losses: Sequence[Case]) -> None:
        """Run `weave check` until its verdict fits the packets, or until the deadline."""
        deadline = time.monotonic() + CHECK_GRACE_FACTOR * self._grace_s
        while True:
            answer = check_cells.run_check(
                self._site, check_cells.CHECK_HOST, {}, () if self._checks_all else check_cells.LOAD_SUBJECTS
            )
            wrong = evaluate_check(answer.state, event, losses)
            if wrong is None or time.monotonic() > deadline:
                break
        if wrong:
            self._verdict.failures.append(f"event {event}, {self._site.setup}: weave check {wrong}: {answer.text}")

    def _check_cells(self, event: Event, results: Mapping[Case, Result]) -> None:
        """Compare `weave check FROM TO` with the packets. After a disagreement, repeat both until the deadline."""
        chosen = check_cells.select(results, None if self._checks_all else SAMPLED_CELLS if event is Event.NONE else 1)
        compare = partial(check_cells.disagreements, self._site, shares_ports=self._checks_all)
        wrong = compare({case: results[case] for case in chosen}, check_cells.CONCURRENT_CHECKS)
        self._verdict.rechecked += wrong.values()
        deadline = time.monotonic() + CHECK_GRACE_FACTOR * self._grace_s
        while wrong and time.monotonic() < deadline:
            repeated = prober.probe(self._site, wrong, MAX_PROBE_TIMEOUT_S)
            self._verdict.failures += violations({case: repeated[case] for case in repeated if not cause(case)})
            wrong = compare(repeated, check_cells.CONCURRENT_RECHECKS)
        self._verdict.checked += len(chosen)
        self._verdict.failures += wrong.values()

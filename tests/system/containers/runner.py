"""Take a lab through a history of events, and test the model and two properties.

* Restart equivalence: no denied probe passes during or after an event. The cells that the model leaves open have the
  same result as when the lab was first in the same state.
* History independence: weave's nftables tables are the same as when the lab was first in the same state.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.lab.dockerd import INSTALLED
from tests.system import invariants
from tests.system.containers import events, kernel_state
from tests.system.containers.deployment import Deployment, deployment
from tests.system.containers.matrix import CONTAINERS, HOSTS, Case, Cell, Event, State, cells, is_selected
from tests.system.containers.model import expect, is_denied, mismatch
from tests.system.containers.plan import Scenario
from tests.system.containers.prober import Prober
from tests.system.known_failures import CONTAINER_FAILURES, KnownFailure
from tests.system.model import Outcome
from tests.system.replies import Reply
from tests.system.runner import GRACE_S, MAX_PROBE_TIMEOUT_S, PROBE_TIMEOUT_S
from tests.system.verdict import Verdict

POLL_S = 0.5


def run(
    scenario: Scenario,
    docker_version: str = INSTALLED,
    grace_s: float = GRACE_S,
    on_step: Callable[[Event, Verdict], None] = lambda _event, _verdict: None,
) -> Verdict:
    """Run a scenario, and return its verdict. An error ends the scenario, and becomes the first failure."""
    verdict = Verdict()
    try:
        with deployment(scenario.setup, docker_version) as site:
            runner = Runner(site, verdict, grace_s)
            for event in (Event.NONE, *scenario.events):
                runner.step(event)
                on_step(event, verdict)
            verdict.failures += invariants.tracebacks(site.lab)
    except Exception as exc:
        verdict.add_error(exc)
    return verdict


def cause(case: Case) -> KnownFailure[Case] | None:
    """Return the first known failure that applies to a case. No known failure excuses an answer to a denied probe."""
    if expect(case).outcome is Outcome.NO_ANSWER:
        return None
    return next((known for known in CONTAINER_FAILURES if known.applies(case)), None)


class Runner:
    """Takes a lab through events, and adds what is wrong to a verdict."""

    def __init__(self, site: Deployment, verdict: Verdict, grace_s: float) -> None:
        self._site, self._verdict, self._grace_s = site, verdict, grace_s
        self._cells = list(cells(site.setup, site.containers))
        self._state = State(site.setup)
        self._prober = Prober(site)
        self._first_answers: dict[State, set[Cell]] = {}
        self._first_tables: dict[State, set[str]] = {}
        self._failures: set[str] = set()

    def step(self, event: Event) -> None:
        """Make an event happen, and evaluate every cell."""
        before, self._state = self._state, self._state.after(event)
        is_enforced = before.has_policies and self._state.has_policies
        ended = events.ended_agents(self._site, event)
        watched = [cell for cell in self._denied() if cell.client.name not in ended]
        with self._watching(watched if is_enforced and event not in (Event.NONE, Event.FLUSH) else []):
            events.trigger(self._site, event)
        self._prober = Prober(self._site)
        if event is Event.ADD_POLICIES:
            self._await_enforcement()
        self._probe_promised_cells()
        self._probe_open_cells()
        self._compare_tables()
        self._check_first_packets(event, is_enforced)
        self._verdict.cells += len(self._cells)
        self._verdict.failures += (f"event {event}: {failure}" for failure in sorted(self._failures))
        self._failures.clear()

    def _case(self, cell: Cell) -> Case:
        return Case(self._state, cell)

    def _denied(self) -> list[Cell]:
        return [cell for cell in self._cells if is_denied(self._case(cell))]

    def _with_outcome(self, *outcomes: Outcome) -> list[Cell]:
        return [cell for cell in self._cells if expect(self._case(cell)).outcome in outcomes]

    @contextmanager
    def _watching(self, denied: Sequence[Cell]) -> Iterator[None]:
        """Probe denied cells continuously while the block runs."""
        has_ended = threading.Event()

        def watch() -> None:
            while denied and not has_ended.is_set():
                for cell, reply in self._prober.probe(denied, PROBE_TIMEOUT_S).items():
                    if reply.server == cell.server.name:  # the address may belong to another container by now
                        self._failures.add(f"{cell}: a denied probe passed during the event")

        with ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(watch)
            try:
                yield
            finally:
                has_ended.set()
            watcher.result()

    def _await_enforcement(self) -> None:
        """Wait until new policies deny all that they should, and forget the connections from before."""
        self._retry(self._denied(), lambda _cell, reply: bool(reply.error))
        for host in HOSTS:
            self._site.underlay.run(host, "conntrack", "--flush")

    def _probe_promised_cells(self) -> None:
        """Wait until all allowed cells work. Silence proves nothing before that, so probe denied cells at both ends."""
        denied = self._denied()
        self._refuse_answers(self._prober.probe(denied, PROBE_TIMEOUT_S))
        promised = self._with_outcome(Outcome.ANSWER, Outcome.FORBIDDEN)
        known = {cell: failure for cell in self._cells if (failure := cause(self._case(cell)))}
        for cell, reply in self._retry([cell for cell in promised if cell not in known], self._is_right).items():
            self._failures.add(f"{cell}: {mismatch(self._case(cell), reply)}")
        replies = self._prober.probe([*denied, *known], PROBE_TIMEOUT_S)
        self._refuse_answers(replies)
        for cell, failure in known.items():
            if not self._is_right(cell, replies[cell]):
                self._verdict.known[failure.cause] += 1
            elif failure.is_certain(self._case(cell)) and cell in promised:
                self._failures.add(f"{cell}: passes, so narrow or remove the known failure '{failure.cause}'")

    def _probe_open_cells(self) -> None:
        """Require that the cells which the model leaves open keep their first result."""
        open_cells = [cell for cell in self._with_outcome(Outcome.ANY) if not cause(self._case(cell))]
        if not self._state.has_runtime_rules:  # the runtime restores a part of its rules with each container
            self._refuse_answers(self._prober.probe(open_cells, PROBE_TIMEOUT_S))
            return
        if self._state not in self._first_answers:
            replies = self._prober.probe(open_cells, MAX_PROBE_TIMEOUT_S)
            self._refuse_answers(replies)
            self._first_answers[self._state] = {cell for cell, reply in replies.items() if not reply.error}
            return
        answered = self._first_answers[self._state]
        for cell, reply in self._retry(open_cells, lambda cell, reply: bool(reply.error) != (cell in answered)).items():
            self._failures.add(f"{cell}: {'lost its' if reply.error else 'gained an'} answer")

    def _compare_tables(self) -> None:
        deadline = time.monotonic() + self._grace_s
        tables = kernel_state.read(self._site)
        first = self._first_tables.setdefault(self._state, tables)
        while tables != first and time.monotonic() < deadline:
            time.sleep(POLL_S)
            tables = kernel_state.read(self._site)
        self._failures.update(f"only after the history: {line}" for line in tables - first)
        self._failures.update(f"only before the history: {line}" for line in first - tables)

    def _check_first_packets(self, event: Event, is_enforced: bool) -> None:
        senders = self._site.first_packets()
        selected = {container.name for container in CONTAINERS if is_selected(container)}
        if is_enforced:
            self._failures.update(f"{name}: its first packet reached the internet" for name in senders & selected)
        if event is Event.NONE and not senders - selected:
            self._failures.add("no first packet of a container that no policy selects reached the internet")

    def _is_right(self, cell: Cell, reply: Reply) -> bool:
        return mismatch(self._case(cell), reply) is None

    def _refuse_answers(self, replies: dict[Cell, Reply]) -> None:
        """Record each answer that the model forbids. Such an answer is never retried."""
        for cell, reply in replies.items():
            if not reply.error and (wrong := mismatch(self._case(cell), reply)):
                self._failures.add(f"{cell}: {wrong}")

    def _retry(self, pending: Sequence[Cell], is_done: Callable[[Cell, Reply], bool]) -> dict[Cell, Reply]:
        """Probe each cell until its reply is accepted, or until the deadline. Return the last replies of the rest."""
        deadline, timeout_s = time.monotonic() + self._grace_s, PROBE_TIMEOUT_S
        while True:
            replies = self._prober.probe(pending, timeout_s)
            rest = {cell: reply for cell, reply in replies.items() if not is_done(cell, reply)}
            if not rest or time.monotonic() > deadline:
                return rest
            pending, timeout_s = list(rest), min(2 * timeout_s, MAX_PROBE_TIMEOUT_S)
            time.sleep(POLL_S)

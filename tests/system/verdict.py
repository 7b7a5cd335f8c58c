"""Compare results with the model and with the known failures. No I/O."""

import traceback
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from tests.system.known_failures import KNOWN_FAILURES, KnownFailure
from tests.system.matrix import FINAL_EVENTS, HOSTS, OWNER_DOWN, Case, Event, Phase, Setup, cells
from tests.system.model import Outcome, expect, is_answered
from tests.system.replies import ERRORS, Reply

MAX_SHOWN = 40

Result = tuple[Reply, ...]
"""The distinct replies to the connections of one cell."""


@dataclass(slots=True)
class Verdict:
    """The outcome of a lab."""

    cells: int = 0
    checked: int = 0
    """The number of cells that were compared with `weave check FROM TO`."""
    rechecked: list[str] = field(default_factory=list)
    """The cells whose first comparison disagreed. They are failures only if the disagreement lasts."""
    failures: list[str] = field(default_factory=list)
    known: Counter[str] = field(default_factory=Counter)
    """The number of failed cells for each known cause."""

    def add_error(self, error: Exception) -> None:
        """Make an error the first failure. Its notes are long logs, so its message is repeated after them."""
        self.failures.insert(0, f"{''.join(traceback.format_exception(error))}the scenario ended with: {error!r}")

    def describe_failures(self, replay_command: str) -> str:
        more = [f"and {len(self.failures) - MAX_SHOWN} more"] if len(self.failures) > MAX_SHOWN else []
        return "\n".join([*self.failures[:MAX_SHOWN], *more, f"to replay: {replay_command}"])


def mismatch(case: Case, result: Result) -> str | None:
    """Return how a result differs from the model; None if it is right."""
    right = expect(case)
    for reply in result:
        if reply.error:
            got = ERRORS.get(reply.error, reply.error)
            if right.outcome not in (Outcome.ANY, Outcome.NO_ANSWER, got):
                return f"expected {right.outcome}, got {got}"
        elif right.outcome not in (Outcome.ANSWER, Outcome.ANY) or not right.servers:
            return f"expected {right.outcome}, got an answer from {reply.server}"
        elif reply.server not in right.servers:
            return f"expected an answer from {' or '.join(sorted(right.servers))}, got one from {reply.server}"
        elif reply.source != right.source:
            return f"expected the server to see {right.source}, it saw {reply.source}"
    return None


def cause(case: Case) -> KnownFailure[Case] | None:
    """Return the first known failure that applies to a case."""
    return next((known for known in KNOWN_FAILURES if known.applies(case)), None)


def cases(setup: Setup, event: Event) -> list[Case]:
    """Return the cases to probe after an event.

    A cell that fails without the event says nothing about the event, so it is left out. After a failover, so is a
    cell that is known to fail with only one of the possible owners.
    """
    found = []
    for cell in cells(setup, event):
        at_rest = Case(setup, Event.NONE, replace(cell, phase=Phase.NEW))
        if event is not Event.NONE and cause(at_rest):
            continue
        variants = [Case(setup, event, cell, owner) for owner in (HOSTS[1:] if event in OWNER_DOWN else HOSTS[:1])]
        if cell.phase is not Phase.NEW and (expect(variants[0]).outcome is Outcome.ANY or not is_answered(at_rest)):
            continue
        if len({cause(case) for case in variants}) == 1:
            found.append(variants[0])
    return found


def is_predicted(case: Case, result: Result) -> bool:
    """Return whether a result is right, or wrong as a known failure says."""
    known = cause(case)
    if known is None:
        return mismatch(case, result) is None
    return not known.is_certain(case) or mismatch(case, result) is not None


def evaluate(results: Mapping[Case, Result], verdict: Verdict) -> None:
    """Add results to a verdict. A known failure that does not fail is a failure."""
    verdict.cells += len(results)
    for case, result in results.items():
        known = cause(case)
        if not is_predicted(case, result):
            wrong = known and f"passes, so narrow or remove the known failure '{known.cause}'"
            verdict.failures.append(f"{case}: {wrong or mismatch(case, result)}")
        elif known and known.is_certain(case):
            verdict.known[known.cause] += 1


def violations(results: Mapping[Case, Result]) -> list[str]:
    """Return the answers that are wrong even during a fault: a denied connection, a wrong server or a wrong source.

    An answer that was right before the event is only late: a draining backend gets new connections until every
    kernel has the update, and the report shows the update earlier.
    """
    lines = []
    for case, result in results.items():
        before = Case(case.setup, Event.NONE, replace(case.cell, phase=Phase.NEW))
        unexplained = tuple(reply for reply in result if not reply.error and mismatch(before, (reply,)))
        if wrong := mismatch(case, unexplained):
            lines.append(f"{case}: {wrong}")
    return lines


def may_retry(case: Case, result: Result) -> bool:
    """Return whether a result may still become right. An answer that is wrong even during a fault never does."""
    return not is_predicted(case, result) and not violations({case: result})


def lost(results: Mapping[Case, Result]) -> list[Case]:
    """Return the cases in which new connections should pass and do not."""
    return [
        case
        for case, result in results.items()
        if case.cell.phase is Phase.NEW and is_answered(case) and any(reply.error for reply in result)
    ]


def evaluate_check(state: str, event: Event, losses: Iterable[Case]) -> str | None:
    """Return what is wrong with the verdict of `weave check` without arguments; None if the verdict is right."""
    if event in FINAL_EVENTS:
        return None if state == "broken" else f"says {state} although a host is unreachable"
    if any(losses):
        return None if state == "broken" else f"says {state} although packets are lost"
    return None if state == "ok" else f"says {state} although every cell is right"


def disagreement(state: str, result: Result) -> str | None:
    """Return how the verdict of `weave check FROM TO` contradicts the packets of that cell; None if they agree.

    The check sends no HTTP request. The status 403 shows that the connection works.
    """
    if any(reply.error not in ("", "HTTP 403") for reply in result):
        return None if state == "broken" else f"says {state} although the client gets no answer"
    return None if state in ("ok", "doubt") else f"says {state} although the client gets an answer"

"""Compare the samples with their goals, and format one table with the worst gap first.

The *gap* of a row is its result ÷ its goal, so a gap above 1 is short. The *growth* is the result ÷ the result in a
network of a tenth of the size. The fixed cost of a command's start would hide a quadratic daemon, so the growth of the
daemons' CPU time counts too.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median

from bench.framework.report import AT_MOST, Result, Row, Verdict, table
from bench.interfaces.catalog import Interface
from bench.interfaces.network import QUIET_CPU_SHARE, Sample

MINIMAL_SIZE = 4
FACTOR = 10
MIN_CPU_MS = 10.0
"""The resolution of the CPU time of a daemon's children."""
CURRENT = "weave"


@dataclass(frozen=True, slots=True)
class Case:
    """An interface in one state of the network."""

    interface: Interface
    size: int
    is_broken: bool

    @property
    def network(self) -> str:
        """Return the size and the state of the network."""
        return f"{self.size} containers{', broken' if self.is_broken else ''}"


Samples = Mapping[Case, Sequence[Sample]]


@dataclass(frozen=True, slots=True)
class Comparison:
    """The medians of one case."""

    case: Case
    current: Sample
    baseline: Sample | None
    goal: float | None
    growth: float | None

    @property
    def gap(self) -> float:
        """Return the result ÷ the goal; 0 without a goal."""
        return self.current.value / self.goal if self.goal else 0

    @property
    def rank(self) -> float:
        """Return the gap, or by how much the case grows faster than the network, if that is worse."""
        return max(self.gap, (self.growth or 0) / FACTOR)


def compare(current: Samples, baseline: Samples) -> list[Comparison]:
    """Return the comparison of each measured case, the worst first."""
    medians = {case: _median(samples) for case, samples in current.items()}
    comparisons = []
    for case, result in medians.items():
        before = _median(baseline[case]) if case in baseline else None
        healthy = medians.get(Case(case.interface, case.size, is_broken=False))
        smaller = medians.get(Case(case.interface, case.size // FACTOR, case.is_broken))
        growth = _growth(result, smaller) if smaller else None
        comparisons.append(Comparison(case, result, before, _goal(case, before, healthy), growth))
    return sorted(comparisons, key=lambda comparison: -comparison.rank)


def _median(samples: Sequence[Sample]) -> Sample:
    return Sample(
        value=median(sample.value for sample in samples),
        command_cpu_ms=median(sample.command_cpu_ms for sample in samples),
        daemons_cpu_ms=median(sample.daemons_cpu_ms for sample in samples),
    )


def _goal(case: Case, baseline: Sample | None, healthy: Sample | None) -> float | None:
    interface = case.interface
    if case.size == MINIMAL_SIZE and interface.minimal_goal:
        return interface.minimal_goal
    if case.is_broken and interface.healthy_multiple and healthy:
        return interface.healthy_multiple * healthy.value
    return interface.baseline_share * baseline.value if baseline else None


def _growth(larger: Sample, smaller: Sample) -> float:
    noise_ms = max(MIN_CPU_MS, QUIET_CPU_SHARE * smaller.value)
    return max(larger.value / smaller.value, larger.daemons_cpu_ms / max(smaller.daemons_cpu_ms, noise_ms))


@dataclass(slots=True)
class GapResult(Result):
    """A result whose text has all cases. Its rows are only the published cases."""

    cells: list[tuple[str, ...]] = field(default_factory=list)

    def as_text(self) -> str:
        """Return the table, the notes and the last line."""
        return "\n".join([*table(self.cells), *(f"note: {note}" for note in self.notes), self.last_line()])

    def as_json(self) -> dict[str, object]:
        """Return the result as a JSON object, with the table that `bench all` prints."""
        return {**super().as_json(), "table": self.cells}


def summarize(name: str, current: Samples, baseline: Samples, baseline_name: str, notes: list[str]) -> GapResult:
    """Return the table of all cases, the published rows, and the verdicts on the worst case."""
    comparisons = compare(current, baseline)
    heading = ("interface", "network", CURRENT, "CPU, ms", baseline_name, "CPU, ms", "goal", "gap", "growth")
    largest = max(case.size for case in current)
    rows = [
        Row.of(case.interface.name, [sample.value for sample in samples], case.interface.unit, side=case.network)
        for case, samples in current.items()
        if _is_published(case, largest)
    ]
    worst_gap = max(comparison.gap for comparison in comparisons)
    worst_growth = max(comparison.growth or 0 for comparison in comparisons)
    verdicts = [
        Verdict("gap", worst_gap, 1, AT_MOST, what="largest ratio of a result to its goal"),
        Verdict("growth", worst_growth, FACTOR, AT_MOST, what="largest growth of a result at ten times the size"),
    ]
    return GapResult(name, rows, verdicts, notes, [heading, *map(_format_cells, comparisons)])


def _is_published(case: Case, largest_size: int) -> bool:
    is_in_table = case.size > MINIMAL_SIZE or not case.interface.in_larger_networks
    return case.interface.is_published and is_in_table and (case.size == largest_size or not case.is_broken)


def _format_cells(comparison: Comparison) -> tuple[str, ...]:
    interface = comparison.case.interface
    return (
        interface.name.replace("`", ""),
        comparison.case.network,
        *_format_sample(comparison.current, interface.unit),
        *_format_sample(comparison.baseline, interface.unit),
        _format_quantity(comparison.goal, interface.unit) if comparison.goal else "",
        f"{comparison.gap:.2f}" if comparison.gap else "",
        f"{comparison.growth:.1f}" if comparison.growth else "",
    )


def _format_sample(sample: Sample | None, unit: str) -> tuple[str, str]:
    if sample is None:
        return "", ""
    cpu = f"{sample.command_cpu_ms:.0f} + {sample.daemons_cpu_ms:.0f}" if sample.daemons_cpu_ms else ""
    return _format_quantity(sample.value, unit), cpu


def _format_quantity(value: float, unit: str) -> str:
    return f"{value:.0f} {unit}" if unit else f"{value:.2f}"

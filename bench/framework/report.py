"""Bench results and their formats: a table, a last line with the verdicts, and JSON.

A `Row` is anything worth seeing; a `Verdict` is a published measurement, usually with a goal. The last line is

    NAME label=value goal=bound met; label=value goal<=bound short

with what fell short at its end, so that the last word speaks for the whole line.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from math import floor, log10

from bench.framework.stats import median

AT_LEAST = "="
AT_MOST = "<="
NO_GOAL = None
"""The bound of an accepted cost of the design; docs/performance.md has the reasons."""
DIGITS = 2
"""The significant digits of a result. Two runs on one machine rarely agree in more."""
LAST_LINE_DIGITS = 3
"""The last line has one more digit, to show on which side of its goal a result is."""
NOISE_SHARE = 0.1
"""If a range includes zero, a median below this share of the range's width is noise."""
BYTE_UNITS = ("B", "B/s", "B/h")
PREFIXES = (("G", 1e9), ("M", 1e6), ("k", 1e3))


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table."""

    what: str
    value: float
    unit: str = ""
    range: Sequence[float] | None = None
    """The lowest and the highest sample, if there are several."""
    note: str = ""
    side: str = ""
    """The measured system, if the bench compares several. A published table has one column for each side."""

    @staticmethod
    def of(what: str, samples: Sequence[float], unit: str = "", note: str = "", *, side: str = "") -> Row:
        """Return the row of some samples: their median and their range."""
        return Row(what, median(samples), unit, _range(samples), note, side)

    @property
    def title(self) -> str:
        """Return the description with the side."""
        return f"{self.what}, {self.side}" if self.side else self.what

    @property
    def is_detail(self) -> bool:
        """Return whether the row is indented, because it breaks down the row above it."""
        return self.what.startswith(" ")

    def quantity(self) -> str:
        """Return the value, the unit and the range, such as "36 kB (35 to 41)"."""
        prefix, scale = _byte_prefix(self.value) if self.unit in BYTE_UNITS else ("", 1)

        def scaled(value: float) -> str:
            return number(value / scale if prefix else value)

        unit = f" {prefix}{self.unit}".rstrip().replace(" %", "%")
        if self.range is None:
            return f"{scaled(self.value)}{unit}"
        low, high = self.range
        is_noise = low < 0 < high and abs(self.value) < (high - low) * NOISE_SHARE
        return f"{'about 0' if is_noise else scaled(self.value)}{unit} ({scaled(low)} to {scaled(high)})"


@dataclass(frozen=True, slots=True)
class Verdict:
    """A measurement and its goal."""

    label: str
    value: float
    bound: float | None
    sense: str = AT_LEAST
    """Whether the goal is reached at or above the bound, or at or below it."""
    unit: str = ""
    what: str = ""
    """The description in a published table. The label stays the same, because `--against` matches commits by it."""
    range: Sequence[float] | None = None

    @staticmethod
    def of(
        label: str, samples: Sequence[float], bound: float | None, sense: str = AT_LEAST, unit: str = "", *, what: str
    ) -> Verdict:
        """Return the verdict on the median of some samples, with their range."""
        return Verdict(label, median(samples), bound, sense, unit, what, _range(samples))

    @property
    def goal(self) -> str:
        """Return the goal as in the last line, such as "goal<=3ms", or "goal<=none". A goal is never rounded."""
        bound = "none" if self.bound is None else f"{self.bound:g}{self.unit}"
        return f"goal{self.sense}{bound}"

    @property
    def is_met(self) -> bool:
        """Return whether the goal is reached. A measurement without a goal never falls short."""
        if self.bound is None:
            return True
        return self.value >= self.bound if self.sense == AT_LEAST else self.value <= self.bound

    def __str__(self) -> str:
        measurement = f"{self.label}={_round(self.value, LAST_LINE_DIGITS):g}{self.unit}"
        if self.bound is None:
            return measurement
        outcome = "met" if self.is_met else "short"
        return f"{measurement} {self.goal} {outcome}"


@dataclass(slots=True)
class Result:
    """Everything one run of a bench found."""

    name: str
    rows: list[Row] = field(default_factory=list)
    verdicts: list[Verdict] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """What a reader must know to judge the figures: what was left out, what differs from the goal's wording."""

    def last_line(self) -> str:
        """Return the line that says it all."""
        ordered = sorted(self.verdicts, key=lambda verdict: not verdict.is_met)
        return f"{self.name} " + "; ".join(map(str, ordered))

    def as_json(self) -> dict[str, object]:
        """Return the result as a JSON object."""
        return {
            "name": self.name,
            "rows": [asdict(row) for row in self.rows],
            "verdicts": [
                {
                    "label": verdict.label,
                    "what": verdict.what,
                    "value": verdict.value,
                    "unit": verdict.unit,
                    "range": verdict.range,
                    "goal": verdict.goal,
                    "met": verdict.is_met,
                }
                for verdict in self.verdicts
            ],
            "notes": self.notes,
        }

    def as_text(self) -> str:
        """Return the table, the notes and the last line."""
        cells = [(row.title, row.quantity(), row.note) for row in self.rows]
        return "\n".join([*table(cells), *(f"note: {note}" for note in self.notes), self.last_line()])


def number(value: float) -> str:
    """Format a number with two significant digits, and without an exponent. A small count has no decimals."""
    if value == 0:
        return "0"
    rounded = _round(value, DIGITS)
    decimals = 0 if isinstance(value, int) else max(0, DIGITS - 1 - floor(log10(abs(rounded))))
    return f"{rounded:,.{decimals}f}"


def table(cells: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table with left-aligned columns."""
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in cells]


def markdown_table(headings: Sequence[str], cells: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table."""
    rows = [headings, ["---"] * len(headings), *cells]
    return ["|" + "".join(f" {cell}".replace("|", r"\|").rstrip() + " |" for cell in row) for row in rows]


def _range(samples: Sequence[float]) -> tuple[float, float] | None:
    return (min(samples), max(samples)) if len(samples) > 1 else None


def _round(value: float, digits: int) -> float:
    return float(f"{value:.{digits}g}")


def _byte_prefix(value: float) -> tuple[str, float]:
    return next(((prefix, scale) for prefix, scale in PREFIXES if abs(_round(value, DIGITS)) >= scale), ("", 1))

"""Format tables for terminals, with headings, colours, and columns that fit the width. No I/O."""

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from textwrap import wrap

GAP = "  "
CUT = "…"
MIN_WIDTH = 6
"""The minimum width of a column, in characters."""
COLOURS = {"ok": "32", "bad": "31", "warning": "33", "faint": "2", "bold": "1"}
"""Maps each colour to its ECMA-48 SGR code."""


@dataclass(frozen=True, slots=True)
class Cell:
    """A table cell: text and colour."""

    text: str
    colour: str


Value = str | Cell


@dataclass(frozen=True, slots=True)
class Terminal:
    """The width and the colour support of a terminal."""

    width: int = 80
    supports_colour: bool = False

    def colourise(self, text: str, colour: str) -> str:
        """Return the text in the given colour, or unchanged if the terminal does not support colours."""
        return f"\x1b[{COLOURS[colour]}m{text}\x1b[0m" if self.supports_colour and colour and text else text

    def render_table(self, headings: Sequence[str], rows: Sequence[Sequence[Value]]) -> list[str]:
        """Return the lines of a table, without empty columns."""
        used = [column for column in range(len(headings)) if not rows or any(_cell_text(row[column]) for row in rows)]
        kept = [[row[column] for column in used] for row in rows]
        names = [headings[column] for column in used]
        widths = self._fit_column_widths(
            [max(len(_cell_text(cell)) for cell in column) for column in zip(names, *kept, strict=True)]
        )
        return [self.colourise(_join_cells(names, widths), "faint"), *(self._render_row(row, widths) for row in kept)]

    def _render_row(self, row: Sequence[Value], widths: Sequence[int]) -> str:
        cells = []
        for cell, width in zip(row, widths, strict=True):
            text = f"{_truncate(_cell_text(cell), width):<{width}}"
            cells.append(self.colourise(text, cell.colour) if isinstance(cell, Cell) else text)
        return GAP.join(cells).rstrip()

    def _fit_column_widths(self, widths: list[int]) -> list[int]:
        """Shorten the widest columns until the table fits."""
        excess = sum(widths) + len(GAP) * (len(widths) - 1) - self.width
        while excess > 0 and max(widths) > MIN_WIDTH:
            widest = widths.index(max(widths))
            widths[widest] -= 1
            excess -= 1
        return widths

    def wrap_paragraph(self, text: str, indent: str = "") -> list[str]:
        """Return the wrapped lines of a sentence."""
        return wrap(text, self.width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


UNLIMITED_SCREEN = Terminal(sys.maxsize)
"""For output that is not a terminal: no colours, and no truncated cells."""


def _cell_text(cell: Value) -> str:
    return cell.text if isinstance(cell, Cell) else cell


def _truncate(text: str, width: int) -> str:
    return text if len(text) <= width else text[: width - 1] + CUT


def _join_cells(cells: Sequence[str], widths: Sequence[int]) -> str:
    return GAP.join(f"{_truncate(cell, width):<{width}}" for cell, width in zip(cells, widths, strict=True)).rstrip()

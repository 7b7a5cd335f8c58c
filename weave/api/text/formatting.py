"""Format tables, lists of names, ports, sizes and durations as text."""

import re
from collections.abc import Collection, Sequence

from weave.model.durations import SECONDS_BY_UNIT

UNITS = ("B", "kB", "MB", "GB", "TB")
STEP = 1000
_PORT_OR_COMMAND = re.compile(r"`[^`\n]*`|(?<![\w/:.=-])(\d+(?:[-:]\d+)?)/(tcp|udp|sctp)\b")


def abbreviate_list(names: Sequence[str], limit: int) -> str:
    """Join up to `limit` names with commas, and count the rest: `h1, h2 and 5 more`."""
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")


def align_columns(rows: Sequence[Sequence[str]], numeric_columns: Collection[int] = ()) -> list[str]:
    """Return the lines of a table, with the given numeric columns right-aligned."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(
            cell.rjust(width) if index in numeric_columns else cell.ljust(width)
            for index, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in rows
    ]


def format_port(protocol: str, port: int) -> str:
    """Format a port, such as `tcp/5432`. For a protocol without ports, return only the protocol."""
    return f"{protocol}/{port}" if port else protocol


def put_protocol_first(text: str) -> str:
    """Rewrite each port such as `80/tcp` as `tcp/80`, the form for terminals. Quoted commands stay as they are."""
    return _PORT_OR_COMMAND.sub(lambda match: f"{match[2]}/{match[1]}" if match[1] else match[0], text)


def format_size(count: int) -> str:
    """Return a number of bytes as text, such as `1.5 MB`."""
    value = float(count)
    unit = 0
    while value >= STEP and unit < len(UNITS) - 1:
        value /= STEP
        unit += 1
    return f"{value:.{1 if unit and value < 10 else 0}f} {UNITS[unit]}"


def format_age(seconds: float) -> str:
    """Format a duration in the largest unit that fits, such as `5 m` for minutes."""
    unit = next((unit for unit in ("d", "h", "m") if seconds >= SECONDS_BY_UNIT[unit]), "s")
    return f"{seconds / SECONDS_BY_UNIT[unit]:.0f} {unit}"


def format_rtt(rtt_ms: float, digits: int) -> str:
    """Format a round-trip time with this many significant digits, and without an exponent: `330 ms`."""
    return f"{float(f'{rtt_ms:.{digits}g}'):g} ms"

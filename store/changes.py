"""The two kinds of change in a transaction: `Put` and `Delete`.

A table is a named group of rows and needs no declaration. A change set is a list of changes that are
applied in order and stored atomically.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Put:
    """Set the row `key` of `table` to `value`; create the row if it is missing."""

    table: str
    key: bytes
    value: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    """Remove the row `key` of `table`; a missing row is ignored."""

    table: str
    key: bytes


type Change = Put | Delete

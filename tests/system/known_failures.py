"""The cells that fail today, by cause. No I/O.

Each entry is strict: a cell to which it applies must fail, so a fix must narrow or remove the entry. The first entry
that applies names the cause. `python -m tests.system --list` shows the labs in which each cause appears.
"""

from collections.abc import Callable
from dataclasses import dataclass

from tests.system.matrix import Case


@dataclass(frozen=True, slots=True)
class KnownFailure:
    """A fault of the product, and the cases in which it shows."""

    cause: str
    applies: Callable[[Case], bool]
    is_certain: Callable[[Case], bool] = lambda _: True
    """False for the cases in which timing decides whether the fault shows. These may pass."""


KNOWN_FAILURES: tuple[KnownFailure, ...] = ()

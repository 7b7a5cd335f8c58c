"""The cells that fail today, by cause. No I/O.

Each entry is strict: a cell to which it applies must fail, so a fix must narrow or remove the entry. The first entry
that applies names the cause. `python -m tests.system --list` shows the labs in which each cause appears.
"""

from collections.abc import Callable
from dataclasses import dataclass

from tests.system.containers import matrix as containers
from tests.system.matrix import Case


@dataclass(frozen=True, slots=True)
class KnownFailure[AnyCase: (Case, containers.Case)]:
    """A fault of the product, and the cases in which it shows."""

    cause: str
    applies: Callable[[AnyCase], bool]
    is_certain: Callable[[AnyCase], bool] = lambda _: True
    """False for the cases in which timing decides whether the fault shows. These may pass."""


KNOWN_FAILURES: tuple[KnownFailure[Case], ...] = ()

CONTAINER_FAILURES: tuple[KnownFailure[containers.Case], ...] = ()
"""The same for `tests.system.containers`. An entry excuses a missing answer, but never an answer to a denied probe."""

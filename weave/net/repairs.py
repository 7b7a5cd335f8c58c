"""Record the recent drift repairs, in which the router reverted another program's kernel changes. No I/O.

`weave trace` lists the repairs. A silent repair would hide that a program keeps changing weave's configuration.
"""

from collections import deque
from dataclasses import dataclass

MAX_REPAIRS = 16
RECENT_S = 600.0


@dataclass(frozen=True, slots=True)
class DriftRepair:
    """One change by another program that the router reverted."""

    repaired_at: float
    drifted_component: str
    """What was changed: `firewall`, `forwarding`, `bridge` or `forward`."""
    description: str


class DriftRepairLog:
    """Records the router's latest drift repairs of kernel state. Repairs during startup are ignored."""

    def __init__(self) -> None:
        self.is_startup_complete = False
        """During startup, differences are expected: the state is missing or comes from the previous router process."""
        self._recent_repairs: deque[DriftRepair] = deque(maxlen=MAX_REPAIRS)

    def record(self, subject: str, text: str, now: float) -> None:
        """Record a repair of kernel state, replacing any older repair with the same text."""
        if self.is_startup_complete:
            self._recent_repairs = deque(
                (repair for repair in self._recent_repairs if repair.description != text), maxlen=MAX_REPAIRS
            )
            self._recent_repairs.append(DriftRepair(now, subject, text))

    def recent_repairs(self, now: float) -> list[DriftRepair]:
        """Return the repairs of kernel state from the last ten minutes, newest first."""
        return [repair for repair in reversed(self._recent_repairs) if now - repair.repaired_at <= RECENT_S]

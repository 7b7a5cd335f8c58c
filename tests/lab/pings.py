"""Ping an address continuously while a test or a bench disturbs the network."""

import fcntl
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import pairwise

from weave.errors import EnvironmentFailure
from weave.lab import probes
from weave.lab.lab import Lab

INTERVAL_S = 0.02
MAX_COUNT = 10_000
"""Ends a series after 200 s. With a deadline (`-w`), ping would exit at the first ICMP error."""
OUTPUT_BYTES = 1 << 20
"""The pipe holds the output of a whole series, so that ping never blocks."""
REPLY = re.compile(r"^\[([\d.]+)\] \d+ bytes from .* icmp_seq=(\d+) ")


@dataclass(slots=True)
class Pings:
    """The replies to a series of pings."""

    replies: dict[int, float] = field(default_factory=dict)
    """The arrival time of each reply, by sequence number."""

    @property
    def lost(self) -> int:
        """Return how many requests between the first and the last reply were lost. A late reply is no loss."""
        return max(self.replies) - min(self.replies) + 1 - len(self.replies)

    @property
    def longest_outage_s(self) -> float:
        """Return the longest time between two replies. It depends on the machine's load, so only benches use it."""
        return max(later - earlier for earlier, later in pairwise(sorted(self.replies.values())))


@contextmanager
def pinging(lab: Lab, container: str, address: str) -> Iterator[Pings]:
    """Ping from a reply before the block until a reply after the block, so that every outage ends with a reply."""
    pings = Pings()
    command = ("ping", "-D", "-n", "-i", str(INTERVAL_S), "-c", str(MAX_COUNT), address)
    with probes.run_in_background(lab, container, *command) as process:
        assert process.stdout is not None
        fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, OUTPUT_BYTES)
        _read_replies(process.stdout, pings, until=0.0)
        yield pings
        _read_replies(process.stdout, pings, until=time.time())


def _read_replies(lines: Iterable[str], pings: Pings, *, until: float) -> None:
    """Record the replies in ping's output, up to the first one that arrived after the time `until`."""
    for reply in filter(None, map(REPLY.match, lines)):
        arrived_at = float(reply[1])
        pings.replies.setdefault(int(reply[2]), arrived_at)
        if arrived_at > until:
            return
    raise EnvironmentFailure("ping has exited without a further reply")

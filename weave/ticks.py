"""The periods on which an idle router's timers are aligned (see `weave.clock`). No I/O, so that cores can import it."""

TICK_S = 3.0
"""The interval at which an idle router wakes up for heartbeats, VXLAN probes and cheap polls."""
ALIGNMENT_S = 10 * TICK_S
"""The longest period to which hosts align their messages. Every shorter period of aligned messages divides it."""


def next_tick(now: float) -> float:
    """Return the first multiple of `TICK_S` after `now`."""
    return (now // TICK_S + 1) * TICK_S

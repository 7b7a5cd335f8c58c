"""Computes the delay before a failed dial is repeated: exponential backoff with jitter.

The mean starts at one second and grows by half each time. Each delay is random, so that hosts which lost the same peer
do not dial it at the same time.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from random import Random

FIRST_RETRY_S = 1.0
"""The mean initial backoff. A restarted peer is back within seconds."""
GROWTH = 1.5
"""The backoff multiplier. The maximum backoff is reached after ten failures."""
JITTER_LOW = 0.5
JITTER_HIGH = 1.5
"""The jitter range: each delay is a random value between these multiples of its mean."""
LONGEST_RETRY_S = 60.0
"""The maximum backoff. After an outage, peers reconnect within this time, and one dial a minute costs little."""
CEILING_S = LONGEST_RETRY_S / JITTER_HIGH
"""The maximum mean backoff, chosen so that no jittered delay exceeds `LONGEST_RETRY_S`."""
RESET_AFTER_UP_S = 60.0
"""A connection that stays up for this long resets the backoff."""


class DialBackoff:
    """The exponential backoff between the dials of one address."""

    __slots__ = ("_mean_delay_s",)

    def __init__(self) -> None:
        self._mean_delay_s = FIRST_RETRY_S

    def next_delay(self, rng: Random) -> float:
        """Return the seconds to wait now, and increase the mean of the next delay."""
        delay = self._mean_delay_s * rng.uniform(JITTER_LOW, JITTER_HIGH)
        self._mean_delay_s = min(self._mean_delay_s * GROWTH, CEILING_S)
        return delay

    def reset(self) -> None:
        """Reset the backoff to the initial delay."""
        self._mean_delay_s = FIRST_RETRY_S

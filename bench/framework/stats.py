"""Numbers that survive a noisy machine: medians, ratios of neighbours in time, rounds that take turns.

A machine that others use slows down and speeds up by the second. What is compared is therefore measured in turns
(A B A B ...), each round of A is divided by the round of B beside it, and the median of the quotients counts.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from statistics import median

from weave.lab.progress import progress_display

__all__ = ["interleaved", "median", "paired_ratio", "percentile", "ratios", "ratios_to_median", "turns"]


def interleaved[Sample](sides: Mapping[str, Callable[[], Sample]], rounds: int) -> dict[str, list[Sample]]:
    """Measure every side once a round, in turns, and return the samples by side."""
    samples: dict[str, list[Sample]] = {name: [] for name in sides}
    with progress_display() as tell:
        for number, name in enumerate(turns(list(sides), rounds)):
            tell(f"{number} of {rounds * len(sides)} measured; now {name}")
            samples[name].append(sides[name]())
    return samples


def turns(names: Sequence[str], rounds: int) -> Iterator[str]:
    """Yield each name once a round; every second round goes the other way round.

    Turning round keeps what follows from being first (a cold cache, the other's garbage) from helping one side.
    """
    for number in range(rounds):
        yield from names if number % 2 == 0 else reversed(names)


def ratios(samples: Sequence[float], baseline: Sequence[float]) -> list[float]:
    """Divide each sample by the baseline's sample of the same round."""
    return [sample / base for sample, base in zip(samples, baseline, strict=True)]


def ratios_to_median(samples: Sequence[float], baseline: Sequence[float]) -> list[float]:
    """Divide each sample by the median of a baseline that could not be measured in turns with the samples."""
    return [sample / median(baseline) for sample in samples]


def paired_ratio(samples: Sequence[float], baseline: Sequence[float]) -> float:
    """Return the median of `ratios`."""
    return median(ratios(samples, baseline))


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the smallest value that at least `percent` of the values do not exceed."""
    ordered = sorted(values)
    rank = -(-len(ordered) * percent // 100)
    return ordered[max(0, int(rank) - 1)]

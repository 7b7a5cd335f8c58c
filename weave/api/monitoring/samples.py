"""Metric samples of the router's controllers, for `GET /metrics`.

A controller keeps plain counters, and converts them to samples at each scrape. Metric names follow the Prometheus
conventions: they begin with `weave_` and use base units, and counter names end in `_total`.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum

LATENCY_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""The bucket bounds of latency histograms. They cover in-memory requests and requests that wait for peers."""


class SampleKind(Enum):
    """The type of a metric."""

    COUNTER = "counter"
    GAUGE = "gauge"


@dataclass(frozen=True, slots=True)
class Sample:
    """One value of a metric. Samples with the same name have the same help text, kind and label names."""

    name: str
    help: str
    kind: SampleKind
    value: float
    labels: tuple[tuple[str, str], ...] = ()


@dataclass(slots=True)
class LatencyHistogram:
    """A mutable histogram that counts durations as they occur."""

    bucket_bounds_s: Sequence[float] = LATENCY_BUCKETS_S
    bucket_counts: list[int] = field(default_factory=list)
    """One count per histogram bucket, and a final count for the +Inf bucket."""
    sum_s: float = 0.0

    def __post_init__(self) -> None:
        self.bucket_counts = [0] * (len(self.bucket_bounds_s) + 1)

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self.bucket_counts[bisect_left(self.bucket_bounds_s, seconds)] += 1
        self.sum_s += seconds


@dataclass(frozen=True, slots=True)
class HistogramMetric:
    """A histogram with its name, help text and labels."""

    name: str
    help: str
    histogram: LatencyHistogram
    labels: tuple[tuple[str, str], ...] = ()


Metric = Sample | HistogramMetric

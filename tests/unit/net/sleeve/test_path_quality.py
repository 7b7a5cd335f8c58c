"""Path selection: when the direct path is left, when it is used again, and how often that may happen."""

import itertools
import math
import random
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from weave.net.sleeve import limits
from weave.net.sleeve.path_quality import DirectOrRelaySelector, PathKind, PathQuality

HOUR_S = 3600.0
Loss = Callable[[float], float]


class Road:
    """A direct path and a relayed path, measured at the interval of trials."""

    def __init__(
        self,
        seed: int = 0,
        *,
        direct: Loss = lambda _: 0.0,
        through: Loss = lambda _: 0.0,
        rtts: tuple[float, float] = (0.001, 0.002),
    ) -> None:
        self.comparison = DirectOrRelaySelector()
        self.comparison.choose_relay(["b"], 0.0)
        self.rng = random.Random(seed)
        self.losses = direct, through
        self.rtts = rtts
        self.now = 0.0
        self.trials = 0
        self.changes: list[float] = []
        """The times of the path switches; the first one left the direct path."""

    def run(self, seconds: float) -> Road:
        end = self.now + seconds
        while self.now < end:
            self._try()
            urgent = self.comparison.needs_fast_probes(self.now, is_suspect=False)
            self.now = self.comparison.next_probe_at(limits.TRIAL_URGENT_S if urgent else limits.TRIAL_BUSY_S)
            self.comparison.expire_probes(self.now)
            if self.comparison.should_switch_path(self.now):
                self.changes.append(self.now)
                self.comparison.set_relay(None if self.comparison.is_relayed else "b", self.now)
            self.comparison.choose_relay(["b"], self.now)
        return self

    def _try(self) -> None:
        self.trials += 1
        number = self.comparison.start_probe_pair(self.now)
        for path in PathKind:
            if self.rng.random() >= self.losses[path](self.now):
                self.comparison.record_reply(number, path, self.now + self.rtts[path])


def always(loss: float) -> Loss:
    return lambda _: loss


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("loss", [0.3, 0.5, 0.8])
def test_lossy_path_is_left_within_a_minute_until_it_recovers(loss: float, seed: int) -> None:
    road = Road(seed, direct=always(loss)).run(600.0)
    assert len(road.changes) == 1
    assert 5.0 < road.changes[0] < 60.0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("loss", [0.0, 0.02])
def test_path_with_low_loss_is_kept(loss: float, seed: int) -> None:
    assert Road(seed, direct=always(loss)).run(HOUR_S).changes == []


def test_good_path_is_measured_occasionally() -> None:
    assert Road().run(HOUR_S).trials <= HOUR_S / limits.TRIAL_BUSY_S + 1


@pytest.mark.parametrize("seed", range(5))
def test_recovered_path_is_used_again(seed: int) -> None:
    road = Road(seed, direct=lambda now: 0.4 if now < 100 else 0.0).run(200.0)
    assert len(road.changes) == 2
    assert 100 < road.changes[1] < 130


def test_single_outage_causes_no_switch() -> None:
    assert Road(direct=lambda now: float(100 < now < 102)).run(300.0).changes == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_equally_bad_relay_is_rarely_chosen(seed: int) -> None:
    assert len(Road(seed, direct=always(0.3), through=always(0.3)).run(HOUR_S).changes) <= 8, "by chance"


@pytest.mark.parametrize(
    ("rtts", "left"),
    [
        ((0.1, 0.01), True),
        ((0.026, 0.01), True),
        ((0.024, 0.01), False),
        ((0.005, 0.0005), False),
        ((0.002, 0.004), False),
    ],
)
def test_much_slower_path_is_left(rtts: tuple[float, float], left: bool) -> None:
    assert bool(Road(rtts=rtts).run(300.0).changes) == left


def test_loss_on_both_paths_counts_against_neither() -> None:
    road = Road()
    for _ in range(200):
        busy = road.rng.random() < 0.5
        road.losses = always(float(busy)), always(float(busy))
        road.run(limits.TRIAL_URGENT_S)
    assert road.changes == []
    for _ in range(200):
        busy = road.rng.random() < 0.2
        road.losses = always(1.0 if busy else 0.4), always(float(busy))
        road.run(limits.TRIAL_URGENT_S)
    assert len(road.changes) == 1


@pytest.mark.parametrize("seed", range(3))
def test_host_with_jitter_returns_to_a_good_path(seed: int) -> None:
    road = Road(seed, direct=lambda now: 0.4 if now < 60 else 0.0)
    while road.now < 130.0:
        late_s = road.rng.choice([0.0, 0.02, 0.1])
        road.rtts = late_s + 0.001, late_s + 0.002
        road.run(0.01)
    assert len(road.changes) == 2


@pytest.mark.slow
def test_faster_but_lossier_path_is_not_chosen() -> None:
    assert Road(1, rtts=(0.1, 0.01), through=always(0.2)).run(HOUR_S).changes == []


def test_recovered_rtt_restores_the_direct_path() -> None:
    road = Road(rtts=(0.1, 0.01)).run(100.0)
    road.rtts = (0.022, 0.01)
    road.run(300.0)
    assert len(road.changes) == 1, "between the two rules nothing changes"
    road.rtts = (0.012, 0.01)
    assert len(road.run(60.0).changes) == 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("swing", [0.0, 0.5, 1.0])
@pytest.mark.parametrize("period_s", [20.0, 60.0, 240.0])
def test_loss_near_the_threshold_causes_few_switches_an_hour(period_s: float, swing: float, seed: int) -> None:
    threshold = limits.LEAVE_LOST / limits.TRIALS_KEPT
    road = Road(seed, direct=lambda now: threshold * (1 + swing * math.sin(2 * math.pi * now / period_s)))
    assert 1 <= len(road.run(HOUR_S).changes) <= 22


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(
    st.lists(st.sampled_from([0.0, 0.05, 0.2, 0.5, 1.0]), min_size=8, max_size=8),
    st.sampled_from([7.0, 16.0, 45.0]),
    st.integers(0, 100),
)
def test_holddown_grows_with_each_flap(losses: list[float], span_s: float, seed: int) -> None:
    road = Road(seed, direct=lambda now: losses[int(now / span_s) % len(losses)]).run(HOUR_S / 2)
    away_s = 0.0
    returned_at = -math.inf
    for left_at, again_at in zip(road.changes[::2], road.changes[1::2], strict=False):
        soon = left_at - returned_at < limits.STEADY_S
        away_s = min(2 * away_s, limits.HOLDDOWN_MAX_S) if soon else limits.HOLDDOWN_S
        assert again_at - left_at >= away_s
        returned_at = again_at


def test_dead_path_is_used_once_it_responds_steadily() -> None:
    road = Road(direct=lambda now: float(now < 50))
    road.comparison.set_relay("b", 0.0)
    road.run(60.0)
    assert len(road.changes) == 1
    assert 50 < road.changes[0] < 57


def test_next_relay_is_tried_when_one_is_unusable() -> None:
    comparison, now, tried = DirectOrRelaySelector(), 0.0, []
    for _ in range(60):
        comparison.choose_relay(["b", "d"], now)
        tried.append(comparison.relay_name)
        number = comparison.start_probe_pair(now)
        comparison.record_reply(number, PathKind.DIRECT, now)
        now += 2 * limits.TRIAL_TIMEOUT_S
        comparison.expire_probes(now)
    assert set(tried) == {"b", "d"}
    assert sum(one != other for one, other in itertools.pairwise(tried)) <= 60 / limits.TRIALS_ENOUGH


def test_measurements_are_available_soon_after_a_switch() -> None:
    road = Road(2, direct=always(0.5))
    while not road.changes:
        road.run(0.1)
    assert road.comparison.is_relayed_with_few_samples
    assert road.comparison.quality_of(PathKind.DIRECT) is None
    road.run(5 * limits.TRIALS_ENOUGH * limits.TRIAL_BUSY_S)
    assert not road.comparison.is_relayed_with_few_samples
    direct, through = (road.comparison.quality_of(path) for path in PathKind)
    assert direct is not None
    assert through is not None
    assert direct.loss_ratio > 0.2 > through.loss_ratio == 0.0
    assert through.rtt_s == pytest.approx(road.rtts[PathKind.RELAYED])


def test_unsolicited_or_late_echo_is_ignored() -> None:
    comparison = DirectOrRelaySelector()
    comparison.record_reply(7, PathKind.DIRECT, 1.0)
    for at in range(limits.TRIALS_ENOUGH):
        number = comparison.start_probe_pair(10.0 * at)
        comparison.record_reply(number, PathKind.RELAYED, 10.0 * at + 0.5)
        comparison.record_reply(number, PathKind.RELAYED, 10.0 * at + 0.7)
        comparison.record_reply(number, PathKind.DIRECT, 10.0 * at + limits.TRIAL_TIMEOUT_S + 0.1)
        comparison.expire_probes(10.0 * at + 5)
    assert comparison.quality_of(PathKind.DIRECT) == PathQuality(1.0, None)
    assert comparison.quality_of(PathKind.RELAYED) == PathQuality(0.0, 0.5)

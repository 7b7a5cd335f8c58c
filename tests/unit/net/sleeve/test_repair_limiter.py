"""The limits on repairs: alone, and with TCP flows in a simulated queue."""

import pytest

from tests.sim.uplink import Flow, Path, SleeveFlow, upload_rates
from weave.net.sleeve import limits
from weave.net.sleeve.protocol.repair_limiter import DELAY_PROBE, CongestionDetector, RepairLimiter


def detector_with_min_rtt(rtt_s: float) -> CongestionDetector:
    detector = CongestionDetector()
    detector.record_rtt(rtt_s, 0.0)
    return detector


def is_congested_after_loss(
    detector: CongestionDetector, rtt_s: float, now: float, count: int = limits.HIGH_DELAYS_TO_STOP
) -> bool:
    for loss in range(count):
        detector.record_loss(now + loss / 10)
        sequence = detector.take_probe(now + loss / 10)
        assert sequence is not None
        detector.record_reply(sequence, now + loss / 10 + rtt_s)
    return detector.is_congested


@pytest.mark.parametrize(
    ("min_rtt_s", "rtt_s", "is_congested"),
    [
        (0.0002, 0.003, False),
        (0.0002, 0.007, True),
        (0.03, 0.036, False),
        (0.03, 0.041, True),
        (0.3, 0.31, False),
        (0.3, 0.32, True),
    ],
)
def test_a_loss_with_queueing_delay_is_congestion(min_rtt_s: float, rtt_s: float, is_congested: bool) -> None:
    assert is_congested_after_loss(detector_with_min_rtt(min_rtt_s), rtt_s, 1.0) == is_congested


def test_repairs_stop_and_resume_only_after_several_losses_in_a_row() -> None:
    detector = detector_with_min_rtt(0.03)
    rtts_s = [0.05, 0.03, 0.05, 0.05, 0.03, 0.03, 0.05, 0.03, 0.03, 0.03]
    verdicts = [is_congested_after_loss(detector, rtt_s, now, count=1) for now, rtt_s in enumerate(rtts_s)]
    assert verdicts == [False] * 3 + [True] * 6 + [False]


def test_a_standing_queue_never_becomes_the_minimum_rtt() -> None:
    detector = detector_with_min_rtt(0.03)
    assert all(is_congested_after_loss(detector, 0.06, now) for now in range(1, 36_000, 30))


def test_the_minimum_rtt_follows_a_route_change() -> None:
    detector = detector_with_min_rtt(0.03)
    for now in range(0, int(3 * limits.MIN_RTT_WINDOW_S), 20):
        detector.record_rtt(0.06, now)
        if now % 120 == 0:
            is_congested_after_loss(detector, 0.06, now)
    assert not is_congested_after_loss(detector, 0.06, 3 * limits.MIN_RTT_WINDOW_S)


def test_the_timestamp_of_a_delay_probe_may_wrap_around() -> None:
    assert not is_congested_after_loss(detector_with_min_rtt(0.03), 0.03, DELAY_PROBE / 10_000 - 0.01)


def test_one_queue_overflow_causes_one_delay_probe() -> None:
    detector = CongestionDetector()
    probes = []
    for millisecond in range(10):
        detector.record_loss(millisecond / 1000)
        probes.append(detector.take_probe(millisecond / 1000))
    assert probes.count(None) == 9


@pytest.mark.parametrize(("datagrams_per_loss", "repaired_share"), [(100, 1.0), (10, 0.2)])
def test_repairs_are_bounded_by_a_share_of_the_traffic(datagrams_per_loss: int, repaired_share: float) -> None:
    limiter = RepairLimiter()
    repairs = 0
    for loss in range(1000):
        limiter.refill(loss * datagrams_per_loss * limits.FIRST_SIZE, 0.0)
        repairs += limiter.admit(1, 0.0)
    assert repairs / 1000 == pytest.approx(repaired_share, abs=0.02)


@pytest.mark.slow
@pytest.mark.parametrize("path", [Path(jitter_s=0.003), Path(queue_s=0.1), Path(rtt_s=0.01)], ids=str)
def test_a_neighbour_keeps_its_share_of_the_uplink(path: Path) -> None:
    neighbour, sleeve = upload_rates(path, Flow, SleeveFlow, seconds=15)
    assert min(neighbour, sleeve) >= 0.7 / 2


@pytest.mark.slow
def test_without_the_delay_signal_the_neighbour_loses_its_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HIGH_DELAYS_TO_STOP", 1_000_000)
    neighbour, _ = upload_rates(Path(), Flow, SleeveFlow, seconds=15)
    assert neighbour < 0.7 / 2


@pytest.mark.slow
def test_the_sleeve_beats_the_bare_path_at_random_loss() -> None:
    path = Path(loss=0.005, jitter_s=0.002)
    [sleeve], [bare] = (upload_rates(path, kind, seconds=15) for kind in (SleeveFlow, Flow))
    assert sleeve >= 1.5 * bare

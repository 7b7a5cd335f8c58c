"""A tunnel is used when both ends have proven it, and left when probes stay unanswered."""

from collections.abc import Iterator
from itertools import count, pairwise

import pytest

from weave.net.crypt import limits
from weave.net.crypt.probing import FAILED, PROVING, VERIFIED, ProbeToSend, TunnelMonitor


class Clock:
    """A track, a clock, and a tunnel that answers or not."""

    def __init__(self) -> None:
        numbers = count(1)
        self.now = 0.0
        self.monitor = TunnelMonitor(0.0, lambda size: next(numbers).to_bytes(size))
        self.answers = {False: True, True: True}
        self.peer_proven = True

    def run(self, seconds: float) -> list[ProbeToSend]:
        until, asked = self.now + seconds, []
        while self.monitor.deadline() <= until:
            self.now = max(self.now, self.monitor.deadline())
            for ask in self.monitor.tick(self.now):
                asked.append(ask)
                if self.answers[ask.is_large]:
                    self.monitor.record_reply(ask.nonce, self.now, peer_verified=self.peer_proven)
        self.now = until
        return asked


def proven() -> Clock:
    clock = Clock()
    clock.run(1.0)
    assert clock.monitor.is_usable(clock.now)
    return clock


def test_tunnel_starts_unproven_and_sends_small_and_large_probes() -> None:
    monitor = Clock().monitor
    assert not monitor.is_usable(0.0)
    assert [ask.is_large for ask in monitor.tick(0.0)] == [False, True]


def test_one_end_alone_does_not_use_it() -> None:
    clock = Clock()
    clock.peer_proven = False
    clock.run(5.0)
    assert clock.monitor.probe_state == VERIFIED
    assert not clock.monitor.is_usable(clock.now)


def test_the_other_end_giving_up_ends_its_use_at_once() -> None:
    clock = proven()
    clock.monitor.record_peer_probe(clock.now, peer_verified=False)
    assert not clock.monitor.is_usable(clock.now)


def test_a_dead_tunnel_fails_within_six_seconds() -> None:
    clock = proven()
    clock.run(30.0)
    clock.answers = {False: False, True: False}
    clock.run(6.0)
    assert clock.monitor.probe_state == FAILED
    assert "no longer answered" in clock.monitor.unusable_reason


def test_one_lost_probe_is_no_failure() -> None:
    clock = proven()
    clock.answers = {False: False, True: False}
    clock.run(limits.PROBE_INTERVAL_S)
    clock.answers = {False: True, True: True}
    clock.run(10.0)
    assert clock.monitor.is_usable(clock.now)


def test_lost_large_probes_alone_are_named() -> None:
    clock = proven()
    clock.answers[True] = False
    clock.run(20.0)
    assert not clock.monitor.is_usable(clock.now)
    assert "large packets vanish" in clock.monitor.unusable_reason


def test_large_probes_lost_while_it_is_proven_are_named() -> None:
    clock = Clock()
    clock.answers[True] = False
    clock.run(limits.PROVE_S + 0.1)
    assert clock.monitor.probe_state == FAILED
    assert "large packets vanish" in clock.monitor.unusable_reason


def test_path_cut_during_proving_is_not_reported_as_an_mtu_problem() -> None:
    clock = Clock()
    clock.answers[True] = False
    clock.run(limits.PROVE_INTERVAL_S + 0.1)
    clock.answers[False] = False
    clock.run(limits.PROVE_S)
    assert clock.monitor.probe_state == FAILED
    assert "no longer answered" in clock.monitor.unusable_reason


def test_failed_tunnel_is_retried_with_backoff() -> None:
    clock = Clock()
    clock.answers = {False: False, True: False}
    asked_at = []
    for second in range(400):
        if clock.run(1.0) and (not asked_at or second - asked_at[-1] > 1):
            asked_at.append(second)
        elif asked_at and clock.monitor.probe_state == PROVING:
            asked_at[-1] = second
    delays = [after - before for before, after in pairwise(asked_at)]
    assert len(delays) >= 3
    assert delays == sorted(delays)


def test_a_peer_that_probes_us_is_probed_without_waiting() -> None:
    clock = Clock()
    clock.answers = {False: False, True: False}
    clock.run(limits.PROVE_S + 3.0)
    assert clock.monitor.probe_state == FAILED
    clock.monitor.record_peer_probe(clock.now, peer_verified=False)
    assert clock.monitor.probe_state == PROVING


def test_a_probe_that_cannot_be_sent_gives_the_reason() -> None:
    clock = Clock()
    clock.answers = {False: False, True: False}
    for ask in clock.monitor.tick(0.0):
        clock.monitor.record_send_error(ask.nonce, "network is unreachable")
    clock.run(limits.PROVE_S + 0.1)
    assert clock.monitor.unusable_reason == "network is unreachable"


def test_no_probe_counts_as_lost_while_the_remote_router_is_down() -> None:
    clock = proven()
    clock.monitor.set_peer_unreachable(clock.now, suspended=True)
    clock.answers = {False: False, True: False}
    assert clock.run(3600.0) == []
    assert clock.monitor.is_usable(clock.now)
    clock.monitor.set_peer_unreachable(clock.now, suspended=False)
    assert clock.monitor.is_usable(clock.now)
    clock.run(limits.ADOPTED_S + 1.0)
    assert clock.monitor.probe_state == FAILED


def back() -> Clock:
    """Return a proven tunnel to a router that has just come back, and answers nothing yet."""
    clock = proven()
    clock.monitor.set_peer_unreachable(clock.now, suspended=True)
    clock.run(60.0)
    clock.monitor.set_peer_unreachable(clock.now, suspended=False)
    clock.answers = {False: False, True: False}
    return clock


def test_a_router_that_came_back_has_time_to_agree_on_keys() -> None:
    clock = back()
    for _ in range(10):
        clock.run(limits.ADOPTED_S / 12)
        assert clock.monitor.is_usable(clock.now)
    clock.answers = {False: True, True: True}
    clock.run(60.0)
    assert clock.monitor.is_usable(clock.now)


def test_a_router_that_came_back_and_answered_is_missed_as_soon_as_any_other() -> None:
    clock = back()
    clock.answers = {False: True, True: True}
    clock.run(2.0)
    clock.answers = {False: False, True: False}
    clock.run(10.0)
    assert clock.monitor.probe_state == FAILED


def test_no_traffic_is_sent_to_a_restarted_router_that_lost_the_tunnel() -> None:
    clock = back()
    clock.monitor.record_peer_probe(clock.now, peer_verified=False)
    assert not clock.monitor.is_usable(clock.now)


def test_unsolicited_answers_are_ignored() -> None:
    clock = proven()
    rtt = clock.monitor.rtt_s
    clock.monitor.record_reply(b"x" * 8, clock.now + 5, peer_verified=False)
    assert clock.monitor.rtt_s == rtt
    assert clock.monitor.is_usable(clock.now)


@pytest.mark.parametrize("seconds", [0.3, 1.0, 7.7, 61.3])
def test_there_is_never_a_deadline_that_does_nothing(seconds: float) -> None:
    clock = Clock()
    clock.answers[True] = False
    clock.run(seconds)
    clock.monitor.tick(clock.now)
    assert clock.monitor.deadline() > clock.now


class SlowClock(Clock):
    """A tunnel whose other end answers, but late."""

    def __init__(self, delay_s: float) -> None:
        super().__init__()
        self.delay_s = delay_s
        self.due: list[tuple[float, bytes]] = []

    def run(self, seconds: float) -> list[ProbeToSend]:
        until, asked = self.now + seconds, []
        while (at := min(self.monitor.deadline(), self.due[0][0] if self.due else until)) < until:
            self.now = max(self.now, at)
            while self.due and self.due[0][0] <= self.now:
                self.monitor.record_reply(self.due.pop(0)[1], self.now, peer_verified=True)
            asked += (asks := self.monitor.tick(self.now))
            self.due += [(self.now + self.delay_s, ask.nonce) for ask in asks]
        self.now = until
        return asked


def usable_throughout(clock: Clock, seconds: int) -> bool:
    return all(clock.run(1.0) is not None and clock.monitor.is_usable(clock.now) for _ in range(seconds))


@pytest.mark.parametrize("delay_s", [1.5, 3.0, 5.0])
def test_slow_peer_is_not_declared_dead(delay_s: float) -> None:
    clock = SlowClock(delay_s)
    clock.run(30.0)
    assert usable_throughout(clock, 120)


def test_an_end_that_becomes_slow_is_left_for_some_seconds_at_most() -> None:
    clock = SlowClock(0.001)
    clock.run(60.0)
    clock.delay_s = 4.0
    clock.run(20.0)
    assert usable_throughout(clock, 120)


def test_an_end_that_was_slow_is_missed_as_soon_as_any_other_once_it_was_quick_again() -> None:
    clock = SlowClock(3.0)
    clock.run(60.0)
    clock.delay_s = 0.001
    clock.run(60.0)
    assert clock.monitor.is_usable(clock.now)
    clock.delay_s = 1000.0
    clock.run(8.0)
    assert clock.monitor.probe_state == FAILED


def test_answers_that_come_too_late_for_anything_do_not_make_a_tunnel() -> None:
    clock = SlowClock(limits.OVERDUE_S + 1)
    clock.run(120.0)
    assert not clock.monitor.is_usable(clock.now)
    assert len(clock.monitor._overdue_probes) < 100


@pytest.mark.parametrize("stall_s", [1.0, 30.0, 300.0])
def test_local_stall_is_not_counted_as_loss(stall_s: float) -> None:
    clock = proven()
    clock.run(30.0)
    asks = []
    while not asks:
        clock.now = clock.monitor.deadline()
        asks = clock.monitor.tick(clock.now)
    clock.now += stall_s
    clock.monitor.tick(clock.now)
    assert clock.monitor.is_usable(clock.now)
    for ask in asks:  # it lay unread all the time
        clock.monitor.record_reply(ask.nonce, clock.now, peer_verified=True)
    assert usable_throughout(clock, 30)


def count_large_probes(clock: Clock, seconds: float, counter_values: Iterator[int]) -> int:
    """Run the clock, and report the next value of the byte counter after each resync interval."""
    large_count = 0
    for _ in range(int(seconds / limits.CHECK_INTERVAL_S)):
        clock.monitor.record_sent_bytes(next(counter_values))
        large_count += sum(probe.is_large for probe in clock.run(limits.CHECK_INTERVAL_S))
    return large_count


@pytest.mark.parametrize(
    ("bytes_per_interval", "large_per_hour"),
    [
        pytest.param(3000, 6, id="only probes"),
        pytest.param(3000 + 1400, 360, id="one large packet"),
        pytest.param(0, 360, id="unreadable counter"),
    ],
)
def test_an_idle_tunnel_gets_a_large_probe_every_ten_minutes(bytes_per_interval: int, large_per_hour: int) -> None:
    clock = proven()
    assert count_large_probes(clock, 3600, count(bytes_per_interval, bytes_per_interval)) == large_per_hour
    assert clock.monitor.is_usable(clock.now)


@pytest.mark.parametrize("outage_s", [3.6, 8.0, 60.0])
def test_a_past_outage_is_no_current_loss(outage_s: float) -> None:
    clock = proven()
    clock.answers = {False: False, True: False}
    clock.run(outage_s)
    assert clock.monitor.loss_rate > 0.05
    clock.answers = {False: True, True: True}
    clock.monitor.retry_now(clock.now)
    clock.run(3.0)
    assert (clock.monitor.probe_state, clock.monitor.loss_rate) == (VERIFIED, 0.0)


def test_scattered_losses_stay_in_the_loss_rate() -> None:
    clock = proven()
    for _ in range(10):
        clock.answers[False] = False
        clock.run(clock.monitor.deadline() - clock.now)
        clock.answers[False] = True
        clock.run(8.0)
    assert 0.1 < clock.monitor.loss_rate < 0.2

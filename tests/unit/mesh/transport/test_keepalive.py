"""One-sided TCP keep-alive, at the end that accepted the connection."""

from weave.mesh import limits
from weave.mesh.transport.keepalive import KeepaliveMonitor


def test_no_probes_are_sent_while_the_probes_of_the_other_end_arrive() -> None:
    watch = KeepaliveMonitor(0, 0.0)
    for second in range(100):
        segments = int(second / (limits.ONE_SIDED_IDLE_S + 0.5))  # the kernel's timers are up to 0.5 s late
        assert watch.seconds_since_last_segment(segments, second + second % 3 / 100) < limits.HOST_DEAD_AFTER_S
        assert watch.keepalive_idle_s > limits.HOST_DEAD_AFTER_S


def test_overdue_probes_start_local_probes_before_the_host_counts_as_dead() -> None:
    watch = KeepaliveMonitor(7, 100.0)
    seen = [
        (watch.seconds_since_last_segment(7, 100.0 + second), watch.keepalive_idle_s <= second) for second in range(9)
    ]
    assert seen == [(second + limits.ONE_SIDED_POLL_S, second >= 5) for second in range(9)]
    assert watch.seconds_since_last_segment(8, 109.0) == limits.ONE_SIDED_POLL_S
    assert watch.keepalive_idle_s > limits.HOST_DEAD_AFTER_S

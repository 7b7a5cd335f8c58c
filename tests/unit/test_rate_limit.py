from weave.logs import RateLimit


def test_the_number_of_rate_limit_keys_is_bounded() -> None:
    limit = RateLimit(burst=2, interval_s=10.0, max_event_kinds=8)
    admitted = [limit.admit_log_event(f"stranger {number}", 1.0) for number in range(100)]
    assert sum(answer is not None for answer in admitted) == 8 + 2
    assert len(limit._windows_by_kind) <= 9
    assert limit.admit_log_event("somebody later", 20.0) == 0, "windows that ended make room"
    assert len(limit._windows_by_kind) == 1

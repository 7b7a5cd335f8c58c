"""A check reads each fact once, and never gets a reading that is older than the check."""

from contextvars import copy_context
from itertools import count
from unittest.mock import Mock

import pytest

from weave.errors import EnvironmentFailure
from weave.system.shared_readings import invalidate_readings, max_reading_age_s, read_once, share_readings


def test_a_reading_is_shared_only_within_a_check() -> None:
    read = read_once(count().__next__)
    with share_readings():
        assert (read(), read()) == (0, 0)
    with share_readings():
        assert read() == 1
        invalidate_readings()
        assert (read(), read()) == (2, 2)
    assert (read(), read()) == (3, 4)


def test_the_requests_of_one_check_share_their_readings() -> None:
    read = read_once(count().__next__)
    with share_readings():
        read()
        with share_readings(max_reading_age_s() + 1):
            assert read() == 0


def test_a_task_that_outlives_its_check_reads_again() -> None:
    read = read_once(count().__next__)
    with share_readings():
        read()
        task = copy_context()
    assert task.run(read) == 1


def test_a_timeout_is_waited_for_only_once() -> None:
    run_nft = Mock(side_effect=EnvironmentFailure("nft did not finish"))
    read = read_once(run_nft)
    with share_readings():
        for _ in range(2):
            with pytest.raises(EnvironmentFailure):
                read()
    assert run_nft.call_count == 1

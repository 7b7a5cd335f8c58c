"""Concurrent jobs."""

from functools import partial

import pytest
import trio
from trio.testing import MockClock

from weave.errors import EnvironmentFailure
from weave.system.concurrency import run_concurrently


async def return_after(seconds: int) -> int:
    await trio.sleep(seconds)
    return seconds


async def fail_after(seconds: int) -> int:
    raise EnvironmentFailure(f"after {await return_after(seconds)} s")


async def test_results_have_the_order_of_the_jobs(autojump_clock: MockClock) -> None:
    assert await run_concurrently(*(partial(return_after, seconds) for seconds in (3, 1, 2))) == [3, 1, 2]
    assert autojump_clock.current_time() == 3


async def test_the_earliest_error_is_raised_after_all_jobs_have_ended(autojump_clock: MockClock) -> None:
    with pytest.raises(EnvironmentFailure, match="after 1 s"):
        await run_concurrently(partial(fail_after, 2), partial(fail_after, 1), partial(return_after, 3))
    assert autojump_clock.current_time() == 3

"""Run jobs concurrently, and wait for conditions."""

from collections.abc import Awaitable, Callable, Sequence

import outcome
import trio

POLL_INTERVAL_S = 0.1
"""Short enough that the user of a command does not notice the delay."""


async def gather[A, T](job: Callable[[A], Awaitable[T]], arguments: Sequence[A]) -> list[T]:
    """Run the job concurrently for each argument, and return the results in the order of the arguments.

    An error cancels the other jobs.
    """
    results: dict[int, T] = {}

    async def run(number: int) -> None:
        results[number] = await job(arguments[number])

    async with trio.open_nursery() as nursery:
        for number in range(len(arguments)):
            nursery.start_soon(run, number)
    return [results[number] for number in range(len(arguments))]


async def run_concurrently[T](*jobs: Callable[[], Awaitable[T]]) -> list[T]:
    """Run all jobs to their end, even if one fails; then raise the earliest error, or return the results in order.

    The last job may be CPU-bound, so it starts after the other jobs have started their I/O.
    """
    outcomes: dict[int, outcome.Value[T] | outcome.Error] = {}

    async def run(number: int) -> None:
        outcomes[number] = await outcome.acapture(jobs[number])

    *first, last = range(len(jobs))
    async with trio.open_nursery() as nursery:
        for number in first:
            nursery.start_soon(run, number)
        await trio.lowlevel.checkpoint()
        await run(last)
    results = {number: ended.unwrap() for number, ended in outcomes.items()}
    return [results[number] for number in range(len(jobs))]


async def poll_until(condition: Callable[[], bool], interval_s: float = POLL_INTERVAL_S) -> None:
    """Poll until a condition is true. Use this function only for short waits."""
    while not condition():  # noqa: ASYNC110
        await trio.sleep(interval_s)

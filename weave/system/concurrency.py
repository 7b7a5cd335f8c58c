"""Run a coroutine function for several arguments at once."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

import trio

A = TypeVar("A")
T = TypeVar("T")


async def gather(job: Callable[[A], Awaitable[T]], arguments: Sequence[A]) -> list[T]:
    """Run the job concurrently for each argument, and return the results in the order of the arguments."""
    results: dict[int, T] = {}

    async def run(number: int) -> None:
        results[number] = await job(arguments[number])

    async with trio.open_nursery() as nursery:
        for number in range(len(arguments)):
            nursery.start_soon(run, number)
    return [results[number] for number in range(len(arguments))]

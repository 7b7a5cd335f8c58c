"""A replacement for `trio.to_thread.run_sync` in tests with a mock clock, which does not wait for threads."""

from collections.abc import Callable


async def run_without_thread(function: Callable[..., object], *args: object, **_options: object) -> object:
    return function(*args)

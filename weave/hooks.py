"""Hooks: the extension points of an object, each with any number of subscribers.

An object creates its hooks, and calls them. Other objects only subscribe, so that no subscriber can replace another.
Subscribers are called in the order of their subscription. An exception in a subscriber propagates to the caller.
"""

from collections.abc import Awaitable, Callable, Iterator


class _Subscribers[**P, R]:
    def __init__(self) -> None:
        self._subscribers: list[Callable[P, R]] = []

    def subscribe(self, *subscribers: Callable[P, R]) -> None:
        """Add subscribers, for the lifetime of the hook."""
        self._subscribers.extend(subscribers)

    def __iter__(self) -> Iterator[Callable[P, R]]:
        """Yield the subscribers, for an owner that handles the failure of each subscriber separately."""
        return iter(self._subscribers)


class Hook[**P](_Subscribers[P, None]):
    """Notifies its subscribers of an event."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call all subscribers."""
        for subscriber in self._subscribers:
            subscriber(*args, **kwargs)


class AsyncHook[**P](_Subscribers[P, Awaitable[None]]):
    """Lets its subscribers do I/O before the caller continues."""

    async def __call__(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Await all subscribers, one at a time."""
        for subscriber in self._subscribers:
            await subscriber(*args, **kwargs)


class QueryHook[**P, R](_Subscribers[P, R | None]):
    """Asks its subscribers for a value. A subscriber that has no answer returns None."""

    def first_result(self, *args: P.args, **kwargs: P.kwargs) -> R | None:
        """Return the first answer, without calling the remaining subscribers; None if there is no answer."""
        for subscriber in self._subscribers:
            if (answer := subscriber(*args, **kwargs)) is not None:
                return answer
        return None

    def all_results(self, *args: P.args, **kwargs: P.kwargs) -> list[R]:
        """Return all answers."""
        answers = (subscriber(*args, **kwargs) for subscriber in self._subscribers)
        return [answer for answer in answers if answer is not None]

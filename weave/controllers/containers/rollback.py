"""Helpers for multi-step requests: rollback on failure or cancellation, and shielding from cancellation."""

import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

import trio

from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields

log = logging.getLogger("weave.router")

UNDO_DEADLINE_S = 10.0
FINISH_DEADLINE_S = 10.0
"""The steps normally take a few milliseconds. After this timeout, the caller must retry the request."""


@asynccontextmanager
async def rollback_on_error() -> AsyncIterator[AsyncExitStack]:
    """Yield a stack for rollback steps. They run only if the body fails or is cancelled."""
    undo = AsyncExitStack()
    try:
        yield undo
    except BaseException:
        with trio.move_on_after(UNDO_DEADLINE_S) as scope:
            scope.shield = True
            try:
                await undo.aclose()
            except WeaveError as exc:
                log.warning("a rollback step failed; the periodic clean-up will retry", extra=fields(reason=exc))
        if scope.cancelled_caught:
            log.warning(
                "the rollback did not finish in time; `weave detach` removes the remaining resources",
                extra=fields(waited_s=UNDO_DEADLINE_S),
            )
        raise


@contextmanager
def shield_from_cancellation(subject: str) -> Iterator[None]:
    """Shield the `with` block from cancellation; raise `EnvironmentFailure` after `FINISH_DEADLINE_S`."""
    with trio.move_on_after(FINISH_DEADLINE_S, shield=True) as scope:
        yield
    if scope.cancelled_caught:
        raise EnvironmentFailure(f"{subject} did not finish within {FINISH_DEADLINE_S:g} s; try again")

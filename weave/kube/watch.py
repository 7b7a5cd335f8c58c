"""List and watch one kind of object indefinitely: the I/O shell around the `Reflector`.

There is one request at a time, and a watch is decoded line by line. A slow `deliver` callback applies backpressure, and
at worst the server closes the watch. API failures are delivered as `State`.
"""

import logging
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import TypeVar, assert_never

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.failure import ApiFailure
from weave.kube.reflector import Change, Compare, List, Reflector, State, Wait, WatchRequest
from weave.kube.resource import Resource
from weave.logs import fields
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.kube")

Deliver = Callable[[Sequence[Change]], Awaitable[None]]
T = TypeVar("T")


async def retry_until_done(name: str, action: Callable[[], Awaitable[T]], *, impact: str) -> T:
    """Retry a start-up operation until it succeeds, and return its result."""
    results: list[T] = []

    async def attempt() -> None:
        results.append(await action())
        scope.cancel()

    with trio.CancelScope() as scope:
        await Reconciler(name, attempt, impact=impact, max_backoff_s=limits.POLL_ROUTER_READY_S).run()
    return results[0]


async def list_and_watch(
    client: KubeClient,
    resource: Resource,
    deliver: Deliver,
    *,
    may_be_absent: bool = False,
    selection: Mapping[str, str] | None = None,
    rng: random.Random | None = None,
) -> None:
    """List and watch the objects of one kind, and pass all changes to the callback; never returns."""
    machine = Reflector(resource.plural, rng or random.Random(), may_be_absent=may_be_absent)  # noqa: S311 - jitter

    async def forward(changes: Sequence[Change]) -> None:
        for change in changes:
            if isinstance(change, State):
                log.log(
                    logging.INFO if change.is_healthy else logging.WARNING,
                    "kubernetes",
                    extra=fields(kind=resource.plural, state=change.message),
                )
        if changes:
            await deliver(changes)

    while True:
        action = machine.action
        match action:
            case Wait(until):
                await trio.sleep_until(until)
                machine.waited()
            case List() | Compare():
                await forward(await _list(client, resource, action, machine, selection or {}))
            case WatchRequest():
                await _watch(client, resource, action, machine, selection or {}, forward)
            case _:
                assert_never(action)


async def _list(
    client: KubeClient, resource: Resource, action: List | Compare, machine: Reflector, selection: Mapping[str, str]
) -> Sequence[Change]:
    request = List(1, "") if isinstance(action, Compare) else action
    try:
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            page = await client.page(resource, request, selection)
    except ApiFailure as failure:
        return machine.failed(failure, trio.current_time())
    except trio.TooSlowError:
        return machine.failed(_too_slow(f"listing {resource.plural}"), trio.current_time())
    take = machine.compared if isinstance(action, Compare) else machine.listed
    return take(page, trio.current_time())


async def _watch(
    client: KubeClient,
    resource: Resource,
    action: WatchRequest,
    machine: Reflector,
    selection: Mapping[str, str],
    forward: Deliver,
) -> None:
    try:
        async with AsyncExitStack() as stack:
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                lines = await stack.enter_async_context(client.watch(resource, action, selection))
            await forward(machine.opened(trio.current_time()))
            async for line in lines:
                await forward(machine.line(line, trio.current_time()))
                if machine.action is not action:
                    return
        changes = machine.closed(trio.current_time())
    except ApiFailure as failure:
        is_silent_end = machine.is_open and failure.status is None
        now = trio.current_time()
        changes = machine.closed(now) if is_silent_end else machine.failed(failure, now)
    except trio.TooSlowError:
        changes = machine.failed(_too_slow(f"watching {resource.plural}"), trio.current_time())
    await forward(changes)


def _too_slow(what: str) -> ApiFailure:
    return ApiFailure(what, None, f"no response within {limits.REQUEST_DEADLINE_S:g} s")

"""List and watch one kind of object indefinitely: the I/O shell around the `Reflector`.

There is one request at a time, and a watch is decoded line by line. A slow `deliver` callback applies backpressure, and
at worst the server closes the watch. API failures are delivered as `WatchHealth`.
"""

import logging
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import assert_never

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.failure import NOT_FOUND, ApiFailure
from weave.kube.reflector import (
    Change,
    ListRequest,
    Reflector,
    ResourceVersionCheck,
    WaitUntil,
    WatchHealth,
    WatchRequest,
)
from weave.kube.resource import ApiResource
from weave.kube.versions import find_served_version
from weave.logs import fields
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.kube")

Deliver = Callable[[Sequence[Change]], Awaitable[None]]


async def retry_until_done[T](name: str, action: Callable[[], Awaitable[T]], *, impact: str) -> T:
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
    resource: ApiResource,
    deliver: Deliver,
    *,
    may_be_absent: bool = False,
    selection: Mapping[str, str] | None = None,
    rng: random.Random | None = None,
) -> None:
    """List and watch the objects of one kind, and pass all changes to the callback; never returns."""
    machine = Reflector(resource.plural, rng or random.Random(), may_be_absent=may_be_absent)  # noqa: S311 - jitter

    logged_skip_count = 0

    async def forward(changes: Sequence[Change]) -> None:
        nonlocal logged_skip_count
        if machine.skipped_object_count > logged_skip_count:
            logged_skip_count = machine.skipped_object_count
            log.warning(
                "skipped Kubernetes objects that are invalid, or over the limit",
                extra=fields(kind=resource.plural, total=logged_skip_count, limit=limits.MAX_OBJECTS),
            )
        for change in changes:
            if isinstance(change, WatchHealth):
                log.log(
                    logging.INFO if change.is_healthy else logging.WARNING,
                    "kubernetes",
                    extra=fields(kind=resource.plural, state=change.message),
                )
        if changes:
            await deliver(changes)

    while True:
        action = machine.next_action
        match action:
            case WaitUntil(until):
                await trio.sleep_until(until)
                machine.end_backoff()
            case ListRequest() | ResourceVersionCheck():
                resource, changes = await _run_list_request(client, resource, action, machine, selection or {})
                await forward(changes)
            case WatchRequest():
                await _run_watch_request(client, resource, action, machine, selection or {}, forward)
            case _:
                assert_never(action)


async def _run_list_request(
    client: KubeClient,
    resource: ApiResource,
    action: ListRequest | ResourceVersionCheck,
    reflector: Reflector,
    selection: Mapping[str, str],
) -> tuple[ApiResource, Sequence[Change]]:
    """Return the kind in the API version to use from now on, and the changes."""
    request = ListRequest(1, "") if isinstance(action, ResourceVersionCheck) else action
    try:
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            resource, page = await _list_served_version(client, resource, request, selection)
    except ApiFailure as failure:
        return resource, reflector.handle_failure(failure, trio.current_time())
    except trio.TooSlowError:
        return resource, reflector.handle_failure(_timeout_failure(f"listing {resource.plural}"), trio.current_time())
    take = reflector.handle_version_check if isinstance(action, ResourceVersionCheck) else reflector.handle_page
    return resource, take(page, trio.current_time())


async def _list_served_version(
    client: KubeClient, resource: ApiResource, request: ListRequest, selection: Mapping[str, str]
) -> tuple[ApiResource, object]:
    """List one page. HTTP 404 means that the kind is not installed only if the server offers no other version of it."""
    try:
        return resource, await client.list_page(resource, request, selection)
    except ApiFailure as failure:
        if failure.status != NOT_FOUND or not resource.supported_versions:
            raise
        not_found = failure
    served = await find_served_version(client, resource)
    if served is None:
        raise not_found
    return served, await client.list_page(served, request, selection)


async def _run_watch_request(
    client: KubeClient,
    resource: ApiResource,
    action: WatchRequest,
    reflector: Reflector,
    selection: Mapping[str, str],
    forward: Deliver,
) -> None:
    try:
        async with AsyncExitStack() as stack:
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                lines = await stack.enter_async_context(client.watch(resource, action, selection))
            await forward(reflector.handle_watch_opened(trio.current_time()))
            async for line in lines:
                await forward(reflector.handle_watch_line(line, trio.current_time()))
                if reflector.next_action is not action:
                    return
        changes = reflector.handle_watch_closed(trio.current_time())
    except ApiFailure as failure:
        is_silent_end = reflector.is_watching and failure.status is None
        now = trio.current_time()
        changes = reflector.handle_watch_closed(now) if is_silent_end else reflector.handle_failure(failure, now)
    except trio.TooSlowError:
        changes = reflector.handle_failure(_timeout_failure(f"watching {resource.plural}"), trio.current_time())
    await forward(changes)


def _timeout_failure(subject: str) -> ApiFailure:
    return ApiFailure(subject, None, f"no response within {limits.REQUEST_DEADLINE_S:g} s")

"""The control loop of all controllers: debounce triggers, reconcile, retry with backoff, and resync periodically.

A controller supplies an idempotent `reconcile` function that brings the actual state to the desired state, calls
`trigger` whenever the desired state changes, and starts `run` in its nursery::

    self._reconciler = Reconciler("egress", self._apply, impact="egress rules are not applied", debounce_s=0.02)

`reconcile` reports a failure by raising `WeaveError` or `trio.TooSlowError`, and does not log it. Every running
reconciler is listed by `running_reconcilers`, from which the process builds its warnings and metrics. So a controller
needs no code of its own to show a failure in `weave status`, `weave check` and `/metrics`.
"""

import logging
from collections.abc import Awaitable, Callable
from math import ceil, inf

import trio

from weave.errors import WeaveError
from weave.logs import fields
from weave.ticks import TICK_S

log = logging.getLogger("weave.reconciler")

FIRST_BACKOFF_S = 0.25
"""The initial retry backoff. It is short, because most failures are races with another kernel change."""
MAX_BACKOFF_S = 10.0
"""The maximum retry backoff, which bounds the delay until an operator's fix takes effect."""
MAX_DEFERRAL_S = 2.0
"""The longest time for which `defer_reconcilers` delays a pass."""
BURST_DEBOUNCE_S = 2.0
"""The debounce with which the containers of a Compose project share one pass. It is not for a pass that protects a
container, or that its first connection needs."""

_running: trio.lowlevel.RunVar[tuple[Reconciler, ...]] = trio.lowlevel.RunVar("reconcilers", default=())


def running_reconcilers() -> tuple[Reconciler, ...]:
    """Return the reconcilers whose `run` is active in this event loop, in the order in which they started."""
    return _running.get()


async def defer_reconcilers() -> Callable[[], None]:
    """Free the event loop for a job that races with another program; return the function that ends the deferral.

    The running passes get half of `MAX_DEFERRAL_S` to finish. `reconcile_now` is never deferred.
    """
    resumed, deadline = trio.Event(), trio.current_time() + MAX_DEFERRAL_S
    for reconciler in running_reconcilers():
        reconciler.defer(resumed, deadline)
    with trio.move_on_after(MAX_DEFERRAL_S / 2):
        for reconciler in running_reconcilers():
            await reconciler.wait_until_idle()
    return resumed.set


class Reconciler:
    """Runs `reconcile` serially. A trigger during a run schedules another run, so no change is missed."""

    def __init__(
        self,
        name: str,
        reconcile: Callable[[], Awaitable[object]],
        *,
        impact: str,
        debounce_s: float = 0.0,
        resync_s: float = inf,
        on_resync: Callable[[], None] | None = None,
        watch: Callable[[], Awaitable[object]] | None = None,
        max_backoff_s: float = MAX_BACKOFF_S,
    ) -> None:
        """Configure the loop. `reconcile` is not called before `run` or `reconcile_now`.

        * `name` labels the loop's metrics.
        * `impact` says what does not work while `reconcile` fails.
        * `debounce_s` is the delay from the first trigger to `reconcile`. Later triggers do not extend the delay.
        * `resync_s` is the interval of the periodic resync, which calls `reconcile` regardless of triggers.
        * `on_resync` is called before each resync, to invalidate any cached copy of the actual state.
        * `watch` is awaited between the calls of `reconcile`, and triggers the next call when it returns. `watch` must
          also return if the change happened before `watch` was called.
        """
        self.name = name
        self.error: str | None = None
        """The impact and the cause of the last failure; None after a successful pass."""
        self.reconcile_count = 0
        self.failure_count = 0
        self._reconcile = reconcile
        self._error_prefix = impact
        self._on_resync = on_resync
        self._debounce_s = debounce_s
        self._resync_interval_s = resync_s
        self._max_backoff_s = max_backoff_s
        self._wait_for_change = watch
        self._backoff_s = 0.0
        self._next_reconcile_at = inf
        self._next_resync_at = inf
        self._wakeup_scope = trio.CancelScope()
        self._lock = trio.Lock()
        self._deferral: tuple[trio.Event, float] | None = None

    def trigger(self) -> None:
        """Request a call of `reconcile`, because the desired or the actual state has changed. This ends any backoff."""
        self.trigger_at(trio.current_time() + self._debounce_s)

    def trigger_at(self, deadline: float) -> None:
        """Request a call of `reconcile` no later than `deadline` on trio's clock.

        Each call of `reconcile` clears the request. So if `reconcile` needs a timer, it must set the timer every time.
        """
        if deadline < self._next_reconcile_at:
            self._next_reconcile_at = deadline
            self._wakeup_scope.deadline = min(deadline, self._next_resync_at)

    def defer(self, resumed: trio.Event, deadline: float) -> None:
        """Start no pass of `run` before the event or the deadline. A pass that already waits is not delayed again."""
        self._deferral = resumed, deadline

    async def wait_until_idle(self) -> None:
        """Wait for the end of a running pass."""
        if self._lock.locked():
            async with self._lock:
                pass

    async def reconcile_now(self) -> None:
        """Reconcile in the caller's task and propagate any error, for requests that must wait for the result."""
        async with self._lock:
            self._next_reconcile_at = inf
            self._wakeup_scope.deadline = self._next_resync_at
            self.reconcile_count += 1
            try:
                await self._reconcile()
            except (WeaveError, trio.TooSlowError) as exc:
                self._record_failure(str(exc) or "timed out")
                raise
            except trio.Cancelled:
                self.trigger()  # the pass may be half done, and only the caller was cancelled
                raise
            self._record_success()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reconcile until cancelled. Report readiness after the first pass, whether it succeeded or not."""
        _running.set((*_running.get(), self))
        try:
            self._schedule_resync()
            await self._reconcile_once()
            task_status.started()
            while True:
                await self._wait_until_due()
                await self._wait_while_deferred()
                await self._reconcile_once()
        finally:
            _running.set(tuple(other for other in _running.get() if other is not self))

    async def _wait_until_due(self) -> None:
        with trio.CancelScope(deadline=min(self._next_reconcile_at, self._next_resync_at)) as self._wakeup_scope:
            if self._wait_for_change is None:
                await trio.sleep_forever()
            else:
                await self._wait_for_change()
                # Nothing watches during the debounce. So `reconcile_now` must not postpone its end, as with a trigger.
                await trio.sleep(self._debounce_s)
        if trio.current_time() >= self._next_resync_at:
            self._schedule_resync()
            if self._on_resync is not None:
                self._on_resync()

    async def _wait_while_deferred(self) -> None:
        if self._deferral is not None:
            (resumed, deadline), self._deferral = self._deferral, None
            with trio.move_on_at(deadline):
                await resumed.wait()

    def _schedule_resync(self) -> None:
        """Schedule the next resync so that periodic tasks share one CPU wake-up (see `weave.clock`)."""
        interval_s = self._resync_interval_s
        due = trio.current_time() + interval_s
        if not 1 < interval_s < inf:
            self._next_resync_at = due
        elif interval_s % TICK_S:
            self._next_resync_at = ceil(due)
        else:
            self._next_resync_at = due // interval_s * interval_s

    async def _reconcile_once(self) -> None:
        try:
            await self.reconcile_now()
        except WeaveError, trio.TooSlowError:
            return  # `_record_failure` has recorded the error and scheduled the retry

    def _record_failure(self, reason: str) -> None:
        self.failure_count += 1
        self._backoff_s = min(max(2 * self._backoff_s, FIRST_BACKOFF_S), self._max_backoff_s)
        self.trigger_at(trio.current_time() + self._backoff_s)
        error = f"{self._error_prefix}: {reason}"
        if error != self.error:
            log.warning("%s; retrying", self._error_prefix, extra=fields(reconciler=self.name, reason=reason))
        self.error = error

    def _record_success(self) -> None:
        if self.error is not None:
            log.info("reconcile succeeded after a failure", extra=fields(reconciler=self.name))
        self.error = None
        self._backoff_s = 0.0

"""The control loop, on a mock clock."""

import logging

import pytest
import trio

from weave.errors import EnvironmentFailure
from weave.system.reconciler import MAX_DEFERRAL_S, Reconciler, defer_reconcilers, running_reconcilers


class Controller:
    """Records the start time of each pass."""

    def __init__(self, *, duration_s=0.0, failure=None, **options):
        self.times, self.duration_s, self.failure = [], duration_s, failure
        self.reconciler = Reconciler("test", self.apply, impact="rules are not applied", **options)

    async def apply(self):
        self.times.append(trio.current_time())
        await trio.sleep(self.duration_s)
        if self.failure is not None:
            raise self.failure


async def started(nursery, **options):
    controller = Controller(**options)
    await nursery.start(controller.reconciler.run)
    return controller


async def test_one_pass_runs_before_readiness_and_none_without_a_trigger(autojump_clock, nursery):
    controller = await started(nursery, duration_s=3)
    assert trio.current_time() == 3
    await trio.sleep(3600)
    assert controller.times == [0]


async def test_triggers_are_debounced_and_do_not_postpone_the_pass(autojump_clock, nursery):
    controller = await started(nursery, debounce_s=1)
    for _ in range(4):
        controller.reconciler.trigger()
        await trio.sleep(0.375)
    await trio.sleep(10)
    assert controller.times == [0, 1, 2.125]


async def test_a_trigger_during_a_pass_causes_another_pass(autojump_clock, nursery):
    controller = await started(nursery, duration_s=2)
    controller.reconciler.trigger()
    await trio.sleep(1)
    controller.reconciler.trigger()
    await trio.sleep(10)
    assert controller.times == [0, 2, 4]


async def test_a_watched_event_source_triggers_passes(autojump_clock, nursery):
    send, receive = trio.open_memory_channel(1)
    controller = await started(nursery, watch=receive.receive, debounce_s=1)
    for _ in range(2):
        await trio.sleep(5)
        send.send_nowait("changed")
    await trio.sleep(10)
    assert controller.times == [0, 6, 11]


async def test_a_direct_pass_during_the_debounce_does_not_end_the_watch(autojump_clock, nursery):
    send, receive = trio.open_memory_channel(1)
    controller = await started(nursery, watch=receive.receive, debounce_s=1)
    send.send_nowait("changed")
    await trio.sleep(0.5)
    await controller.reconciler.reconcile_now()
    await trio.sleep(4.5)
    send.send_nowait("changed")
    await trio.sleep(10)
    assert controller.times == [0, 0.5, 1, 6]


async def test_the_earliest_deadline_wins_and_a_pass_clears_the_others(autojump_clock, nursery):
    controller = await started(nursery)
    for deadline in (9, 5, 7):
        controller.reconciler.trigger_at(deadline)
    await trio.sleep(20)
    assert controller.times == [0, 5]


@pytest.mark.parametrize(
    ("failure", "reason"), [(EnvironmentFailure("no nft"), "no nft"), (trio.TooSlowError(), "timed out")]
)
async def test_failures_back_off_up_to_the_limit(autojump_clock, nursery, failure, reason):
    controller = await started(nursery, failure=failure, max_backoff_s=2)
    await trio.sleep(6)
    assert controller.times == [0, 0.25, 0.75, 1.75, 3.75, 5.75]
    assert (controller.reconciler.error, controller.reconciler.failure_count) == (f"rules are not applied: {reason}", 6)


async def test_a_success_clears_the_error_and_resets_the_backoff(autojump_clock, nursery):
    controller = await started(nursery, failure=EnvironmentFailure("no nft"))
    await trio.sleep(1)
    controller.failure = None
    await trio.sleep(9)
    assert controller.reconciler.error is None
    controller.failure = EnvironmentFailure("no nft")
    controller.reconciler.trigger()
    await trio.sleep(0.5)
    assert controller.times[-3:] == [1.75, 10, 10.25]


async def test_a_repeated_failure_is_logged_once(autojump_clock, nursery, caplog):
    await started(nursery, failure=EnvironmentFailure("no nft"))
    await trio.sleep(100)
    assert [record.levelno for record in caplog.records] == [logging.WARNING]


async def test_frequent_triggers_do_not_starve_the_resync(autojump_clock, nursery):
    resyncs = []
    controller = await started(nursery, resync_s=30, on_resync=lambda: resyncs.append(trio.current_time()))
    for _ in range(10):
        await trio.sleep(7)
        controller.reconciler.trigger()
    assert resyncs == [30, 60]
    assert {30, 60} <= set(controller.times)


async def test_resyncs_with_one_interval_share_a_wake_up(autojump_clock, nursery):
    controllers = []
    for _ in range(2):
        await trio.sleep(7)
        controllers.append(await started(nursery, resync_s=30))
    await trio.sleep(50)
    assert [controller.times for controller in controllers] == [[7, 30, 60], [14, 30, 60]]


async def test_a_request_gets_the_error_of_its_pass_and_the_loop_retries(autojump_clock, nursery):
    controller = await started(nursery)
    controller.failure = EnvironmentFailure("no nft")
    with pytest.raises(EnvironmentFailure):
        await controller.reconciler.reconcile_now()
    controller.failure = None
    await trio.sleep(1)
    assert (controller.times, controller.reconciler.error) == ([0, 0, 0.25], None)


async def test_the_loop_completes_the_pass_of_a_cancelled_request(autojump_clock, nursery):
    controller = await started(nursery, duration_s=2)
    with trio.move_on_after(1):
        await controller.reconciler.reconcile_now()
    await trio.sleep(10)
    assert controller.times == [0, 2, 3]


async def test_passes_never_overlap(autojump_clock, nursery):
    controller = await started(nursery, duration_s=2)
    for _ in range(2):
        nursery.start_soon(controller.reconciler.reconcile_now)
    await trio.sleep(10)
    assert controller.times == [0, 2, 4]


async def test_a_bug_ends_the_loop():
    with pytest.raises(KeyError):
        await Controller(failure=KeyError()).reconciler.run()


async def test_a_reconciler_is_listed_while_it_runs():
    async with trio.open_nursery() as nursery:
        controller = await started(nursery)
        assert running_reconcilers() == (controller.reconciler,)
        nursery.cancel_scope.cancel()
    assert running_reconcilers() == ()


@pytest.mark.parametrize("job_s", [0.5, 60])
async def test_a_deferral_waits_for_the_running_pass_and_delays_the_next(autojump_clock, nursery, job_s):
    controller = await started(nursery, duration_s=0.5)
    controller.reconciler.trigger()
    await trio.sleep(0.25)
    resume = await defer_reconcilers()
    assert trio.current_time() == 1
    controller.reconciler.trigger()
    await trio.sleep(job_s)
    resume()
    await trio.sleep(1)
    assert controller.times == [0, 0.5, min(1 + job_s, 0.75 + MAX_DEFERRAL_S)]

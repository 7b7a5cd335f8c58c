"""A process says in one line what could not be, and ends at the first signal."""

import gc
import os
import signal

import pytest
import trio

from weave.errors import EnvironmentFailure, LocalError
from weave.system.daemon import process


def test_a_body_that_ends_is_exit_status_0() -> None:
    with pytest.raises(SystemExit) as ended:
        process.run_and_exit("weave", lambda: None)
    assert ended.value.code == 0


@pytest.mark.parametrize(
    "failure",
    [
        LocalError("cannot do it"),
        ExceptionGroup(
            "outer", [ExceptionGroup("inner", [EnvironmentFailure("cannot do it"), LocalError("nor this")])]
        ),
    ],
)
def test_what_could_not_be_is_one_line(failure: Exception) -> None:
    def body() -> None:
        raise failure

    with pytest.raises(SystemExit) as ended:
        process.run_and_exit("weave", body)
    assert ended.value.code == "weave: cannot do it"


def test_a_defect_is_not_hidden() -> None:
    with pytest.raises(ExceptionGroup):
        process.run_and_exit("weave", lambda: trio.run(_fail))


async def _fail() -> None:
    async with trio.open_nursery():
        raise ValueError


@pytest.mark.parametrize("number", process.STOPPING_SIGNALS)
def test_the_first_signal_stops(number: signal.Signals) -> None:
    received: list[signal.Signals] = []

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(process.handle_stop_signals, received.append)
            os.kill(os.getpid(), number)

    trio.run(main)
    assert received == [number]


def test_loaded_modules_are_no_work_for_later_collections() -> None:
    usual = gc.get_threshold()
    try:
        with process.defer_gc():
            assert gc.get_threshold() > usual
            loaded = [object()]
        assert gc.get_threshold() == usual
        assert all(each is not loaded for each in gc.get_objects())
    finally:
        gc.unfreeze()

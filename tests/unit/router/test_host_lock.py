"""Only one router runs in a network namespace."""

import errno
import os
import socket

import pytest
import trio

from tests.unit.codes.assertions import assert_replayed
from weave.api.diagnosis.severity import WARNING
from weave.errors import EnvironmentFailure, LocalError
from weave.router import host_lock as locking
from weave.router.host_lock import host_lock

NAME = f"\0weave-test-{os.getpid()}".encode()


async def test_a_second_router_is_refused_and_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async with host_lock(NAME) as first, trio.open_nursery() as nursery:
        monkeypatch.setattr(locking, "WAIT_S", 0.01)
        await nursery.start(first.component.tasks[0])
        with pytest.raises(LocalError, match=f"another router .pid {os.getpid()}. is already running"):
            async with host_lock(NAME):
                pass
        while not first.component.warnings():  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert_replayed("second-router", WARNING, first.component.warnings())
        nursery.cancel_scope.cancel()


async def test_a_new_router_waits_for_the_previous_router_to_exit(nursery: trio.Nursery) -> None:
    async def exiting(task_status: trio.TaskStatus[None]) -> None:
        async with host_lock(NAME):
            task_status.started()
            await trio.sleep(0.05)

    await nursery.start(exiting)
    async with host_lock(NAME):
        pass


async def test_a_process_that_is_not_a_router_cannot_block_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locking, "WAIT_S", 0.01)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(NAME)
        async with host_lock(NAME):
            pass


async def test_a_router_without_the_lock_reports_no_second_router() -> None:
    component = locking.HostLock(None).component
    async with trio.open_nursery() as nursery:
        await nursery.start(component.tasks[0])
    assert component.warnings() == []


async def test_a_failure_to_bind_is_not_mistaken_for_another_router(monkeypatch: pytest.MonkeyPatch) -> None:
    async def deny(*_arguments: object) -> None:
        raise OSError(errno.EACCES, "Permission denied")

    with trio.socket.socket(socket.AF_UNIX) as sample:
        monkeypatch.setattr(type(sample), "bind", deny)
    with pytest.raises(EnvironmentFailure, match="cannot bind the socket @weave-router: Permission denied"):
        async with host_lock(NAME):
            pass

import os
import socket
from pathlib import Path

import pytest
import trio

from weave.system.daemon.systemd import READY, notify, ping_watchdog, watchdog_interval


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> socket.socket:
    there = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    there.settimeout(5)
    there.bind(str(tmp_path / "notify"))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    return there


def test_service_manager_hears_the_state(manager: socket.socket) -> None:
    with manager:
        assert notify(READY)
        assert manager.recv(64) == b"READY=1"


def test_an_abstract_socket_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as there:
        there.settimeout(5)
        there.bind("")  # the kernel picks a name
        name = there.getsockname()
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + name[1:].decode())
        assert notify(READY)
        assert there.recv(64) == b"READY=1"


def test_no_notification_is_sent_without_a_service_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    assert not notify(READY)


def test_an_unreachable_service_manager_is_not_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "nobody"))
    assert not notify(READY)


async def _signs_of_life(manager: socket.socket, count: int) -> list[bytes]:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ping_watchdog)
        with trio.fail_after(5):
            received = [await trio.to_thread.run_sync(manager.recv, 64) for _ in range(count)]
        nursery.cancel_scope.cancel()
    return received


def test_the_watchdog_hears_from_the_event_loop(manager: socket.socket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "20000")
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid()))
    with manager:
        assert trio.run(_signs_of_life, manager, 3) == [b"WATCHDOG=1"] * 3


@pytest.mark.parametrize(
    ("environ", "interval"),
    [
        ({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "7"}, 30.0),
        ({"WATCHDOG_USEC": "60000000"}, 30.0),
        ({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "8"}, None),
        ({}, None),
        ({"WATCHDOG_USEC": "0"}, None),
    ],
)
def test_an_enabled_watchdog_is_notified_twice_per_interval(environ: dict[str, str], interval: float | None) -> None:
    assert watchdog_interval(environ, 7) == interval

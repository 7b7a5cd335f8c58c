"""The router opens no connection that would make systemd start a stopped Docker."""

import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.engine import DockerApiClient
from weave.runtimes.docker.client.events import open_event_stream
from weave.runtimes.docker.client.process import DaemonProcess


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[socket.socket]:
    """Listen as `docker.socket` does, in a process that is not dockerd."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listening:
        listening.bind(str(tmp_path / "docker.sock"))
        listening.listen()
        (tmp_path / "self").symlink_to("/proc/self")
        add_process(tmp_path / "1", "systemd", listening)
        yield listening


def add_process(directory: Path, name: str, listener: socket.socket | None, netns: str = "/proc/self/ns/net") -> None:
    for part in ("fd", "ns"):
        (directory / part).mkdir(parents=True)
    (directory / "comm").write_text(f"{name}\n")
    (directory / "root").symlink_to("/")
    (directory / "net").symlink_to("/proc/self/net")
    (directory / "ns/net").symlink_to(netns)
    if listener is not None:
        (directory / "fd/3").symlink_to(os.readlink(f"/proc/self/fd/{listener.fileno()}"))


def test_docker_accepts_from_its_start_until_it_closes_the_socket(tmp_path: Path, listener: socket.socket) -> None:
    process = DaemonProcess(tmp_path / "docker.sock", tmp_path)
    for daemon in (tmp_path / "7", tmp_path / "8"):
        assert not process.is_accepting()
        add_process(daemon, "dockerd", listener)
        assert process.is_accepting()
        (daemon / "fd/3").rename(daemon / "fd/5")
        assert process.is_accepting()
        (daemon / "fd/5").unlink()
        assert not process.is_accepting()
        shutil.rmtree(daemon)


def test_a_daemon_is_new_only_while_it_has_the_socket_and_has_not_served(
    tmp_path: Path, listener: socket.socket
) -> None:
    process = DaemonProcess(tmp_path / "docker.sock", tmp_path)
    add_process(tmp_path / "6", "dockerd", None)
    assert (process.is_accepting(), process.is_new()) == (True, False), "the socket is a proxy's"
    for daemon in (tmp_path / "7", tmp_path / "8"):
        add_process(daemon, "dockerd", listener)
        assert (process.is_accepting(), process.is_new()) == (True, True)
        process.mark_serving()
        assert not process.is_new()
        shutil.rmtree(daemon)


@pytest.mark.usefixtures("listener")
@pytest.mark.parametrize(("netns", "is_accepting"), [("/proc/self/ns/net", True), ("/dev/null", False)])
def test_a_daemon_without_the_socket_counts_only_in_the_hosts_netns(
    tmp_path: Path, netns: str, is_accepting: bool
) -> None:
    add_process(tmp_path / "7", "dockerd", None, netns)
    assert DaemonProcess(tmp_path / "docker.sock", tmp_path).is_accepting() == is_accepting


async def test_no_connection_reaches_the_socket_of_a_stopped_docker(tmp_path: Path, listener: socket.socket) -> None:
    path = tmp_path / "docker.sock"
    engine = DockerApiClient(path, DaemonProcess(path, tmp_path).is_accepting)
    with pytest.raises(EnvironmentFailure, match="dockerd is not running"):
        await engine.call("GET", "version")
    with pytest.raises(EnvironmentFailure, match="dockerd is not running"):
        async with open_event_stream(engine, "1.41"):
            pass
    with pytest.raises(BlockingIOError):
        listener.accept()

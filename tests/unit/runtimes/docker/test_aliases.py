"""The sockets by which Docker finds the driver, under each of its names."""

import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from weave.runtimes.docker.driver.aliases import DRIVER, LEGACY_NAMES, NAMES, socket_path, symlink_driver_aliases


@pytest.fixture
def plugins() -> Iterator[Path]:
    """Give a directory with a short name: the path of a socket has at most 107 characters."""
    with tempfile.TemporaryDirectory(prefix="plugins") as made:
        yield Path(made)


def served(path: Path) -> socket.socket:
    path.parent.mkdir(exist_ok=True)
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()
    return listener


def test_each_driver_name_points_to_the_weave_socket(plugins: Path) -> None:
    with served(socket_path(plugins, DRIVER)), symlink_driver_aliases(plugins):
        assert all(socket_path(plugins, name).is_socket() for name in NAMES)
    assert list(plugins.iterdir()) == [socket_path(plugins, DRIVER)]


def test_a_socket_of_another_program_stays_and_a_dead_one_is_replaced(plugins: Path) -> None:
    busy, dead = (socket_path(plugins, name) for name in LEGACY_NAMES[:2])
    served(dead).close()
    with served(socket_path(plugins, DRIVER)), served(busy), symlink_driver_aliases(plugins):
        assert not busy.is_symlink()
        assert dead.is_symlink()
    assert busy.is_socket()

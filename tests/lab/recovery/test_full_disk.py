"""The disk with the state is full, or read-only: the router starts, and containers keep their network.

h1   router with its state on a file system of 2 MiB, a           h2   router, b
"""

import subprocess
from collections.abc import Iterator
from contextlib import suppress
from os import statvfs
from pathlib import Path

import pytest

from tests.lab.world import LAB, World, world
from weave.router.reserve import MAX_BYTES

pytestmark = LAB


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    """Two hosts; the state of the first one lies on a file system of its own."""
    with world("full-disk", 2) as made:
        made.lab.kill("h1")
        state = made.state("h1")
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m,mode=0700", "tmpfs", state], check=True)
        try:
            made.lab.start("h1")
            made.connected("h1", "h2")
            yield made
            made.lab.kill("h1")
        finally:
            subprocess.run(["umount", "--lazy", state], check=True)


def fill(state: Path) -> Path:
    filler = state / "filler"
    with filler.open("wb", buffering=0) as file, suppress(OSError):  # there is no space left
        while True:
            file.write(bytes(4096))
    assert statvfs(state).f_bfree == 0
    return filler


@pytest.mark.exhaustive
def test_a_router_starts_again_on_a_full_disk(net: World) -> None:
    a, b = net.container("h1", "a"), net.container("h2", "b")
    filler = fill(net.state("h1"))
    for _ in range(2):
        net.lab.kill("h1")
        net.lab.start("h1")
        net.connected("h1", "h2")
        assert net.reaches("a", b)
        assert net.reaches("b", a)
    filler.unlink()
    net.lab.kill("h1")
    net.lab.start("h1")
    assert (net.state("h1") / "weave.db.reserve").stat().st_size == MAX_BYTES

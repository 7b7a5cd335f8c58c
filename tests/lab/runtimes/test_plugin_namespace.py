"""Other CNI plugins run in the mount namespace that `--plugin-mount-namespace` names."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.world import LAB
from weave.cni.errors import CniError
from weave.controllers.cni.delegation import run_plugin

pytestmark = LAB
ADD = {"CNI_COMMAND": "ADD"}
SETUP = """
mount -t tmpfs tmpfs "$0" && cd "$0" && mkdir bin
printf '#!/bin/sh\\ncat > %s/lease; echo {}\\n' "$0" > real
chmod +x real && ln -s "$0/real" bin/linked && touch bin/plain
echo ready && exec cat
"""
"""Creates plugins that exist only in the new namespace. As on k3s, one plugin is an absolute symlink."""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Path]:
    """Return the /proc directory of a process in another mount namespace."""
    with subprocess.Popen(
        ["unshare", "--mount", "sh", "-c", SETUP, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        yield Path(f"/proc/{process.pid}")


async def test_a_plugin_is_found_and_stores_its_state_in_the_namespace(node: Path, tmp_path: Path) -> None:
    await run_plugin("linked", [f"{tmp_path}/missing", f"{tmp_path}/bin"], ADD, b"192.0.2.7", node / "ns/mnt")
    assert Path(f"{node}/root{tmp_path}/lease").read_text() == "192.0.2.7"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("plugin", ["missing", "plain"])
async def test_a_plugin_that_is_missing_or_not_executable_is_reported(node: Path, tmp_path: Path, plugin: str) -> None:
    with pytest.raises(CniError, match=f"the plugin {plugin} is not in {tmp_path}/bin"):
        await run_plugin(plugin, [f"{tmp_path}/bin"], ADD, b"", node / "ns/mnt")

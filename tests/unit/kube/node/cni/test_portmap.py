"""What a plugin says when it is asked for its versions, and what happens when it says nothing of use."""

import json
import stat

import pytest
import trio

from tests.unit.kube.server import until
from weave.kube.node.cni import portmap
from weave.kube.node.cni.portmap import parse_common_cni_versions, query_portmap_cni_versions


def plugin(directory, script):
    program = directory / "portmap"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    return program


async def test_plugin_is_queried_as_the_cni_specification_requires(tmp_path):
    plugin(
        tmp_path,
        f"""
env > {tmp_path}/env; cat > {tmp_path}/stdin
echo '{{"cniVersion": "1.0.0", "supportedVersions": ["1.0.0", "0.4.0", "9.0.0"]}}'""",
    )
    assert await query_portmap_cni_versions(tmp_path) == ("0.4.0", "1.0.0")
    reported = dict(line.split("=", 1) for line in (tmp_path / "env").read_text().splitlines())
    assert reported.keys() - {"PWD", "_", "SHLVL", "OLDPWD"} == {"CNI_COMMAND", "CNI_PATH", "PATH"}
    assert reported["CNI_COMMAND"] == "VERSION"
    assert json.loads((tmp_path / "stdin").read_text()) == {"cniVersion": "1.0.0"}


async def test_there_is_none(tmp_path):
    assert await query_portmap_cni_versions(tmp_path) is None


@pytest.mark.slow
@pytest.mark.parametrize("script", ["exit 3", "exec <&-; echo nothing", "yes", "exec sleep 60", "sleep 60 & exit 0"])
async def test_silent_plugin_supports_no_version(tmp_path, monkeypatch, script):
    monkeypatch.setattr(portmap, "DEADLINE_S", 0.3)
    plugin(tmp_path, script)
    assert await query_portmap_cni_versions(tmp_path) == ()


async def test_unrunnable_plugin_supports_no_version(tmp_path):
    program = plugin(tmp_path, "")
    program.chmod(stat.S_IRUSR)
    assert await query_portmap_cni_versions(tmp_path) == ()
    program.chmod(0o755)
    program.write_text("#!/no/such/loader\n")
    assert await query_portmap_cni_versions(tmp_path) == ()


async def test_plugin_does_not_outlive_an_agent_that_ends(tmp_path):
    pid = tmp_path / "pid"
    plugin(tmp_path, f"echo $$ > {pid}; exec sleep 60")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(query_portmap_cni_versions, tmp_path)
        await until(lambda: pid.exists() and pid.read_text().strip())
        nursery.cancel_scope.cancel()
    assert not await trio.Path("/proc", pid.read_text().strip()).exists()


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"[]",
        b"{}",
        b'{"supportedVersions": "1.0.0"}',
        b"\xff",
        b"[" * 100_000,
        b'{"supportedVersions": [1, null, {}]}',
    ],
)
def test_answers_without_sense(answer):
    assert parse_common_cni_versions(answer) == ()

"""Query the `portmap` plugin for the CNI versions that it supports.

A runtime uses one version for all plugins in a list: the newest that the runtime supports. So weave's configuration
must only offer versions that the installed `portmap` supports. The query is the CNI VERSION command.
"""

import json
import logging
import os
import subprocess
from contextlib import suppress
from pathlib import Path

import trio

from weave.cni.versions import VERSIONS
from weave.kube.resource import as_list, as_mapping
from weave.logs import fields

log = logging.getLogger("weave.kube")

NAME = "portmap"
VERSION_REQUEST = b'{"cniVersion":"1.0.0"}'
DEADLINE_S = 10.0
"""The timeout of the query. `portmap` responds within milliseconds, or within a second on a busy node."""
KILLED_DEADLINE_S = 5.0
MAX_RESPONSE_BYTES = 64 * 1024


async def query_portmap_cni_versions(binaries: Path) -> tuple[str, ...] | None:
    """Return the CNI versions that `portmap` supports: empty if it does not respond, None if it is not installed."""
    plugin = binaries / NAME
    response = b""
    reason = f"no response within {DEADLINE_S:g} s"
    try:
        if not await trio.Path(plugin).exists():
            return None
        with trio.move_on_after(DEADLINE_S):
            response = await _run_version_command(plugin)
            reason = "invalid response"
    except OSError as exc:
        reason = str(exc)
    versions = parse_common_cni_versions(response)
    if not versions:
        log.warning("cannot query the CNI versions that a plugin supports", extra=fields(plugin=plugin, reason=reason))
    return versions


def parse_common_cni_versions(response: bytes) -> tuple[str, ...]:
    """Return the CNI versions that both weave and a plugin's VERSION response support, oldest first."""
    try:
        supported = as_list(as_mapping(json.loads(response)).get("supportedVersions"))
    except ValueError, RecursionError:
        return ()
    return tuple(version for version in VERSIONS if version in supported)


async def _run_version_command(plugin: Path) -> bytes:
    """Run the plugin, and return its output up to the size limit."""
    environment = {"CNI_COMMAND": "VERSION", "CNI_PATH": str(plugin.parent), "PATH": os.defpath}
    process = await trio.lowlevel.open_process(
        [plugin], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment
    )
    assert process.stdin is not None
    assert process.stdout is not None
    response = b""
    try:
        async with process.stdin, process.stdout:
            with suppress(trio.BrokenResourceError):  # the plugin may respond without reading its input
                await process.stdin.send_all(VERSION_REQUEST)
            await process.stdin.aclose()
            while len(response) <= MAX_RESPONSE_BYTES and (data := await process.stdout.receive_some()):
                response += data
    finally:
        process.kill()
        with trio.move_on_after(KILLED_DEADLINE_S, shield=True):
            await process.wait()
    return response

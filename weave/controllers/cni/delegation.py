"""Run other CNI plugins as a runtime would: a delegated IPAM plugin, or the plugins of a secondary network.

A plugin is searched in `CNI_PATH`; its run time and output are limited. An IPAM plugin receives the runtime's
environment and configuration unchanged.

A router in a container runs the plugins in the host's mount namespace. Otherwise a plugin such as `host-local` would
store its leases in the container, and lose them when the container restarts.
"""

import logging
import os
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess

import trio

from weave.cni.errors import CniError, ErrorCode
from weave.cni.reading import JsonFields, decode_cni_config
from weave.cni.request import CniCall, CniCommand
from weave.cni.result import CniResult, read_result
from weave.logs import fields
from weave.system.commands import ChildStartHook

log = logging.getLogger("weave.cni")

DEADLINE_S = 20.0
"""A plugin that queries a DHCP server needs a few seconds."""
MAX_OUTPUT_BYTES = 64 * 1024
MAX_LOGGED_CHARACTERS = 400
EXEC_FAILED = b"nsenter: failed to execute "
"""The start of nsenter's error for a program that is missing or not executable."""


async def run_delegated_plugin(
    call: CniCall, verb: CniCommand, plugin: str, mount_namespace: Path | None = None
) -> CniResult:
    """Run a delegated CNI plugin; return its result, which is empty except for ADD. Raise `CniError` if it fails."""
    environment = {**call.raw_request.environment, "CNI_COMMAND": verb.value}
    return read_result(await run_plugin(plugin, call.cni_path, environment, call.raw_request.stdin, mount_namespace))


async def run_plugin(
    plugin: str, path: Sequence[str], environment: Mapping[str, str], stdin: bytes, mount_namespace: Path | None = None
) -> JsonFields:
    """Run a CNI plugin; raise `CniError` if the plugin is missing or fails.

    Return the plugin's output for ADD, and an empty result for all other verbs.
    """
    for directory in path:
        done = await _run_if_executable(
            Path(directory) / plugin, {**environment, "PATH": os.environ.get("PATH", "")}, stdin, mount_namespace
        )
        if done is not None:
            break
    else:
        raise CniError(
            ErrorCode.DELEGATE,
            f"the plugin {plugin} is not in {':'.join(path)}; install it there"
            + (", and make the directory visible to the router" if mount_namespace is None else ""),
        )
    if done.stderr:
        log.info(
            "a delegated CNI plugin wrote to stderr",
            extra=fields(plugin=plugin, text=done.stderr[:MAX_LOGGED_CHARACTERS].decode(errors="replace").strip()),
        )
    if done.returncode:
        raise _parse_plugin_error(plugin, done)
    return (
        _parse_plugin_output(plugin, done.stdout)
        if environment["CNI_COMMAND"] == CniCommand.ADD.value
        else JsonFields({})
    )


async def _run_if_executable(
    program: Path, environment: dict[str, str], stdin: bytes, mount_namespace: Path | None
) -> CompletedProcess[bytes] | None:
    """Run a plugin; return None if there is no executable at this path."""
    if mount_namespace is None and not _is_executable(program):
        return None
    # nsenter resolves the path, because the plugin may be an absolute symlink in the other namespace, as on k3s.
    command = (
        [str(program)] if mount_namespace is None else ["nsenter", f"--mount={mount_namespace}", str("/" / program)]
    )
    start = partial(
        trio.run_process,
        command,
        stdin=stdin,
        env=environment,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        task_status=ChildStartHook(),
    )
    try:
        with trio.fail_after(DEADLINE_S):
            done = await start()
    except trio.TooSlowError as exc:
        raise CniError(ErrorCode.TRY_AGAIN, f"the plugin {program.name} timed out after {DEADLINE_S:g} s") from exc
    except OSError as exc:
        raise CniError(ErrorCode.DELEGATE, f"cannot run the plugin {program}: {exc.strerror}") from exc
    return None if done.returncode and done.stderr.startswith(EXEC_FAILED) else done


def _is_executable(program: Path) -> bool:
    return program.is_file() and os.access(program, os.X_OK)


def _parse_plugin_error(plugin: str, completed: CompletedProcess[bytes]) -> CniError:
    try:
        error = _parse_plugin_output(plugin, completed.stdout)
        code = error.get_int("code", 1 << 31) or ErrorCode.DELEGATE
        return CniError(code, f"{plugin}: {error.get_string('msg') or 'no reason given'}", error.get_string("details"))
    except CniError:
        output = (completed.stdout or completed.stderr)[:MAX_LOGGED_CHARACTERS].decode(errors="replace").strip()
        return CniError(
            ErrorCode.DELEGATE, f"{plugin} exited with status {completed.returncode}: {output or 'no output'}"
        )


def _parse_plugin_output(plugin: str, stdout: bytes) -> JsonFields:
    if len(stdout) > MAX_OUTPUT_BYTES:
        raise CniError(
            ErrorCode.DELEGATE, f"output of {plugin} has {len(stdout)} bytes; the limit is {MAX_OUTPUT_BYTES}"
        )
    try:
        return decode_cni_config(stdout)
    except CniError as exc:
        raise CniError(ErrorCode.DELEGATE, f"{plugin} printed something other than a JSON object") from exc

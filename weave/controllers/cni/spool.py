"""The spool directory, where the CNI executables queue DEL requests while the router is down.

`cni-spool/` holds DEL requests that no router answered: one file for each plugin, container and interface, named by a
hash, so that retries of the runtime do not fill the directory. The router processes the files before it opens its API.
It processes them again every 30 seconds, because an executable also spools a request when the router does not answer in
time.

The running router regularly touches the heartbeat file `router-alive`. If that file is recent, the executables assume
that the router is restarting, and ADD and STATUS wait for it.
"""

import logging
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import trio

from weave.clock import sleep_until_multiple_of
from weave.cni.request import MAX_CONTAINER_CHARACTERS, CniCommand, decode_request
from weave.controllers.cni.server import CniServer
from weave.errors import LocalError
from weave.logs import fields

log = logging.getLogger("weave.cni")

DIRECTORY = "cni-spool"
ALIVE = "router-alive"
SUFFIX = ".del"
MAX_REQUESTS = 4096
MAX_REQUEST_BYTES = 2 * 1024 * 1024
INTERVAL_S = 30.0
_OFFSET = 0xCBF29CE484222325
_PRIME = 0x100000001B3
_MASK = (1 << 64) - 1


def spool_file_name(plugin: str, container: str, interface: str) -> str:
    """Return a DEL request's spool file name: the plugin, and the FNV-1a hash of the container id and interface."""
    digest = _OFFSET
    for byte in f"{container}\0{interface}".encode():
        digest = (digest ^ byte) * _PRIME & _MASK
    return f"{plugin}-{digest:016x}{SUFFIX}"


def remove_cni_del_spool(directory: Path) -> None:
    """Remove the CNI spool and the heartbeat file. Call this only while the router is stopped."""
    (directory / ALIVE).unlink(missing_ok=True)
    shutil.rmtree(directory / DIRECTORY, ignore_errors=True)


class CniDelSpool:
    """Replays the CNI DEL requests that were queued in a directory while the router was down."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._heartbeat_file = directory.parent / ALIVE

    def drop_spooled_del(self, plugin: str, container: str, interface: str) -> None:
        """Drop the spooled DEL request for an interface that is being added again."""
        assert len(container) <= MAX_CONTAINER_CHARACTERS, "calls are checked"
        with suppress(FileNotFoundError):
            os.unlink(f"{self._directory}/{spool_file_name(plugin, container, interface)}")

    async def replay_requests(self, server: CniServer) -> None:
        """Replay every queued CNI DEL request. A failed request stays queued for a retry."""
        for path, plugin in list(self._spooled_files_with_plugin()):
            body = _read_del_request(path)
            status, output = await server.handle_request(plugin, body) if body is not None else (0, "")
            if status == 0:
                path.unlink(missing_ok=True)
                log.info("processed a queued CNI DEL", extra=fields(file=path.name))
            else:
                log.warning("a queued CNI DEL failed; will try again", extra=fields(file=path.name, output=output))

    async def run(self, server: CniServer, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Periodically replay the queued CNI DEL requests and touch the heartbeat file, until cancelled."""
        await self.replay_requests(server)
        self._touch_heartbeat()
        task_status.started()
        try:
            while True:
                await sleep_until_multiple_of(INTERVAL_S)
                await self.replay_requests(server)
                self._touch_heartbeat()
        finally:
            self._touch_heartbeat()

    def _touch_heartbeat(self) -> None:
        try:
            self._heartbeat_file.parent.mkdir(parents=True, exist_ok=True)
            self._heartbeat_file.touch(mode=0o644)
        except OSError as exc:
            log.warning(
                "cannot update the heartbeat file; CNI plugins will not wait for this router during a restart",
                extra=fields(file=self._heartbeat_file, reason=exc.strerror),
            )

    def _spooled_files_with_plugin(self) -> Iterator[tuple[Path, str]]:
        try:
            paths = sorted(self._directory.glob(f"*{SUFFIX}"))
        except OSError:
            return
        for path in paths[:MAX_REQUESTS]:
            yield path, path.name.removesuffix(SUFFIX).rpartition("-")[0]


def _read_del_request(path: Path) -> bytes | None:
    """Return the request in a file; None if it is not a valid DEL request and can be removed."""
    try:
        if path.is_symlink() or not path.is_file() or path.stat().st_size > MAX_REQUEST_BYTES:
            return None
        body = path.read_bytes()
        return body if decode_request(body).environment.get("CNI_COMMAND") == CniCommand.DEL.value else None
    except OSError, LocalError:
        return None

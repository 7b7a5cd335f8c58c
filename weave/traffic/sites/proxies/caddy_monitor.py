"""Find the Caddy containers of this host that do not load their Caddyfile.

`caddy run --watch` stops watching for good after one syntax error in an imported file. Caddy's admin API may be turned
off, so each Caddyfile has a site on the container's loopback interface that responds with the file's revision. A Caddy
is polled only while it has not confirmed the current revision.

A starting Caddy reads the file twice: to load it, and as the baseline of its watcher. Caddy misses a change between the
two reads, and the start of its container causes such a change. So the monitor requests one retry for each stall.
"""

import socket
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from math import inf
from pathlib import Path

import trio

from weave.api.http.http1 import InvalidResponseError, encode_request
from weave.api.http.http_client import fetch_response
from weave.api.traffic.sites import PROVIDER_PORT
from weave.errors import LocalError
from weave.hooks import Hook
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.system.reconciler import Reconciler

POLL_INTERVAL_S = 1.0
"""Caddy reads its file at this interval."""
RETRY_DELAY_S = 3.0
"""How long a Caddy may respond with an old revision before the files are written again."""
RELOAD_TIMEOUT_S = 10.0
"""How long a Caddy may keep an old revision without a finding."""
RESPONSE_TIMEOUT_S = 2.0
MAX_RESPONSE_BYTES = 4096


async def read_revision(netns: Path) -> str:
    """Return the revision that the Caddy in a network namespace has loaded; empty if it does not respond."""
    request = encode_request("GET", "/", host="127.0.0.1")
    try:
        with namespace(netns) as descriptor:
            opened = await run_in_netns_async(descriptor, lambda _cleanup: socket.socket())
        with trio.socket.from_stdlib_socket(opened) as client, trio.fail_after(RESPONSE_TIMEOUT_S):
            await client.connect(("127.0.0.1", PROVIDER_PORT))
            response = await fetch_response(trio.SocketStream(client), request, max_body_bytes=MAX_RESPONSE_BYTES)
    except LocalError, InvalidResponseError, OSError, trio.BrokenResourceError, trio.TooSlowError:
        return ""
    return response.text


@dataclass(slots=True)
class _Progress:
    loaded_revision: str = ""
    deadline: float | None = None
    """The time by which the next reload is due; None while the current revision is loaded."""
    retry_at: float = inf


class CaddyMonitor:
    """Compares the revision that each local Caddy has loaded with that of its Caddyfile."""

    def __init__(self, read: Callable[[Path], Awaitable[str]] = read_revision) -> None:
        self.outdated_containers = frozenset[str]()
        self.on_changed = Hook[[frozenset[str]]]()
        """Called with the outdated containers."""
        self.retry_count = 0
        self.on_retry = Hook[[]]()
        """Called when the Caddyfiles must be written with the new `retry_count`."""
        self.reconciler = Reconciler("site-caddy-monitor", self._poll, impact="an outdated Caddy is not reported")
        self._read_revision = read
        self._expected: Mapping[str, tuple[Path, str]] = {}
        self._progress: dict[str, _Progress] = {}

    def expect(self, expected: Mapping[str, tuple[Path, str]]) -> None:
        """Set the network namespace and the current revision of each container."""
        if expected != self._expected:
            self._expected = expected
            self.reconciler.trigger()

    async def _poll(self) -> None:
        self._progress = {container: self._progress.get(container, _Progress()) for container in self._expected}
        outdated = frozenset(
            [key for key, expected in self._expected.items() if await self._is_overdue(self._progress[key], *expected)]
        )
        if outdated != self.outdated_containers:
            self.outdated_containers = outdated
            self.on_changed(outdated)

    async def _is_overdue(self, progress: _Progress, netns: Path, revision: str) -> bool:
        loaded, now = await self._read_revision(netns), trio.current_time()
        if loaded == revision:
            progress.loaded_revision, progress.deadline = loaded, None
            return False
        if progress.deadline is None or loaded not in ("", progress.loaded_revision):
            progress.loaded_revision, progress.deadline = loaded, now + RELOAD_TIMEOUT_S
            progress.retry_at = now + RETRY_DELAY_S
        elif not loaded:  # a Caddy that is still starting would miss the retry too
            progress.retry_at = now + RETRY_DELAY_S
        elif now >= progress.retry_at:
            progress.retry_at = inf
            self.retry_count += 1
            self.on_retry()
        self.reconciler.trigger_at(now + POLL_INTERVAL_S)
        return now >= progress.deadline

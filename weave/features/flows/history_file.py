"""Store the flow history in a file beside the state file, so that it survives reboots."""

import errno
import logging
import os
import time
from collections.abc import Sequence
from pathlib import Path

from weave.api.monitoring.flows import FlowEndpointReport, FlowReport
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.history import FlowHistory, HistoryRow, decode_history, encode_history
from weave.logs import fields
from weave.system.text_files import replace_file

log = logging.getLogger("weave.flows")

MIN_SAVE_INTERVAL_S = 60.0
MERGE_OVERLAP_S = 30.0
"""The flows of this time before a merge are merged again, because the next poll may add their DNS names."""
PAIRS_SAVED_PER_S = 16
"""The write budget in history entries per second (about 0.5 GB a day). A larger history is saved less often."""
MIN_FREE_BYTES = 20_000_000
"""The free disk space that is reserved for the state file. With less, the history is not saved."""


def history_path(database: Path) -> Path:
    """Return the path of the history file, which `weave reset` removes with the state file."""
    return Path(f"{database}.flows")


class FlowHistoryFile:
    """Owns the history and its file. Only `save` and `watched_seconds` may run concurrently with another method."""

    def __init__(self, path: Path, nickname: str) -> None:
        self._path = path
        self._nickname = nickname
        self._history = FlowHistory()
        self._merged_at = float("-inf")
        self._last_save_error = ""
        self._saved_entries: list[HistoryRow] | None = None
        """The contents of the file, or None if the file could not be read."""

    @property
    def save_interval_s(self) -> float:
        """Return how long to wait between two calls of `save`."""
        return max(MIN_SAVE_INTERVAL_S, len(self._history.flows) / PAIRS_SAVED_PER_S)

    def load(self) -> None:
        """Load the history. If the file cannot be read, log a warning and start with an empty history."""
        try:
            with self._path.open(encoding="utf-8") as lines:
                self._history = FlowHistory(decode_history(lines))
            self._saved_entries = self._history.rows()
        except FileNotFoundError:
            log.debug("there is no saved flow history")
            self._saved_entries = []
        except (OSError, ValueError, RecursionError) as exc:
            log.warning("cannot read the flow history; starting with an empty history", extra=fields(reason=exc))

    def merge_new_flows(self, store: FlowStore) -> None:
        """Add the flows that `store` has counted since the last call to the flow history."""
        now = time.monotonic()
        self._history.merge_flows(
            (*store.flows_of_removed_containers, *store.flows.values()), self._merged_at, time.time() - now
        )
        self._history.expire_flows(time.time())
        self._merged_at = now - MERGE_OVERLAP_S

    def start_watching(self, store: FlowStore) -> None:
        """Record the first connection of each new workload in `store`, and the flows that `store` has lost."""
        endpoints = {end["ContainerID"]: end for flow in store.flows.values() for end in (flow.client, flow.server)}
        endpoints.pop("", None)
        self._history.start_watching(endpoints.values(), time.time())
        for owner, lost_at in store.truncated_at.items():
            self._history.mark_truncated(owner, lost_at + time.time() - time.monotonic())

    def list_truncated(self, since_s: float) -> set[str]:
        """Return the quota owners that have lost a flow of the last `since_s` seconds."""
        return self._history.list_truncated(time.time() - since_s)

    def watched_seconds(self, endpoint: FlowEndpointReport) -> int:
        """Return the time since the first recorded connection of a container's workload. This does not block."""
        return self._history.watched_seconds(endpoint, time.time())

    def flow_reports(self, since_s: float, counted: Sequence[FlowReport]) -> list[FlowReport]:
        """Return the history's flows of the last `since_s` seconds.

        Omit the flows in `counted`, which are already reported from the kernel's counters.
        """
        return list(self._history.historical_flow_reports(time.time(), since_s, self._nickname, counted))

    def save(self) -> None:
        """Rewrite the history file if the flow history has changed. A repeated failure is logged only once."""
        flows = self._history.rows()
        if flows == self._saved_entries:
            return
        try:
            self._write(flows)
            self._saved_entries = flows
            self._last_save_error = ""
        except OSError as exc:
            if self._last_save_error != str(exc):
                log.warning(
                    "cannot save the flow history; unsaved flows would be lost at a reboot", extra=fields(reason=exc)
                )
            self._last_save_error = str(exc)

    def _write(self, flows: Sequence[HistoryRow]) -> None:
        disk = os.statvfs(self._path.parent)
        if disk.f_bavail * disk.f_frsize < MIN_FREE_BYTES:
            raise OSError(errno.ENOSPC, f"less than {MIN_FREE_BYTES // 1_000_000} MB are free on disk", str(self._path))
        replace_file(self._path, encode_history(flows), 0o600, sync=True)

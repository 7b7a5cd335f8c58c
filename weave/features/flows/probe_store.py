"""Keep the probe log in the runtime directory, because weave-npc keeps its denials while a router restarts."""

import json
import time
from pathlib import Path
from typing import override

import trio

from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.features.flows.probes import LOG_START, Probe, ProbeLog


class StoredProbeLog(ProbeLog):
    """A probe log that survives a restart of the router."""

    def __init__(self, control_socket: Path) -> None:
        super().__init__()
        self._table = RuntimeTable(control_socket, RuntimeDirectory.TABLES, "probes", encode=_encode, decode=_decode)
        self._clock_offset_s = time.monotonic() - trio.current_time()  # trio's clock differs in each process
        stored = sorted(self._table.read())
        self._sent_at = {probe: sent_at - self._clock_offset_s for sent_at, probe in stored}
        if not stored:
            self.add(LOG_START, trio.current_time())

    @override
    def add(self, probe: Probe, now: float) -> None:
        super().add(probe, now)
        self._table.write(repr(probe).encode(), (now + self._clock_offset_s, probe))

    @override
    def discard(self, probe: Probe) -> None:
        if probe in self._sent_at:
            super().discard(probe)
            self._table.delete(repr(probe).encode())


def _encode(row: tuple[float, Probe]) -> bytes:
    return json.dumps(row).encode()


def _decode(content: bytes) -> tuple[float, Probe]:
    sent_at, columns = json.loads(content)
    return sent_at, Probe(*columns)

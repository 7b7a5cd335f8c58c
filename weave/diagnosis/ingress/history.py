"""Remember which hosts have reached the ports of this host's proxies, and which closed ports the operator accepts.

One probe cannot distinguish an allow list from an outage. They differ in whether the same probe has passed before.

operation  message   keys
accept     request   "n": a TCP port of the receiving host
           response  "b": false if no client has reached that port; "e": why the acceptance was not stored
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace

import trio

from store import Store
from store.errors import StoreError
from weave.controllers.rpc import Body, RpcChannel
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.defaults import MAX_PORT
from weave.diagnosis.status import RouterStatus
from weave.errors import EnvironmentFailure, LocalError
from weave.logs import fields
from weave.schema import BOOL, TEXT, Key, Record, list_of
from weave.wire import Plain, expect_int, expect_str

log = logging.getLogger("weave.router")

MAX_CLIENTS = 16
"""The number of hosts that one port remembers, the latest first. A check nearly always chooses the same host."""
TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class PortRecord:
    """What is known of one port."""

    clients: tuple[str, ...] = ()
    """The peers whose probes have passed."""
    is_accepted: bool = False
    """The operator has closed the port on purpose. This ends when the port is open again."""


_RECORD = Record(PortRecord, clients=Key("c", list_of(TEXT, MAX_CLIENTS, truncates=True)), is_accepted=Key("a", BOOL))
REACHED_PORTS = StoredTable("router.reached_ports", TEXT_KEY, _RECORD.pack, _RECORD.unpack, InvalidRow.SKIP)


class PortHistory:
    """Owns the table of the ports that clients have reached."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = trio.Lock()

    async def read(self, port: int) -> PortRecord:
        """Return the record of a port; raise `EnvironmentFailure` if the state file cannot be read."""
        return await self._find(port) or PortRecord()

    async def record_reached(self, port: int, client: str = "", *, is_open: bool = False) -> None:
        """Remember that a port was reached, and by which peer. A full disk does not cost the result of the probe."""
        async with self._lock:
            known = await self._find(port)
            record = known or PortRecord()
            if client and client not in record.clients:
                record = replace(record, clients=(client, *record.clients))
            record = replace(record, is_accepted=record.is_accepted and not is_open)
            try:
                if record != known:
                    await self._store.commit([REACHED_PORTS.put(str(port), record)])
            except StoreError as exc:
                log.warning("cannot store that a port was reached", extra=fields(port=port, reason=exc))

    async def accept(self, status: RouterStatus, calls: RpcChannel, target: str) -> None:
        """Accept that the port HOST:PORT of any host is closed."""
        host, _, port = target.rpartition(":")
        peer = next((peer for peer in status.peers if peer.nickname == host and peer.is_reachable), None)
        if peer is None or not (port.isdecimal() and 0 < int(port) <= MAX_PORT):
            raise LocalError(f"{target!r} is no port of a reachable host; write HOST:PORT, as the finding does")
        request: Mapping[str, Plain] = {"o": "accept", "n": int(port)}
        response: Body = {"e": f"the router of {host} does not respond"}
        with trio.move_on_after(TIMEOUT_S):
            response = await (self.handle_accept_request(request) if peer.is_local else calls.call(peer.name, request))
        if "e" in response:
            raise EnvironmentFailure(f"cannot accept {target}: {expect_str(response['e'], 'an error')}")
        if response.get("b") is not True:
            raise LocalError(f"no check has seen a client reach a proxy at {target}, so there is nothing to accept")

    async def handle_accept_request(self, request: Body) -> Mapping[str, Plain]:
        """Accept that a port of this host is closed."""
        port = expect_int(request.get("n"), "a port", 1, MAX_PORT)
        try:
            async with self._lock:
                if (record := await REACHED_PORTS.get(self._store, str(port))) is not None:
                    await self._store.commit([REACHED_PORTS.put(str(port), replace(record, is_accepted=True))])
        except StoreError:
            return {"e": "its host cannot write the state file"}
        return {"b": record is not None}

    async def _find(self, port: int) -> PortRecord | None:
        try:
            return await REACHED_PORTS.get(self._store, str(port))
        except StoreError as exc:
            raise EnvironmentFailure(f"cannot read the state file: {exc}") from exc

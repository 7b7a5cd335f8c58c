"""Ask all hosts for the quotes of failing containers (`weave.api.diagnosis.quotes`), and respond to other routers.

The request extends the `container` request, so that a router without quotes responds at once. The routers of a joined
cluster cannot send it.

operation  message   keys
container  request   "n": empty; "i": the full ID of one container; "e": the age of the check, in ms
           response  "e": list of [source, text]; empty if the host does not have the container
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import trio

from weave.api.diagnosis.quotes import MAX_CHARACTERS, MAX_CONTAINERS, MAX_QUOTES, Quote, Quotes, quote
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.status import Peer, RouterStatus
from weave.diagnosis.trace.messages import MAX_NAME, MAX_TEXT
from weave.errors import EnvironmentFailure, WeaveError
from weave.schema import list_of, row_of, text
from weave.system.concurrency import gather
from weave.wire import Plain, expect_int, expect_list, expect_str

RUNTIME_TIMEOUT_S = 4.0
"""Docker does not describe a container while it starts or stops that container."""
TIMEOUT_S = 6.0
WITHHELD = "(not sent to other hosts, because the network has no password)"
_QUOTES = list_of(row_of(Quote, source=text(MAX_NAME), text=text(MAX_CHARACTERS)), MAX_QUOTES, truncates=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class QuoteReader:
    """Reads quotes on request. It keeps and logs none."""

    calls: RpcChannel
    status: Callable[[], RouterStatus]
    inventory: RuntimeInventory
    has_password: bool
    """Without a password, any machine can join the mesh, or read its messages."""

    async def read(self, container_ids: Sequence[str], age_s: float) -> Quotes:
        """Return the quotes of containers on any host. A stopped container has no endpoint that would name its host."""
        status = self.status()

        async def read_container(container_id: str) -> list[Quote]:
            owners = {row.peer for row in status.endpoints if row.container_id == container_id}
            peers = [peer for peer in status.peers if peer.is_reachable and (peer.name in owners or not owners)]
            return next(filter(None, await gather(partial(self._ask, container_id, age_s), peers)), [])

        container_ids = container_ids[:MAX_CONTAINERS]
        return dict(zip(container_ids, await gather(read_container, container_ids), strict=True))

    async def handle_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to another router with the quotes of a local container."""
        [container_id] = expect_list(request.get("i"), "container ids", size=1)
        age_s = expect_int(request.get("e"), "an age") / 1000
        quotes = await self._read_locally(expect_str(container_id, "a container id", max_len=MAX_TEXT), age_s)
        if not self.has_password and len(quotes) > 1:
            quotes = [*(line for line in quotes if line.source == "state"), Quote("log", WITHHELD)]
        return {"e": _QUOTES.encode(tuple(quotes))}

    async def _ask(self, container_id: str, age_s: float, peer: Peer) -> list[Quote]:
        if peer.is_local:
            return await self._read_locally(container_id, age_s)
        request: Mapping[str, Plain] = {"o": "container", "n": "", "i": [container_id], "e": int(age_s * 1000)}
        with trio.move_on_after(TIMEOUT_S), suppress(WeaveError):  # the check reports a router that does not respond
            return [*_QUOTES.decode((await self.calls.call(peer.name, request)).get("e", []), "quotes")]
        return []

    async def _read_locally(self, container_id: str, age_s: float) -> list[Quote]:
        error: object = "Docker does not respond"
        with trio.move_on_after(RUNTIME_TIMEOUT_S):
            try:
                return await self.inventory.quote_container(container_id, age_s)
            except EnvironmentFailure as exc:
                error = exc
        return [quote("state", f"(not read: {error})")]

"""Remove the probes of a check from the denied connections that weave-npc lists (`weave flows --denied`).

A tag in the probes would let any container hide its own denied connections. So the router names the addresses and the
duration of the check afterwards. The log and the metrics of weave-npc still include the probes.

    retract  "f": source address; "t": destination addresses; "m": milliseconds since the first probe
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio

from weave.addresses import ip_address
from weave.api.check import PathReport
from weave.api.report import Report
from weave.controllers.rpc import Body, RpcChannel
from weave.features.diagnosis.trace.endpoints import End, at_address
from weave.features.diagnosis.trace.messages import decode_address
from weave.features.diagnosis.trace.policy import TIMEOUT_S, PolicyController
from weave.names import PeerName
from weave.system.concurrency import gather
from weave.wire import Plain, WireError, expect_int, expect_list

TRANSIT_S = 0.5
"""Added to the duration, for the time that the request needs to reach weave-npc."""
MAX_DESTINATIONS = 256
MAX_DURATION_MS = 120_000


class Retractor:
    """Retracts denied probes on the hosts at both ends of a path."""

    def __init__(self, calls: RpcChannel, policy: PolicyController) -> None:
        self._calls, self._policy = calls, policy

    async def retract(self, report: Report, paths: Sequence[PathReport], dst: End, started: float) -> None:
        """Retract the probes that were sent to `dst` and its backends since `started`, if any probe was lost."""
        if all(item["Answered"] == item["Sent"] for path in paths for item in path["Packets"]):
            return
        source = ip_address(paths[0]["Trace"]["From"]["Address"])
        targets = [dst.address, *(dst.server.backends if dst.server else ())][:MAX_DESTINATIONS]
        request: Mapping[str, Plain] = {"o": "retract", "f": source.packed, "t": [item.packed for item in targets],
                                        "m": int(1000 * (trio.current_time() - started + TRANSIT_S))}
        rows = filter(None, (at_address(report, address).endpoint for address in (source, *targets)))

        async def send(peer: str) -> None:
            with trio.move_on_after(TIMEOUT_S), suppress(WireError):  # an older router keeps the probes in its list
                await (self.respond(request) if peer == report["Router"]["Name"]
                       else self._calls.call(PeerName(peer), request))

        await gather(send, sorted({row["Peer"] for row in rows}))

    async def respond(self, request: Body) -> Mapping[str, Plain]:
        """Pass a retraction to the local weave-npc."""
        targets = [*map(decode_address, expect_list(request.get("t"), "addresses", most=MAX_DESTINATIONS))]
        await self._policy.retract(decode_address(request.get("f")), targets,
                                   expect_int(request.get("m"), "a duration", high=MAX_DURATION_MS) / 1000)
        return {}

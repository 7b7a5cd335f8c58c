"""Wait until the policy controller has programmed network policy for a new container's addresses.

If `weave-npc` runs, its rules drop all traffic of an address until it has programmed the policy for that address.
Without this wait, the first connections of a new container would time out. If the controller is slow or down, the
container starts without connectivity until the controller recovers.
"""

import logging
from collections.abc import Sequence

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.net.datapath import Datapath

log = logging.getLogger("weave.admission")

DEADLINE_S = 5.0
POLL_INTERVAL_S = 0.005
"""One poll takes two netlink messages, about ten microseconds."""


class PolicyReadinessGate:
    """Reads from the kernel which addresses the policy controller has programmed."""

    def __init__(self, datapath: Datapath) -> None:
        self._datapath = datapath

    async def wait_for_policy(self, container: str, addresses: Sequence[IPAddress]) -> None:
        """Wait up to `DEADLINE_S` until network policy is programmed for all addresses, if a policy controller runs."""
        started = trio.current_time()
        try:
            while not self._datapath.are_admitted(addresses):
                if trio.current_time() > started + DEADLINE_S:
                    log.warning(
                        "network policy for a container is not ready yet; its traffic is dropped until then",
                        extra=fields(container=container, addresses=",".join(map(str, addresses)), waited_s=DEADLINE_S),
                    )
                    return
                await trio.sleep(POLL_INTERVAL_S)
        except EnvironmentFailure as exc:
            log.warning(
                "cannot check whether network policy for a container is ready",
                extra=fields(container=container, reason=exc),
            )

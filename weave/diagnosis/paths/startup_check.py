"""Decide whether a container is still starting, so that its failed probes are only a warning, or is unready.

operation  message   keys
starting   request   "t": an IP of the container
           response  "b": true if the container is starting; "u": its `Unready` value, or 0
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import NamedTuple

import trio

from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.diagnosis.trace.endpoints import endpoint_at
from weave.diagnosis.trace.messages import decode_address
from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.model.containers.runtime_containers import Health, Unready
from weave.wire import Plain

START_PERIOD_S = 30.0
"""The time that a server gets to open its ports. A slower server needs a health check with a start period."""
TIMEOUT_S = 3.0
"""The timeout for the container's router and runtime."""


class Readiness(NamedTuple):
    """What the router of a container knows about its ability to serve."""

    is_starting: bool = False
    """The container is new, or in the start period of its health check."""
    unready: Unready | None = None


class StartupChecker:
    """Asks the router of a container whether that container is starting or unready."""

    def __init__(
        self,
        calls: RpcChannel,
        status: Callable[[], RouterStatus],
        inventory: RuntimeInventory,
        attached_at_by_mac: Mapping[str, float],
    ) -> None:
        self._rpc = calls
        self._cached_status = status
        self._inventory = inventory
        self._attached_at_by_mac = attached_at_by_mac

    async def is_starting(self, address: IPAddress) -> bool:
        """Return whether the container with this IP is known to be new, or in the start period of its health check."""
        return (await self.read_readiness(address)).is_starting

    async def read_readiness(self, address: IPAddress) -> Readiness:
        """Return the state of the container with this IP. Without a response from its router, nothing is known."""
        endpoint = endpoint_at(self._cached_status(), address).overlay_endpoint
        if endpoint is None:
            return Readiness()
        with trio.move_on_after(TIMEOUT_S), suppress(WeaveError):  # without an answer, the failed probe counts
            if endpoint.is_local:
                unready = self._inventory.unready_containers.get(endpoint.container_id)
                return Readiness(await self._is_local_container_starting(endpoint), unready)
            response = await self._rpc.call(endpoint.host.peer, {"o": "starting", "t": address.packed})
            unready = next((reason for reason in Unready if reason == response.get("u")), None)
            return Readiness(response.get("b") is True, unready)
        return Readiness()

    async def handle_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to a router with the state of a local container."""
        address = decode_address(request.get("t"))
        is_local = endpoint_at(self._cached_status(), address).is_local
        readiness = await self.read_readiness(address) if is_local else Readiness()
        return {"b": readiness.is_starting, "u": int(readiness.unready or 0)}

    async def _is_local_container_starting(self, endpoint: Endpoint) -> bool:
        attached_at = self._attached_at_by_mac.get(endpoint.mac)
        if attached_at is not None and trio.current_time() - attached_at < START_PERIOD_S:
            return True
        return any(
            container.container_id == endpoint.container_id and container.health is Health.STARTING
            for container in await self._inventory.list_details()
        )

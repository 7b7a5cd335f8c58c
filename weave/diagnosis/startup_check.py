"""Decide whether a container is still starting, so that its failed probes are only a warning.

operation  message   keys
starting   request   "t": an IP of the container
           response  "b": true if the container is starting
"""

from collections.abc import Callable, Mapping
from contextlib import suppress

import trio

from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.diagnosis.trace.endpoints import endpoint_at
from weave.diagnosis.trace.messages import decode_address
from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.model.runtime_containers import Health
from weave.wire import Plain

START_PERIOD_S = 30.0
"""The time that a server gets to open its ports. A slower server needs a health check with a start period."""
TIMEOUT_S = 3.0
"""The timeout for the container's router and runtime."""


class StartupChecker:
    """Asks the router of a container whether that container is starting."""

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
        endpoint = endpoint_at(self._cached_status(), address).overlay_endpoint
        if endpoint is None:
            return False
        with trio.move_on_after(TIMEOUT_S), suppress(WeaveError):  # without an answer, the failed probe counts
            if endpoint.is_local:
                return await self._is_local_container_starting(endpoint)
            response = await self._rpc.call(PeerName(endpoint.peer), {"o": "starting", "t": address.packed})
            return response.get("b") is True
        return False

    async def handle_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to a router with the state of a local container."""
        address = decode_address(request.get("t"))
        return {"b": endpoint_at(self._cached_status(), address).is_local and await self.is_starting(address)}

    async def _is_local_container_starting(self, endpoint: Endpoint) -> bool:
        attached_at = self._attached_at_by_mac.get(endpoint.mac)
        if attached_at is not None and trio.current_time() - attached_at < START_PERIOD_S:
            return True
        return any(
            container.container_id == endpoint.container_id and container.health is Health.STARTING
            for container in await self._inventory.list_details()
        )

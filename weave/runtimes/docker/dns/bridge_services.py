"""Track the IPs of Docker's bridge services (`weave.model.containers`) while a container has a policy label.

A runtime copy keeps the IPs while the router restarts, so that the labels keep allowing their connections.
"""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

from weave.api.control import ContainerAttachment
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.model.containers.bridge_services import (
    BridgeServices,
    bridge_services_from_json,
    bridge_services_to_json,
    find_bridge_services,
)
from weave.model.containers.policy_labels import has_policy_labels
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.05


class BridgeServiceTracker:
    """Sets `RuntimeInventory.bridge_services` after each change of Docker's containers."""

    def __init__(
        self,
        inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        is_connected: Callable[[], bool],
        control_socket: Path,
    ) -> None:
        self._inventory = inventory
        self._list_attachments = attachments
        self._is_connected = is_connected
        self._copy = RuntimeTable[BridgeServices](
            control_socket,
            RuntimeDirectory.TABLES,
            "bridge-services",
            encode=lambda services: json.dumps(bridge_services_to_json(services)).encode() if services else b"",
            decode=lambda content: bridge_services_from_json(json.loads(content)),
        )
        self.reconciler = Reconciler(
            "bridge-services",
            self._reconcile,
            impact="policy labels do not follow the IPs of services in bridge networks",
            debounce_s=DEBOUNCE_S,
        )
        for services in self._copy.read():
            inventory.set_bridge_services(services)
        inventory.on_changed.subscribe(self.reconciler.trigger)

    async def _reconcile(self) -> None:
        if not self._is_connected():  # with live-restore, the containers keep running
            return
        services: BridgeServices = ()
        if any(has_policy_labels(attachment.labels) for attachment in self._list_attachments()):
            containers = await self._inventory.list_details()
            services = find_bridge_services(containers, {row.container for row in self._list_attachments()})
        if services != self._inventory.bridge_services:
            self._inventory.set_bridge_services(services)
            self._copy.write(b"docker", services)

"""A runtime with a fixed list of containers."""

from collections.abc import Sequence

from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.model.containers.runtime_containers import RuntimeContainer


def inventory_of(*containers: RuntimeContainer) -> RuntimeInventory:
    """Return an inventory whose only runtime has these containers."""

    async def list_containers() -> Sequence[RuntimeContainer]:
        return containers

    inventory = RuntimeInventory()
    inventory.container_sources.subscribe(list_containers)
    return inventory

"""`RuntimeInventory`: the running containers with all their labels, from every runtime.

Endpoints have only the labels that policies can select on. A feature that needs more reads them here on demand, so a
host without such a feature queries no runtime.
"""

from collections.abc import Awaitable, Sequence

from weave.hooks import Hook, QueryHook
from weave.runtime_containers import ContainerDetails


class RuntimeInventory:
    """Connects the runtimes to the features that read containers."""

    def __init__(self) -> None:
        self.on_changed = Hook[[]]()
        """A runtime calls this hook when a container has started or stopped, or its name or health has changed."""
        self.describe_containers = QueryHook[[], Awaitable[Sequence[ContainerDetails]]]()
        """Each runtime subscribes. A runtime that is not running returns no container."""

    async def list_containers(self) -> list[ContainerDetails]:
        """Return the running containers; raise `EnvironmentFailure` if a runtime fails."""
        containers: list[ContainerDetails] = []
        for describe in self.describe_containers:
            if (pending := describe()) is not None:
                containers += await pending
        return containers

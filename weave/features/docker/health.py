"""Report the containers that fail Docker's health check, so that DNS can omit them."""

from weave.controllers.networks.controller import NetworkController
from weave.features.docker.engine import DockerApiClient, list_container_ids
from weave.features.docker.events import HEALTH_STATUS, ContainerEvent


class DockerHealthTracker:
    """Lists Docker's unhealthy containers after each change of a health status."""

    def __init__(self, engine: DockerApiClient, networks: NetworkController) -> None:
        self._engine = engine
        self._network_controller = networks
        self._unhealthy_containers: frozenset[str] = frozenset()

    async def handle_event(self, event: ContainerEvent) -> None:
        """Resync if a health status has changed. Docker resets the status of a container that it starts again."""
        if event.action == HEALTH_STATUS or event.container in self._unhealthy_containers:
            await self.resync()

    async def resync(self) -> None:
        """Replace the set of unhealthy containers."""
        self._unhealthy_containers = frozenset(await list_container_ids(self._engine, health="unhealthy"))
        self._network_controller.set_unhealthy_containers("docker", self._unhealthy_containers)

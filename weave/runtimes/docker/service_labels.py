"""Define a service whenever a Docker container with the label `weave.service` starts."""

from weave.api.traffic.services import LABEL
from weave.controllers.containers.runtime_labels import LabelledServices
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer


class ServiceLabelController:
    """Reads the label `weave.service` of Docker's containers."""

    def __init__(self, cache: ContainerCache, services: LabelledServices) -> None:
        self.warnings = services.warnings
        self._services = services
        cache.on_started.subscribe(self.define_service)
        cache.on_removed.subscribe(self._forget)

    async def define_service(self, container: DockerContainer) -> None:
        """Define the service of a container, if the container is attached and has the label."""
        if label := container.labels.get(LABEL):
            await self._services.define(container.container_id, container.name, label)

    async def _forget(self, container_id: str) -> None:
        self._services.forget(container_id)

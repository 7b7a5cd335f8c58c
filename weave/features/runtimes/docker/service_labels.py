"""Define a service whenever a Docker container with the label `weave.service` starts."""

from weave.api.findings import Finding
from weave.api.services import LABEL
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.runtime_labels import DefineService, LabelledServices
from weave.features.runtimes.docker.engine import (
    DockerApiClient,
    container_display_name,
    list_container_ids,
    translate_parse_errors,
)
from weave.features.runtimes.docker.events import ContainerEvent


class ServiceLabelController:
    """Reads the label `weave.service` of Docker's containers."""

    def __init__(self, engine: DockerApiClient, containers: AttachmentManager, define: DefineService) -> None:
        """Store the callback `define`, which creates a service and must be idempotent."""
        self._engine = engine
        self._labelled_services = LabelledServices(containers, define)

    def warnings(self) -> list[Finding]:
        """Return a warning for each attached container whose label `weave.service` has no effect."""
        return self._labelled_services.warnings()

    async def handle_event(self, event: ContainerEvent) -> None:
        """Define the service of a container that started."""
        if event.action == "start" and LABEL in event.attribute_keys:
            await self.define_service_from_label(event.container)
        elif event.action == "destroy":
            self._labelled_services.forget(event.container)

    async def define_labelled_services(self) -> None:
        """Define the services of the containers that started while Docker's events were not being watched."""
        self._labelled_services.forget_all()
        for container in await list_container_ids(self._engine, label=LABEL):
            await self.define_service_from_label(container)

    async def define_service_from_label(self, container: str) -> None:
        """Define the service of a container, if the container is attached and has the label."""
        if not self._labelled_services.list_subnets(container):
            return
        description = await self._engine.inspect("containers", container, "json")
        with translate_parse_errors(f"container {container[:12]}"):
            label = str((description["Config"].get("Labels") or {}).get(LABEL, ""))
        if label:
            await self._labelled_services.define(container, container_display_name(description, container), label)

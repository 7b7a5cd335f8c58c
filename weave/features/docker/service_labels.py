"""Define a service whenever a container with the label `weave.service` starts.

    weave.service: "shop 80:8080 http:/health"      `weave.api.services` describes the syntax

The service gets an IP in each network of its containers. Clients reach only the backends in their own network, so two
projects can use the same label.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence

from weave.api.address_request import AddressRequest, DynamicIpRequest
from weave.api.services import LABEL, ServiceSpec, parse_service_label
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.errors import WeaveError
from weave.features.docker.engine import (
    DockerApiClient,
    container_display_name,
    list_container_ids,
    translate_parse_errors,
)
from weave.features.docker.events import ContainerEvent
from weave.logs import fields

log = logging.getLogger("weave.docker")

DefineService = Callable[[ServiceSpec, Sequence[AddressRequest]], Awaitable[object]]


class ServiceLabelController:
    """Defines the services that container labels declare, and reports the labels that have no effect."""

    def __init__(self, engine: DockerApiClient, containers: AttachmentManager, define: DefineService) -> None:
        """Store the callback `define`, which creates a service and must be idempotent."""
        self._engine = engine
        self._attachment_manager = containers
        self._define_service = define
        self._warnings_by_container: dict[str, str] = {}
        """The warning for each container whose label has no effect."""

    def warnings(self) -> list[str]:
        """Return a warning for each attached container whose label `weave.service` has no effect."""
        attached = (
            {attachment.container for attachment in self._attachment_manager.attachments()}
            if self._warnings_by_container
            else ()
        )
        return sorted(text for container, text in self._warnings_by_container.items() if container in attached)

    async def handle_event(self, event: ContainerEvent) -> None:
        """Define the service of a container that started."""
        if event.action == "start":
            await self._define_service_from_label(event.container)
        elif event.action == "destroy":
            self._warnings_by_container.pop(event.container, None)

    async def define_labelled_services(self) -> None:
        """Define the services of the containers that started while Docker's events were not being watched."""
        self._warnings_by_container.clear()
        for container in await list_container_ids(self._engine, label=LABEL):
            await self._define_service_from_label(container)

    async def _define_service_from_label(self, container: str) -> None:
        networks = sorted(
            {
                address.network
                for attachment in self._attachment_manager.attachments()
                if attachment.container == container
                for address in attachment.addresses
            },
            key=str,
        )
        if not networks:
            return
        description = await self._engine.inspect("containers", container, "json")
        with translate_parse_errors(f"container {container[:12]}"):
            label = str((description["Config"].get("Labels") or {}).get(LABEL, ""))
        if not label:
            return
        self._warnings_by_container.pop(container, None)
        try:
            await self._define_service(parse_service_label(label), list(map(DynamicIpRequest, networks)))
        except WeaveError as exc:
            name = container_display_name(description, container)
            self._warnings_by_container[container] = (
                f"the label {LABEL}={label[:80]!r} of container {name} has no effect: {exc}"
            )
            log.warning(
                "cannot create the service declared in a container's label",
                extra=fields(container=name, label=LABEL, reason=exc),
            )

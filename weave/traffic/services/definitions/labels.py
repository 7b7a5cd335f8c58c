"""Reconcile the services with the label `weave.service` of this host's Docker and Podman containers.

    weave.service: "shop 80:8080 http:/health"      `weave.api.traffic.services` describes the syntax

A container declares its service when it starts, and again while the service differs from its label (`ownership`). A
workload gives up its services when one of its containers runs here without the label, and none runs with the label on
any host. So a stopped workload keeps its services.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import trio

from store import Store
from weave.api import codes
from weave.api.address_request import DynamicIpRequest
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import THIS_HOST, Finding
from weave.api.monitoring.workloads import compose_workload_of, identify_workload
from weave.api.traffic.services import LABEL, ONE_OFF_LABEL, parse_service_label
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPNetwork
from weave.model.containers.labels import may_be_init_container
from weave.model.containers.runtime_containers import ContainerDetails
from weave.net.model import Endpoint
from weave.system.reconciler import Reconciler
from weave.traffic.services.definitions.commands import ServiceCommands
from weave.traffic.services.definitions.ownership import Declarer, is_outdated, owner_key, project_of
from weave.traffic.services.definitions.previous_ips import record_ips
from weave.traffic.services.definitions.registry import is_removed_by_command
from weave.traffic.services.state import ServiceState

log = logging.getLogger("weave.services")

DEBOUNCE_S = 0.05
DECLARE_TIMEOUT_S = 30.0
"""The wait for a service IP and for the owner of an external IP, which delays the other labels of this host."""


@dataclass(slots=True)
class _Declaration:
    """The label of one running container."""

    container: ContainerDetails
    workload: str
    subnets: frozenset[IPNetwork]
    error: str = ""
    is_accepted: bool = False
    is_removed: bool = False
    """`weave service rm` has removed the service, which returns at the container's next start."""

    @property
    def label(self) -> str:
        return self.container.labels[LABEL]

    @property
    def service_name(self) -> str:
        return "".join(self.label.split()[:1])


class ServiceLabelController:
    """Declares and releases the services of this host's containers, and reports the labels that have no effect."""

    def __init__(
        self,
        state: ServiceState,
        commands: ServiceCommands,
        *,
        store: Store,
        runtime_inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        endpoints: Callable[[], Iterable[Endpoint]],
    ) -> None:
        """`endpoints` lists the containers of all retained hosts."""
        self._state = state
        self._commands = commands
        self._store = store
        self._runtime_inventory = runtime_inventory
        self._attachments = attachments
        self._endpoints = endpoints
        self._declarations: dict[str, _Declaration] = {}
        """By container ID. A declaration stays while its container is attached, even if the runtime is down."""
        self.reconciler = Reconciler(
            "service-labels", self._reconcile, impact=f"the label {LABEL} has no effect", debounce_s=DEBOUNCE_S
        )
        runtime_inventory.on_changed.subscribe(self.reconciler.trigger)
        state.on_definitions_changed.subscribe(self._handle_definitions_changed)

    @property
    def component(self) -> Component:
        """Return the handlers and findings. The service controller runs the reconciler, after the initial sync."""
        return Component(
            name="service labels",
            gossip_handlers={ENDPOINTS: lambda _changes: self._handle_endpoints_changed()},
            on_containers_changed=self._handle_attachments_changed,
            warnings=self._list_findings,
            check=CheckInputs(findings=self._list_findings),
        )

    async def release_project(self, project: str) -> None:
        """End the services of a Compose project. A service that other projects share stays."""
        for name, service in self._state.services().items():
            if owners := [owner for owner in service.owners if project_of(owner) == project]:
                others = [key for key in self._list_running_workloads(name) if project_of(key) != project]
                await self._commands.release(name, owners, is_in_use=bool(others))

    def _list_findings(self) -> list[Finding]:
        return [
            codes.SERVICE_LABEL_INVALID.finding(
                THIS_HOST,
                message=f"the label {LABEL}={declaration.label[:80]!r} of container {declaration.container.name} "
                f"has no effect: {declaration.error}",
            ).affecting(container)
            for container, declaration in sorted(self._declarations.items())
            if declaration.error
        ]

    def _handle_endpoints_changed(self) -> None:
        if self._state.has_entries:
            self.reconciler.trigger()

    def _handle_attachments_changed(self) -> None:
        attached = {attachment.container for attachment in self._attachments()} if self._declarations else set()
        for container in self._declarations.keys() - attached:
            del self._declarations[container]
        self.reconciler.trigger()

    def _handle_definitions_changed(self, names: Sequence[str]) -> None:
        removed = {name for name in names if is_removed_by_command(self._state.definitions, name)}
        for declaration in self._declarations.values():
            if declaration.is_accepted and declaration.service_name in removed:
                declaration.is_removed = True
        self.reconciler.trigger()

    async def _reconcile(self) -> None:
        owned = [service for service in self._state.services().values() if service.owners]
        if not owned and not any(LABEL in attachment.labels for attachment in self._attachments()):
            return
        await record_ips(self._store, owned)
        running = await self._runtime_inventory.list_details()
        names_by_workload = self._update_declarations(running)
        for declaration in sorted(self._declarations.values(), key=lambda row: row.container.created_at):
            if self._must_declare(declaration):
                await self._declare(declaration)
        for name, service in self._state.services().items():
            # A missing endpoint is no evidence: a stopping container loses its endpoint before Docker reports the stop.
            local_owners = sorted(names_by_workload.keys() & service.owners)
            if owners := [owner for owner in local_owners if name not in names_by_workload[owner]]:
                labelled = self._list_running_workloads(name)
                if unlabelled := [owner for owner in owners if owner_key(owner) not in labelled]:
                    await self._commands.release(name, unlabelled, is_in_use=bool(labelled))

    def _update_declarations(self, running: Iterable[ContainerDetails]) -> dict[str, set[str]]:
        """Record the labels of the attached containers; return the services that each local workload's labels name."""
        attachments: dict[str, list[ContainerAttachment]] = {}
        for attachment in self._attachments():
            attachments.setdefault(attachment.container, []).append(attachment)
        names_by_workload: dict[str, set[str]] = {}
        for container in running:
            if container.is_restarting or container.labels.get(ONE_OFF_LABEL) == "True":
                continue
            own = attachments.get(container.container_id, [])
            workload = _identify_owner(container, own)
            subnets = frozenset(address.network for attachment in own for address in attachment.addresses)
            if not container.labels.get(LABEL):
                if not may_be_init_container(container.labels):  # Compose gives it none of its service's labels
                    names_by_workload.setdefault(workload, set())
            elif subnets:
                known = self._declarations.get(container.container_id)
                if known is None or (known.workload, known.subnets) != (workload, subnets):
                    self._declarations[container.container_id] = _Declaration(container, workload, subnets)
                names_by_workload.setdefault(workload, set()).add(
                    self._declarations[container.container_id].service_name
                )
        return names_by_workload

    def _must_declare(self, declaration: _Declaration) -> bool:
        if not declaration.is_accepted:
            return True
        present = self._state.definitions.get(declaration.service_name)
        if present is None:
            return not declaration.is_removed
        running = {endpoint.container for endpoint in self._endpoints()}
        return is_outdated(present, parse_service_label(declaration.label), declaration.workload, running)

    async def _declare(self, declaration: _Declaration) -> None:
        container = declaration.container
        declarer = Declarer(
            container.container_id, declaration.workload, self._list_running_workloads(declaration.service_name)
        )
        requests = [*map(DynamicIpRequest, sorted(declaration.subnets, key=str))]
        error = ""
        try:
            with trio.fail_after(DECLARE_TIMEOUT_S):
                await self._commands.add(parse_service_label(declaration.label), requests, declarer=declarer)
        except WeaveError as exc:
            error = str(exc)
        except trio.TooSlowError:
            error = "the service gets no IP; run `weave status ipam`"
            self.reconciler.trigger()
        if error and error != declaration.error:
            log.warning(
                "cannot create the service declared in a container's label",
                extra=fields(container=container.name, label=LABEL, reason=error),
            )
        declaration.error, declaration.is_accepted, declaration.is_removed = error, not error, False

    def _list_running_workloads(self, name: str) -> frozenset[str]:
        """Return the `owner_key` of each workload that has a container with a label for this service, on any host."""
        return frozenset(
            compose_workload_of(endpoint.labels)
            for endpoint in self._endpoints()
            if endpoint.labels.get(LABEL) == name and endpoint.labels.get(ONE_OFF_LABEL) != "True"
        )


def _identify_owner(container: ContainerDetails, attachments: Sequence[ContainerAttachment]) -> str:
    """Return a container's workload. The labels of its attachment decide, because other hosts see only those."""
    labels = attachments[0].labels if attachments else container.labels
    return compose_workload_of(labels) or identify_workload(container.container_id, [container.name], {}).workload_name

"""Check that network policy governs all traffic of the containers that it selects, and list closed published ports.

The check applies only to hosts without Kubernetes, whose policies select Docker's and Podman's containers.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding, Host
from weave.controllers.component import ComponentRegistry
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.diagnosis.collectors import list_containers
from weave.diagnosis.findings.containers import container_display_name, dns_names_by_container
from weave.diagnosis.findings.policy_coverage import (
    closed_port_finding,
    denied_named_client_finding,
    ineffective_label_findings,
    list_containers_outside_weave,
    list_sidecars,
    outside_weave_finding,
    pod_label_findings,
    select_ungoverned_links,
    sidecar_finding,
    ungoverned_link_findings,
)
from weave.diagnosis.gather.interfaces import read_links_by_container
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, named_endpoint_at
from weave.diagnosis.trace.policy import NpcClient
from weave.errors import WeaveError
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.labels import COMPOSE_PROJECT, DEFAULT_NAMESPACE, NAMESPACE, Labels, namespaces_of
from weave.model.containers.policy_labels import ALLOW_LABEL, EGRESS_LABEL, read_policy_labels
from weave.model.containers.runtime_containers import RuntimeContainer
from weave.model.containers.withheld_labels import public_labels

MAX_PORTS = 64
"""The maximum number of published ports of one container that are evaluated. A range can have thousands."""
MAX_SERVERS = 32
"""The maximum number of containers per host whose listening ports are compared with the policy labels."""
ListPorts = Callable[[TraceEndpoint], Awaitable[tuple[Sequence[tuple[str, int]], list[Finding]]]]


def _has_entries(endpoint: Endpoint | None, label: str) -> bool:
    return endpoint is not None and bool(read_policy_labels(endpoint.labels).get(label))


def _list_named_servers(status: RouterStatus) -> list[TraceEndpoint]:
    """Return the local containers that have `weave.allow`, and then those that a label `weave.egress` may name."""
    has_egress = any(_has_entries(endpoint, EGRESS_LABEL) for endpoint in status.endpoints)
    local = {row.container_id: row for row in status.endpoints if row.is_local and row.addresses and not row.is_host}
    servers = [row for row in local.values() if has_egress or _has_entries(row, ALLOW_LABEL)]
    servers.sort(key=lambda row: not _has_entries(row, ALLOW_LABEL))
    return [named_endpoint_at(status, row.addresses[0].ip) for row in servers[:MAX_SERVERS]]


class PolicyCoverageChecker:
    """Compares the containers that policies select with the interfaces on which weave enforces policy."""

    def __init__(
        self,
        policy: NpcClient,
        components: ComponentRegistry,
        inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        foreign_interfaces: Callable[[], Sequence[ForeignInterface]],
        list_listening_ports: ListPorts,
        selector_keys: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._list_listening_ports = list_listening_ports
        self._selector_keys = selector_keys
        self._npc_client = policy
        self._components = components
        self._inventory = inventory
        self._list_attachments = attachments
        self._list_foreign_interfaces = foreign_interfaces

    async def check(self, status: RouterStatus) -> list[Finding]:
        """Return the findings of this host. Other checks report a weave-npc that does not respond."""
        host = status.host
        if not await self._npc_client.has_container_policies():
            containers = await list_containers(self._inventory)
            return list(ineffective_label_findings(host, containers, self._list_attachments()))
        findings = [replace(finding, host=host) for finding in await self._components.query_findings()]
        try:
            findings += await self._check_interfaces(status)
            for server in _list_named_servers(status):
                findings += await self._check_named_clients(status, server)
            attached = {attachment.container for attachment in self._list_attachments()}
            containers = await self._inventory.list_containers()
            attached |= {attachment.container for attachment in self._list_attachments()}  # started in the meantime
            findings += ineffective_label_findings(host, containers, self._list_attachments())
            for container, networks in list_containers_outside_weave(containers, attached):
                if policies := await self._list_matching_policies(container):
                    findings.append(outside_weave_finding(host, container, networks, policies))
            for sidecar, owner in list_sidecars(containers, attached):
                findings += await self._check_sidecar(host, sidecar, owner)
            for container in containers:
                findings += await self._check_published_ports(host, container)
                if container.container_id in attached:
                    findings += await self._check_pod_labels(host, container)
                    findings += await self._check_image_namespace(host, container)
        except WeaveError as exc:
            findings.append(codes.POLICY_COVERAGE_NOT_CHECKED.finding(host, error=exc))
        return findings

    async def _check_interfaces(self, status: RouterStatus) -> list[Finding]:
        links_by_container = await trio.to_thread.run_sync(read_links_by_container, self._list_attachments())
        names = dns_names_by_container(status, status.peer_name)
        findings: list[Finding] = []
        for container, links in links_by_container.items():
            attachments = [attachment for attachment in self._list_attachments() if attachment.container == container]
            foreign = [interface for interface in self._list_foreign_interfaces() if interface.container == container]
            # Docker renames the interfaces, so the MAC identifies them. An ipvlan child has its parent's MAC.
            macs = {*(attachment.mac for attachment in attachments), *(interface.mac for interface in foreign)}
            governed = {link.name for link in links if link.kind == "veth" and link.mac in macs}
            governed.update(attachment.interface for attachment in attachments)
            addresses = [address.ip for attachment in attachments for address in attachment.addresses]
            if addresses and (ungoverned := select_ungoverned_links(links, governed)):
                policies = await self._npc_client.list_policy_names_selecting_ip(addresses[0])
                name = container_display_name(container, names)
                bypasses = ungoverned_link_findings(status.host, name, ungoverned, policies)
                findings += [bypass.affecting(container) for bypass in bypasses]
        return findings

    async def _check_named_clients(self, status: RouterStatus, server: TraceEndpoint) -> list[Finding]:
        """Warn if a client that a label names can reach no port on which a container listens. Send no probes."""
        ports, warnings = await self._list_listening_ports(server)
        if not ports:
            is_server = _has_entries(server.overlay_endpoint, ALLOW_LABEL)
            return [
                warning for warning in warnings if is_server and warning.has_code(codes.LISTENERS_ON_OTHER_ADDRESSES)
            ]
        flows = [f"{protocol}/{port}" for protocol, port in sorted(ports)]
        denials = await self._npc_client.list_denied_named_clients(server.address, flows)
        return [denied_named_client_finding(status, server, flows, denial) for denial in denials]

    async def _list_matching_policies(self, container: RuntimeContainer) -> list[str]:
        labels = public_labels(container.labels, self._selector_keys())
        return await self._npc_client.list_policies_matching_labels(labels)

    async def _check_sidecar(self, host: Host, sidecar: RuntimeContainer, owner: RuntimeContainer) -> list[Finding]:
        intended = await self._list_matching_policies(sidecar)
        enforced = await self._list_matching_policies(owner)
        missed = [policy for policy in intended if policy not in enforced]
        return [sidecar_finding(host, sidecar, owner, missed)] if missed else []

    async def _check_pod_labels(self, host: Host, pod: RuntimeContainer) -> list[Finding]:
        if pod.pod_labels is None or pod.pod_labels == pod.labels:
            return []
        immediate = await self._list_matching_policies(replace(pod, labels=pod.pod_labels))
        delayed = [policy for policy in await self._list_matching_policies(pod) if policy not in immediate]
        return list(pod_label_findings(host, pod, delayed))

    async def _check_image_namespace(self, host: Host, container: RuntimeContainer) -> list[Finding]:
        """Report an image's namespace label, which is ignored unless the container started under an earlier release."""
        inherited = container.inherited_namespace_keys
        actual = namespaces_of(container.labels)
        intended = namespaces_of({key: value for key, value in container.labels.items() if key not in inherited})
        if actual == intended:
            return []
        row = next((row for row in self._list_attachments() if row.container == container.container_id), None)
        if row is None:
            return []
        if row.labels.keys().isdisjoint(inherited) or namespaces_of(row.labels) != actual:
            if row.network is None or inherited[0] == COMPOSE_PROJECT:
                return []  # `weave attach` does not read the runtime's labels, and Compose labels each image
        elif set(intended) <= set(actual) and not await self._can_project_loosen_policy(row.labels):
            return []
        return [
            codes.POLICY_NAMESPACE_FROM_IMAGE.finding(
                host, container=container.name, label=inherited[0], namespace=actual[0], intended=intended[0]
            )
        ]

    async def _can_project_loosen_policy(self, labels: Labels) -> bool:
        """Return whether a container has policies in `default` alone, and other policies with its Compose project."""
        in_default = await self._npc_client.list_policies_selecting_labels({**labels, NAMESPACE: DEFAULT_NAMESPACE})
        return bool(in_default) and in_default != await self._npc_client.list_policies_selecting_labels(labels)

    async def _check_published_ports(self, host: Host, container: RuntimeContainer) -> list[Finding]:
        ports = sorted({(port.protocol, port.container_port) for port in container.networking.published_ports})
        addresses = [
            address.ip
            for attachment in self._list_attachments()
            if attachment.container == container.container_id
            for address in attachment.addresses
        ]
        if not ports or not addresses:
            return []
        address = min(addresses, key=lambda address: address.version)
        verdicts = await self._npc_client.evaluate_published_ports(address, ports[:MAX_PORTS])
        return [
            *(closed_port_finding(host, container, closed) for closed in verdicts["closed"]),
            *(
                codes.POLICY_BYPASSED_BY_PORT.finding(
                    host, container=container.name, client=row["client"], port=row["port"], policy=row["policy"]
                )
                for row in verdicts.get("bypassed", ())
            ),
        ]

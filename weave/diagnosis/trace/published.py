"""Trace a connection to a port that Docker or Podman publishes on this host for a weave container.

`docker-proxy` completes a TCP handshake even if policy closes the container's port, so probes cannot find that denial.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.trace import TraceReport
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.diagnosis.findings.hosts.host import hosts_by_underlay_ip
from weave.diagnosis.gather.interfaces import read_host_addresses
from weave.diagnosis.judge.path_verdict import list_problems
from weave.diagnosis.observations import ConnectionObservations
from weave.diagnosis.results import OneWayTrace, TwoWayTrace, trace_to_json
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import (
    THIS_HOST,
    TraceEndpoint,
    endpoint_at,
    find_endpoints,
    is_external_source,
    underlay_ip_of,
)
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.published_path import (
    ClientKind,
    PolicedConnection,
    PublishedClient,
    PublishedServer,
    choose_lan_client,
    plan_connections,
)
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPInterface, is_address, join_host_port, parse_address
from weave.model.containers.foreign_interfaces import ForeignInterface


@dataclass(frozen=True, slots=True)
class PublishedTrace:
    """The trace to a published port."""

    trace: TwoWayTrace
    frontend: str
    """The host's IP and port."""
    protocol: str
    connections: Sequence[PolicedConnection]

    def to_json(self) -> TraceReport:
        """Render the trace for the API."""
        connections = [connection.to_json(self.protocol) for connection in self.connections]
        return {**trace_to_json(self.trace), "Published": connections}


def observe_without_probes(published: PublishedTrace) -> ConnectionObservations | None:
    """Return the observations of `weave check` if policy denies the connection, or if no container can send probes."""
    trace = published.trace
    source, host = trace.source.user_argument, trace.directions[-1].host
    findings = [
        replace(step, host=direction.host)
        for direction in trace.directions
        for step in list_problems(direction.steps)
        if step.category == "policy"
    ]
    if any(finding.has_code(codes.POLICY_DENIES) for finding in findings):
        return ConnectionObservations(source, published.frontend, host, findings=findings)
    if trace.source.is_on_overlay:
        return None
    reason = "policy does not deny the connection, but weave cannot send probes from that client"
    untested = codes.ADDRESS_NOT_TESTED.finding(host, target=published.frontend, error=reason)
    return ConnectionObservations(source, published.frontend, host, findings=[*findings, untested])


class PublishedPortTracer:
    """Finds the container behind a port of this host, and evaluates policy for the connections to that container."""

    def __init__(
        self,
        tracer: Tracer,
        inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        foreign_interfaces: Callable[[], Sequence[ForeignInterface]],
    ) -> None:
        self._tracer = tracer
        self._inventory = inventory
        self._list_attachments = attachments
        self._list_foreign_interfaces = foreign_interfaces

    async def trace(
        self, status: RouterStatus, source: str, destination: str, flow: TracedFlow
    ) -> PublishedTrace | None:
        """Return the trace; None if the source does not reach a published port at this address and port."""
        if not (flow.port and flow.is_explicit_port) or not is_address(destination):
            return None
        host_ip = parse_address(destination)
        local_addresses = await trio.to_thread.run_sync(read_host_addresses)
        if not _is_local(host_ip, local_addresses) or (named := await self._find_server(host_ip, flow)) is None:
            return None
        name, server = named
        src, client = self._find_client(status, source, host_ip, local_addresses)
        connections = plan_connections(client, host_ip, flow.port, server)
        if not connections or (host_ip.is_loopback and client.kind is not ClientKind.THIS_HOST):
            return None
        dst, last = endpoint_at(status, host_ip), connections[-1]
        directions = []
        if len(connections) > 1:
            directions.append(await self._tracer.trace_direction(status, src, dst, flow))
        frontend = join_host_port(str(host_ip), flow.port)
        forwarding = codes.PUBLISHED_PORT_PROXIED if last.is_from_unknown_client else codes.PUBLISHED_PORT_FORWARDED
        steps = [forwarding.finding(frontend=frontend, container=name, port=server.port, client=last.source)]
        request = f"{client.address} {host_ip} {flow.display_name}"
        steps += await self._evaluate_policy(client, last, replace(flow, port=server.port), request)
        directions.append(OneWayTrace(status.host, steps))
        return PublishedTrace(TwoWayTrace(src, dst, directions), frontend, flow.protocol, connections)

    async def _evaluate_policy(
        self, client: PublishedClient, connection: PolicedConnection, flow: TracedFlow, request: str
    ) -> list[Finding]:
        if client.kind is ClientKind.THIS_HOST and not connection.is_from_unknown_client:
            return [codes.POLICY_ALLOWS.finding(flow=flow.display_name, direction="ingress")]  # a host is exempt
        return await self._tracer.npc_client.trace_local_connection(
            connection.source, connection.destination, flow, request, is_unknown=connection.is_from_unknown_client
        )

    async def _find_server(self, host_ip: IPAddress, flow: TracedFlow) -> tuple[str, PublishedServer] | None:
        """Return the name and the description of the weave container that publishes a port."""
        for container in await self._inventory.list_containers():
            networking = container.networking
            for port in networking.published_ports:
                if port.accepts(host_ip, flow.protocol, flow.port) and (
                    addresses := self._foreign_ips(container.container_id) or self._weave_ips(container.container_id)
                ):
                    if not host_ip.is_loopback and self._inventory.weave_dnat_sources.first_result(port):
                        addresses = self._weave_ips(container.container_id)
                    return container.name, PublishedServer(
                        addresses, port.container_port, networking.has_userland_proxy
                    )
        return None

    def _find_client(
        self, status: RouterStatus, source: str, host_ip: IPAddress, local_addresses: Sequence[IPInterface]
    ) -> tuple[TraceEndpoint, PublishedClient]:
        address = parse_address(source) if is_address(source) else None
        if source in (THIS_HOST, status.nickname) or (address is not None and _is_local(address, local_addresses)):
            own = (own.ip for own in local_addresses if own.version == host_ip.version and not own.ip.is_loopback)
            address = next(own, host_ip) if host_ip.is_loopback else host_ip
            return TraceEndpoint(source, address, None), PublishedClient(ClientKind.THIS_HOST, address)
        if is_external_source(status, source):
            address = address or choose_lan_client(host_ip, local_addresses, hosts_by_underlay_ip(status))
            if address.version != host_ip.version:
                raise LocalError(f"{source} and {host_ip} have no address family in common, so they cannot communicate")
            return TraceEndpoint(source, address, None), PublishedClient(ClientKind.EXTERNAL, address)
        src, _ = find_endpoints(status, source, str(host_ip))
        assert src.overlay_endpoint is not None
        if src.is_local:
            kind, outer = ClientKind.LOCAL_CONTAINER, self._foreign_ips(src.overlay_endpoint.container_id)
        else:
            underlay_ip = underlay_ip_of(status, src)
            kind, outer = ClientKind.REMOTE_CONTAINER, [] if underlay_ip is None else [underlay_ip]
        is_on_link = host_ip in (src.subnet or ())
        outer_address = next((ip for ip in outer if ip.version == host_ip.version and not is_on_link), None)
        return src, PublishedClient(kind, src.address, outer_address)

    def _foreign_ips(self, container: str) -> list[IPAddress]:
        interfaces = self._list_foreign_interfaces()
        return [ip for interface in interfaces if interface.container == container for ip in interface.addresses]

    def _weave_ips(self, container: str) -> list[IPAddress]:
        attachments = [attachment for attachment in self._list_attachments() if attachment.container == container]
        return [address.ip for attachment in attachments for address in attachment.addresses]


def _is_local(address: IPAddress, local_addresses: Sequence[IPInterface]) -> bool:
    return address.is_loopback or any(address == own.ip for own in local_addresses)

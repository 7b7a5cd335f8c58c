"""Walk the recorded flows from the containers that fail, and test each connection. A healthy network causes no work.

The whole walk comes before the first probe, so that all connections are probed at the same time.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Qualifier
from weave.api.errors import NotFound
from weave.api.monitoring.flows import MAX_SINCE_S, FlowQuery
from weave.api.text.ids import SHORT_CHARACTERS
from weave.diagnosis.checks.network_check import NetworkChecker
from weave.diagnosis.findings.dependencies import (
    CLIENT_SYMPTOMS,
    FAILURES,
    RECENT_S,
    UsedServer,
    denial_finding,
    find_shadowed_service,
    list_proxy_failures,
    list_used_servers,
    moved_server_findings,
    unready_server_findings,
)
from weave.diagnosis.findings.hosts.mesh import unreachable_hosts
from weave.diagnosis.findings.names import other_project_findings
from weave.diagnosis.findings.sites import list_backends_by_site, list_proxy_ips
from weave.diagnosis.observations import ConnectionObservations, DependencyObservations
from weave.diagnosis.paths.address_check import Flows
from weave.diagnosis.paths.connection_check import ConnectionChecker
from weave.diagnosis.paths.name_check import NameChecker
from weave.diagnosis.paths.startup_check import Readiness, StartupChecker
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, find_matching_endpoints, find_source_per_ip_version
from weave.diagnosis.trace.path import parse_flow
from weave.errors import WeaveError
from weave.model.containers.runtime_containers import Unready
from weave.system.concurrency import gather

DEADLINE_S = 27.0
"""The time from the start of a check at which the connections are abandoned, so that the API does not time out."""
MAX_CLIENTS = 8
"""The number of containers at each depth of the walk."""
MAX_DEPTH = 4
MAX_CONNECTIONS = 48
MAX_SERVERS = 6
"""The number of server ports per client. The most recently used come first."""


@dataclass(frozen=True, slots=True)
class _Client:
    """A container with symptoms, or a server of such a container."""

    container: ContainerRef
    display_name: str
    has_failed: bool
    """The container fails, and does not merely wait for a server."""
    source: str
    """The container as an argument of `weave check FROM TO`; empty if it must not send probes."""
    proxy_host: str = ""
    """The host of a proxy in which a site fails."""
    has_exited: bool = False
    """The container has exited, and Docker does not restart it."""


class _Connection(NamedTuple):
    """One edge of the walk."""

    client: _Client
    server: UsedServer
    may_be_obsolete: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DependencyChecker:
    """Observes the connections from the containers that have symptoms to all servers behind them."""

    status: Callable[[], RouterStatus]
    flows: Flows
    connections: ConnectionChecker
    names: NameChecker
    network: NetworkChecker
    startup: StartupChecker

    async def observe(self, findings: Sequence[Finding], started_at: float) -> list[DependencyObservations]:
        """Walk from each container that has symptoms among `findings`. `started_at` is the start of the check."""
        deadline = started_at + DEADLINE_S
        clients = [*_list_failing_proxies(self.status(), findings), *_list_clients(self.status(), findings)]
        edges: list[_Connection] = []
        with trio.move_on_at(deadline):
            await _walk(self.status(), self.flows, clients, edges)
        return await gather(partial(self._try_server, deadline), edges[:MAX_CONNECTIONS])

    async def _try_server(self, deadline: float, edge: _Connection) -> DependencyObservations:
        client, server, _ = edge
        error: BaseException | str = "the check ran out of time"
        with trio.move_on_at(deadline):
            try:
                return await self._observe_server(edge)
            except* WeaveError as group:
                error = group.exceptions[0]
        target = f"the connection from {client.display_name} to {server.name}"
        untested = self._without_probes(edge, [codes.ADDRESS_NOT_TESTED.finding(target=target, error=error)])
        return DependencyObservations(client.container.container_id, "", server.name, untested)

    async def _observe_server(self, edge: _Connection) -> DependencyObservations:
        client, server, may_be_obsolete = edge
        endpoints = _find_reachable_endpoints(self.status(), server)
        host = endpoints[0].host if endpoints else server.host
        server_ids = frozenset(_list_server_ids(server, endpoints))
        dependency = partial(
            DependencyObservations,
            client.container.container_id,
            f"{client.display_name} does not reach {_with_host(server.name, host)}",
            server.name,
            may_be_optional=may_be_obsolete or server.is_external,
            server_ids=server_ids,
            proxy_host=client.proxy_host,
        )
        if not endpoints and not server.is_external:
            return dependency(self._without_probes(edge, await self._explain_absence(edge)))
        if not client.source:
            return dependency(self._without_probes(edge, [denial_finding(server)] if server.is_denied else []))
        if wrong_server := await self._resolve_shadowed_service(edge):
            return replace(dependency(self._without_probes(edge, []), findings=wrong_server), summary="")
        readiness = await self.startup.read_readiness(endpoints[0].address) if endpoints else Readiness()
        hidden = unready_server_findings(server, host, readiness.unready) if len(server_ids) == 1 else []
        if hidden and readiness.unready is Unready.PAUSED:  # a probe would only show the symptom, a hung server
            return dependency(self._without_probes(edge, hidden))
        destination = server.address if server.is_external else server.name
        flow = replace(parse_flow(server.port), should_repair_datapath=False)
        connection = await self.connections.observe_connection(client.source, destination, flow)
        if not client.proxy_host:
            hidden += moved_server_findings(server, {str(endpoint.address) for endpoint in endpoints})
        return dependency(connection, findings=hidden, is_starting=readiness.is_starting)

    def _without_probes(self, edge: _Connection, findings: Sequence[Finding]) -> ConnectionObservations:
        host = self.status().nickname
        return ConnectionObservations(edge.client.display_name, edge.server.name, host, findings=findings)

    async def _explain_absence(self, edge: _Connection) -> list[Finding]:
        client, server, may_be_obsolete = edge
        if absent := await self.network.find_absent_containers(server.name):
            return absent
        if client.proxy_host:  # a proxy has also used the backends of removed sites
            return []
        # A client that only waits has a symptom for the IP of a removed server, but not for a lost host.
        is_missed = not may_be_obsolete if client.has_failed else server.host in unreachable_hosts(self.status())
        return [codes.SERVER_GONE.finding(server.host, address=server.address)] if is_missed else []

    async def _resolve_shadowed_service(self, edge: _Connection) -> list[Finding]:
        """Return a finding if the name of a service in the client's project resolves to another project."""
        client, status = edge.client, self.status()
        name = "" if client.proxy_host else find_shadowed_service(status, client.container, edge.server)
        if not name:
            return []
        source = find_source_per_ip_version(status, client.source)[0]
        _, answer = await self.names.resolve_name_on_source_host(status, source, name)
        assert source.overlay_endpoint is not None, "a client is a container"
        findings = other_project_findings(status, source.overlay_endpoint, client.display_name, name, answer)
        return [replace(finding, host=source.host) for finding in findings]


async def _walk(status: RouterStatus, flows: Flows, clients: Sequence[_Client], edges: list[_Connection]) -> None:
    """Append the connections of some clients and of their servers, breadth first. The walk ends at a proxy."""
    visited = {endpoint.container_id for endpoint in _list_proxies(status)}
    for _ in range(MAX_DEPTH):
        clients = clients[:MAX_CLIENTS]
        visited.update(client.container.container_id for client in clients)
        level = [edge for own in await gather(partial(_list_connections, status, flows), clients) for edge in own]
        edges += level
        servers = {
            endpoint.overlay_endpoint.container_id: _as_suspect(status, endpoint.container, endpoint.overlay_endpoint)
            for client, server, may_be_obsolete in level
            if client.has_failed and not may_be_obsolete
            for endpoint in _find_reachable_endpoints(status, server)
            if endpoint.container is not None and endpoint.overlay_endpoint is not None
        }
        clients = [server for container_id, server in servers.items() if container_id not in visited]


async def _list_connections(status: RouterStatus, flows: Flows, client: _Client) -> list[_Connection]:
    servers = await _read_servers(status, flows, client)
    if client.proxy_host:  # the backends have their own probes
        backends = {row["ContainerID"] for rows in list_backends_by_site(status).values() for row in rows}
        servers = [
            server
            for server in servers
            if backends.isdisjoint(_list_server_ids(server, _find_reachable_endpoints(status, server)))
        ]
    # A new container may no longer use the servers of its predecessors: it reaches others, or may have run for days.
    has_connected = any(server.own_flows and not server.is_denied for server in servers)
    may_differ = has_connected or client.has_exited
    return [_Connection(client, server, may_differ and not server.own_flows) for server in servers[:MAX_SERVERS]]


def _list_proxies(status: RouterStatus) -> list[Endpoint]:
    proxy_ips = {*map(str, list_proxy_ips(status, ""))}
    return [*{row.container_id: row for row in status.endpoints if not proxy_ips.isdisjoint(row.ips)}.values()]


def _list_failing_proxies(status: RouterStatus, findings: Sequence[Finding]) -> list[_Client]:
    hosts = {failure.host for failure in list_proxy_failures(findings)}
    return [
        replace(_as_suspect(status, ContainerRef(row.container_id, "the proxy"), row), proxy_host=row.nickname)
        for row in _list_proxies(status)
        if row.nickname in hosts
    ]


def _list_clients(status: RouterStatus, findings: Sequence[Finding]) -> list[_Client]:
    """Return the containers with symptoms, in the order of `findings`."""
    symptoms: dict[str, list[tuple[ContainerRef, Finding]]] = {}
    for finding in findings:
        is_symptom = finding.has_code(*CLIENT_SYMPTOMS) and Qualifier.STOPPED not in finding.qualifiers
        if is_symptom and finding.container is not None:
            symptoms.setdefault(finding.container.container_id, []).append((finding.container, finding))
    return [_build_client(status, pairs) for pairs in symptoms.values()]


def _build_client(status: RouterStatus, symptoms: Sequence[tuple[ContainerRef, Finding]]) -> _Client:
    container, first = max(symptoms, key=lambda symptom: bool(symptom[0].workload))
    has_failed = any(finding.has_code(*FAILURES) for _, finding in symptoms)
    exits = [finding for _, finding in symptoms if finding.has_code(codes.CONTAINER_NOT_RUNNING)]
    endpoint = next((row for row in status.endpoints if row.container_id == container.container_id), None)
    if endpoint is None:
        client = _Client(container, _with_host(container.workload or container.name, first.host), has_failed, "")
    else:
        client = _as_suspect(status, container, endpoint)
    if has_failed and not exits:
        return client
    has_exited = any(Qualifier.RESTARTING not in finding.qualifiers for finding in exits)
    return replace(client, has_failed=has_failed, source="", has_exited=has_exited)


def _as_suspect(status: RouterStatus, container: ContainerRef, endpoint: Endpoint) -> _Client:
    """Return a running container as a client that fails."""
    container = replace(container, workload=endpoint.workload)
    replicas = {row.container_id for row in status.endpoints if row.workload == endpoint.workload}
    source = endpoint.workload if endpoint.workload and len(replicas) == 1 else endpoint.container_id[:SHORT_CHARACTERS]
    display_name = _with_host(container.workload or container.name, endpoint.nickname)
    return _Client(container, display_name, has_failed=True, source=source)


def _list_server_ids(server: UsedServer, endpoints: Sequence[TraceEndpoint]) -> set[str]:
    running = {endpoint.container.container_id for endpoint in endpoints if endpoint.container is not None}
    return running or {flow["To"]["ContainerID"] for flow in server.flows} - {""}


async def _read_servers(status: RouterStatus, flows: Flows, client: _Client) -> list[UsedServer]:
    """Return the servers of a client and of its predecessors. For a client that only waits, the recent servers."""
    container = client.container
    if not client.has_failed:
        recent = await flows(FlowQuery(source=container.container_id, since_s=RECENT_S))
        return list_used_servers(status, container, recent)
    own, related = await gather(
        lambda source: flows(FlowQuery(source=source, since_s=MAX_SINCE_S)),
        (container.container_id, container.workload or container.name),
    )
    others = (flow for flow in related if flow["From"]["ContainerID"] != container.container_id)
    return list_used_servers(status, container, [*own, *others])


def _find_reachable_endpoints(status: RouterStatus, server: UsedServer) -> list[TraceEndpoint]:
    with suppress(NotFound):
        return [
            endpoint for endpoint in find_matching_endpoints(status, server.name) if status.is_reachable(endpoint.peer)
        ]
    return []


def _with_host(name: str, host: str) -> str:
    return name if host in ("", name) else f"{name} on {host}"

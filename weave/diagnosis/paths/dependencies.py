"""Walk the recorded flows from the containers that fail, and test each connection. A healthy network causes no work.

The whole walk comes before the first probe, so that all connections are probed at the same time. The clients of one
server share the search for that server, and only some of them send probes.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, ContainerRef, Finding, Host, Qualifier
from weave.api.errors import NotFound
from weave.api.monitoring.flows import MAX_SINCE_S, FlowQuery
from weave.api.text.formatting import abbreviate_list
from weave.api.text.ids import SHORT_CHARACTERS
from weave.diagnosis.checks.network_check import NetworkChecker
from weave.diagnosis.findings.dependencies import (
    CLIENT_SYMPTOMS,
    FAILURES,
    MAX_LISTED,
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
MAX_CLIENTS = 64
"""The number of containers at each depth of the walk."""
MAX_DEPTH = 4
MAX_CONNECTIONS = 48
"""The number of connections that are probed."""
MAX_CLIENTS_PER_SERVER = 8
"""The number of clients that probe one port of a server."""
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
    proxy_host: Host = NO_HOST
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
        walk = _Walk(self.status(), self.flows)
        with trio.move_on_at(deadline):
            await walk.run(clients)
        probed = _select_probed_connections(self.status(), walk.connections)
        by_server: dict[str, list[_Connection]] = {}
        for edge in walk.connections:
            by_server.setdefault(edge.server.name, []).append(edge)
        groups = await gather(partial(self._observe_clients, deadline, probed), [*by_server.values()])
        unread = [self._report_unread(walk.unread)] if walk.unread else []
        return [*(dependency for group in groups for dependency in group), *unread]

    def _report_unread(self, clients: Collection[_Client]) -> DependencyObservations:
        names = abbreviate_list(sorted({client.display_name for client in clients}), MAX_LISTED)
        finding = codes.ADDRESS_NOT_TESTED.finding(
            target=f"the path to some servers of {names}", error="the check has reached its limit"
        )
        return DependencyObservations(
            "", "", "", ConnectionObservations("", "", self.status().host, findings=[finding])
        )

    async def _observe_clients(
        self, deadline: float, probed: Sequence[_Connection], edges: Sequence[_Connection]
    ) -> list[DependencyObservations]:
        """Observe the connections to one server."""
        server, absent = edges[0].server, []
        if not (server.is_external or _find_reachable_endpoints(self.status(), server)):
            with trio.move_on_at(deadline):
                absent = await self.network.find_absent_containers(server.name)

        async def observe(edge: _Connection) -> DependencyObservations:
            error: BaseException | str = "the check ran out of time"
            with trio.move_on_at(deadline):
                try:
                    await trio.lowlevel.checkpoint()  # the search for the server may have run out of time
                    return await self._observe_connection(edge, absent, may_probe=edge in probed)
                except* WeaveError as group:
                    error = group.exceptions[0]
            target = f"the connection from {edge.client.display_name} to {server.name}"
            untested = self._without_probes(edge, [codes.ADDRESS_NOT_TESTED.finding(target=target, error=error)])
            return self._describe(edge, untested)

        return await gather(observe, edges)

    async def _observe_connection(
        self, edge: _Connection, absent: Sequence[Finding], *, may_probe: bool
    ) -> DependencyObservations:
        """`absent` has what the runtimes know about a server that has no endpoint."""
        client, server, _ = edge
        endpoints = _find_reachable_endpoints(self.status(), server)
        dependency = partial(self._describe, edge)
        if not endpoints and not server.is_external:
            return dependency(self._without_probes(edge, absent or self._explain_absence(edge)))
        if not may_probe:
            denials = [denial_finding(self.status(), server)] if server.is_denied else []
            return replace(
                dependency(self._without_probes(edge, denials)), is_skipped=bool(client.source) and not denials
            )
        if wrong_server := await self._resolve_shadowed_service(edge):
            return replace(dependency(self._without_probes(edge, [])), findings=wrong_server, summary="")
        readiness = await self.startup.read_readiness(endpoints[0].address) if endpoints else Readiness()
        is_single = len(_list_server_ids(server, endpoints)) == 1
        hidden = unready_server_findings(server, _host_of(server, endpoints), readiness.unready) if is_single else []
        if hidden and readiness.unready is Unready.PAUSED:  # a probe would only show the symptom, a hung server
            return dependency(self._without_probes(edge, hidden))
        destination = server.address if server.is_external else server.name
        flow = replace(parse_flow(server.port), should_repair_datapath=False)
        connection = await self.connections.observe_connection(client.source, destination, flow)
        if not client.proxy_host:
            hidden += moved_server_findings(server, {str(endpoint.address) for endpoint in endpoints})
        return replace(dependency(connection), findings=hidden, is_starting=readiness.is_starting)

    def _describe(self, edge: _Connection, connection: ConnectionObservations) -> DependencyObservations:
        client, server, may_be_obsolete = edge
        endpoints, workloads = _find_reachable_endpoints(self.status(), server), self.status().workloads
        client_id, server_ids = client.container.container_id, frozenset(_list_server_ids(server, endpoints))
        container_ids = server_ids.union([client_id], *(finding.container_ids for finding in connection.findings))
        return DependencyObservations(
            client_id,
            f"{client.display_name} does not reach {_with_host(server.name, _host_of(server, endpoints))}",
            server.name,
            connection,
            may_be_optional=may_be_obsolete or server.is_external,
            server_ids=server_ids,
            proxy_host=client.proxy_host,
            workloads={id_: workloads[id_] for id_ in sorted(container_ids) if id_ in workloads},
        )

    def _without_probes(self, edge: _Connection, findings: Sequence[Finding]) -> ConnectionObservations:
        host = self.status().host
        return ConnectionObservations(edge.client.display_name, edge.server.name, host, findings=findings)

    def _explain_absence(self, edge: _Connection) -> list[Finding]:
        client, server, may_be_obsolete = edge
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


@dataclass(slots=True)
class _Walk:
    """The connections of some clients and of their servers. A cancelled walk keeps what it has read."""

    status: RouterStatus
    flows: Flows
    connections: list[_Connection] = field(default_factory=list)
    unread: set[_Client] = field(default_factory=set)
    """The clients that may have further connections."""

    async def run(self, clients: Sequence[_Client]) -> None:
        """Read the connections breadth first. The walk ends at a proxy."""
        visited = {endpoint.container_id for endpoint in _list_proxies(self.status)}
        self.unread.update(clients)
        for _ in range(MAX_DEPTH):
            visited.update(client.container.container_id for client in clients)
            read = clients[:MAX_CLIENTS]
            listed = await gather(partial(_list_connections, self.status, self.flows), read)
            self.unread -= {client for client, own in zip(read, listed, strict=True) if len(own) <= MAX_SERVERS}
            level = [edge for own in listed for edge in own[:MAX_SERVERS]]
            self.connections += level
            servers = {
                row.overlay_endpoint.container_id: _as_suspect(self.status, row.container, row.overlay_endpoint)
                for client, server, may_be_obsolete in level
                if client.has_failed and not may_be_obsolete
                for row in _find_reachable_endpoints(self.status, server)
                if row.container is not None and row.overlay_endpoint is not None
            }
            clients = [server for container_id, server in servers.items() if container_id not in visited]
            self.unread.update(clients)


def _select_probed_connections(status: RouterStatus, connections: Sequence[_Connection]) -> list[_Connection]:
    """Return the connections that get probes. Each server gets its first client before any server gets a second."""
    client_counts, ranked = Counter[tuple[str, str]](), []
    for edge in connections:
        if edge.client.source and (edge.server.is_external or _find_reachable_endpoints(status, edge.server)):
            client_counts[edge.server.name, edge.server.port] += 1
            ranked.append((client_counts[edge.server.name, edge.server.port], edge))
    ranked.sort(key=lambda pair: pair[0])
    return [edge for rank, edge in ranked if rank <= MAX_CLIENTS_PER_SERVER][:MAX_CONNECTIONS]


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
    return [_Connection(client, server, may_differ and not server.own_flows) for server in servers]


def _list_proxies(status: RouterStatus) -> list[Endpoint]:
    proxy_ips = {*map(str, list_proxy_ips(status, ""))}
    return [*{row.container_id: row for row in status.endpoints if not proxy_ips.isdisjoint(row.ips)}.values()]


def _list_failing_proxies(status: RouterStatus, findings: Sequence[Finding]) -> list[_Client]:
    hosts = {failure.host for failure in list_proxy_failures(findings)}
    return [
        replace(_as_suspect(status, ContainerRef(row.container_id, "the proxy"), row), proxy_host=row.host)
        for row in _list_proxies(status)
        if row.host in hosts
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
    display_name = _with_host(container.workload or container.name, endpoint.host)
    return _Client(container, display_name, has_failed=True, source=source)


def _host_of(server: UsedServer, endpoints: Sequence[TraceEndpoint]) -> Host:
    return endpoints[0].host if endpoints else server.host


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
            endpoint
            for endpoint in find_matching_endpoints(status, server.name)
            if status.is_reachable(endpoint.host.peer)
        ]
    return []


def _with_host(name: str, host: Host) -> str:
    return name if host.nickname in ("", name) else f"{name} on {host}"

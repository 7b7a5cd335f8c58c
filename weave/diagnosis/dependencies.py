"""Check the connections of the containers that fail their requests or restart. A healthy network causes no work."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import trio

from weave.api import codes
from weave.api.errors import NotFound
from weave.api.findings import ContainerRef, Finding, Qualifier
from weave.api.flows import MAX_SINCE_S, FlowQuery
from weave.api.text.ids import SHORT_CHARACTERS
from weave.diagnosis.address_check import Flows
from weave.diagnosis.connection_check import ConnectionChecker
from weave.diagnosis.findings.dependencies import (
    CLIENT_SYMPTOMS,
    FAILURES,
    RECENT_S,
    UsedServer,
    denial_finding,
    list_used_servers,
    moved_server_findings,
)
from weave.diagnosis.findings.mesh import unreachable_hosts
from weave.diagnosis.network_check import NetworkChecker
from weave.diagnosis.observations import ConnectionObservations, DependencyObservations
from weave.diagnosis.startup_check import StartupChecker
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, find_matching_endpoints
from weave.diagnosis.trace.path import parse_flow
from weave.errors import WeaveError
from weave.system.concurrency import gather

DEADLINE_S = 27.0
"""The time from the start of a check at which the connections are abandoned, so that the API does not time out."""
MAX_CLIENTS = 8
MAX_SERVERS = 6
"""The number of server ports per client. The most recently used come first."""


@dataclass(frozen=True, slots=True)
class _Client:
    """A container with symptoms."""

    container: ContainerRef
    display_name: str
    has_failed: bool
    """The container fails, and does not merely wait for a server."""
    source: str
    """The container as an argument of `weave check FROM TO`; empty if it must not send probes."""


async def observe_dependencies(
    findings: Sequence[Finding],
    *,
    status: Callable[[], RouterStatus],
    flows: Flows,
    connections: ConnectionChecker,
    network: NetworkChecker,
    startup: StartupChecker,
    started_at: float,
    sends_probes: bool = True,
) -> list[DependencyObservations]:
    """Observe the connections from each container that has symptoms among `findings` to the servers that it uses."""

    async def observe_server(client: _Client, server: UsedServer, *, may_be_obsolete: bool) -> DependencyObservations:
        endpoints = _find_reachable_endpoints(status(), server)
        host = endpoints[0].host if endpoints else server.host
        unprobed = partial(ConnectionObservations, client.display_name, server.name, status().nickname)
        dependency = partial(
            DependencyObservations,
            client.container.container_id,
            f"{client.display_name} does not reach {_with_host(server.name, host)}",
            server.name,
            may_be_optional=may_be_obsolete or server.is_external,
        )
        if not endpoints and not server.is_external:
            # A client that only waits has a symptom for the IP of a removed server, but not for a lost host.
            is_missed = not may_be_obsolete if client.has_failed else server.host in unreachable_hosts(status())
            gone = [codes.SERVER_GONE.finding(server.host, address=server.address)] if is_missed else []
            return dependency(unprobed(findings=await network.find_absent_containers(server.name) or gone))
        if not client.source:
            return dependency(unprobed(findings=[denial_finding(server)] if server.is_denied else []))
        destination = server.address if server.is_external else server.name
        flow = replace(parse_flow(server.port), should_repair_datapath=False)
        return dependency(
            await connections.observe_connection(client.source, destination, flow),
            findings=moved_server_findings(server, {str(endpoint.address) for endpoint in endpoints}),
            is_starting=bool(endpoints) and await startup.is_starting(endpoints[0].address),
        )

    async def try_server(client: _Client, server: UsedServer, *, may_be_obsolete: bool) -> DependencyObservations:
        error: BaseException | str = "the check ran out of time"
        with trio.move_on_at(deadline):
            try:
                return await observe_server(client, server, may_be_obsolete=may_be_obsolete)
            except* WeaveError as group:
                error = group.exceptions[0]
        target = f"the connection from {client.display_name} to {server.name}"
        untested = [codes.ADDRESS_NOT_TESTED.finding(target=target, error=error)]
        connection = ConnectionObservations(client.display_name, server.name, status().nickname, findings=untested)
        return DependencyObservations(client.container.container_id, "", server.name, connection)

    async def observe_client(client: _Client) -> list[DependencyObservations]:
        servers: list[UsedServer] = []
        with trio.move_on_at(deadline):
            servers = await _read_servers(status(), flows, client)
        # A new container that reaches some servers may have been configured to use no others.
        has_connected = any(server.own_flows and not server.is_denied for server in servers)
        return await gather(
            lambda server: try_server(client, server, may_be_obsolete=has_connected and not server.own_flows),
            servers[:MAX_SERVERS],
        )

    deadline = started_at + DEADLINE_S
    clients = _list_clients(status(), findings, sends_probes=sends_probes)
    return [dependency for observed in await gather(observe_client, clients[:MAX_CLIENTS]) for dependency in observed]


def _list_clients(status: RouterStatus, findings: Sequence[Finding], *, sends_probes: bool) -> list[_Client]:
    """Return the containers with symptoms, in the order of `findings`."""
    symptoms: dict[str, list[tuple[ContainerRef, Finding]]] = {}
    for finding in findings:
        is_symptom = finding.has_code(*CLIENT_SYMPTOMS) and Qualifier.STOPPED not in finding.qualifiers
        if is_symptom and finding.container is not None:
            symptoms.setdefault(finding.container.container_id, []).append((finding.container, finding))
    return [_build_client(status, pairs, sends_probes=sends_probes) for pairs in symptoms.values()]


def _build_client(
    status: RouterStatus, symptoms: Sequence[tuple[ContainerRef, Finding]], *, sends_probes: bool
) -> _Client:
    container, first = max(symptoms, key=lambda symptom: bool(symptom[0].workload))
    has_failed = any(finding.has_code(*FAILURES) for _, finding in symptoms)
    is_restarting = any(finding.has_code(codes.CONTAINER_NOT_RUNNING) for _, finding in symptoms)
    endpoint = next((row for row in status.endpoints if row.container_id == container.container_id), None)
    if endpoint is None:
        return _Client(container, _with_host(container.workload or container.name, first.host), has_failed, "")
    container = replace(container, workload=endpoint.workload)
    replicas = {row.container_id for row in status.endpoints if row.workload == endpoint.workload}
    source = endpoint.workload if endpoint.workload and len(replicas) == 1 else endpoint.container_id[:SHORT_CHARACTERS]
    can_probe = sends_probes and has_failed and not is_restarting
    display_name = _with_host(container.workload or container.name, endpoint.nickname)
    return _Client(container, display_name, has_failed, source if can_probe else "")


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

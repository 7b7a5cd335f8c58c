"""Check that the containers which use Docker's resolver can resolve external names, for plain `weave check`.

A container keeps the upstream servers with which it has started, also after the host has got others. Each server gets
one query, for a name that a resolver answers itself (RFC 6761). A stub resolver on the host answers that name even if
its own servers are dead, so it gets a public name.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched, compress
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.monitoring.flows import MAX_SINCE_S, FlowQuery
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.checks.host_check import PUBLIC_NAME
from weave.diagnosis.facts import DOCKER_DNS
from weave.diagnosis.findings.names import DnsResponse, ResolvConf, are_all_unresponsive
from weave.diagnosis.gather import kernel, names
from weave.diagnosis.paths.address_check import FLOWS_S, Flows
from weave.diagnosis.paths.name_check import HOST_NETNS
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.policy import NpcClient
from weave.errors import WeaveError
from weave.model.addresses import ip_address
from weave.model.protocols import DNS_PORT
from weave.system.concurrency import gather

LOCAL_NAME = "localhost."
MAX_LISTED = 3
MAX_CONCURRENT_CLIENTS = 8
"""Each needs a thread. One at a time, each client would wait for a turn of the busy event loop."""


class Upstream(NamedTuple):
    """An upstream server of Docker's resolver."""

    server: str
    is_queried_from_container: bool
    """Docker queries the server from the container's network namespace, and not from the host's."""


class DockerResolverChecker:
    """Queries each upstream server once, from the network namespace that Docker uses."""

    def __init__(self, reader: KernelStateReader, policy: NpcClient, flows: Flows) -> None:
        self._reader = reader
        self._npc_client = policy
        self._flows = flows

    async def check(self, status: RouterStatus) -> list[Finding]:
        """Return the findings of this host. Each finding affects the containers that have no working server."""
        confs = await self._list_clients(status)
        if not confs:
            return []
        denied_ips = names.read_dns_denied_ips()
        groups: dict[tuple[Upstream, ...], list[TraceEndpoint]] = {}
        allowed = [(client, conf) for client, conf in confs if client.address not in denied_ips]
        for batch in batched(allowed, MAX_CONCURRENT_CLIENTS, strict=False):
            for client, conf in compress(batch, await gather(lambda pair: self._may_query(*pair), batch)):
                upstreams = tuple(
                    Upstream(server, server in conf.docker_container_upstream) for server in conf.docker_upstream
                )
                groups.setdefault(upstreams, []).append(client)
        findings = await self._probe(status, groups)
        if denied := [client for client, _ in confs if client.address in denied_ips]:
            findings.append(codes.DNS_DENIED_BY_POLICY.finding(status.host, containers=_list_names(denied)))
        return findings

    async def _list_clients(self, status: RouterStatus) -> list[tuple[TraceEndpoint, ResolvConf]]:
        ips = {
            endpoint.container_id: (min(endpoint.addresses, key=lambda address: address.version).ip, endpoint)
            for endpoint in status.endpoints
            if endpoint.is_local and endpoint.cidrs and not endpoint.is_host
        }
        containers = [TraceEndpoint("", ip, endpoint) for ip, endpoint in ips.values()]
        containers = [client for client in containers if not client.pod_key]
        confs = zip(containers, await self._reader.read_resolv_confs(containers), strict=True)
        return [
            (named_endpoint_at(status, client.address), conf) for client, conf in confs if conf.servers == (DOCKER_DNS,)
        ]

    async def _may_query(self, client: TraceEndpoint, conf: ResolvConf) -> bool:
        """Return False for a container that is in an internal network or has exited, and for a denied query."""
        for server in conf.docker_upstream:
            address = ip_address(server)
            if address.is_link_local:
                return False
            try:
                route = await self._reader.run_in_endpoint_netns(client, partial(kernel.find_route, address))
            except WeaveError:
                if self._reader.is_attached(client):
                    raise
                return False
            if not route.device:
                return False
            is_filtered = server in conf.docker_container_upstream
            if is_filtered and await self._npc_client.may_deny(client.address, address, "udp", DNS_PORT):
                return False
        return True

    async def _probe(
        self, status: RouterStatus, groups: Mapping[tuple[Upstream, ...], Sequence[TraceEndpoint]]
    ) -> list[Finding]:
        async def query(upstream: Upstream) -> DnsResponse:
            name = PUBLIC_NAME if ip_address(upstream.server).is_loopback else LOCAL_NAME
            job = partial(names.query_nameserver, upstream.server, [name], 4)
            if upstream.is_queried_from_container:
                return await self._reader.run_dns_probe(senders[upstream], job)
            return await trio.to_thread.run_sync(job)

        senders = {upstream: clients[0] for upstreams, clients in groups.items() for upstream in upstreams}
        response_by_upstream = dict(zip(senders, await gather(query, [*senders]), strict=True))
        findings = []
        for upstreams, clients in groups.items():
            responses = [response_by_upstream[upstream] for upstream in upstreams]
            routed = [response for response in responses if not response.is_server_unroutable]  # as on an isolated LAN
            if are_all_unresponsive(routed):
                findings += await self._report_outage(status, routed, clients)
        return findings

    async def _report_outage(
        self, status: RouterStatus, responses: Sequence[DnsResponse], clients: Sequence[TraceEndpoint]
    ) -> list[Finding]:
        servers = [response.server for response in responses]
        container_ids = {client.container.container_id for client in clients if client.container is not None}
        outage = codes.DNS_DOCKER_UPSTREAM_FAILED.finding(
            status.host,
            container=_list_names(clients),
            name="external names",
            upstream=", ".join(servers),
            failure=responses[0].lookup_error,
        ).affecting(*container_ids)
        if await self._have_used_names(status.configured_nicknames[status.peer_name], container_ids):
            return [outage]
        files = await trio.to_thread.run_sync(names.find_resolver_files, HOST_NETNS, ())
        host_servers = files.resolv_conf.servers if files else ()
        if any(server in host_servers or ip_address(server).is_global for server in servers):
            return []  # in an isolated network, the host may list any server, and Docker falls back to public ones
        return [outage.qualified(Qualifier.UNCONFIRMED)]

    async def _have_used_names(self, host: str, container_ids: set[str]) -> bool:
        """Return whether one of some containers has connected to an external name."""
        with trio.move_on_after(FLOWS_S):
            flows = await self._flows(FlowQuery(source=host, since_s=MAX_SINCE_S))
            return any(flow.get("DNSNames") and flow["From"]["ContainerID"] in container_ids for flow in flows)
        return False


def _list_names(clients: Sequence[TraceEndpoint]) -> str:
    return abbreviate_list(sorted(client.display_name for client in clients), MAX_LISTED)

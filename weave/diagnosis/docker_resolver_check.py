"""Check that the containers which use Docker's resolver can resolve external names, for plain `weave check`.

A container keeps the upstream servers with which it has started, also after the host has got others. Only private
servers are queried, for a name that a resolver answers itself (RFC 6761).
"""

from functools import partial

import trio

from weave.api import codes
from weave.api.findings import Finding, Qualifier
from weave.api.flows import MAX_SINCE_S, FlowQuery
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.address_check import FLOWS_S, Flows
from weave.diagnosis.facts import DOCKER_DNS
from weave.diagnosis.findings.names import DnsResponse, ResolvConf, are_all_unresponsive
from weave.diagnosis.gather import kernel, names
from weave.diagnosis.name_check import HOST_NETNS, MAX_RESOLVERS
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


class DockerResolverChecker:
    """Queries each list of upstream servers once, from the network namespace that Docker uses."""

    def __init__(self, reader: KernelStateReader, policy: NpcClient, flows: Flows) -> None:
        self._reader = reader
        self._npc_client = policy
        self._flows = flows

    async def check(self, status: RouterStatus) -> list[Finding]:
        """Return the findings of this host."""
        try:
            findings = await self._check_clients(status.nickname, await self._list_clients(status))
        except* WeaveError as group:
            error = group.exceptions[0]
            findings = [codes.ADDRESS_NOT_TESTED.finding(status.nickname, target="Docker's resolver", error=error)]
        return findings

    async def _list_clients(self, status: RouterStatus) -> list[tuple[TraceEndpoint, ResolvConf]]:
        ips = {
            endpoint.container_id: min(endpoint.addresses, key=lambda address: address.version).ip
            for endpoint in status.endpoints
            if endpoint.is_local and endpoint.addresses and not endpoint.is_host
        }
        containers = [named_endpoint_at(status, ip) for ip in [*ips.values()][:MAX_RESOLVERS]]
        confs = [(client, await self._reader.resolv_conf(client)) for client in containers if not client.pod_key]
        return [(client, conf) for client, conf in confs if conf.servers == (DOCKER_DNS,)]

    async def _check_clients(self, host: str, clients: list[tuple[TraceEndpoint, ResolvConf]]) -> list[Finding]:
        if not clients:
            return []
        denied_ips = names.read_dns_denied_ips()
        groups: dict[ResolvConf, list[TraceEndpoint]] = {}
        for client, conf in clients:
            if client.address not in denied_ips and await self._may_query(client, conf):
                groups.setdefault(conf, []).append(client)
        findings = [*filter(None, await gather(lambda conf: self._probe(host, conf, groups[conf]), [*groups]))]
        if denied := [client for client, _ in clients if client.address in denied_ips]:
            findings.append(codes.DNS_DENIED_BY_POLICY.finding(host, containers=_list_names(denied)))
        return findings

    async def _may_query(self, client: TraceEndpoint, conf: ResolvConf) -> bool:
        """Return False for public servers, for a container in an internal network, and for a denied query."""
        for server in conf.docker_upstream:
            address = ip_address(server)
            if address.is_global or address.is_link_local:
                return False
            if not (await self._reader.run_in_endpoint_netns(client, partial(kernel.find_route, address))).device:
                return False
            is_filtered = server in conf.docker_container_upstream
            if is_filtered and await self._npc_client.denies_egress(client.address, address, "udp", DNS_PORT):
                return False
        return True

    async def _probe(self, host: str, conf: ResolvConf, clients: list[TraceEndpoint]) -> Finding | None:
        async def query(server: str) -> DnsResponse:
            job = partial(names.query_nameserver, server, [LOCAL_NAME], 4)
            if server in conf.docker_container_upstream:
                return await self._reader.run_in_endpoint_netns(clients[0], job)
            return await trio.to_thread.run_sync(job)

        responses = await gather(query, conf.docker_upstream)
        if not are_all_unresponsive(responses):
            return None
        container_ids = {client.container.container_id for client in clients if client.container is not None}
        outage = codes.DNS_DOCKER_UPSTREAM_FAILED.finding(
            host,
            container=_list_names(clients),
            name="external names",
            upstream=", ".join(conf.docker_upstream),
            failure=responses[0].lookup_error,
        ).affecting(*container_ids)
        if await self._have_used_names(host, container_ids):
            return outage
        files = await trio.to_thread.run_sync(names.find_resolver_files, HOST_NETNS, ())
        if files and not set(files.resolv_conf.servers).isdisjoint(conf.docker_upstream):
            return None  # the host of an isolated network may list any server
        return outage.qualified(Qualifier.UNCONFIRMED)

    async def _have_used_names(self, host: str, container_ids: set[str]) -> bool:
        """Return whether one of some containers has connected to an external name."""
        with trio.move_on_after(FLOWS_S):
            flows = await self._flows(FlowQuery(source=host, since_s=MAX_SINCE_S))
            return any(flow.get("DNSNames") and flow["From"]["ContainerID"] in container_ids for flow in flows)
        return False


def _list_names(clients: list[TraceEndpoint]) -> str:
    return abbreviate_list(sorted(client.display_name for client in clients), MAX_LISTED)

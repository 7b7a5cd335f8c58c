"""Resolve names as a container does, with its own resolver files and nameservers.

operation  message   keys
resolve    request   "t": source IP; "s": the source's display name; "n": a DNS name
           response  "s", "d": DNS steps; "r": the addresses of the name
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, NameLookup, Qualifier
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.checks.host_check import add_upstream_firewall_cause
from weave.diagnosis.collectors import sample_containers
from weave.diagnosis.facts import DOCKER_DNS
from weave.diagnosis.findings.names import (
    DEFAULT_NAMESERVER,
    DnsResponse,
    ResolvConf,
    ResolverFiles,
    add_unresponsive_servers,
    dns_resolution_findings,
    escalate_if_dns_down_for_all,
    host_resolver_findings,
    other_project_findings,
    resolver_file_findings,
    search_list_findings,
    select_docker_response,
)
from weave.diagnosis.findings.runtime_advice import adapt_fix_to_runtime
from weave.diagnosis.gather import names
from weave.diagnosis.status import DnsRecord, RouterStatus
from weave.diagnosis.trace import messages
from weave.diagnosis.trace.endpoints import (
    TraceEndpoint,
    bare_and_qualified_names,
    endpoint_at,
    find_source_per_ip_version,
    is_dns_name,
    is_weave_dns_name,
    named_endpoint_at,
)
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.policy import NpcClient
from weave.errors import WeaveError
from weave.model.addresses import IPAddress, ip_address, is_address
from weave.model.protocols import DNS_PORT
from weave.system.concurrency import gather
from weave.wire import Plain, WireError

TIMEOUT_S = 10.0
"""The timeout for the source's router, which waits for DNS servers."""
ABSOLUTE_NAME_S = 1.0
"""The timeout for the query that tests whether a search domain hides a name."""
HOST_NETNS = Path("/proc/self/ns/net")
RESOLVER_FAULTS = (
    codes.DNS_SERVER_DOWN,
    codes.DNS_QUERY_REJECTED,
    codes.DNS_SERVER_TCP_DOWN,
    codes.DNS_BLOCKED_IN_CONTAINER,
    codes.DNS_SERVER_ORDER,
    codes.DNS_SERVERS_DISAGREE,
    codes.DNS_FIRST_SERVER_DOWN,
    codes.DNS_DISABLED,
    codes.RESOLV_CONF_UNREADABLE,
    codes.RESOLV_CONF_CRLF,
)
"""The faults that affect every weave name that a container resolves."""
ANSWERS = (codes.DNS_OK, codes.DNS_WRONG_ANSWER, codes.HOSTS_FILE_OK, codes.HOSTS_FILE_CONFLICT)
"""The findings that list the addresses of a name."""
INCONCLUSIVE_LOOKUPS = (codes.FIREWALL_MATCHES_CLIENT, codes.DNS_NOT_CHECKED, codes.ADDRESS_NOT_TESTED)
"""The findings that a real client may resolve a name, although the check could not."""


class ResolvedName(NamedTuple):
    """The source and the destination for each address of a name, or else why the name does not resolve."""

    pairs: list[tuple[TraceEndpoint, TraceEndpoint]]
    causes: Sequence[Finding]


class NameChecker:
    """Resolves names for local endpoints, and asks other routers to resolve names for their endpoints."""

    def __init__(self, reader: KernelStateReader, policy: NpcClient, calls: RpcChannel) -> None:
        self._reader = reader
        self._npc_client = policy
        self._rpc = calls

    async def check_name_of(self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint) -> list[Finding]:
        """Resolve the name of `dst`, if it has one, as the local endpoint `src` would."""
        if not (name := _dns_name_of_endpoint(status, dst)):
            return []
        if src.is_host and (name != dst.user_argument or "." not in name):  # a short name only selects a container
            return []
        with suppress(WeaveError):  # the probes report that the network namespace is unknown
            steps, addresses = await self.resolve_name_as_container(status, src, name, dst)
            if src.is_host:
                return host_resolver_findings(src.host, name, dst.address, steps, is_resolved=bool(addresses))
            if name == dst.user_argument and src.overlay_endpoint is not None:
                steps += other_project_findings(status, src.overlay_endpoint, src.display_name, name, addresses)
            return steps
        return []

    async def check_local_resolvers(self, status: RouterStatus) -> list[Finding]:
        """Resolve a weave name in each local container that lists weave DNS, and return the faults.

        Skip containers that may not query weave DNS: network policy or subnet isolation may be intended.
        """
        weave_dns = {*map(str, status.bridge.ips), *(status.dns.anycast_server_ips if status.dns else ())}
        name_by_ip = {record.ip: record.hostname for record in reversed(status.dns_records)}

        async def check(client: TraceEndpoint) -> list[Finding] | None:
            src = named_endpoint_at(status, client.address)
            name = name_by_ip.get(str(src.address), "")
            if not name or not any(ip in (src.subnet or ()) for ip in status.bridge.ips):
                return None
            if await self._npc_client.find_dns_denial(status, src) is not None:
                return None
            try:
                steps, _ = await self.resolve_name_as_container(status, src, name, src)
                faults = [replace(step, host=status.host) for step in steps if step.has_code(*RESOLVER_FAULTS)]
            except WeaveError as exc:
                target = f"the resolver of {src.display_name}"
                faults = [codes.ADDRESS_NOT_TESTED.finding(status.host, target=target, error=exc)]
            return faults if self._reader.is_attached(src) else None

        local = [
            TraceEndpoint("", min(endpoint.addresses, key=lambda address: address.version).ip, endpoint)
            for endpoint in status.endpoints
            if endpoint.is_local and endpoint.cidrs and not endpoint.is_host
        ]
        confs = zip(local, await self._reader.read_resolv_confs(local), strict=True)
        clients = [client for client, conf in confs if not weave_dns.isdisjoint(conf.servers)]
        sampled, notes = sample_containers(status.host, "the resolver", clients)
        faults_by_container = [faults for faults in await gather(check, sampled) if faults is not None]
        return [*escalate_if_dns_down_for_all(faults_by_container), *notes]

    async def resolve_external_name(
        self, status: RouterStatus, source: str, name: str, versions: Sequence[int] = (4, 6)
    ) -> ResolvedName:
        """Resolve an external DNS name with the resolver that `source` uses."""
        steps: list[Finding] = []
        for src in (src for src in find_source_per_ip_version(status, source) if src.address.version in versions):
            steps, addresses = await self.resolve_name_on_source_host(status, src, name)
            if addresses:
                return ResolvedName(
                    [(src, endpoint_at(status, address, name)) for address in dict.fromkeys(addresses)], []
                )
            if has_unanswered_query(steps):  # a query for the other IP version would only double the wait
                break
        host = find_source_per_ip_version(status, source)[0].host
        is_conclusive = not any(step.has_code(*INCONCLUSIVE_LOOKUPS) for step in steps)
        return ResolvedName(
            [], [replace(step, host=host).qualified_if(is_conclusive, Qualifier.BLOCKS_PATH) for step in steps]
        )

    async def resolve_name_on_source_host(
        self, status: RouterStatus, src: TraceEndpoint, name: str
    ) -> tuple[list[Finding], list[IPAddress]]:
        """Resolve an external name as `src` would, on any host. Return a warning if that host's router cannot."""
        if src.is_local:
            return await self.resolve_name_as_container(status, src, name)
        request: Mapping[str, Plain] = {"o": "resolve", "t": src.address.packed, "n": name, "s": src.user_argument}
        with trio.move_on_after(TIMEOUT_S), suppress(WireError):
            response = await self._rpc.call(src.host.peer, request)
            if isinstance(addresses := response.get("r"), list):
                return messages.decode_steps(response), [*map(messages.decode_address, addresses)]
        error = f"the router of {src.host} did not resolve the name for {src.display_name}; specify the address as TO"
        return [codes.ADDRESS_NOT_TESTED.finding(target=name, error=error)], []

    async def handle_resolve_request(self, status: RouterStatus, request: Body) -> Mapping[str, Plain]:
        """Resolve a name for another router, as a local endpoint would."""
        name, title = request.get("n"), request.get("s")
        if not (isinstance(name, str) and isinstance(title, str) and is_dns_name(name)):
            raise WireError("the request has no valid DNS name")
        src = endpoint_at(status, messages.decode_address(request.get("t")), title)
        if not src.is_local:
            raise WireError(f"the endpoint {src.address} is not on this host")
        try:
            steps, addresses = await self.resolve_name_as_container(status, src, name)
        except WeaveError as exc:
            steps, addresses = [codes.ADDRESS_NOT_TESTED.finding(target=name, error=exc)], []
        return {**messages.encode_steps(steps), "r": [address.packed for address in addresses]}

    async def resolve_name_as_container(
        self, status: RouterStatus, src: TraceEndpoint, name: str, dst: TraceEndpoint | None = None
    ) -> tuple[list[Finding], list[IPAddress]]:
        """Resolve the name of `dst`, or else an external name, as a local container would. Also return its IPs."""
        full = bare_and_qualified_names(status.dns, name)
        netns = HOST_NETNS if src.is_host else self._reader.netns_path_of(src)
        files = await trio.to_thread.run_sync(names.find_resolver_files, netns, [name, *full])
        if files is None:
            return [codes.DNS_NOT_CHECKED.finding(source=src.display_name)], []
        rows = [record for record in status.dns_records if record.hostname.rstrip(".") in full]
        known = [record.ip for record in rows]
        is_requested = dst is None or name == dst.user_argument
        responses: list[DnsResponse] = []
        if steps := resolver_file_findings(src.display_name, name, files, known, is_requested=is_requested):
            addresses = [
                address for address in map(ip_address, files.hosts_file_ips) if address.version == src.address.version
            ]
        else:
            is_external = "." in name and not is_weave_dns_name(status, name)
            query = partial(self._query, src, files.resolv_conf, name)
            if is_external and await self._may_deny_docker_upstream(src, files.resolv_conf):
                responses = [select_docker_response(await gather(query, files.resolv_conf.docker_upstream))]
            else:
                responses = await gather(query, files.resolv_conf.servers or [DEFAULT_NAMESERVER])
            steps, addresses = await self._evaluate_responses(status, src, name, dst, files, rows, responses)
        answer = NameLookup(src.address, name, tuple(sorted(set(addresses), key=int)))
        failure = add_unresponsive_servers(answer, files.resolv_conf, responses)
        return [adapt_fix_to_runtime(_add_lookup(step, answer, failure), src) for step in steps], addresses

    async def _query(self, src: TraceEndpoint, conf: ResolvConf, name: str, server: str) -> DnsResponse:
        resolve = partial(names.resolve_as_stub_resolver, server, conf, name, src.address.version)
        return await self._reader.run_dns_probe(src, resolve)

    async def _may_deny_docker_upstream(self, src: TraceEndpoint, conf: ResolvConf) -> bool:
        """Return whether policy may deny the query that Docker's resolver forwards, which is not marked as a probe."""
        if conf.servers != (DOCKER_DNS,) or conf.docker_container_upstream != conf.docker_upstream:
            return False
        for server in map(ip_address, conf.docker_upstream):
            if server.version == src.address.version and await self._npc_client.may_deny(
                src.address, server, "udp", DNS_PORT
            ):
                return True
        return False

    async def _evaluate_responses(
        self,
        status: RouterStatus,
        src: TraceEndpoint,
        name: str,
        dst: TraceEndpoint | None,
        files: ResolverFiles,
        rows: Sequence[DnsRecord],
        responses: Sequence[DnsResponse],
    ) -> tuple[list[Finding], list[IPAddress]]:
        """Return the findings about the nameservers' responses, and the addresses that the client uses."""
        dns, known = status.dns, [record.ip for record in rows]
        lost = dst.host.nickname if dst and rows and not any(record.is_peer_reachable for record in rows) else ""
        weave_dns = [] if dns is None else [*map(str, status.bridge.ips), *dns.anycast_server_ips]
        is_weave_name = dst is not None or is_weave_dns_name(status, name)
        upstream = dns.upstream_servers if dns and not is_weave_name else ()
        has_servfail = any(response.lookup_error == "SERVFAIL" for response in responses)
        lacks_stub_zone = bool(known) and not any(response.is_unresponsive for response in responses)
        steps = dns_resolution_findings(
            src.display_name,
            name,
            files.resolv_conf,
            responses,
            known,
            weave_dns,
            is_requested=dst is None or name == dst.user_argument,
            lost=lost,
            upstream=upstream,
            tcp_blocked=await _find_tcp_blocked_dns_servers(upstream, name, src.address.version)
            if has_servfail
            else (),
            needs_weave_dns=lacks_stub_zone if src.pod_key else is_weave_name,
        )
        steps = await add_upstream_firewall_cause(steps, upstream)
        if any(step.has_code(codes.DNS_SERVER_ORDER, codes.DNS_SINKHOLE) for step in steps):
            return steps, []
        answer = next((response for response in responses if response.addresses), None)
        if answer is None:
            return steps, []
        if files.has_crlf_nameserver:
            steps.append(codes.RESOLV_CONF_CRLF.finding(container=src.display_name))
        if not files.is_resolv_conf_world_readable:
            steps.append(codes.RESOLV_CONF_UNREADABLE.finding(container=src.display_name))
        if not known and "." in name and answer.name.rstrip(".") != name.rstrip("."):
            query = partial(names.query_nameserver, answer.server, [f"{name}."], src.address.version, ABSOLUTE_NAME_S)
            steps += search_list_findings(src.display_name, answer, await self._reader.run_dns_probe(src, query))
        return steps, [*map(ip_address, answer.addresses)]


def _add_lookup(step: Finding, answer: NameLookup, failure: NameLookup) -> Finding:
    """Return a step with the answer or the failed query that the step describes, if any."""
    if step.has_code(*ANSWERS):
        return replace(step, lookup=answer)
    is_failure = not answer.addresses or step.has_code(codes.DNS_FIRST_SERVER_DOWN)
    is_misconfigured = step.has_code(codes.DNS_NO_NAMESERVER, codes.DNS_SERVER_ORDER, codes.DNS_SINKHOLE)
    return replace(step, lookup=failure) if is_failure and not is_misconfigured else step


def has_unanswered_query(findings: Sequence[Finding]) -> bool:
    """Return whether a finding is about a nameserver that sent no response."""
    return any(finding.lookup and finding.lookup.unresponsive_servers for finding in findings)


def status_with_resolved_name(
    status: RouterStatus, name: str, resolve: Callable[[str], Sequence[IPAddress]]
) -> RouterStatus:
    """Return the status with the addresses that `resolve` has for `name`, unless weave DNS has a record for `name`.

    `name` may omit the weave domain.
    """
    dns = status.dns
    if dns is None:
        return status
    fqdn = f"{name.lower().rstrip('.')}.".removesuffix(f".{dns.domain}").rstrip(".") + f".{dns.domain}"
    if any(record.hostname == fqdn for record in dns.records):
        return status
    added = [DnsRecord(fqdn, "", "", str(address), is_peer_reachable=True) for address in resolve(fqdn)]
    return replace(status, dns=replace(dns, records=[*dns.records, *added]))


async def _find_tcp_blocked_dns_servers(servers: Sequence[str], name: str, version: int) -> list[str]:
    """Return the upstream DNS servers whose answer for a name needs TCP, but that this host cannot reach over TCP."""
    results = await gather(
        lambda server: trio.to_thread.run_sync(names.is_tcp_fallback_blocked, server, name, version), servers
    )
    return [server for server, is_blocked in zip(servers, results, strict=True) if is_blocked]


def _dns_name_of_endpoint(status: RouterStatus, endpoint: TraceEndpoint) -> str:
    """Return the DNS name that the user specified for an endpoint, or else its first registered name, if any."""
    dns = status.dns
    if dns is None:
        return ""
    ip = str(endpoint.address)
    registered = [record.hostname.rstrip(".") for record in dns.records if record.ip == ip]
    if any(
        endpoint.user_argument.lower().rstrip(".") in (name.lower(), name.partition(".")[0].lower())
        for name in registered
    ):
        return endpoint.user_argument
    if registered:
        return registered[0]
    is_name = not (is_address(endpoint.user_argument) or "/" in endpoint.user_argument or ":" in endpoint.user_argument)
    return endpoint.user_argument if is_name else ""

"""Collect the observations of `weave check FROM TO`: find the endpoints, and check the paths between them.

This module asks the judge only to decide what to probe next.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.diagnosis.absence import assumes_absence
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.virtual_servers import vip_without_backends_warnings
from weave.api.errors import NotFound
from weave.controllers.component import ComponentRegistry
from weave.diagnosis.checks.network_check import NetworkChecker
from weave.diagnosis.findings.dependencies import CLIENT_SYMPTOMS
from weave.diagnosis.findings.hosts.mesh import unreachable_hosts
from weave.diagnosis.judge.path_findings import partly_tested_warnings
from weave.diagnosis.judge.path_verdict import is_path_working
from weave.diagnosis.judge.verdict import judge, may_have_cause_on_host
from weave.diagnosis.kubernetes.service_check import KubeServiceChecker
from weave.diagnosis.observations import ConnectionObservations
from weave.diagnosis.paths.address_check import AddressChecker, select_services_with_port
from weave.diagnosis.paths.name_check import (
    ANSWERS,
    NameChecker,
    ResolvedName,
    has_unanswered_query,
    status_with_resolved_name,
)
from weave.diagnosis.paths.query_check import QueryChecker
from weave.diagnosis.results import CheckResult, PathCheckResult
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.diagnosis.trace.endpoints import (
    LAN,
    EndpointPairs,
    UntestablePathError,
    find_endpoint_pairs,
    find_pairs_for_addresses,
    find_source_per_ip_version,
    is_dns_name,
    is_external_source,
    matches_any_endpoint,
    may_be_external_name,
    normalise_address_argument,
    refers_to_container,
    untested_source_notes,
)
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import WeaveError

MAX_ADDRESSES = 8
"""The maximum number of addresses of one name that are probed."""
FOLLOW_UP_DEADLINE_S = 23.0
"""When a check stops following DNS queries and answers, so that it ends before the API's timeout."""
NAME_OVERRIDES = (codes.HOSTS_FILE_CONFLICT, codes.DNS_WRONG_ANSWER)
"""The findings that a client resolves a weave name to another address, such as that of a proxy."""
MISSING_RECORDS = (codes.DNS_NO_RECORD, codes.DNS_QUERY_REJECTED)
"""The findings that a router with another DNS domain causes for the names of its containers."""


class ConnectionChecker:
    """Checks the connection between two endpoints that a user has named."""

    def __init__(
        self,
        addresses: AddressChecker,
        names: NameChecker,
        queries: QueryChecker,
        kube_services: KubeServiceChecker,
        network: NetworkChecker,
        components: ComponentRegistry,
        status: Callable[[], RouterStatus],
    ) -> None:
        self._address_checker = addresses
        self._name_checker = names
        self._query_checker = queries
        self._kube_services = kube_services
        self._network_checker = network
        self._components = components
        self._cached_status = status

    async def observe_connection(self, source: str, destination: str, flow: TracedFlow) -> ConnectionObservations:
        """Probe the path from the source to each address of the destination. After a failure, read its hosts."""
        source, destination = normalise_address_argument(source), normalise_address_argument(destination)
        deadline = trio.current_time() + FOLLOW_UP_DEADLINE_S
        try:
            observed = await self._observe_all_addresses(source, destination, flow, deadline)
        except UntestablePathError as exc:
            host = self._cached_status().host
            untested = codes.ADDRESS_NOT_TESTED.finding(host, target=destination, error=str(exc))
            return ConnectionObservations(source, destination, host, findings=[untested])
        except NotFound as exc:
            return await self._observe_absent_container(source, destination, exc)
        with trio.move_on_at(deadline):
            findings = judge(observed).findings
            queries = await self._query_checker.follow_unanswered_queries(self._cached_status(), findings, source)
            observed = replace(observed, unanswered_queries=queries)
        result = judge(observed)
        with trio.move_on_at(deadline):
            warnings = await self._network_checker.read_container_warnings(_list_containers(result))
            observed = replace(observed, endpoint_warnings=warnings)
            if any(map(assumes_absence, result.findings)):
                observed = replace(observed, unknown_hosts=await self._network_checker.find_unknown_hosts())
        if result.path_results and any(error.has_code(*MISSING_RECORDS) for error in result.errors):
            mismatches = _domain_mismatches((await self._network_checker.observe_network()).findings)
            return replace(observed, findings=[*observed.findings, *mismatches])
        if not may_have_cause_on_host(result.findings):
            return observed
        hosts = {*result.checked_hosts, *(finding.host for finding in result.findings)}
        return replace(observed, suspects=await self._network_checker.read_suspects(hosts))

    async def _observe_absent_container(self, source: str, destination: str, error: NotFound) -> ConnectionObservations:
        """Explain a name of a container that is stopped or not attached; raise `NotFound` for any other name."""
        status = self._cached_status()
        name = destination if source == LAN or matches_any_endpoint(status, source) else source
        if absent := await self._network_checker.find_absent_containers(name):
            return ConnectionObservations(source, destination, status.host, findings=absent)
        causes = [finding.reported_by(status.host).text for finding in await self._network_checker.find_unknown_hosts()]
        raise NotFound(". ".join([*causes, str(error)]))

    async def _observe_all_addresses(
        self, source: str, destination: str, flow: TracedFlow, deadline: float
    ) -> ConnectionObservations:
        status = status_with_resolved_name(self._cached_status(), destination, self._components.resolve_name)
        try:
            pairs = find_endpoint_pairs(status, source, destination, self._components.virtual_servers())
        except NotFound as exc:
            return await self._observe_external_name(status, source, destination, flow, exc)
        observed = await self._observe_pairs(status, source, destination, pairs, flow)
        if (answer := _find_differing_answer(observed, pairs)) is None or answer.lookup is None:
            return observed
        overrides = [replace(answer, host=pairs[0][0].host)] if answer.has_code(*NAME_OVERRIDES) else []
        servers, name = self._components.virtual_servers(), "" if overrides else destination
        answered = find_pairs_for_addresses(status, pairs[0][0], answer.lookup.addresses, servers, name)
        with trio.move_on_at(deadline):
            flow = replace(flow, runs_extra_tests=not overrides)
            return replace(
                await self._observe_pairs(status, source, destination, answered, flow), name_overrides=overrides
            )
        untested = codes.ADDRESS_NOT_TESTED.finding(target=answered[0][1].address, error="the check ran out of time")
        return replace(observed, findings=[*observed.findings, untested])

    async def _observe_external_name(
        self, status: RouterStatus, source: str, name: str, flow: TracedFlow, not_found: NotFound
    ) -> ConnectionObservations:
        """Resolve a name that weave does not know in the client, and probe the addresses in the answer."""
        pairs, causes = await self._resolve_unknown_argument(status, source, name, not_found)
        if not pairs:
            return ConnectionObservations(source, name, status.host, findings=causes)
        answer = [dst.address for _, dst in pairs]
        pairs = find_pairs_for_addresses(status, pairs[0][0], answer, self._components.virtual_servers(), name)
        observed = await self._observe_pairs(status, source, name, pairs, flow)
        if not observed.probed.paths or answer[0].version == 6:
            return observed
        return replace(observed, ipv6_paths=await self._probe_ipv6_addresses(status, source, name, flow))

    async def _observe_pairs(
        self, status: RouterStatus, source: str, destination: str, pairs: EndpointPairs, flow: TracedFlow
    ) -> ConnectionObservations:
        observed = ConnectionObservations(source, destination, status.host, is_explicit_port=flow.is_explicit_port)
        pairs = [
            (
                src,
                replace(dst, virtual_server=dst.virtual_server or self._components.find_imported_service(dst.address)),
            )
            for src, dst in pairs
        ]
        pairs, declared = await self._kube_services.resolve_cluster_ips(select_services_with_port(pairs, flow), flow)
        if not pairs:
            return replace(observed, findings=declared)
        unserved = vip_without_backends_warnings([dst.virtual_server for _, dst in pairs if dst.virtual_server])
        pairs = _omit_unserved_vips(pairs)
        probed = await self._address_checker.check_with_retry(pairs[:MAX_ADDRESSES], flow, is_thorough=True)
        gone = [
            arg
            for arg in (source, destination)
            if matches_any_endpoint(status, arg) and not matches_any_endpoint(self._cached_status(), arg)
        ]
        if lost := _detached_container_findings(await self._check_hosts_for(gone), gone):
            return replace(observed, findings=lost)
        skipped = partly_tested_warnings(destination, "addresses", len(pairs), MAX_ADDRESSES)
        skipped += untested_source_notes(status, source, [src for src, _ in pairs[:MAX_ADDRESSES]])
        return replace(
            observed,
            probed=probed,
            findings=[*declared, *unserved, *skipped],
            is_partitioned=bool(unreachable_hosts(status)),
            router_warnings=status.warnings,
        )

    async def _resolve_unknown_argument(
        self, status: RouterStatus, source: str, destination: str, not_found: NotFound
    ) -> ResolvedName:
        """Resolve a destination that weave does not know as the source does, or report why an argument is unknown."""
        unknown = [arg for arg in (source, destination) if arg != LAN and not matches_any_endpoint(status, arg)]
        network = await self._check_hosts_for(unknown)
        if lost := _detached_container_findings(network, unknown):
            return ResolvedName([], lost)
        is_external_name = may_be_external_name(status, destination)
        if is_external_source(status, source) and is_external_name and "." in destination:
            raise UntestablePathError("the resolver of an external client is unknown; specify the address as TO")
        message = ". ".join([str(not_found), *(mismatch.text for mismatch in _domain_mismatches(network))])
        if source in unknown or is_external_source(status, source) or not is_dns_name(destination):
            raise NotFound(message)
        try:
            resolved = await self._name_checker.resolve_external_name(status, source, destination)
        except WeaveError:
            if is_external_name and "." in destination:
                raise
            raise NotFound(message) from None
        if resolved.pairs:
            return resolved
        client = find_source_per_ip_version(status, source)[0]
        if has_unanswered_query(resolved.causes):
            if client.pod_key:  # weave does not know the names of Services
                return resolved
        elif faults := await self._kube_services.explain_missing_record(client, destination):
            return ResolvedName([], faults)
        is_cluster_name = client.pod_key is not None and "svc" in destination.split(".")
        if not (is_external_name or is_cluster_name) or client.is_host:
            raise NotFound(message)
        errors = [cause for cause in resolved.causes if Qualifier.BLOCKS_PATH in cause.qualifiers]
        if "." not in destination and errors:  # more likely the mistyped name of a container
            raise NotFound(f"{message}. As a DNS name: {errors[0].cause}")
        return resolved

    async def _check_hosts_for(self, unknown_args: Sequence[str]) -> Sequence[Finding]:
        """Check all hosts if an unknown argument may refer to a container. Otherwise return no findings."""
        if not unknown_args or any("." in arg for arg in unknown_args):  # external
            return []
        return (await self._network_checker.observe_network()).findings

    async def _probe_ipv6_addresses(
        self, status: RouterStatus, source: str, name: str, flow: TracedFlow
    ) -> Sequence[PathCheckResult]:
        """Probe the IPv6 addresses of an external name, if the source has an IPv6 address."""
        pairs, _ = await self._name_checker.resolve_external_name(status, source, name, versions=(6,))
        pairs, _ = await self._kube_services.resolve_cluster_ips(pairs, flow)  # IPv4 has shown the Service's faults
        if not pairs:
            return ()
        flow = replace(flow, runs_extra_tests=False)
        return (await self._address_checker.check_with_retry(pairs[:MAX_ADDRESSES], flow, is_thorough=False)).paths


def _list_containers(result: CheckResult) -> list[Endpoint]:
    """Return the containers at the ends of the probed paths, except those whose router has not responded."""
    silent = {finding.host for finding in result.findings if finding.category == "router"}
    ends = (end for path in result.path_results for end in (path.trace.source, path.trace.destination))
    return [end.overlay_endpoint for end in ends if end.overlay_endpoint and not end.is_host and end.host not in silent]


def _find_differing_answer(observed: ConnectionObservations, pairs: EndpointPairs) -> Finding | None:
    """Return the client's lookup of the destination, if the probes do not show whether that answer works.

    To save time, the registered addresses of a name are probed while the client resolves the name.
    """
    (src, first), paths = pairs[0], observed.probed.paths
    registered = {dst.address for _, dst in pairs if dst.address.version == src.address.version}
    for step in (step for path in paths for step in path.dns_and_quality_findings if step.has_code(*ANSWERS)):
        if step.lookup is None or (step.lookup.client, step.lookup.name) != (src.address, observed.destination):
            continue
        answer, is_override = set(step.lookup.addresses) - {src.address}, step.has_code(*NAME_OVERRIDES)
        if not answer or answer == registered or (first.is_host and not is_override):  # a nickname means the bridge
            return None
        return step if is_override or answer.isdisjoint(registered) or not all(map(is_path_working, paths)) else None
    return None


def _detached_container_findings(network: Sequence[Finding], args: Sequence[str]) -> list[Finding]:
    """Return the findings about the containers in `args` that have lost their weave interface."""
    return [
        finding
        for finding in network
        if not finding.has_code(codes.CONTAINER_START_FAILED, *CLIENT_SYMPTOMS)
        and finding.container is not None
        and any(refers_to_container(arg, finding.container) for arg in args)
    ]


def _domain_mismatches(network: Sequence[Finding]) -> list[Finding]:
    return [finding for finding in network if finding.has_code(codes.DNS_DOMAIN_MISMATCH)]


def _omit_unserved_vips(pairs: EndpointPairs) -> EndpointPairs:
    """Omit each VIP without backends that has no ports, or not the first address's IP version. Never omit all."""
    served = [
        (src, dst)
        for src, dst in pairs
        if dst.virtual_server is None
        or dst.virtual_server.backends
        or (dst.virtual_server.target_ports and dst.address.version == pairs[0][1].address.version)
    ]
    return served or pairs

"""Collect the observations of `weave check FROM TO`: find the endpoints, and check the paths between them.

This module asks the judge only to decide what to probe next.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.errors import NotFound
from weave.api.findings import Finding, Qualifier
from weave.api.virtual_servers import vip_without_backends_warnings
from weave.controllers.component import ComponentRegistry
from weave.diagnosis.address_check import AddressChecker
from weave.diagnosis.findings.mesh import unreachable_hosts
from weave.diagnosis.judge.path_findings import partly_tested_warnings
from weave.diagnosis.judge.verdict import judge, may_have_cause_on_host
from weave.diagnosis.name_check import NameChecker, ResolvedName, status_with_resolved_name
from weave.diagnosis.network_check import NetworkChecker
from weave.diagnosis.observations import ConnectionObservations
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import (
    LAN,
    TraceEndpoint,
    UntestablePathError,
    find_endpoint_pairs,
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
NAME_OVERRIDES = (codes.HOSTS_FILE_CONFLICT, codes.DNS_WRONG_ANSWER)
"""The findings that a client resolves a weave name to another address, such as that of a proxy."""
MISSING_RECORDS = (codes.DNS_NO_RECORD, codes.DNS_QUERY_REJECTED)
"""The findings that a router with another DNS domain causes for the names of its containers."""

EndpointPairs = list[tuple[TraceEndpoint, TraceEndpoint]]


class ConnectionChecker:
    """Checks the connection between two endpoints that a user has named."""

    def __init__(
        self,
        addresses: AddressChecker,
        names: NameChecker,
        network: NetworkChecker,
        components: ComponentRegistry,
        status: Callable[[], RouterStatus],
    ) -> None:
        self._address_checker = addresses
        self._name_checker = names
        self._network_checker = network
        self._components = components
        self._cached_status = status

    async def observe_connection(self, source: str, destination: str, flow: TracedFlow) -> ConnectionObservations:
        """Probe the path from the source to each address of the destination. After a failure, read its hosts."""
        source, destination = normalise_address_argument(source), normalise_address_argument(destination)
        try:
            observed = await self._observe_all_addresses(source, destination, flow)
        except UntestablePathError as exc:
            host = self._cached_status().nickname
            untested = codes.ADDRESS_NOT_TESTED.finding(host, target=destination, error=str(exc))
            return ConnectionObservations(source, destination, host, findings=[untested])
        except NotFound as exc:
            return await self._observe_absent_container(source, destination, exc)
        result = judge(observed)
        if result.path_results and any(error.has_code(*MISSING_RECORDS) for error in result.errors):
            mismatches = _domain_mismatches((await self._network_checker.observe_network()).findings)
            return replace(observed, findings=[*observed.findings, *mismatches])
        if not may_have_cause_on_host(result.findings):
            return observed
        hosts = {*result.checked_hosts, *(finding.host for finding in result.findings)}
        return replace(observed, suspects=await self._network_checker.read_suspects(hosts))

    async def _observe_absent_container(self, source: str, destination: str, error: NotFound) -> ConnectionObservations:
        """Explain a name of a container that is stopped or not attached; raise `error` for any other name."""
        status = self._cached_status()
        name = destination if source == LAN or matches_any_endpoint(status, source) else source
        if absent := await self._network_checker.find_absent_containers(name):
            return ConnectionObservations(source, destination, status.nickname, findings=absent)
        raise error

    async def _observe_all_addresses(self, source: str, destination: str, flow: TracedFlow) -> ConnectionObservations:
        status = status_with_resolved_name(self._cached_status(), destination, self._components.resolve_name)
        not_found, pairs = None, []
        observed = ConnectionObservations(source, destination, status.nickname, is_explicit_port=flow.is_explicit_port)
        try:
            pairs = find_endpoint_pairs(status, source, destination, self._components.virtual_servers())
        except NotFound as exc:
            not_found = exc
        if not_found is not None:
            pairs, causes = await self._resolve_unknown_argument(status, source, destination, not_found)
            if not pairs:
                return replace(observed, findings=causes)
        pairs = [
            (
                src,
                replace(dst, virtual_server=dst.virtual_server or self._components.find_imported_service(dst.address)),
            )
            for src, dst in pairs
        ]
        pairs = _select_services_with_port(pairs, flow)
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
        if not_found is not None and pairs[0][1].address.version == 4:
            observed = replace(observed, ipv6_paths=await self._probe_ipv6_addresses(status, source, destination, flow))
        skipped = partly_tested_warnings(destination, "addresses", len(pairs), MAX_ADDRESSES)
        skipped += untested_source_notes(status, source, [src for src, _ in pairs[:MAX_ADDRESSES]])
        observed = replace(
            observed,
            probed=probed,
            findings=[*unserved, *skipped],
            is_partitioned=bool(unreachable_hosts(status)),
            router_warnings=status.warnings,
        )
        lookups = (step for path in probed.paths for step in path.dns_and_quality_findings)
        if flow.runs_extra_tests and any(step.has_code(*NAME_OVERRIDES) for step in lookups):
            return await self._observe_overridden_name(status, pairs[0][0], destination, flow) or observed
        return observed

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
        if not is_external_name or find_source_per_ip_version(status, source)[0].is_host:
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
        if not pairs:
            return ()
        flow = replace(flow, runs_extra_tests=False)
        return (await self._address_checker.check_with_retry(pairs[:MAX_ADDRESSES], flow, is_thorough=False)).paths

    async def _observe_overridden_name(
        self, status: RouterStatus, src: TraceEndpoint, name: str, flow: TracedFlow
    ) -> ConnectionObservations | None:
        """Check the address that a local container's hosts file or nameserver gives for a weave name, if possible."""
        if not src.is_local:
            return None
        steps, addresses = await self._name_checker.resolve_name_as_container(status, src, name)
        overrides = [step for step in steps if step.has_code(*NAME_OVERRIDES)]
        if not overrides or not addresses or addresses[0] == src.address:
            return None
        flow = replace(flow, runs_extra_tests=False)
        observed = await self._observe_all_addresses(src.user_argument, str(addresses[0]), flow)
        return replace(observed, name_overrides=[replace(overrides[0], host=src.host)])


def _detached_container_findings(network: Sequence[Finding], args: Sequence[str]) -> list[Finding]:
    """Return the findings about the containers in `args` that have lost their weave interface."""
    return [
        finding
        for finding in network
        if finding.container is not None and any(refers_to_container(arg, finding.container) for arg in args)
    ]


def _domain_mismatches(network: Sequence[Finding]) -> list[Finding]:
    return [finding for finding in network if finding.has_code(codes.DNS_DOMAIN_MISMATCH)]


def _select_services_with_port(pairs: EndpointPairs, flow: TracedFlow) -> EndpointPairs:
    """Select the services that forward the flow's port, because services with different ports can share a VIP."""
    if not flow.is_explicit_port or pairs[0][1].virtual_server is None:
        return pairs
    forwarding = [
        (src, dst)
        for src, dst in pairs
        if dst.virtual_server and dst.virtual_server.target_port(flow.protocol, flow.port)
    ]
    return forwarding or pairs[:1]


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

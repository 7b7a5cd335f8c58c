"""Collect the observations of `weave check`: about all hosts, or about the path between two endpoints.

This module asks the judge only to decide what to probe next.

A request to another router names its operation in the key "o":

    operation  message   keys
    host       request   "v": 2 to ask for structured findings; "s": true to ask only for the findings about
                         settings, without probes. An older router ignores "s".
               response  "g": structured findings, or "f": findings as text; "i", "m", "r": settings
                         (see `trace.messages`)
    alive      response  none; the response proves that the router is responsive

For the operations path, ports, resolve, lan, watch, count and bundle, see `path_check`, `lan_check`, `prober` and
`bundles`.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import trio

from weave.addresses import IPAddress
from weave.api import codes
from weave.api.errors import NotFound
from weave.api.findings import Finding, Qualifier
from weave.api.flows import FlowQuery, FlowReport
from weave.api.report import Report
from weave.api.virtual_servers import VirtualServer, vip_without_backends_warnings
from weave.config.settings import Settings
from weave.controllers.component import ComponentRegistry
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.rpc import CHECK, CHECKS_FEATURE, Body, PeerMustRestartError, RpcChannel, call_all_hosts
from weave.errors import LocalError, WeaveError
from weave.features.diagnosis.bundles import BundleCollector
from weave.features.diagnosis.capture import CaptureServer
from weave.features.diagnosis.facts import ArpReplies, ComparedHostSettings
from weave.features.diagnosis.findings.mesh import hosts_possibly_off_on_purpose, mesh_findings, unreachable_hosts
from weave.features.diagnosis.findings.names import stale_record_findings
from weave.features.diagnosis.findings.network import (
    observe_usage,
    policy_denial_findings,
    summarise_mesh_size,
    unique_peer_display_names,
)
from weave.features.diagnosis.findings.underlay import (
    default_route_findings,
    duplicate_address_findings,
    proxy_arp_findings,
    setting_mismatch_findings,
)
from weave.features.diagnosis.host_check import HostChecker
from weave.features.diagnosis.judge.addresses import address_findings
from weave.features.diagnosis.judge.causes import LINK, merge_host_findings, sort_by_severity
from weave.features.diagnosis.judge.check_result import build_check_result
from weave.features.diagnosis.judge.path_findings import partly_tested_warnings
from weave.features.diagnosis.judge.path_verdict import failed_flow_names, is_ipv6_disabled_in_source, is_path_working
from weave.features.diagnosis.judge.reassessment import has_unexplained_loss
from weave.features.diagnosis.judge.verdict import judge, may_have_cause_on_host
from weave.features.diagnosis.lan_check import LanPathChecker
from weave.features.diagnosis.link_quality import is_any_link_changing_mode
from weave.features.diagnosis.observations import (
    AddressObservations,
    ConnectionObservations,
    NetworkObservations,
    ProbedPaths,
)
from weave.features.diagnosis.path_check import (
    MAX_PROBES,
    MAX_SERVICES,
    PathChecker,
    find_cluster_ip,
    flows_for_service_ports,
    recently_used_flows,
)
from weave.features.diagnosis.policy_check import PolicyCoverageChecker
from weave.features.diagnosis.prober import ContainerProber
from weave.features.diagnosis.results import PathCheckResult
from weave.features.diagnosis.status import DnsRecord, Peer, RouterStatus
from weave.features.diagnosis.trace.endpoints import (
    LAN,
    EndpointKind,
    TraceEndpoint,
    UntestablePathError,
    endpoint_at,
    find_endpoint_pairs,
    find_source_per_ip_version,
    is_dns_name,
    is_external_source,
    matches_any_endpoint,
    may_be_external_name,
    named_endpoint_at,
    normalise_address_argument,
    refers_to_container,
    untested_source_notes,
)
from weave.features.diagnosis.trace.kernel_reader import KernelStateReader
from weave.features.diagnosis.trace.messages import (
    decode_findings,
    decode_host_settings,
    encode_findings,
    encode_host_settings,
)
from weave.features.diagnosis.trace.path import PING, TracedFlow
from weave.features.diagnosis.trace.tracer import Tracer
from weave.features.diagnosis.vip_check import probe_vips_and_egress_ips
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.system.concurrency import gather
from weave.system.recent import CachedResult
from weave.wire import Plain

TIMEOUT_S = 6.0
"""The timeout for other hosts. Most hosts respond within two seconds, but an overloaded host needs longer."""
EXTRA_TIMEOUT_S = 12.0
"""The timeout extension for a router that answered the liveness request and may have many containers to check."""
FLOWS_S = 3.0
SUSPECTS_S = 5.0
"""The timeout for the hosts on a failing path to report their settings."""
SETTLE_S = (1.5, 4.0)
"""The delays before a path is checked again. A link changes its mode in about a second; the sleeve needs longer."""
MAX_ADDRESSES = 8
"""The maximum number of addresses of one name that are probed."""
MAX_BACKENDS = 6
"""The maximum number of backends of a service that are probed one by one."""
THOROUGH_RETRY_DEADLINE_S = 25.0
"""When `weave check FROM TO` abandons a repeated check."""
QUICK_RETRY_DEADLINE_S = 10.0
"""When plain `weave check` abandons a repeated check of a VIP or a service IP."""
STRUCTURED = 2
"""The format version in which a finding has separate fields for cause, fix and evidence."""
NAME_OVERRIDES = (codes.HOSTS_FILE_CONFLICT, codes.DNS_WRONG_ANSWER)
"""The findings that a client resolves a weave name to another address, such as that of a proxy."""
INCONCLUSIVE_LOOKUPS = (codes.FIREWALL_MATCHES_CLIENT, codes.DNS_NOT_CHECKED, codes.ADDRESS_NOT_TESTED)
"""The findings that a real client may resolve a name, although the check could not."""
MISSING_RECORDS = (codes.DNS_NO_RECORD, codes.DNS_QUERY_REJECTED)
"""The findings that a router with another DNS domain causes for the names of its containers."""
Flows = Callable[[FlowQuery], Awaitable[Sequence[FlowReport]]]


class ResolvedName(NamedTuple):
    """The source and the destination for each address of a name, or else why the name does not resolve."""

    pairs: list[tuple[TraceEndpoint, TraceEndpoint]]
    causes: Sequence[Finding]


class HostCheckResponse(NamedTuple):
    """The findings and settings of another host."""

    findings: Sequence[Finding]
    settings: ComparedHostSettings | None


class NetworkChecker:
    """Runs checks for the local API and for other routers."""

    def __init__(
        self,
        settings: Settings,
        *,
        mesh: MeshService,
        reader: KernelStateReader,
        tracer: Tracer,
        report: Callable[[], Report],
        status: CachedResult[RouterStatus],
        host_checker: HostChecker,
        coverage_checker: PolicyCoverageChecker,
        tunnels: Sequence[str],
        flows: Flows,
        components: ComponentRegistry,
        linked: MultiClusterMeshView,
    ) -> None:
        self.rpc = RpcChannel(mesh, CHECK, self._handle_rpc_request, 3 * MAX_PROBES)
        self.capture_server = CaptureServer(linked, reader, status, tunnels)
        prober = ContainerProber(linked, self.rpc, reader, self.capture_server, components)
        self._path_checker = PathChecker(tracer, prober, reader, self.rpc, status, components)
        self._lan_checker = LanPathChecker(mesh, self.rpc, self._path_checker, prober, tracer, status)
        self._components = components

        self._host_checker = host_checker
        self._coverage_checker = coverage_checker
        self.bundle_collector = BundleCollector(settings, self.rpc, report)
        self._query_flow_reports = flows
        self._cached_status = status
        self._mesh = mesh

    async def observe_connection(self, source: str, destination: str, flow: TracedFlow) -> ConnectionObservations:
        """Probe the path from the source to each address of the destination. After a failure, read its hosts."""
        source, destination = normalise_address_argument(source), normalise_address_argument(destination)
        try:
            observed = await self._observe_all_addresses(source, destination, flow)
        except UntestablePathError as exc:
            host = self._cached_status().nickname
            untested = codes.ADDRESS_NOT_TESTED.finding(host, target=destination, error=str(exc))
            return ConnectionObservations(source, destination, host, findings=[untested])
        result = judge(observed)
        if result.path_results and any(error.has_code(*MISSING_RECORDS) for error in result.errors):
            mismatches = _domain_mismatches((await self.observe_network()).findings)
            return replace(observed, findings=[*observed.findings, *mismatches])
        if not may_have_cause_on_host(result.findings):
            return observed
        hosts = {*result.checked_hosts, *(finding.host for finding in result.findings)}
        return replace(observed, suspects=await self._read_suspects(hosts))

    async def _read_suspects(self, hosts: Collection[str]) -> list[Finding]:
        """Return the findings about the settings of some hosts, and about those hosts that are unreachable."""
        status = self._cached_status()
        suspects = [
            finding
            for finding in mesh_findings(status)
            if (finding.other_host or finding.host) in hosts or finding.has_code(codes.LAN_UNREACHABLE)
        ]

        async def read(peer: Peer) -> list[Finding]:
            with trio.move_on_after(SUSPECTS_S), suppress(WeaveError):  # the symptoms are reported without a cause
                if peer.name == status.peer_name:
                    return await self._host_checker.check_settings(status)
                body = await self.rpc.call(PeerName(peer.name), {"o": "host", "v": STRUCTURED, "s": True})
                return decode_findings(body, peer.nickname)
            return []

        peers = [peer for peer in status.peers if peer.is_reachable and peer.nickname in hosts]
        return [*suspects, *(finding for findings in await gather(read, peers) for finding in findings)]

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
        if (
            flow.is_explicit_port and pairs[0][1].virtual_server is not None
        ):  # services with different ports can share a VIP
            pairs = [
                (src, dst)
                for src, dst in pairs
                if dst.virtual_server and dst.virtual_server.target_port(flow.protocol, flow.port)
            ] or pairs[:1]
        unserved = vip_without_backends_warnings([dst.virtual_server for _, dst in pairs if dst.virtual_server])
        pairs = [
            (src, dst)
            for src, dst in pairs
            if dst.virtual_server is None
            or dst.virtual_server.backends
            or (dst.virtual_server.target_ports and dst.address.version == pairs[0][1].address.version)
        ] or pairs
        probed = await self._check_paths_with_retry(pairs[:MAX_ADDRESSES], flow, is_thorough=True)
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
            resolved = await self._resolve_external_name(status, source, destination)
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

    async def _probe_ipv6_addresses(
        self, status: RouterStatus, source: str, name: str, flow: TracedFlow
    ) -> Sequence[PathCheckResult]:
        """Probe the IPv6 addresses of an external name, if the source has an IPv6 address."""
        pairs, _ = await self._resolve_external_name(status, source, name, versions=(6,))
        if not pairs:
            return ()
        flow = replace(flow, runs_extra_tests=False)
        return (await self._check_paths_with_retry(pairs[:MAX_ADDRESSES], flow, is_thorough=False)).paths

    async def _observe_overridden_name(
        self, status: RouterStatus, src: TraceEndpoint, name: str, flow: TracedFlow
    ) -> ConnectionObservations | None:
        """Check the address that a local container's hosts file or nameserver gives for a weave name, if possible."""
        if not src.is_local:
            return None
        steps, addresses = await self._path_checker.resolve_name_as_container(status, src, name)
        overrides = [step for step in steps if step.has_code(*NAME_OVERRIDES)]
        if not overrides or not addresses or addresses[0] == src.address:
            return None
        flow = replace(flow, runs_extra_tests=False)
        observed = await self._observe_all_addresses(src.user_argument, str(addresses[0]), flow)
        return replace(observed, name_overrides=[replace(overrides[0], host=src.host)])

    async def _check_paths_with_retry(
        self, pairs: Sequence[tuple[TraceEndpoint, TraceEndpoint]], flow: TracedFlow, *, is_thorough: bool
    ) -> ProbedPaths:
        """Check paths, and check them again after an unexplained loss: links may have changed in the meantime."""
        errors: list[LocalError] = []

        async def check(pair: tuple[TraceEndpoint, TraceEndpoint]) -> list[PathCheckResult]:
            is_fallback = pair[1].address.version != pairs[0][1].address.version
            is_deep = is_thorough and not is_fallback
            try:
                return await self._check_path_to_address(*pair, flow, is_fallback=is_fallback, is_thorough=is_deep)
            except LocalError as exc:
                errors.append(exc)
                return []

        async def check_all() -> list[PathCheckResult]:
            path_groups = await gather(check, pairs)
            if errors:  # `gather` would wrap the error in an exception group
                raise errors[0]
            first = [
                path
                for paths, (_, dst) in zip(path_groups, pairs, strict=True)
                for path in paths
                if dst.address.version == pairs[0][1].address.version
            ]  # IPv6 would only repeat a fault of IPv4
            all_paths = [path for paths in path_groups for path in paths]
            uses_fallback = all(map(is_path_working, first)) and not any(map(is_ipv6_disabled_in_source, all_paths))
            return all_paths if uses_fallback else first

        status = first_status = self._cached_status()
        deadline = trio.current_time() + (THOROUGH_RETRY_DEADLINE_S if is_thorough else QUICK_RETRY_DEADLINE_S)
        latest = first_attempt = await check_all()
        with trio.move_on_at(deadline):
            for delay_s in SETTLE_S:
                before, status = status, self._cached_status()
                if not has_unexplained_loss(build_check_result(latest)) or (
                    delay_s != SETTLE_S[0] and not is_any_link_changing_mode(before, status)
                ):
                    break
                await trio.sleep(delay_s)
                flow = replace(flow, uses_long_timeout=is_thorough)
                latest = await check_all()
        if latest is first_attempt:
            return ProbedPaths(latest)
        has_link_changed = is_any_link_changing_mode(first_status, self._cached_status())
        return ProbedPaths(latest, first_attempt, has_link_changed)

    async def _check_path_to_address(
        self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow, *, is_fallback: bool, is_thorough: bool
    ) -> list[PathCheckResult]:
        """Check the path to one address. Also check a service's backends if a probe fails or `is_thorough` is set.

        Set `is_fallback` if clients that are refused at `dst` can fall back to an IPv4 address of the same name.
        """
        server = dst.virtual_server
        listening_flows = [flow]
        untested: list[Finding] = []
        if flow.port and not flow.is_explicit_port:
            listening_flows, untested = await self._choose_ports_to_probe(src, dst)
        if is_fallback:
            untested = [warning for warning in untested if not warning.has_code(codes.LISTENERS_ON_OTHER_ADDRESSES)]
        listening_flows = [
            replace(flow, is_explicit_port=flow.is_explicit_port and not is_fallback) for flow in listening_flows
        ]
        flows = [
            replace(
                listening,
                should_repair_datapath=flow.should_repair_datapath,
                uses_long_timeout=flow.uses_long_timeout,
                runs_extra_tests=flow.runs_extra_tests and not is_fallback,
            )
            for listening in listening_flows or [flow]
        ]
        if not src.is_on_overlay:
            path = await self._lan_checker.check(src, dst, flows)
        else:
            path = await self._path_checker.probe_and_trace(
                src, dst, [*flows, PING] if flow.port and server is None else flows, listening_flows
            )
        if dst.kind is EndpointKind.EXTERNAL and (cluster_ip := find_cluster_ip(path)) is not None:
            dst = replace(dst, virtual_server=cluster_ip)
            return await self._check_path_to_address(src, dst, flow, is_fallback=is_fallback, is_thorough=is_thorough)
        if is_fallback and not listening_flows and path.trace.policy_denials:
            return []  # no client uses the guessed port
        untested = untested if is_path_working(path) else []
        if src.is_on_overlay and server is not None and not flow.is_explicit_port:
            untested += server.untested_port_range_warnings()
        conflicts = [
            finding
            for port, finding in (server.port_conflicts.items() if server else ())
            if not flow.is_explicit_port or port == (flow.protocol, flow.port)
        ]
        path = replace(path, dns_and_quality_findings=[*path.dns_and_quality_findings, *conflicts, *untested])
        if not src.is_on_overlay or server is None or path.trace.directions[0].steps:
            return [path]
        if all(probes.is_answered for probes in path.probe_results) and (server.has_client_affinity or not is_thorough):
            return [path]
        backend_count = len(self._backends_to_probe(server, src))
        skipped = partly_tested_warnings(dst.user_argument, "backends", backend_count, MAX_BACKENDS)
        path = replace(path, dns_and_quality_findings=[*path.dns_and_quality_findings, *skipped])
        return [path, *await self._check_backends(path, server, flows, is_thorough=is_thorough)]

    def _backends_to_probe(self, server: VirtualServer, src: TraceEndpoint) -> list[IPAddress]:
        """Return the backends in the client's network. An external IP also has those of nested, isolated networks."""
        status = self._cached_status()
        return [
            backend
            for backend in server.backends_to_probe(src.address, src.subnet)
            if not server.is_external_ip or named_endpoint_at(status, backend).subnet in (None, src.subnet)
        ]

    async def _check_backends(
        self, path: PathCheckResult, server: VirtualServer, flows: Sequence[TracedFlow], *, is_thorough: bool
    ) -> list[PathCheckResult]:
        """Check the paths to the backends of the service at the end of `path`, beginning with the failed ports."""
        src = path.trace.source
        status, failed = self._cached_status(), failed_flow_names(path)
        targets = [
            replace(flow, port=port, runs_extra_tests=False)
            for flow in sorted(flows, key=lambda flow: flow.display_name not in failed)
            if (port := server.target_port(flow.protocol, flow.port))
        ][:MAX_SERVICES]
        backends = self._backends_to_probe(server, src)
        tried = [*targets, PING] if is_thorough else targets
        paths = await gather(
            lambda address: self._path_checker.probe_and_trace(src, named_endpoint_at(status, address), tried, targets),
            backends[:MAX_BACKENDS],
        )
        remaining = {backend for current in self._components.virtual_servers() for backend in current.backends}
        return [
            backend_path
            for backend_path in paths
            if server.is_foreign or backend_path.trace.destination.address in remaining
        ]

    async def _find_local_problems(
        self, status: RouterStatus, *, is_initiator: bool
    ) -> tuple[list[Finding], list[AddressObservations]]:
        """Return this host's findings, and its probes of egress IPs. The initiator also probes service IPs and VIPs."""
        servers, host = self._components.virtual_servers() if is_initiator else [], status.nickname
        addresses: list[AddressObservations] = []

        async def probe_path(src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> Sequence[PathCheckResult]:
            return (await self._check_paths_with_retry([(src, dst)], flow, is_thorough=False)).paths

        async def probe_addresses() -> list[Finding]:
            probed, untested = await probe_vips_and_egress_ips(status, servers, probe_path)
            addresses.extend(probed)
            return untested

        jobs: list[Callable[[], Awaitable[list[Finding]]]] = [
            partial(self._host_checker.check_host, status, is_initiator=is_initiator),
            partial(self._coverage_checker.check, status),
            partial(self._path_checker.check_local_resolvers, status),
            partial(self._path_checker.traffic_checker.check_local_containers, status),
            probe_addresses,
        ]
        checked = [finding for findings in await gather(lambda job: job(), jobs) for finding in findings]
        checked += [
            replace(finding, host=finding.host and host)
            for finding in self._components.check_only_findings()
            if finding.host or is_initiator
        ]
        service_ips = {str(server.address) for server in self._components.virtual_servers()}
        return [*checked, *stale_record_findings(status, service_ips)], addresses

    async def _check_hosts_for(self, unknown_args: Sequence[str]) -> Sequence[Finding]:
        """Check all hosts if an unknown argument may refer to a container. Otherwise return no findings."""
        if not unknown_args or any("." in arg for arg in unknown_args):  # external
            return []
        return (await self.observe_network()).findings

    async def _resolve_external_name(
        self, status: RouterStatus, source: str, name: str, versions: Sequence[int] = (4, 6)
    ) -> ResolvedName:
        """Resolve an external DNS name with the resolver that `source` uses."""
        steps: list[Finding] = []
        for src in (src for src in find_source_per_ip_version(status, source) if src.address.version in versions):
            steps, addresses = await self._path_checker.resolve_name_on_source_host(status, src, name)
            if addresses:
                return ResolvedName(
                    [(src, endpoint_at(status, address, name)) for address in dict.fromkeys(addresses)], []
                )
        host = find_source_per_ip_version(status, source)[0].host
        is_conclusive = not any(step.has_code(*INCONCLUSIVE_LOOKUPS) for step in steps)
        return ResolvedName(
            [], [replace(step, host=host).qualified_if(is_conclusive, Qualifier.BLOCKS_PATH) for step in steps]
        )

    async def _choose_ports_to_probe(
        self, src: TraceEndpoint, dst: TraceEndpoint
    ) -> tuple[list[TracedFlow], list[Finding]]:
        """Return the ports to probe: those that `dst` serves, or else its TCP ports that `src` has used.

        Also return the warnings about ports that are not probed.
        """
        if dst.virtual_server is not None and (flows := flows_for_service_ports(dst.virtual_server)):
            return flows, []
        flows, warnings = await self._path_checker.flows_for_listening_ports(src, dst)
        if not flows and not any(warning.has_code(codes.PORTS_NOT_LISTED) for warning in warnings):
            with trio.move_on_after(FLOWS_S):
                query = FlowQuery(source=str(src.address), destination=str(dst.address))
                flows = recently_used_flows(await self._query_flow_reports(query))
        return flows, warnings

    async def observe_network(self) -> NetworkObservations:
        """Collect the observations of all hosts."""
        status = self._cached_status()
        local: list[Finding] = []
        addresses: list[AddressObservations] = []
        settings: dict[str, ComparedHostSettings] = {}
        arp_replies: dict[str, ArpReplies] = {}
        host = status.nickname

        async def check_host() -> None:
            findings, probed = await self._find_local_problems(status, is_initiator=True)
            local.extend(findings)
            addresses.extend(probed)

        async def check_network() -> None:
            settings[host] = await self._host_checker.read_compared_settings(status)
            arp_replies.update(await self._host_checker.arp_scan_hosts(status))
            with trio.move_on_after(FLOWS_S):
                local.extend(policy_denial_findings(await self._query_flow_reports(FlowQuery(only_denied=True))))

        targets = [peer for peer in self._mesh.core.peers() if peer.reachable and not peer.is_self]
        display_names = unique_peer_display_names({peer.name: peer.nickname for peer in targets})
        old = sorted(display_names[peer.name] for peer in targets if CHECKS_FEATURE not in peer.features)
        must_restart: list[str] = []

        async def query_host(peer: PeerName, name: str) -> HostCheckResponse | None:
            try:
                response = await self._query_host(peer, name)
            except* PeerMustRestartError:
                must_restart.append(name)
                response = None
            return response

        async with trio.open_nursery() as nursery:
            nursery.start_soon(check_host)
            nursery.start_soon(check_network)
            replies, missing = await call_all_hosts(
                {display_names[peer.name]: peer.name for peer in targets if CHECKS_FEATURE in peer.features},
                query_host,
                TIMEOUT_S + EXTRA_TIMEOUT_S,
            )
        unresponsive = sorted(missing)
        responses = {name: reply for name, reply in sorted(replies.items()) if reply is not None}
        remote_settings = {name: response.settings for name, response in responses.items()}
        all_settings = {**settings, **remote_settings}
        remote = [finding for response in responses.values() for finding in response.findings]
        reported = [*local, *remote]
        failing = {*unresponsive, *unreachable_hosts(status), *_hosts_with_link_faults(reported)}
        findings = [
            *reported,
            *setting_mismatch_findings(host, settings[host], remote_settings),
            *duplicate_address_findings(host, arp_replies, all_settings, failing, reported),
            *proxy_arp_findings(host, arp_replies, all_settings, failing),
            *default_route_findings(status.vip_owners, all_settings),
            *(codes.ROUTER_UNRESPONSIVE.finding(name, other_host=host, host=name) for name in unresponsive),
            *(codes.ROUTER_MUST_RESTART.finding(name, host=name) for name in sorted(must_restart)),
            *(codes.ROUTER_OUTDATED.finding(name, host=name) for name in old),
        ]
        checked, unused = [host, *responses], hosts_possibly_off_on_purpose(status)
        return NetworkObservations(
            findings,
            checked_hosts=checked,
            unresponsive_hosts=[
                *unresponsive,
                *sorted(must_restart),
                *(name for name in unreachable_hosts(status) if name not in unused),
            ],
            summary=summarise_mesh_size(status, 1 + len(responses)),
            addresses=addresses,
            usage=observe_usage(status, self._components.virtual_servers()),
        )

    async def _query_host(self, peer: PeerName, host: str) -> HostCheckResponse:
        """Request another host's findings. Extend the timeout if that host's router answers a liveness query."""

        async def extend_deadline() -> None:
            await self.rpc.call(peer, {"o": "alive"})
            scope.deadline += EXTRA_TIMEOUT_S

        async with trio.open_nursery() as nursery:
            with trio.fail_after(TIMEOUT_S) as scope:
                nursery.start_soon(extend_deadline)
                body = await self.rpc.call(peer, {"o": "host", "v": STRUCTURED})
            nursery.cancel_scope.cancel()
        return HostCheckResponse(decode_findings(body, host), decode_host_settings(body))

    async def _respond_with_findings(self, request: Body) -> Mapping[str, Plain]:
        """Respond to another router with the findings of this host."""
        status = self._cached_status()
        if request.get("s") is True:
            return encode_findings(
                [*await self._host_checker.check_settings(status), *status.warnings], structured=True
            )
        findings, addresses = await self._find_local_problems(status, is_initiator=False)
        findings += [finding for address in addresses for finding in address_findings(address)]
        structured = request.get("v") == STRUCTURED  # that router merges the findings, and needs the symptoms
        return {
            **encode_findings(
                sort_by_severity(findings) if structured else merge_host_findings(findings), structured=structured
            ),
            **encode_host_settings(await self._host_checker.read_compared_settings(status)),
        }

    async def _handle_rpc_request(self, request: Body) -> Mapping[str, Plain]:
        if request.get("o") in ("host", "ports") and not request.get("w"):  # the first request of a check
            self._cached_status.invalidate()
        match request.get("o"):
            case "host":
                return await self._respond_with_findings(request)
            case "alive":
                return {}
            case "path":
                return await self._path_checker.handle_probe_request(request)
            case "lan":
                return await self._lan_checker.handle_probe_request(request)
            case "ports":
                return await self._path_checker.handle_listening_ports_request(request)
            case "resolve":
                return await self._path_checker.handle_resolve_request(request)
            case "bundle":
                return await self.bundle_collector.serve_chunk(request)
            case _:
                return await self.capture_server.handle_capture_request(request)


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


def _detached_container_findings(network: Sequence[Finding], args: Sequence[str]) -> list[Finding]:
    """Return the findings about the containers in `args` that have lost their weave interface."""
    return [
        finding
        for finding in network
        if finding.container is not None and any(refers_to_container(arg, finding.container) for arg in args)
    ]


def _domain_mismatches(network: Sequence[Finding]) -> list[Finding]:
    return [finding for finding in network if finding.has_code(codes.DNS_DOMAIN_MISMATCH)]


def _hosts_with_link_faults(findings: Sequence[Finding]) -> set[str]:
    faults = [
        finding
        for finding in findings
        if finding.subject == LINK and not finding.has_code(codes.LINK_BEHIND_NAT, codes.LINK_NOT_DIRECT)
    ]
    return {host for fault in faults for host in (fault.host, fault.other_host)}

"""Check this host: gather its state and pass it to `weave.diagnosis.findings`."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from os import getpid

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host
from weave.config.settings import Settings
from weave.diagnosis.collectors import CollectorBatch
from weave.diagnosis.facts import (
    ArpReplies,
    ComparedHostSettings,
    HostFacts,
    ProbeBurstResult,
    SpoofedSource,
    TcAndXfrmState,
)
from weave.diagnosis.findings.containers import (
    container_findings,
    containers_by_ip,
    downgrade_unprobed_errors,
    is_arp_flux,
    is_spoofed_source_configured,
    spoofing_findings,
)
from weave.diagnosis.findings.hosts.host import EXTERNAL, host_findings, local_underlay_ips, peer_hosts_by_underlay_ip
from weave.diagnosis.findings.hosts.mesh import mesh_findings
from weave.diagnosis.findings.hosts.underlay import add_gateway_fault, tc_and_xfrm_findings
from weave.diagnosis.findings.names import (
    DnsResponse,
    are_all_unresponsive,
    explain_upstream_failure,
    upstream_dns_findings,
)
from weave.diagnosis.findings.paths.quality import link_quality_findings
from weave.diagnosis.gather import frames, kernel
from weave.diagnosis.gather.names import is_query_ignored, probe_upstream, query_type_name
from weave.diagnosis.gather.process import find_process, read_disk_facts, read_process_facts
from weave.diagnosis.gather.underlay import (
    arp_scan,
    local_underlay_macs,
    nic_macs,
    read_tc_and_xfrm_state,
    resolve_gateway_macs,
)
from weave.diagnosis.judge.evidence import hosts_with_failed_links
from weave.diagnosis.paths.link_quality import LinkQualityMeter
from weave.diagnosis.status import DnsStatus, RouterStatus
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.policy import NpcClient
from weave.dns.rtypes import A
from weave.errors import WeaveError
from weave.model.addresses import IPAddress, ip_address, is_address
from weave.nft.foreign.reader import read_ruleset
from weave.nft.foreign.ruleset import FirewallRuleset
from weave.nft.hooks import PORTS
from weave.nft.kernel import host_nftables
from weave.system.concurrency import gather

SLEEP_S = 0.1
"""The sleep interval for measuring the scheduling latency of this process."""
REPAIRABLE = "forwarding"
"""The category (`Subject`) of findings that the router can repair."""
LOCAL_CATEGORIES = frozenset({"addresses", "container", "link", "names", "policy", "router"})
"""The categories of mesh findings that only the affected host can report."""
PUBLIC_NAME = "example.com."
"""A name that every public name server resolves (RFC 2606)."""
UNANSWERED_QUERY_AGE_S = 300.0
"""How long after its timeout a client's query is repeated by a check."""
MAX_CONTAINERS = 16
"""The number of containers whose routes are checked."""


class HostChecker:
    """Finds the problems of this host and its links."""

    def __init__(
        self,
        settings: Settings,
        reader: KernelStateReader,
        policy: NpcClient,
        status: Callable[[], RouterStatus],
        is_gateway: Callable[[], bool],
        last_answered_name: Callable[[], str],
        last_unanswered_query: Callable[[float], tuple[str, int] | None],
    ) -> None:
        self._settings = settings
        self._kernel_reader = reader
        self._npc_client = policy
        self._is_gateway = is_gateway
        self._last_answered_name = last_answered_name
        self._last_unanswered_query = last_unanswered_query
        self._link_quality_meter = LinkQualityMeter(status)
        self._last_spoofed_drop_count = 0
        """The drop counter of the source guard at the last check."""

    async def check_host(self, status: RouterStatus, batch: CollectorBatch, *, is_initiator: bool) -> list[Finding]:
        """Return the findings about this host and its links.

        If the user ran `weave check` on this host (`is_initiator`), this host measures all its links. Otherwise it
        measures only its share of them, so that no link is measured from both ends.
        """
        host = status.host
        unmeasured: tuple[RouterStatus, Mapping[Host, ProbeBurstResult]] = (status, {})
        measure = partial(self._link_quality_meter.measure, status, is_initiator=is_initiator)
        read_tc = _in_thread(read_tc_and_xfrm_state, [*peer_hosts_by_underlay_ip(status)])
        links = batch.start("the links", measure, unmeasured)
        policy = batch.start("the network policies", self._npc_client.list_policy_findings, ())
        upstream = batch.start("the upstream DNS servers", partial(self._check_upstream, status), ())
        read_containers = batch.start("the containers", self._kernel_reader.read_all_container_facts, ((), ()))
        spoofed = batch.start("the source guard", self._find_spoofed_sources, ())
        tc_and_xfrm = batch.start("the tc filters and IPsec policies", read_tc, TcAndXfrmState())

        facts = await self._collect_facts(status, batch, self._read_network_and_repair_drift)
        containers, unread = await read_containers()
        status, measured = await links()
        findings = self._evaluate_facts(status, facts)  # with the links' state after the probes
        findings += [replace(warning, host=host) for warning in await policy()]
        findings += await upstream()
        is_guarded = not self._settings.no_source_guard
        findings += downgrade_unprobed_errors(
            container_findings(host, containers, containers_by_ip(status), mtu=status.bridge.mtu, is_guarded=is_guarded)
        )
        new = [
            source
            for source in await spoofed()
            if not is_arp_flux(source, containers)
            and not any(is_spoofed_source_configured(source, container) for container in containers)
        ]
        findings += spoofing_findings(
            host, new, self._kernel_reader.container_names_by_veth(), containers_by_ip(status)
        )
        link_findings = list(link_quality_findings(host, measured))
        # The router's own finding about a lossy link confirms the loss, so that link does not count as alive.
        lossy = hosts_with_failed_links(link_findings)
        alive = [name for name, quality in measured.items() if quality.has_replies and name not in lossy]
        reported = [
            finding for finding in mesh_findings(status, alive) if is_initiator or finding.category in LOCAL_CATEGORIES
        ]
        return [*findings, *unread, *tc_and_xfrm_findings(host, await tc_and_xfrm()), *link_findings, *reported]

    async def check_settings(self, status: RouterStatus, batch: CollectorBatch) -> list[Finding]:
        """Return the findings about this host's sysctls, firewall and routes. Send no probes, and repair nothing."""
        return self._evaluate_facts(status, await self._collect_facts(status, batch, self._read_network))

    async def _check_upstream(self, status: RouterStatus) -> list[Finding]:
        unanswered = self._last_unanswered_query(trio.current_time() - UNANSWERED_QUERY_AGE_S)
        findings = await check_upstream_servers(status.host, status.dns, self._last_answered_name())
        return findings or await check_unanswered_query(status.host, status.dns, unanswered)

    async def _find_spoofed_sources(self) -> list[SpoofedSource]:
        """Return the spoofed sources on this host. Capture packets only if the source guard has dropped any."""
        before = self._last_spoofed_drop_count
        with suppress(WeaveError):
            self._last_spoofed_drop_count = (
                0 if self._settings.no_source_guard else host_nftables().sum_rule_packet_counters(PORTS)
            )
        if self._last_spoofed_drop_count <= before:
            return []
        return await trio.to_thread.run_sync(
            frames.capture_spoofed_sources, self._kernel_reader.mac_and_ips_by_bridge_port()
        )

    async def arp_scan_hosts(self, status: RouterStatus) -> Mapping[Host, ArpReplies]:
        """Return the MACs that answer ARP for the address of each host, including this host."""
        hosts = {name: address for address, name in peer_hosts_by_underlay_ip(status).items() if name}
        return await trio.to_thread.run_sync(arp_scan, hosts, status.host, EXTERNAL[4])

    def start_compared_settings(
        self, status: RouterStatus, batch: CollectorBatch
    ) -> Callable[[], Awaitable[ComparedHostSettings]]:
        """Start the collector of the settings that must match those of other hosts."""
        domain = "" if self._settings.no_dns else self._settings.dns_domain
        known = ComparedHostSettings(self._settings.vxlan_port, domain, default_route_ip_versions=frozenset(EXTERNAL))
        return batch.start("the uplinks", _in_thread(_read_uplinks, status, known), known)

    async def _collect_facts(
        self, status: RouterStatus, batch: CollectorBatch, read_network: Callable[[RouterStatus], Awaitable[HostFacts]]
    ) -> HostFacts:
        network = batch.start("the sysctls, routes and bridge ports", partial(read_network, status), None)
        firewall = batch.start("the firewall", _in_thread(read_ruleset), FirewallRuleset())
        router = batch.start("the router's process", _in_thread(read_process_facts, getpid()), None)
        sleeve = batch.start("the sleeve", _in_thread(find_process, str(self._settings.sleeve_socket)), None)
        disk = batch.start("the disk", _in_thread(read_disk_facts, self._settings.state_dir), None)
        is_npc_stopped = batch.start("weave-npc", self._npc_client.has_rules_but_is_stopped, fallback=False)
        started = trio.current_time()
        await trio.sleep(SLEEP_S)
        delay_s = trio.current_time() - started - SLEEP_S

        facts, rules = await network(), await firewall()
        if facts is not None:  # the routes and sysctls decide which packets the firewall must pass
            facts = replace(facts, host_netns=replace(facts.host_netns, firewall_ruleset=rules))
        return replace(
            facts or HostFacts(),
            router_process=await router(),
            sleeve_process=await sleeve(),
            disk=await disk(),
            router_scheduling_delay_s=delay_s,
            is_npc_stopped=await is_npc_stopped(),
        )

    async def _read_network_and_repair_drift(self, status: RouterStatus) -> HostFacts:
        """Read this host's network. If it shows drift that the router can repair, repair it and read again."""
        facts = await self._read_network(status)
        if not any(finding.category == REPAIRABLE for finding in self._evaluate_facts(status, facts)):
            return facts
        await self._kernel_reader.repair_datapath()
        return await self._read_network(status)

    async def _read_network(self, status: RouterStatus) -> HostFacts:
        facts = await trio.to_thread.run_sync(_read_network_facts, status)
        return replace(facts, containers_by_bridge_port=self._kernel_reader.container_names_by_veth())

    def _evaluate_facts(self, status: RouterStatus, facts: HostFacts) -> list[Finding]:
        return list(host_findings(status, facts, vxlan_port=self._settings.vxlan_port, is_gateway=self._is_gateway()))


async def check_upstream_servers(host: Host, dns: DnsStatus | None, last_answered_name: str) -> list[Finding]:
    """Probe this host's upstream DNS servers. Skip the probes if no client has looked up an external name.

    A server with an allow list drops the query for the public name. So the servers count as down only if they also
    ignore a name for which they have responded, or if they have never responded to a client.
    """
    if dns is None or not dns.is_upstream_in_use:
        return []
    servers = dns.upstream_servers

    async def probe(name: str) -> list[DnsResponse]:
        responses = await gather(lambda server: trio.to_thread.run_sync(probe_upstream, server, name), servers)
        return [response for response in responses if response is not None]

    responses = await probe(PUBLIC_NAME)
    are_clients_failing = dns.has_only_upstream_failures
    if last_answered_name and are_all_unresponsive(responses):
        are_clients_failing = are_all_unresponsive(await probe(last_answered_name))
    dead = [response.server for response in responses if response.is_unresponsive]
    return await add_upstream_firewall_cause(
        upstream_dns_findings(host, responses, are_clients_failing=are_clients_failing), dead
    )


async def check_unanswered_query(host: Host, dns: DnsStatus | None, query: tuple[str, int] | None) -> list[Finding]:
    """Repeat a client's query that timed out. Return a warning if the upstream servers still ignore only that query."""
    if dns is None or query is None or not dns.upstream_servers:
        return []
    (name, qtype), servers = query, dns.upstream_servers

    async def is_ignored(name: str, qtype: int) -> bool:
        return all(await gather(lambda server: trio.to_thread.run_sync(is_query_ignored, server, name, qtype), servers))

    if await gather(lambda sample: is_ignored(*sample), [query, (PUBLIC_NAME, A)]) != [True, False]:
        return []
    listed, kind = ", ".join(servers), query_type_name(qtype)
    return [codes.DNS_UPSTREAM_DROPS_QUERY.finding(host, host=host, servers=listed, kind=kind, name=name)]


async def add_upstream_firewall_cause(findings: Iterable[Finding], servers: Sequence[str]) -> list[Finding]:
    """Return DNS findings, with this host's firewall or gateway as the cause if it cuts off the failing `servers`."""

    async def explain(failure: Finding) -> Finding:
        try:
            rules = await trio.to_thread.run_sync(read_ruleset)
            routes = await trio.to_thread.run_sync(kernel.find_routes, [*map(ip_address, filter(is_address, servers))])
            if (blocked := explain_upstream_failure(failure, rules, routes)) is not failure:
                return blocked
            return add_gateway_fault(failure, await trio.to_thread.run_sync(resolve_gateway_macs, list(routes)))
        except WeaveError:  # the failure is still reported
            return failure

    return [
        await explain(finding) if finding.has_code(codes.DNS_UPSTREAM_DOWN, codes.DNS_UPSTREAM_FAILED) else finding
        for finding in findings
    ]


def _in_thread[T, *Args](read: Callable[[*Args], T], *args: *Args) -> Callable[[], Awaitable[T]]:
    return lambda: trio.to_thread.run_sync(read, *args)


def _read_network_facts(status: RouterStatus) -> HostFacts:
    return HostFacts(
        kernel.read_host_netns_facts(status.bridge.name, external=EXTERNAL[4], reads_rules=False),
        routes_by_destination=kernel.find_routes(_underlay_and_sample_container_ips(status)),
        mtu_by_device=kernel.device_mtus(),
    )


def _read_uplinks(status: RouterStatus, settings: ComparedHostSettings) -> ComparedHostSettings:
    defaults = frozenset(version for version, address in EXTERNAL.items() if kernel.find_route(address).device)
    macs = local_underlay_macs(list(peer_hosts_by_underlay_ip(status)))
    return replace(settings, underlay_macs=macs, nic_macs=nic_macs(), default_route_ip_versions=defaults)


def _underlay_and_sample_container_ips(status: RouterStatus) -> Iterator[IPAddress]:
    """Yield the IPs whose routes are checked: the hosts' underlay IPs, and a sample of container IPs."""
    yield from {*peer_hosts_by_underlay_ip(status), *local_underlay_ips(status).values()}
    subnets = [address.network for address in status.bridge.addresses]
    endpoints = sorted(status.endpoints, key=lambda endpoint: endpoint.is_local)
    others = (
        address.ip
        for endpoint in endpoints
        if not (endpoint.is_local and endpoint.is_host)
        for address in endpoint.addresses
    )
    on_link = (
        address
        for address in others
        if any(address in subnet for subnet in subnets if subnet.version == address.version)
    )
    yield from (address for address, _ in zip(on_link, range(MAX_CONTAINERS), strict=False))

"""Check the real traffic of local endpoints passively: their TCP connections, drop counters and forwarded packets.

Probes are new connections from an assigned address to a current address. They pass while an application uses a stale
address, a connection that a gateway has expired, or a source address that weave drops.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

import trio

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Finding
from weave.controllers.component import ComponentRegistry
from weave.diagnosis.collectors import MAX_SAMPLE, sample_containers
from weave.diagnosis.findings.containers import containers_by_ip, spoofing_findings
from weave.diagnosis.findings.paths.traffic import (
    CONTAINER_DROP_COUNTERS,
    HOST_DROP_COUNTERS,
    CounterHistory,
    CounterSample,
    WaitingConnection,
    drop_counter_findings,
    stalled_connection_findings,
    unanswered_connection_findings,
    unassigned_destination_findings,
)
from weave.diagnosis.gather import frames, kernel, traffic
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, endpoint_at, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.nft.hooks import ADMISSION, PORTS
from weave.nft.kernel import host_nftables
from weave.nft.runner import read_packet_counters
from weave.system.concurrency import gather

MAX_HISTORIES = 2 * MAX_SAMPLE
RECENT_S = 60.0
"""How long a container counts as forwarding after a check has seen its counter change."""


class TrafficChecker:
    """Finds failures of real traffic in the network namespaces of local endpoints."""

    def __init__(self, reader: KernelStateReader, components: ComponentRegistry) -> None:
        self._reader = reader
        self._components = components
        self._forwarded_by_port: dict[str, tuple[int, float]] = {}
        """The count of forwarded packets of each container that forwards, and when a check first saw that count."""
        self._history_by_netns: dict[tuple[Path, str], CounterHistory] = {}
        """The histories by the path of the network namespace and the bridge port."""
        self._host_counters = CounterHistory()

    async def check_local_containers(self, status: RouterStatus) -> list[Finding]:
        """Return the warnings about the traffic of this host and its containers."""

        async def check(src: TraceEndpoint) -> list[Finding]:
            return await self._check_source(status, src, await self._read_connections(src))

        local = [row for row in status.endpoints if row.is_local and row.addresses and not row.is_host]
        sampled, notes = sample_containers(status.host, "the traffic", local)
        sources = [named_endpoint_at(status, row.addresses[0].ip) for row in sampled]
        groups = [*await gather(check, [src for src in sources if src.is_local]), notes]
        sample = CounterSample.of(await trio.to_thread.run_sync(kernel.read_counters), trio.current_time())
        self._host_counters = self._host_counters.with_sample(sample)
        groups.append(drop_counter_findings(status.nickname, HOST_DROP_COUNTERS, sample, self._host_counters.baseline))
        return [replace(finding, host=status.host) for findings in groups for finding in findings]

    async def check_path(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> list[Finding]:
        """Return the warnings about the traffic of `src`, whose probes of `flow` to `dst` have just been answered."""
        checks_source = flow.runs_extra_tests and not src.is_host  # once per check
        connections = await self._read_connections(src) if checks_source or flow.protocol == "tcp" else ()
        findings = []
        if flow.protocol == "tcp":
            findings += stalled_connection_findings(src.display_name, connections, dst.address, flow.port)
        if checks_source:  # a connection to the same port may use a former address of `dst`
            related = [other for other in connections if other.address == dst.address or other.port == flow.port]
            warnings = await self._check_source(status, src, related)
            findings += [warning for warning in warnings if not warning.has_code(codes.ACCEPT_QUEUE_OVERFLOW)]
        return findings

    async def check_drop_counters(self, container: TraceEndpoint) -> list[Finding]:
        """Return the warnings about the packets that the kernel has dropped in a local container."""
        try:
            key = self._reader.netns_path_of(container), self._reader.bridge_port_of(container)
            counts = await self._reader.run_in_endpoint_netns(container, kernel.read_counters)
        except WeaveError:  # other findings report a missing network namespace
            return []
        sample = CounterSample.of(counts, trio.current_time())
        history = self._history_by_netns[key] = self._history_by_netns.pop(key, CounterHistory()).with_sample(sample)
        if len(self._history_by_netns) > MAX_HISTORIES:
            del self._history_by_netns[next(iter(self._history_by_netns))]  # the least recently used
        return drop_counter_findings(container.display_name, CONTAINER_DROP_COUNTERS, sample, history.baseline)

    async def _check_source(
        self, status: RouterStatus, src: TraceEndpoint, connections: Sequence[WaitingConnection]
    ) -> list[Finding]:
        is_unassigned = cache(partial(self._is_unassigned, status))
        waiting = [
            *unassigned_destination_findings(src.display_name, connections, is_unassigned),
            *unanswered_connection_findings(src.display_name, connections, is_unassigned),
        ]
        findings = [replace(finding, container=src.container) for finding in waiting]
        findings += await self.check_drop_counters(src)
        try:
            return [*findings, *await self._check_forwarding(status, src)]
        except WeaveError as exc:
            if not self._reader.is_attached(src):  # other findings report a missing network namespace
                return findings
            target = f"the traffic that {src.display_name} forwards"
            return [*findings, codes.ADDRESS_NOT_TESTED.finding(target=target, error=exc)]

    async def _read_connections(self, src: TraceEndpoint) -> Sequence[WaitingConnection]:
        try:
            return await self._reader.run_in_endpoint_netns(src, traffic.read_waiting_connections)
        except WeaveError:  # other findings report a missing network namespace
            return ()

    def _is_unassigned(self, status: RouterStatus, address: IPAddress) -> bool:
        return (
            any(address in ipam.range for ipam in status.ipam_statuses)
            and endpoint_at(status, address).overlay_endpoint is None
            and all(server.address != address for server in self._components.virtual_servers())
            and self._components.find_imported_service(address) is None
            and (status.dns is None or str(address) not in status.dns.anycast_server_ips)
        )

    async def _check_forwarding(self, status: RouterStatus, src: TraceEndpoint) -> list[Finding]:
        """Return a warning if a container forwards packets with their original source, which this host drops."""
        count = await self._reader.run_in_endpoint_netns(src, traffic.read_forwarded_packet_count)
        if not count:
            return []
        port, assigned = self._reader.bridge_port_of(src), self._reader.mac_and_ips_by_bridge_port()
        now = trio.current_time()
        previous, changed_at = self._forwarded_by_port.get(port, (0, now))
        changed_at = changed_at if count == previous else now
        self._forwarded_by_port = {name: seen for name, seen in self._forwarded_by_port.items() if name in assigned}
        self._forwarded_by_port[port] = count, changed_at
        if port not in assigned or now - changed_at > RECENT_S or not await _has_dropped_foreign_sources():
            return []
        captured = await trio.to_thread.run_sync(frames.capture_spoofed_sources, {port: assigned[port]})
        if spoofed := [source for source in captured if source.address is not None and not source.is_arp_reply]:
            return [
                *spoofing_findings(NO_HOST, spoofed, self._reader.container_names_by_veth(), containers_by_ip(status))
            ]
        if src.is_forwarder or await self._reader.run_in_endpoint_netns(src, traffic.may_masquerade):
            return []
        return [codes.FORWARDS_WITHOUT_SNAT.finding(container=src.display_name)]


async def _has_dropped_foreign_sources() -> bool:
    """Return whether the source guard or weave-npc has dropped packets at a bridge port."""
    strays = (await read_packet_counters(ADMISSION)).get("strays", 0)
    return bool(strays or host_nftables().sum_rule_packet_counters(PORTS))

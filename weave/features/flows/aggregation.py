"""Aggregate the kernel's counters into the flows of the last hour, with endpoint names. No I/O.

The kernel's counters are cumulative. The increase since the last poll is added to a one-minute bucket, so that any
recent period can be summed. A flow keeps the names of its endpoints after the containers are removed. Another container
with the same address starts a new flow. A flow expires an hour after its last packet, or beyond its client's quota.

The kernel keeps counting while the router restarts, so `weave.features.flows.snapshot` saves the flows.
"""

from array import array
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched

from weave.api.monitoring.flows import (
    COUNTED_S,
    FlowEndpointReport,
    FlowQuery,
    FlowReport,
    add_dns_names,
    quota_owner,
    workload_or_address,
)
from weave.api.traffic.services import ServiceReport, backend_addresses, find_service, parse_port
from weave.defaults import MAX_PORT
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.ruleset import MAX_ELEMENTS, PROTOCOLS, Totals, decode_flow_key, encode_flow_key
from weave.model.addresses import ip_address
from weave.model.dns.domain_names import merge_names
from weave.model.protocols import IPPROTO_UDP
from weave.model.quota import order_by_quota
from weave.netlink.netfilter.conntrack import FiveTuple

SLOT_S = 60
MAX_FLOWS = 30_000
"""The maximum number of stored flows: about 20 MB, including endpoint names."""
NAME_DELAY_S = 10.0
"""A name can arrive this long after the poll that has counted its connection."""
WIDTH = 3
"""The number of integers in a per-minute bucket: minute, connections, bytes."""


def resolve_services(query: FlowQuery, services: Sequence[ServiceReport], domain: str) -> FlowQuery:
    """Replace the services in a query by their backends and target port, because flows are counted after DNAT."""
    client, server = (
        find_service(services, word, domain) if word else None for word in (query.source, query.destination)
    )
    return replace(
        query,
        source_backends=None if client is None else backend_addresses(client),
        destination_backends=None if server is None else backend_addresses(server),
        port=query.port if server is None else _to_target_port(server, query.port),
    )


def _to_target_port(service: ServiceReport, port: str) -> str:
    """Translate a service port to its backends' target port. Return `port` unchanged if there is no unique match."""
    words = set(port.lower().split("/"))
    number = next((int(word) for word in words if word.isdecimal() and len(word) <= len(str(MAX_PORT))), 0)
    ports = [
        service_port.single_port_mapping(number) or service_port for service_port in map(parse_port, service["Ports"])
    ]
    targets = {
        f"{service_port.protocol}/{service_port.target_port}"
        for service_port in ports
        if words <= {service_port.protocol, str(service_port.port)}
    }
    has_range = any(service_port.is_range and words == {service_port.protocol} for service_port in ports)
    return targets.pop() if len(targets) == 1 and not has_range else port


@dataclass(slots=True)
class CountedFlow:
    """The traffic from one client to one port of one server."""

    client: FlowEndpointReport
    server: FlowEndpointReport
    key: bytes
    """The key in the kernel's table."""
    has_external_client: bool
    """The client is outside the network, and its bytes are not counted."""
    last_seen_at: float = 0.0
    minute_buckets: array[int] = field(default_factory=lambda: array("Q"))
    """The counts per minute, oldest first."""
    dns_names: tuple[str, ...] = ()
    """The names that the client has resolved to the server, the latest first."""

    def owner(self) -> str:
        """Return whose quota the flow uses."""
        return quota_owner(self.client, self.server)

    def try_fill_endpoint_names(self, client: FlowEndpointReport, server: FlowEndpointReport) -> bool:
        """Fill in the flow's missing endpoint names; return False if an IP was reassigned to another container."""
        for old, new in ((self.client, client), (self.server, server)):
            if old["ContainerID"] and new["ContainerID"] not in ("", old["ContainerID"]):
                return False
        self.client = self.client if self.client["ContainerID"] else client
        self.server = self.server if self.server["ContainerID"] else server
        return True

    def add_counts(self, now: float, connections: int, byte_count: int) -> None:
        """Add new connections and bytes to the current one-minute bucket."""
        self.last_seen_at = now
        minute = int(now // SLOT_S)
        if not self.minute_buckets or self.minute_buckets[-WIDTH] != minute:
            self.minute_buckets.extend((minute, 0, 0))
        self.minute_buckets[-2] += connections
        self.minute_buckets[-1] += byte_count

    def connections_and_bytes_since(self, moment: float) -> tuple[int, int]:
        """Return the connection and byte totals of the one-minute buckets from `moment` onwards."""
        recent = [bucket for bucket in batched(self.minute_buckets, WIDTH) if bucket[0] >= moment // SLOT_S]
        return sum(connections for _, connections, _ in recent), sum(byte_count for _, _, byte_count in recent)

    def drop_buckets_before(self, minute: int) -> None:
        """Drop the one-minute buckets that are older than `minute`."""
        while self.minute_buckets and self.minute_buckets[0] < minute:
            del self.minute_buckets[:WIDTH]


class FlowStore:
    """The flows that one host counts."""

    def __init__(self, endpoints: EndpointNameResolver) -> None:
        self._name_resolver = endpoints
        self.flows: dict[bytes, CountedFlow] = {}
        """The current flows, indexed by their nftables set key."""
        self.flows_of_removed_containers: list[CountedFlow] = []
        """Flows of removed containers whose address now belongs to another container."""
        self.last_counter_totals: Totals = {}
        """The kernel's counters at the last reading."""
        self.truncated_at: dict[str, float] = {}
        """By quota owner: the time of the latest flow that was lost."""
        self._last_read_at = 0.0

    def set_counter_baseline(self, totals: Totals) -> None:
        """Set the counters from which the next `add_counter_deltas` computes the increase."""
        self.last_counter_totals = totals

    def add_counter_deltas(self, totals: Totals, now: float) -> None:
        """Add the increase of the kernel's flow counters since the previous poll to the stored flows."""
        for name, counted in totals.items():
            seen = self.last_counter_totals.get(name, {})
            for key, total in counted.items():
                before = seen.get(key, 0)
                if total != before and name.startswith("missed"):
                    self._record_missed_flow(key, now)
                elif total != before:  # a smaller total belongs to a new element
                    self._add_counter_delta(
                        name[:-1], key, now, total - before if total > before else total, is_new=not before
                    )
        if any(len(totals.get(name, ())) >= MAX_ELEMENTS for name in ("opened4", "opened6")):
            self.truncated_at |= {flow.owner(): now for flow in self.flows.values()}
        self.last_counter_totals = totals
        self._update_dns_names(active_since=self._last_read_at - NAME_DELAY_S)
        self._last_read_at = now
        self._expire_flows(now)

    def add_flow_cache_bytes(self, cached: Mapping[FiveTuple, int], now: float) -> None:
        """Add the bytes that the flow cache forwarded, which the nftables counters miss.

        Call this after `add_counter_deltas`.
        """
        for (source, destination, protocol, source_port, destination_port), byte_count in cached.items():
            counted = self.last_counter_totals.get("carried4" if len(source) == 4 else "carried6", {})
            request = encode_flow_key(source, destination, protocol, destination_port)
            key = request if request in counted else encode_flow_key(destination, source, protocol, source_port)
            if key in counted:
                self._add_counter_delta("carried", key, now, byte_count, is_new=False)

    def clear_counter_baselines(self, name: str, keys: Iterable[bytes]) -> None:
        """Forget the last counter values of these flows, after the flows were deleted from the nftables set `name`."""
        deleted = set(keys)
        self.last_counter_totals = {
            **self.last_counter_totals,
            name: {key: total for key, total in self.last_counter_totals[name].items() if key not in deleted},
        }

    def reports(self, now: float, since_s: float, host: str) -> list[FlowReport]:
        """Return a report for each flow that was active in the last `since_s` seconds."""
        reports: list[FlowReport] = []
        for flow in (*self.flows.values(), *self.flows_of_removed_containers):
            if now - flow.last_seen_at > since_s:
                continue
            connections, byte_count = flow.connections_and_bytes_since(now - since_s)
            _, _, protocol, port = decode_flow_key(flow.key)
            report: FlowReport = {
                "From": flow.client,
                "To": flow.server,
                "Protocol": PROTOCOLS[protocol],
                "Port": port,
                "Connections": connections,
                "Bytes": None if flow.has_external_client else byte_count,
                "SecondsAgo": round(now - flow.last_seen_at, 1),
                "Verdict": "allowed",
                "Policy": "",
                "Host": host,
            }
            reports.append(add_dns_names(report, flow.dns_names))
        return reports

    def _update_dns_names(self, active_since: float) -> None:
        for flow in (*self.flows.values(), *self.flows_of_removed_containers):
            if flow.last_seen_at < active_since:
                continue
            if names := self._name_resolver.dns_names.find(flow.client, flow.server):
                flow.dns_names = merge_names(names, flow.dns_names)

    def _add_counter_delta(self, set_name: str, key: bytes, now: float, number: int, *, is_new: bool) -> None:
        client, server, protocol, _ = decode_flow_key(key)
        client, server = self._name_resolver.foreign_addresses.translate(client, server, self._last_read_at, now)
        # The host of the client counts a connection. Another one may see its packets, too, when a bridge floods them.
        is_counted_there = self._name_resolver.is_container if set_name == "served" else self._name_resolver.is_remote
        if is_counted_there(client):
            return
        endpoints = self._name_resolver.endpoint_at(client), self._name_resolver.endpoint_at(server)
        flow = self.flows.get(key)
        if flow is not None and not flow.try_fill_endpoint_names(*endpoints):
            self.flows_of_removed_containers.append(flow)
            flow = None
        if flow is None:
            flow = self.flows[key] = CountedFlow(*endpoints, key, has_external_client=set_name == "served")
        connections = int(is_new) if protocol == IPPROTO_UDP else number
        flow.add_counts(now, *((0, number) if set_name == "carried" else (connections, 0)))

    def _record_missed_flow(self, packed_client: bytes, now: float) -> None:
        address = ip_address(packed_client)
        address, _ = self._name_resolver.foreign_addresses.translate(address, address, self._last_read_at, now)
        self.truncated_at[workload_or_address(self._name_resolver.endpoint_at(address))] = now

    def _select_retained(self, flows: Iterable[CountedFlow], now: float) -> list[CountedFlow]:
        recent = [flow for flow in flows if now - flow.last_seen_at <= COUNTED_S]
        if len(recent) > MAX_FLOWS:
            recent = order_by_quota(sorted(recent, key=lambda flow: -flow.last_seen_at), CountedFlow.owner)
        for flow in recent[MAX_FLOWS:]:
            self.truncated_at[flow.owner()] = max(flow.last_seen_at, self.truncated_at.get(flow.owner(), 0))
        return recent[:MAX_FLOWS]

    def _expire_flows(self, now: float) -> None:
        self.truncated_at = {owner: time for owner, time in self.truncated_at.items() if now - time <= COUNTED_S}
        self.flows_of_removed_containers = self._select_retained(self.flows_of_removed_containers, now)
        self.flows = {flow.key: flow for flow in self._select_retained(self.flows.values(), now)}
        for flow in (*self.flows.values(), *self.flows_of_removed_containers):
            flow.drop_buckets_before(int((now - COUNTED_S) // SLOT_S))

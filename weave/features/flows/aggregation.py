"""Aggregate the kernel's counters into the flows of the last hour, with endpoint names. No I/O.

The kernel's counters are cumulative. The increase since the last poll is added to a one-minute bucket, so that any
recent period can be summed. A flow keeps the names of its endpoints after the containers are removed. Another container
with the same address starts a new flow. A flow expires an hour after its last packet, or when there are too many flows.

The kernel keeps counting while the router restarts, so `weave.features.flows.snapshot` saves the flows.
"""

from array import array
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import nsmallest

from weave.api.flows import COUNTED_S, FlowEndReport, FlowQuery, FlowReport
from weave.api.services import ServiceReport, containers_of, find_service, parse_port
from weave.defaults import MAX_PORT
from weave.features.flows.endpoints import EndpointNames
from weave.features.flows.ruleset import PROTOCOLS, UDP, Totals, read_key, write_key
from weave.netlink.conntrack import FiveTuple

SLOT_S = 60
MAX_FLOWS = 30_000
"""The maximum number of stored flows: about 20 MB, including endpoint names."""
WIDTH = 3
"""The number of integers in a per-minute bucket: minute, connections, bytes."""


def resolve_services(query: FlowQuery, services: Sequence[ServiceReport], domain: str) -> FlowQuery:
    """Replace the services in a query by their backends and target port, because flows are counted after DNAT."""
    client, server = (
        find_service(services, word, domain) if word else None for word in (query.source, query.destination)
    )
    return replace(
        query,
        clients=None if client is None else containers_of(client),
        servers=None if server is None else containers_of(server),
        port=query.port if server is None else _target(server, query.port),
    )


def _target(service: ServiceReport, port: str) -> str:
    """Translate a service port to its backends' target port. Return `port` unchanged if there is no unique match."""
    words = set(port.lower().split("/"))
    number = next((int(word) for word in words if word.isdecimal() and len(word) <= len(str(MAX_PORT))), 0)
    ports = [each.select(number) or each for each in map(parse_port, service["Ports"])]
    found = {f"{each.protocol}/{each.target}" for each in ports if words <= {each.protocol, str(each.port)}}
    has_range = any(each.is_range and words == {each.protocol} for each in ports)
    return found.pop() if len(found) == 1 and not has_range else port


@dataclass(slots=True)
class CountedFlow:
    """The traffic from one client to one port of one server."""

    client: FlowEndReport
    server: FlowEndReport
    key: bytes
    """The key in the kernel's table."""
    is_served: bool
    """The client is outside the network, and its bytes are not counted."""
    last: float = 0.0
    slots: "array[int]" = field(default_factory=lambda: array("Q"))
    """The counts per minute, oldest first."""

    def update_ends(self, client: FlowEndReport, server: FlowEndReport) -> bool:
        """Fill in the flow's missing endpoint names; return False if an IP was reassigned to another container."""
        for old, new in ((self.client, client), (self.server, server)):
            if old["ContainerID"] and new["ContainerID"] not in ("", old["ContainerID"]):
                return False
        self.client = self.client if self.client["ContainerID"] else client
        self.server = self.server if self.server["ContainerID"] else server
        return True

    def add(self, now: float, connections: int, byte_count: int) -> None:
        """Add new connections and bytes to the current one-minute bucket."""
        self.last, minute = now, int(now // SLOT_S)
        if not self.slots or self.slots[-WIDTH] != minute:
            self.slots.extend((minute, 0, 0))
        self.slots[-2] += connections
        self.slots[-1] += byte_count

    def since(self, moment: float) -> tuple[int, int]:
        """Return the connection and byte totals of the one-minute buckets from `moment` onwards."""
        recent = [start for start in range(0, len(self.slots), WIDTH) if self.slots[start] >= moment // SLOT_S]
        return sum(self.slots[start + 1] for start in recent), sum(self.slots[start + 2] for start in recent)

    def forget(self, minute: int) -> None:
        """Drop the one-minute buckets that are older than `minute`."""
        while self.slots and self.slots[0] < minute:
            del self.slots[:WIDTH]


class FlowStore:
    """The flows that one host counts."""

    def __init__(self, ends: EndpointNames) -> None:
        self._ends = ends
        self.flows: dict[bytes, CountedFlow] = {}
        """The current flows, indexed by their nftables set key."""
        self.past: list[CountedFlow] = []
        """Flows of removed containers whose address now belongs to another container."""
        self.seen: Totals = {}
        """The kernel's counters at the last reading."""

    def set_baseline(self, totals: Totals) -> None:
        """Set the counters from which the next `update` computes the increase."""
        self.seen = totals

    def update(self, totals: Totals, now: float) -> None:
        """Add the increase of the kernel's flow counters since the previous poll to the stored flows."""
        for name, counted in totals.items():
            seen = self.seen.get(name, {})
            for key, total in counted.items():
                before = seen.get(key, 0)
                if total != before:  # a smaller total belongs to a new element
                    self._count(name[:-1], key, now, total - before if total > before else total, is_new=not before)
        self.seen = totals
        self._forget(now)

    def add_cached(self, cached: Mapping[FiveTuple, int], now: float) -> None:
        """Add the bytes that the flow cache forwarded, which the nftables counters miss. Call this after `update`."""
        for (source, destination, protocol, source_port, destination_port), byte_count in cached.items():
            counted = self.seen.get("carried4" if len(source) == 4 else "carried6", {})
            request = write_key(source, destination, protocol, destination_port)
            key = request if request in counted else write_key(destination, source, protocol, source_port)
            if key in counted:
                self._count("carried", key, now, byte_count, is_new=False)

    def forget(self, name: str, keys: Iterable[bytes]) -> None:
        """Forget the last counter values of these flows, after the flows were deleted from the nftables set `name`."""
        deleted = set(keys)
        self.seen = {**self.seen, name: {key: total for key, total in self.seen[name].items() if key not in deleted}}

    def reports(self, now: float, since_s: float, host: str) -> list[FlowReport]:
        """Return a report for each flow that was active in the last `since_s` seconds."""
        found: list[FlowReport] = []
        for flow in (*self.flows.values(), *self.past):
            if now - flow.last > since_s:
                continue
            connections, byte_count = flow.since(now - since_s)
            _, _, protocol, port = read_key(flow.key)
            found.append(
                {
                    "From": flow.client,
                    "To": flow.server,
                    "Protocol": PROTOCOLS[protocol],
                    "Port": port,
                    "Connections": connections,
                    "Bytes": None if flow.is_served else byte_count,
                    "SecondsAgo": round(now - flow.last, 1),
                    "Verdict": "allowed",
                    "Policy": "",
                    "Host": host,
                }
            )
        return found

    def _count(self, what: str, key: bytes, now: float, number: int, *, is_new: bool) -> None:
        client, server, protocol, _ = read_key(key)
        # The host of the client counts a connection. Another one may see its packets, too, when a bridge floods them.
        is_counted_there = self._ends.is_container if what == "served" else self._ends.is_elsewhere
        if is_counted_there(client):
            return
        ends = self._ends.at(client), self._ends.at(server)
        flow = self.flows.get(key)
        if flow is not None and not flow.update_ends(*ends):
            self.past.append(flow)
            flow = None
        if flow is None:
            flow = self.flows[key] = CountedFlow(*ends, key, is_served=what == "served")
        connections = int(is_new) if protocol == UDP else number
        flow.add(now, *((0, number) if what == "carried" else (connections, 0)))

    def _forget(self, now: float) -> None:
        self.past = [flow for flow in self.past if now - flow.last <= COUNTED_S][-MAX_FLOWS:]
        old = [key for key, flow in self.flows.items() if now - flow.last > COUNTED_S]
        if len(self.flows) - len(old) > MAX_FLOWS:
            old = nsmallest(len(self.flows) - MAX_FLOWS, self.flows, key=lambda key: self.flows[key].last)
        for key in old:
            del self.flows[key]
        for flow in (*self.flows.values(), *self.past):
            flow.forget(int((now - COUNTED_S) // SLOT_S))

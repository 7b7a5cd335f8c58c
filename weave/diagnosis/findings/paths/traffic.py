"""Find failures of a container's real traffic, which fresh probes do not reproduce. No I/O.

Every finding is a warning: the kernel shows that packets are lost, but not whether the application needs them.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.findings import Finding, FindingType
from weave.api.text.formatting import abbreviate_list, format_age
from weave.model.addresses import IPAddress, join_host_port, unmap_ipv4
from weave.system.linux.proc_net import TCP_ESTABLISHED, TCP_SYN_SENT, parse_socket_address, parse_socket_row

MIN_RETRANSMISSIONS = 3
"""The number of consecutive timeouts at which a connection is stalled. On a LAN, they take 1.4 s."""
MAX_RETRANSMISSIONS = 9
"""The number of consecutive timeouts after which the fault may be long gone. On a LAN, they take 100 s."""
MAX_LISTED = 3
"""The maximum number of destinations that one finding lists."""
MIN_DROPS, MIN_DROP_SHARE = 50, 0.02
"""The number of drops, and their share of the traffic, below which a busy but healthy server stays."""
BASELINE_AGE_S = 10.0
"""The age at which a sample of the counters becomes the baseline. Checks in quick succession report the same drops."""


@dataclass(frozen=True, slots=True)
class DropCounter:
    """The kernel's counters of one kind of drop, and of the traffic that is subject to it, as nstat(8) names them."""

    finding_type: FindingType
    drops: tuple[str, ...]
    traffic: tuple[str, ...]


HOST_DROP_COUNTERS = (
    DropCounter(codes.ACCEPT_QUEUE_OVERFLOW, ("TcpExtListenOverflows",), ("TcpPassiveOpens",)),
    DropCounter(
        codes.CHECKSUM_ERRORS,
        ("TcpInCsumErrors", "UdpInCsumErrors", "Udp6InCsumErrors"),
        ("TcpInSegs", "UdpInDatagrams", "Udp6InDatagrams"),
    ),
    DropCounter(codes.REASSEMBLY_FAILURES, ("IpReasmFails", "Ip6ReasmFails"), ("IpReasmOKs", "Ip6ReasmOKs")),
)
"""Without UDP overflows: the sleeve's socket overflows whenever TCP in the tunnel probes for bandwidth."""
CONTAINER_DROP_COUNTERS = (
    *HOST_DROP_COUNTERS,
    DropCounter(
        codes.UDP_BUFFER_OVERFLOW, ("UdpRcvbufErrors", "Udp6RcvbufErrors"), ("UdpInDatagrams", "Udp6InDatagrams")
    ),
)


@dataclass(frozen=True, slots=True)
class CounterSample:
    """The counters of a network namespace at one time."""

    counts: Counter[str]
    taken_at: float

    @classmethod
    def of(cls, counts: Counter[str], now: float) -> CounterSample:
        """Return a sample with only those of the kernel's several hundred counters that are evaluated."""
        names = (name for counter in CONTAINER_DROP_COUNTERS for name in (*counter.drops, *counter.traffic))
        return cls(Counter({name: counts[name] for name in names}), now)


@dataclass(frozen=True, slots=True)
class CounterHistory:
    """The earlier samples of a network namespace. Only checks take samples, so an idle router does no work."""

    baseline: CounterSample | None = None
    """The sample from which drops are counted; None for the creation of the namespace."""
    next_baseline: CounterSample | None = None

    def with_sample(self, sample: CounterSample) -> CounterHistory:
        """Return the history after a check has taken a sample."""
        if self.next_baseline is None or sample.taken_at - self.next_baseline.taken_at >= BASELINE_AGE_S:
            return CounterHistory(self.next_baseline, sample)
        return self


def drop_counter_findings(
    place: str, counters: Iterable[DropCounter], sample: CounterSample, baseline: CounterSample | None
) -> list[Finding]:
    """Return a warning for each kind of drop that has affected a notable share of the traffic since `baseline`."""
    counts, period = sample.counts, "since its start"
    if baseline is not None:
        counts, period = counts - baseline.counts, f"in the last {format_age(sample.taken_at - baseline.taken_at)}"
    findings = []
    for counter in counters:
        drops, traffic = (sum(counts[name] for name in names) for names in (counter.drops, counter.traffic))
        if drops >= max(MIN_DROPS, MIN_DROP_SHARE * traffic):
            values = ", ".join(f"{name} +{counts[name]}" for name in (*counter.drops, *counter.traffic) if counts[name])
            findings.append(counter.finding_type.finding(place=place, count=drops, period=period, counters=values))
    return findings


@dataclass(frozen=True, slots=True)
class WaitingConnection:
    """A TCP connection that waits for a SYN-ACK, or retransmits data."""

    inode: int
    address: IPAddress
    port: int
    is_established: bool
    retransmissions: int
    """The number of consecutive retransmission timeouts."""


def parse_waiting_connections(rows: Iterable[str]) -> list[WaitingConnection]:
    """Return the waiting connections among the rows of `/proc/net/tcp` or `tcp6` (proc(5)) that a process has open."""
    connections = []
    for row in map(parse_socket_row, rows):
        is_established = row.state == TCP_ESTABLISHED
        if row.inode and (row.state == TCP_SYN_SENT or (is_established and row.retransmissions)):
            address, port = parse_socket_address(row.remote)
            connections.append(
                WaitingConnection(row.inode, unmap_ipv4(address), port, is_established, row.retransmissions)
            )
    return connections


def unassigned_destination_findings(
    container: str, connections: Iterable[WaitingConnection], is_unassigned: Callable[[IPAddress], bool]
) -> list[Finding]:
    """Return a warning if a container is opening connections to addresses that no container, host or service has."""
    opening = {connection.address for connection in connections if not connection.is_established}
    addresses = sorted(map(str, filter(is_unassigned, opening)))
    if not addresses:
        return []
    return [codes.CONNECTS_TO_UNASSIGNED_IP.finding(container=container, addresses=", ".join(addresses[:MAX_LISTED]))]


def unanswered_connection_findings(
    container: str, connections: Sequence[WaitingConnection], is_unassigned: Callable[[IPAddress], bool]
) -> list[Finding]:
    """Return a warning if a container has retransmitted SYNs. An unassigned address has its own finding."""
    destinations = {
        join_host_port(str(connection.address), connection.port)
        for connection in connections
        if not connection.is_established and connection.retransmissions and not is_unassigned(connection.address)
    }
    if not destinations:
        return []
    listed = abbreviate_list(sorted(destinations), MAX_LISTED)
    return [codes.CONNECTIONS_UNANSWERED.finding(container=container, destinations=listed)]


def stalled_connection_findings(
    source: str, connections: Iterable[WaitingConnection], address: IPAddress, port: int
) -> list[Finding]:
    """Return a warning if connections to an address and port, which has just answered the probes, get no reply."""
    count = sum(
        (connection.address, connection.port) == (address, port)
        and MIN_RETRANSMISSIONS <= connection.retransmissions <= MAX_RETRANSMISSIONS
        for connection in connections
    )
    return [codes.CONNECTIONS_STALLED.finding(source=source, address=address, port=port, count=count)] if count else []

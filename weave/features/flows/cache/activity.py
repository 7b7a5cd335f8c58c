"""Decide which container ports run the eBPF programs of the flow cache, and when to poll their counters. No I/O."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

MAX_PORTS = 32
"""The maximum number of container ports with programs. Detaching takes an RCU grace period, and delays the exit."""
BUSY_PACKETS = 50
"""The number of packets per second from which a port gets the programs, and below which a flow is retired."""
IDLE_PORT_S = 60.0
"""A port loses the programs after it has not been busy for this long."""
POLLED_PORTS_PER_S = 50
"""The polling interval grows by a second for every so many ports, so that the cost of polling stays constant."""
EARLY_POLL_S = 0.1
EARLY_PERIOD_S = 5.0
"""For this long after a container is attached, the counters are polled more often, at first every `EARLY_POLL_S`."""
EARLY_POLL_BACKOFF = 0.2
"""The interval of the early polls grows to this fraction of the time since the attach."""
CNI_CHAIN_S = 5.0
"""The time that later CNI plugins get for a new port. The plugin `bandwidth` fails if the port has a clsact qdisc."""


class PacketCounts(NamedTuple):
    """The packet counters of a container port."""

    from_container: int = 0
    to_container: int = 0


class BusyPortDetector:
    """Selects the busy container ports, from the packet counters of their devices."""

    def __init__(self, receiver_delay_s: float = 0.0) -> None:
        """For `receiver_delay_s`, a new port is not selected unless its container sends: it may receive only floods."""
        self._receiver_delay_s = receiver_delay_s
        self._first_polled_at_by_port: Mapping[int, float] = {}
        self.next_poll_at = 0.0
        """The time of the next `update`."""
        self._next_ranking_at = 0.0
        """A whole second, so that all periodic tasks share one CPU wake-up."""
        self._early_polls_end_at = 0.0
        self._last_ranked_at = 0.0
        self._packet_counts: Mapping[int, int] = {}
        """The packets of both directions at the last ranking."""
        self._sent_counts: Mapping[int, int] = {}
        """The packets from each container at the last ranking, or at the first poll of a newer port."""
        self._last_busy_at_by_port: dict[int, float] = {}

    @property
    def busy_ports(self) -> Collection[int]:
        """Return the container ports to which the eBPF programs should be attached."""
        return self._last_busy_at_by_port.keys()

    def expect_traffic(self, ports: Collection[int], now: float) -> None:
        """Start the early polls if one of the container ports is new, unless there are too many ports to poll often."""
        if len(ports) < POLLED_PORTS_PER_S and any(port not in self._sent_counts for port in ports):
            self._early_polls_end_at = now + EARLY_PERIOD_S
            self.next_poll_at = min(self.next_poll_at, now + EARLY_POLL_S)

    def update(self, packets: Mapping[int, PacketCounts], now: float) -> None:
        """Record the packet counters of all container ports, and select the busy ports, which run the eBPF programs."""
        self.expect_traffic(packets, now)
        sent = {port: counts.from_container for port, counts in packets.items()}
        if now >= self._next_ranking_at:
            self._first_polled_at_by_port = {port: self._first_polled_at_by_port.get(port, now) for port in packets}
            delayed = {port for port in packets if self._is_delayed(port, sent[port], now)}
            self._rank_ports({port: sum(counts) for port, counts in packets.items()}, delayed, now)
            self._sent_counts = sent
        else:
            self._add_busy_ports(sent, now)
        self.next_poll_at = self._next_ranking_at
        if now < self._early_polls_end_at:
            age_s = now - (self._early_polls_end_at - EARLY_PERIOD_S)
            self.next_poll_at = min(self.next_poll_at, now + max(EARLY_POLL_S, EARLY_POLL_BACKOFF * age_s))

    def _is_delayed(self, port: int, sent: int, now: float) -> bool:
        return sent < BUSY_PACKETS and now - self._first_polled_at_by_port[port] < self._receiver_delay_s

    def _add_busy_ports(self, sent: Mapping[int, int], now: float) -> None:
        """Select the ports whose containers have already sent a busy second's packets. Only a ranking replaces a port.

        Received packets do not count, because each new container floods ARP and MLD to all ports. Attaching programs to
        these idle ports would hold the kernel's rtnl lock while more containers wait for their interfaces.
        """
        self._sent_counts = {**sent, **self._sent_counts}
        for port, count in sorted(sent.items()):
            if count - self._sent_counts[port] >= BUSY_PACKETS and len(self._last_busy_at_by_port) < MAX_PORTS:
                self._last_busy_at_by_port[port] = now

    def _rank_ports(self, packets: Mapping[int, int], delayed: Collection[int], now: float) -> None:
        """Select the ports with the highest packet rates since the last ranking, except the `delayed` ports.

        For hysteresis, the packet rate of a port that is already selected is doubled in the ranking.
        """
        elapsed_s = max(now - self._last_ranked_at, 1.0)
        rates = {port: (count - self._packet_counts.get(port, count)) / elapsed_s for port, count in packets.items()}
        busy = sorted(
            (port for port, rate in rates.items() if rate >= BUSY_PACKETS and port not in delayed),
            key=lambda port: (-rates[port] * (2 if port in self._last_busy_at_by_port else 1), port),
        )
        idle = sorted(
            (
                port
                for port, at in self._last_busy_at_by_port.items()
                if port in rates and rates[port] < BUSY_PACKETS and now - at < IDLE_PORT_S
            ),
            key=lambda port: (-self._last_busy_at_by_port[port], port),
        )
        selected = [*((port, now) for port in busy), *((port, self._last_busy_at_by_port[port]) for port in idle)]
        self._packet_counts = packets
        self._last_busy_at_by_port = dict(selected[:MAX_PORTS])
        self._last_ranked_at = now
        self._next_ranking_at = round(now) + 1 + len(packets) // POLLED_PORTS_PER_S


def read_packet_counts(text: str) -> dict[str, PacketCounts]:
    """Return the packet counters of each device in the text of /proc/net/dev."""
    rows = (line.replace(":", " ").split() for line in text.splitlines()[2:])
    return {row[0]: PacketCounts(int(row[2]), int(row[10])) for row in rows}

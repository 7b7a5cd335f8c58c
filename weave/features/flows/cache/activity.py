"""Decide which container ports run the eBPF programs of the flow cache, and when to poll their counters. No I/O."""

from collections.abc import Collection, Mapping

MAX_PORTS = 32
"""The maximum number of container ports with programs. Detaching takes an RCU grace period, and delays the exit."""
BUSY_PACKETS = 50
"""The number of packets per second from which a port gets the programs, and below which a flow is retired."""
IDLE_PORT_S = 60.0
"""A port loses the programs after it has not been busy for this long."""
POLLED_PORTS_PER_S = 50
"""The polling interval grows by a second for every so many ports, so that the cost of polling stays constant."""


class BusyPortDetector:
    """Selects the busy container ports, from the packet counters of their devices."""

    def __init__(self) -> None:
        self.next_poll_at = 0.0
        """The time of the next `update`. It is a whole second, so that all periodic tasks share one CPU wake-up."""
        self._last_polled_at = 0.0
        self._packet_counts: Mapping[int, int] = {}
        self._last_busy_at_by_port: dict[int, float] = {}

    @property
    def busy_ports(self) -> Collection[int]:
        """Return the container ports to which the eBPF programs should be attached."""
        return self._last_busy_at_by_port.keys()

    def update(self, packets: Mapping[int, int], now: float) -> None:
        """Record the packet counters of all container ports, and select the busy ports, which run the eBPF programs.

        For hysteresis, the packet rate of a port that is already selected is doubled in the ranking.
        """
        elapsed_s = max(now - self._last_polled_at, 1.0)
        rates = {port: (count - self._packet_counts.get(port, count)) / elapsed_s for port, count in packets.items()}
        busy = sorted(
            (port for port, rate in rates.items() if rate >= BUSY_PACKETS),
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
        self._last_polled_at = now
        self.next_poll_at = round(now) + 1 + len(packets) // POLLED_PORTS_PER_S


def read_packet_counts(text: str) -> dict[str, int]:
    """Return the sum of received and sent packets for each device in the text of /proc/net/dev."""
    rows = (line.replace(":", " ").split() for line in text.splitlines()[2:])
    return {row[0]: int(row[2]) + int(row[10]) for row in rows}

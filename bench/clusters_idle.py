"""The traffic that an idle host sends, before and after other clusters join, for the bench `clusters`.

The simulator supplies the connections and the mesh messages. The TCP headers, acknowledgements and keepalives follow
from the times of those messages. The sleeve probes every linked host at a fixed interval, so its share is calculated.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from weave.mesh.limits import KEEPALIVE_IDLE_S
from weave.net.limits import UDP_OVERHEAD
from weave.net.sleeve.limits import PROBE_IDLE_S, REKEY_AFTER_S
from weave.net.sleeve.protocol import wire

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.sim.joined import Site
    from tests.sim.network import End, Network
    from weave.mesh.messages import Message

SETTLE_S = 120.0
"""Virtual time in which the simulated meshes form, and close their surplus connections."""
IDLE_S = 60.0
TCP_BYTES = 52
"""An IPv4 packet with a TCP header and timestamps, without data."""
TIMER_SLACK_S = 0.05
"""A message that arrives this soon after the keepalive time still prevents the keepalive."""


@dataclass(frozen=True, slots=True)
class Idle:
    """The bytes that one host sends per second."""

    messages: float
    tcp: float
    sleeve: float

    @property
    def total(self) -> float:
        """Return the sum of all parts."""
        return self.messages + self.tcp + self.sleeve

    def __str__(self) -> str:
        return f"mesh messages {self.messages:.0f}, TCP {self.tcp:.0f}, sleeve {self.sleeve:.0f}"


class Meter:
    """Counts the bytes that some hosts send in one simulated mesh."""

    def __init__(self, network: "Network", site: "Site") -> None:
        self.messages = self.tcp = 0
        self._world, self._hosts = network.world, {host.ip for host in site.hosts}
        self._active_at: dict[int, float] = {}
        network.send = partial(self._send, network.send)  # type: ignore[method-assign]

    def _send(self, send: "Callable[[End, Message], None]", end: "End", message: "Message") -> None:
        now, connection, before = self._world.now, min(end.conn, end.peer.conn), end.node.sent_bytes
        send(end, message)
        keepalives = max(0, ceil((now - self._active_at.get(connection, now) - TIMER_SLACK_S) / KEEPALIVE_IDLE_S) - 1)
        self._active_at[connection] = now
        # Each end sends the message or its acknowledgement, its own keepalives, and the replies to the other end's.
        self.tcp += sum(side.node.ip in self._hosts for side in (end, end.peer)) * (1 + 2 * keepalives) * TCP_BYTES
        self.messages += end.node.sent_bytes - before if end.node.ip in self._hosts else 0


def sleeve_bytes(peers: int) -> float:
    """Return the bytes per second of the probes, echoes and handshakes to this number of idle peers."""
    controls = (wire.Probe(0, 0, 0), wire.Echo(0, 0, ("192.0.2.1", 1)))
    probing = sum(UDP_OVERHEAD + wire.HEADER_BYTES + len(wire.encode_control(each)) + wire.TAG_BYTES
                  for each in controls)
    rekeying = UDP_OVERHEAD + (wire.INITIATION_BYTES + wire.RESPONSE_BYTES) / 2
    return peers * (probing / PROBE_IDLE_S + rekeying / REKEY_AFTER_S)


def idle_traffic(clusters: int, hosts: int) -> tuple[Idle, Idle, Idle]:
    """Return the traffic of a host without a cluster name, in one named cluster, and with all clusters joined."""
    from tests.sim.joined import Sites
    from tests.sim.world import World

    world = World(1)
    sites = Sites(world, clusters, hosts, lambda _cluster, _host: True)
    measured = sites.joined[1]  # the first cluster has the --cluster-peer hosts, which have more connections
    own, inter = Meter(sites.own, measured), Meter(sites.inter, measured)

    def start_and_idle(started: Sequence["Site"]) -> None:
        for site in started:
            sites.start(site)
            for host in site.hosts:
                sites.start_container(host)
        world.run(world.now + SETTLE_S)
        own.messages = own.tcp = inter.messages = inter.tcp = 0
        world.run(world.now + IDLE_S)

    def per_host(meters: Sequence[Meter], linked: int) -> Idle:
        return Idle(sum(meter.messages for meter in meters) / hosts / IDLE_S,
                    sum(meter.tcp for meter in meters) / hosts / IDLE_S, sleeve_bytes(linked - 1))

    start_and_idle([measured])
    unnamed, alone = per_host([own], hosts), per_host([own, inter], hosts)
    start_and_idle([site for site in sites.joined if site is not measured])
    return unnamed, alone, per_host([own, inter], clusters * hosts)

"""The traffic that an idle host sends, before and after other clusters join, for the bench `clusters`.

The simulator supplies the connections and the mesh messages. The TCP headers, acknowledgements and keepalives follow
from the times of those messages. The sleeve's share is the datagrams that its state machine sends, with every link in
sleeve mode.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from weave.features.clusters.rendezvous import rendezvous_relays
from weave.mesh.limits import KEEPALIVE_IDLE_S, ONE_SIDED_IDLE_S
from weave.model.names import PeerName
from weave.net.sleeve.limits import REKEY_AFTER_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.sim.joined import Site
    from tests.sim.network import End, Network
    from weave.mesh.messages import Message

CONNECT_S = 15.0
"""Virtual time in which the own mesh of a cluster connects."""
SETTLE_S = 120.0
"""Virtual time in which the simulated meshes form, and close their surplus connections."""
IDLE_S = 60.0
SLEEVE_IDLE_S = 2 * REKEY_AFTER_S
"""The sleeve is measured for whole rekey intervals."""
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

    def __init__(self, network: Network, site: Site, keepalive_idle_s: float, *, probing_ends: int) -> None:
        """`probing_ends` is the number of ends of a connection that send TCP keepalives."""
        self._keepalive_idle_s, self._probing_ends = keepalive_idle_s, probing_ends
        self.messages = self.tcp = 0
        self._world, self._hosts = network.world, {host.ip for host in site.hosts}
        self._active_at: dict[int, float] = {}
        network.send = partial(self._send, network.send)  # type: ignore[method-assign]

    def _send(self, send: Callable[[End, Message], None], end: End, message: Message) -> None:
        now, connection, before = self._world.now, min(end.conn, end.peer.conn), end.node.sent_bytes
        send(end, message)
        quiet_s = now - self._active_at.get(connection, now) - TIMER_SLACK_S
        keepalives = self._probing_ends * max(0, ceil(quiet_s / self._keepalive_idle_s) - 1)
        self._active_at[connection] = now
        # Each end sends the message or its acknowledgement, and each keepalive or its acknowledgement.
        self.tcp += sum(side.node.ip in self._hosts for side in (end, end.peer)) * (1 + keepalives) * TCP_BYTES
        self.messages += end.node.sent_bytes - before if end.node.ip in self._hosts else 0


def sleeve_bytes(sites: Sequence[Site], relays: frozenset[PeerName]) -> dict[PeerName, float]:
    """Run the sleeves of these clusters; return the bytes per second that each idle host sends."""
    from tests.sim.sleeves import Sleeves
    from tests.sim.world import World

    world = World(1)
    sleeves = Sleeves(world, {host.name: site.cluster.name for site in sites for host in site.hosts}, relays)
    world.run(SETTLE_S)
    sleeves.sent.clear()
    world.run(SETTLE_S + SLEEVE_IDLE_S)
    return {name: sleeves.sent[name] / SLEEVE_IDLE_S for name in sleeves.cores}


def idle_traffic(clusters: int, hosts: int) -> tuple[Idle, Idle, Idle, float]:
    """Return the traffic of a host without a cluster name, in one named cluster, and with all clusters joined.

    The last value is the sleeve traffic of the busiest rendezvous relay, in bytes per second.
    """
    from tests.sim.joined import Sites
    from tests.sim.world import World

    world = World(1)
    sites = Sites(world, clusters, hosts, lambda _cluster, _host: True)
    measured = sites.joined[1]  # the first cluster has the --cluster-peer hosts, which have more connections
    own = Meter(sites.own, measured, KEEPALIVE_IDLE_S, probing_ends=2)
    inter = Meter(sites.inter, measured, ONE_SIDED_IDLE_S, probing_ends=1)

    def start_and_idle(started: Sequence[Site]) -> None:
        for site in started:
            sites.start(site)
            for host in site.hosts:
                sites.start_container(host)
        world.run(world.now + CONNECT_S)
        for site in started:
            site.dial_own_neighbours()
        world.run(world.now + SETTLE_S)
        own.messages = own.tcp = inter.messages = inter.tcp = 0
        world.run(world.now + IDLE_S)

    def per_host(meters: Sequence[Meter], sleeve: Mapping[PeerName, float]) -> Idle:
        return Idle(
            sum(meter.messages for meter in meters) / hosts / IDLE_S,
            sum(meter.tcp for meter in meters) / hosts / IDLE_S,
            sum(sleeve[host.name] for host in measured.hosts) / hosts,
        )

    start_and_idle([measured])
    sleeve = sleeve_bytes([measured], frozenset())
    unnamed, alone = per_host([own], sleeve), per_host([own, inter], sleeve)
    start_and_idle([site for site in sites.joined if site is not measured])
    relays = rendezvous_relays(
        measured.observer.node.core.peers(), {host.name: site.cluster for site in sites.joined for host in site.hosts}
    )
    sleeve = sleeve_bytes(sites.joined, relays)
    return unnamed, alone, per_host([own, inter], sleeve), max(sleeve[relay] for relay in relays)

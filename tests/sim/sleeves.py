"""The sleeve state machines of joined clusters, on a lossless underlay without container traffic."""

from collections import Counter
from collections.abc import Mapping
from math import inf

from tests.sim.world import World
from weave.features.clusters.rendezvous import on_demand_link_peers
from weave.model.names import PeerName
from weave.net.limits import UDP_OVERHEAD
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.effects import SendDatagram
from weave.net.sleeve.model import PeerConfig
from weave.net.sleeve.protocol.keys import sleeve_psk
from weave.net.sleeve.protocol.wire import Address, DatagramType, Key
from weave.noise.keys import KeyPair

DELAY_S = 0.002
MTU = 1500
PORT = 6783


class Sleeves:
    """Links every host to every other host, and counts the bytes of the IPv4 packets that each host sends."""

    def __init__(self, world: World, clusters: Mapping[PeerName, str], relays: frozenset[PeerName]) -> None:
        """`clusters` has the cluster name of each host, and `relays` the rendezvous relays."""
        self.sent: Counter[PeerName] = Counter()
        self._world, random = world, world.rng("sleeves").randbytes
        keys = {name: KeyPair.from_private(random(32)) for name in clusters}
        self._addresses = {name: (f"10.0.{index >> 8}.{index & 255}", PORT) for index, name in enumerate(clusters)}
        self._names = {address: name for name, address in self._addresses.items()}
        self._due = dict.fromkeys(clusters, inf)
        self.cores = {
            name: SleeveCore(keys[name], [sleeve_psk(bytes(32))], random, MTU - UDP_OVERHEAD) for name in clusters
        }
        for name, core in self.cores.items():
            joined = frozenset(other for other in clusters if clusters[other] != clusters[name])
            on_demand = on_demand_link_peers(name, joined, relays)
            core.set_peers(
                [
                    PeerConfig(
                        other,
                        Key(keys[other].public),
                        (self._addresses[other],),
                        other_cluster=other in joined,
                        on_demand=other in on_demand,
                        rendezvous=other in relays,
                    )
                    for other in clusters
                    if other != name
                ],
                world.now,
            )
            self._flush(name)

    def _tick(self, name: PeerName, due: float) -> None:
        if due == self._due[name]:
            self._due[name] = inf
            self.cores[name].tick(self._world.now)
            self._flush(name)

    def _receive(self, name: PeerName, datagram: bytes, source: Address) -> None:
        core = self.cores[name]
        taken = (
            core.relay_router.unwrap_or_forward_datagram(datagram, source)
            if datagram[0] == DatagramType.RELAYED
            else (datagram, source)
        )
        if isinstance(taken, SendDatagram):
            core.pending_effects.append(taken)
        elif taken is not None:
            core.handle_datagram(*taken, self._world.now)
        self._flush(name)

    def _flush(self, name: PeerName) -> None:
        """Send a host's datagrams, and set its timer."""
        core = self.cores[name]
        effects, core.pending_effects = core.pending_effects, []
        for effect in effects:
            if isinstance(effect, SendDatagram):
                self.sent[name] += UDP_OVERHEAD + len(effect.datagram)
                self._world.after(
                    DELAY_S, self._receive, self._names[effect.address], effect.datagram, self._addresses[name]
                )
        if (due := core.next_tick_at()) < self._due[name]:
            self._due[name] = due
            self._world.at(due, self._tick, name, due)

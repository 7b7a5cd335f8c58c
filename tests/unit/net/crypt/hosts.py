"""Two hosts with encrypted links, and between them a mesh and an underlay that can be cut, tunnel by tunnel.

A probe arrives where the kernels would let it: through WireGuard when each end has the other with the same pre-shared
key, by ESP when the sender steers to an association that both have.
"""

from dataclasses import dataclass, field, replace
from heapq import heappop, heappush
from ipaddress import ip_address
from random import Random

from weave.model.names import PeerName
from weave.net.crypt.candidates import KernelCapabilities, KernelTunnel, TunnelSupport, build_tunnel_support
from weave.net.crypt.core import AdoptedTunnels, EncryptedTunnelCore
from weave.net.crypt.effects import (
    Effect,
    InstallIpsecSa,
    ReconcileKernelTunnels,
    SendKeyMessage,
    SendProbe,
    UninstallIpsecSa,
)
from weave.net.crypt.key_effects import LocalIdentity
from weave.net.crypt.key_messages import UnderlayAddressPair
from weave.net.crypt.keys import wireguard_key_pair
from weave.net.crypt.peer import LocalTunnelConfig, TunnelPeer
from weave.net.vxlan_probe.probe import decapsulate_tunnel_probe
from weave.net.wireguard.plan import DesiredWireGuardPeer
from weave.netlink.tunnels.xfrm import SecurityAssociation
from weave.noise.keys import KeyPair

A, B = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
ADDRESS = {A: ip_address("192.0.2.1"), B: ip_address("192.0.2.2")}
STATIC = {name: KeyPair.from_private(bytes([index]) * 32) for index, name in enumerate((A, B), 1)}
ABLE = KernelCapabilities("", "", "")
NO_WIREGUARD = KernelCapabilities("this kernel has no WireGuard", "", "")
NO_ESP = KernelCapabilities("", "this kernel has no ESP", "this kernel has no ESP")
UNABLE = KernelCapabilities("this kernel has no WireGuard", "this kernel has no ESP", "this kernel has no ESP")
PASSWORD = b"p" * 32
DELAY_S = 0.01
SETTLED_S = 15.0
MTU = 1350
VXLAN_PORT = 6784
VXLAN_HEADER_BYTES = 8


@dataclass
class Node:
    """A host: its core, and a fake kernel that applied the core's effects."""

    core: EncryptedTunnelCore
    associations: dict[tuple[object, int], SecurityAssociation] = field(default_factory=dict)
    esp_in_use: dict[UnderlayAddressPair, int] = field(default_factory=dict)
    wireguard: dict[bytes, DesiredWireGuardPeer] = field(default_factory=dict)
    largest: int = 1500
    seen: list[KernelTunnel | None] = field(default_factory=list)


class Hosts:
    """Both hosts and a clock."""

    def __init__(self, seed: int = 1, **abilities: KernelCapabilities) -> None:
        self.rng = Random(seed)
        self.now = 0.0
        self.abilities = {A: abilities.get("a", ABLE), B: abilities.get("b", ABLE)}
        self.cut: set[KernelTunnel] = set()
        self.large_cut: set[KernelTunnel] = set()
        self.closed_ports: set[int] = set()
        """The UDP ports that the hosts' firewalls drop inside the tunnels."""
        self.mesh_cut = False
        self.translated = False
        self.away: set[PeerName] = set()
        """Hosts whose router is down, as the other one knows."""
        self.lives = {A: 0, B: 0}
        self._events: list[tuple[float, int, PeerName, object]] = []
        self._count = 0
        self.nodes: dict[PeerName, Node] = {}
        for name in (A, B):
            self.start(name)

    def other(self, name: PeerName) -> PeerName:
        return B if name == A else A

    def claim(self, name: PeerName) -> TunnelSupport:
        return build_tunnel_support(self.abilities[name], wireguard_key_pair(STATIC[name].private).public, 6785)

    def start(self, name: PeerName, *, reboot: bool = True) -> None:
        """Start a host's router; without `reboot` it finds its kernel as it was."""
        self.lives[name] += 1
        kept = None if reboot else self.nodes[name]
        adopted = AdoptedTunnels()
        if kept is not None:
            in_use = frozenset(link.vtep for link in kept.core.link_status_by_peer().values() if link.vtep)
            adopted = AdoptedTunnels(frozenset(kept.wireguard), dict(kept.esp_in_use), in_use)
        host = LocalTunnelConfig(
            LocalIdentity(name, STATIC[name], self.lives[name], (PASSWORD,)),
            self.abilities[name],
            self.claim(name),
            MTU,
            1420,
            VXLAN_PORT,
            vni=1,
        )
        core = EncryptedTunnelCore(
            host,
            wireguard_key_pair(STATIC[name].private),
            adopted,
            rng=Random(self.rng.random()),
            entropy=self.rng.randbytes,
            now=self.now,
        )
        self.nodes[name] = Node(core) if kept is None else replace(kept, core=core)

    def want(self, *names: PeerName) -> None:
        for name in names or (A, B):
            other = self.other(name)
            desired = TunnelPeer(
                other,
                STATIC[other].public,
                self.claim(other),
                UnderlayAddressPair(ADDRESS[name], ADDRESS[other]),
                self.translated,
                self.other(name) not in self.away,
            )
            self.perform(name, self.nodes[name].core.set_peers([desired], self.now))

    def perform(self, name: PeerName, effects: list[Effect]) -> None:
        node = self.nodes[name]
        for effect in effects:
            match effect:
                case SendKeyMessage(peer, payload):
                    if not self.mesh_cut:
                        self._post(peer, payload)
                case InstallIpsecSa(_, association):
                    node.associations[association.destination, association.spi] = association
                case UninstallIpsecSa(association):
                    node.associations.pop((association.destination, association.spi), None)
                case ReconcileKernelTunnels():
                    desired = node.core.desired_wireguard()
                    kept = {key: peer for key, peer in node.wireguard.items() if key in desired.preserved_peer_keys}
                    node.wireguard = kept | {peer.public_key: peer for peer in desired.peers}
                    adopted = {
                        pair: spi for pair, spi in node.esp_in_use.items() if pair in node.core.adopted_ipsec_pairs()
                    }
                    node.esp_in_use = adopted | node.core.outbound_spis()
                case SendProbe():
                    if effect.port not in self.closed_ports and self.passes(name, effect.tunnel, len(effect.datagram)):
                        self._post(effect.peer, effect)
        node.seen.append(self.mode(name))

    def passes(self, name: PeerName, mode: KernelTunnel, size: int = 0) -> bool:
        """Return whether a datagram would get through a tunnel."""
        here, there = self.nodes[name], self.nodes[self.other(name)]
        if mode in self.cut or (mode in self.large_cut and size > 1000):
            return False
        if mode is KernelTunnel.WIREGUARD:
            local = here.wireguard.get(self.claim(self.other(name)).wireguard_key)
            remote = there.wireguard.get(self.claim(name).wireguard_key)
            return local is not None and remote is not None and local.preshared_key == remote.preshared_key
        spi = here.esp_in_use.get(UnderlayAddressPair(ADDRESS[name], ADDRESS[self.other(name)]), 0)
        key = ADDRESS[self.other(name)], spi
        return key in here.associations and here.associations[key] == there.associations.get(key)

    def _post(self, to: PeerName, what: object) -> None:
        self._count += 1
        heappush(self._events, (self.now + DELAY_S, self._count, to, what))

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while True:
            times = [node.core.next_tick_at() for name, node in self.nodes.items() if name not in self.away]
            times += [item[0] for item in self._events[:1]]
            self.now = max(self.now, min(times))
            if self.now > until:
                self.now = until
                return
            if self._events and self._events[0][0] <= self.now:
                _, _, to, what = heappop(self._events)
                if to in self.away:
                    continue
                core = self.nodes[to].core
                if isinstance(what, bytes):
                    self.perform(to, core.handle_message(self.other(to), what, self.now))
                else:
                    probe = decapsulate_tunnel_probe(what.datagram[VXLAN_HEADER_BYTES:])
                    self.perform(to, core.handle_probe(probe, self.now))
            for name, node in self.nodes.items():
                if name in self.away:
                    continue
                self.perform(name, node.core.tick(self.now))

    def mode(self, name: PeerName) -> KernelTunnel | None:
        """Return the tunnel that a host uses."""
        link = self.nodes[name].core.link_status_by_peer().get(self.other(name))
        return None if link is None else link.mode

    def modes(self) -> set[KernelTunnel | None]:
        return {self.mode(A), self.mode(B)}

    def reason(self, name: PeerName) -> str:
        return self.nodes[name].core.link_status_by_peer()[self.other(name)].describe()

"""Joined clusters: every host runs its cluster's own mesh and IPAM; the named hosts also run the inter-cluster mesh.

    cluster 0: has the --cluster-peer hosts; every second host has no cluster name
    cluster 1 … n: each has one host that lists a host of the previous cluster as an ordinary peer, by mistake
    twin: has the range of cluster 1, and keeps trying to join

One ledger entry exists per address of the joined clusters, so an address that is given twice fails the run.

At most `MAX_NAMED` hosts of each cluster have a cluster name. A change of one link costs work on every peer of the
inter-cluster mesh, and one process does the work of all peers, so partitions of 1,000 such peers are too slow. The
scenario `large` runs one mesh of that size. The own mesh of a cluster above `FULL_MESH_PEERS` starts converged.
Links, routes, DNS and the cluster controller's I/O are not simulated.
"""

from dataclasses import replace
from ipaddress import ip_network
from typing import TYPE_CHECKING, cast

from tests.sim.addresses import CONFIG, NOTICED_S, RESTED_S
from tests.sim.allocator import Ledger
from tests.sim.assembled import converge
from tests.sim.cluster import ip_of, large_route_cache, name_of
from tests.sim.containers import ContainerHost, HostAllocator
from tests.sim.network import Network
from tests.sim.node import Node
from tests.sim.world import InvariantBroken, World
from weave.config.options import DEFAULT_CONNECTION_LIMIT
from weave.controllers.containers.gossip.endpoint_table import EndpointTable
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.lww import VersionedValue
from weave.features.clusters.exchange import GossipImportSinks, JoinedClusterImporter
from weave.features.clusters.gossip import REGISTRY, ClusterRegistration, cluster_from_features
from weave.features.clusters.state import ClusterState
from weave.mesh.dialing.neighbours import FULL_MESH_PEERS, INTER_CLUSTER_FULL_MESH_PEERS
from weave.mesh.inter_cluster import REGISTRY_CHANNEL, SHARED_CHANNELS
from weave.mesh.peers import MeshConfig
from weave.model.clusters import CLUSTER, Cluster

if TYPE_CHECKING:
    from collections.abc import Callable

    from weave.mesh.effects import LocalEvent, PeersChanged
    from weave.mesh.gossip.entries import ChannelChange
    from weave.mesh.handshake.reasons import Refusal
    from weave.mesh.service import MeshService
    from weave.model.names import PeerName

NETWORK = ip_network("10.32.0.0/11")
MIN_HOSTS = 5
MAX_NAMED = 3
MAX_ELECTORS = 5
"""The other hosts of a cluster run with `--ipalloc-init observer`."""
MIN_CLUSTERS, MAX_CLUSTERS = 3, 20
"""`--peers 100` simulates 20 clusters of 5 hosts, and `--peers 1000` simulates 20 clusters of 50 hosts."""
OWN_CONFIG = replace(CONFIG, conn_limit=DEFAULT_CONNECTION_LIMIT)
INTER_CONFIG = MeshConfig(
    channels=(REGISTRY_CHANNEL, *SHARED_CHANNELS),
    durable_channels=frozenset({REGISTRY_CHANNEL}),
    conn_limit=DEFAULT_CONNECTION_LIMIT,
    max_full_mesh_peers=INTER_CLUSTER_FULL_MESH_PEERS,
)
HOSTS_PER_EVENT = 16
"""For each 16 hosts of a cluster, one container starts or stops per second, and the partition cuts off one host."""
SETTLE_S = 120.0
"""Longer than the maximum backoff between two dials."""


class CheckedNetwork(Network):
    """An underlay on which a handshake may be refused."""

    def __init__(self, world: World, check: Callable[[str, str], Refusal | None]) -> None:
        super().__init__(world)
        self.refusals = 0
        self._check = check

    def _connect(self, node: Node, other: Node, target: str) -> None:
        refusal = self._check(node.ip, other.ip)
        if refusal is None:
            super()._connect(node, other, target)
        else:
            self.refusals += 1
            self._dial_failed(node, node.life, target, refusal[1])


class OwnNode(Node):
    """A node of a cluster's own mesh. It also publishes its endpoints in the inter-cluster mesh."""

    inter: Node | None = None

    def publish(self, channel: str, key: bytes, value: bytes | None) -> None:
        super().publish(channel, key, value)
        if channel == ENDPOINTS and self.inter is not None:
            self.inter.publish(channel, key, value)


class InterClusterApp:
    """Keeps the registry. An observer also imports the endpoints, which is too slow for a thousand hosts."""

    def __init__(self, node: Node, cluster: Cluster, *, is_observer: bool) -> None:
        self.node, self.state, self.endpoints = node, ClusterState(cluster, [NETWORK]), EndpointTable()
        self._importer = (
            None
            if not is_observer
            else JoinedClusterImporter(
                cast("MeshService", node), GossipImportSinks(self.endpoints, None, lambda _: None, lambda: None)
            )
        )

    def start(self) -> None:
        self.node._run(self.node.core.set_feature(CLUSTER, str(self.state.local_cluster), self.node.world.now))
        if self._importer is not None and self.state.registry.get(self.state.local_cluster) is None:
            self.register(is_joined=True)

    def register(self, *, is_joined: bool) -> None:
        entry = VersionedValue(
            self.state.registry.next_version(self.state.local_cluster), ClusterRegistration(is_joined)
        )
        self.state.registry.set(self.node.name, self.state.local_cluster, entry)
        self.node.publish(REGISTRY_CHANNEL, REGISTRY.encode_key(self.state.local_cluster), REGISTRY.encode(entry))
        self._refresh()

    def changed(self, channel: str, changes: tuple[ChannelChange, ...]) -> None:
        if channel == REGISTRY_CHANNEL:
            for change in changes:
                cluster = REGISTRY.decode_key(change.key)
                self.state.registry.set(change.owner, cluster, REGISTRY.decode(cluster, change.value or b""))
            self._refresh()
        elif self._importer is not None:
            self._importer.import_gossip(channel, changes)

    def peers_changed(self, effect: PeersChanged) -> None:
        self._refresh()

    def _refresh(self) -> None:
        if self._importer is None:
            self.state.update({})  # indexes the registry, which the handshake checks read
        else:
            self.state.update(
                {
                    peer.name: cluster
                    for peer in self.node.core.peers()
                    if (cluster := cluster_from_features(peer.features)) is not None
                }
            )
            self._importer.set_joined_cluster_peers(self.state.joined_peers())

    def delivered(self, source: PeerName, kind: str, payload: bytes) -> None:
        raise InvariantBroken(f"{self.node.ip} got a message of kind {kind} through the inter-cluster mesh")

    def on_local_event(self, event: LocalEvent) -> None:
        raise InvariantBroken(f"{self.node.ip} reports {event} in the inter-cluster mesh")


class Site:
    """The hosts of one cluster. The first host is the observer."""

    def __init__(self, cluster: Cluster, ledger: Ledger, hosts: list[OwnNode]) -> None:
        self.cluster, self.ledger, self.hosts = cluster, ledger, hosts

    @property
    def observer(self) -> InterClusterApp:
        return cast("InterClusterApp", cast("Node", self.hosts[0].inter).app)

    def dial_own_neighbours(self) -> None:
        """Mirror the outbound connections of the own mesh in the inter-cluster mesh, as the cluster controller does."""
        for host in self.hosts:
            if host.inter is not None:
                targets = [view.address for view in host.core.connections() if view.outbound]
                host.inter._run(host.inter.core.add_dial_targets(targets, host.world.now))

    def imported(self) -> list[int]:
        return sorted(int(item.ip) for endpoint in self.observer.endpoints.endpoints() for item in endpoint.addresses)

    def addresses(self) -> list[int]:
        """Return the addresses of the containers on the hosts that have a cluster name."""
        named = {host.ip for host in self.hosts if host.inter is not None}
        return [address for address, (ip, _) in self.ledger.allocations.items() if ip in named]


class Sites:
    """Several clusters on one underlay."""

    def __init__(self, world: World, clusters: int, size: int, is_named: Callable[[int, int], bool]) -> None:
        """`is_named` gets the number of a cluster and of a host in it, and returns whether that host is named."""
        self.world, self.rng, self.size, self._is_named = world, world.rng("sites"), size, is_named
        self.events = max(1, size // HOSTS_PER_EVENT)
        self.own, self.inter = CheckedNetwork(world, self._check_own), CheckedNetwork(world, self._check_inter)
        self.allocations: dict[int, tuple[str, str]] = {}
        self._inter_memo, self._count = large_route_cache(), 0
        self.joined = [self._site(index, f"c{index}", index) for index in range(clusters)]
        self.twin = self._site(clusters, "twin", 1)
        for site in self.joined:
            site.ledger.allocations = self.allocations
        self.hosts = [host for site in (*self.joined, self.twin) for host in site.hosts]

    def _site(self, index: int, name: str, block: int) -> Site:
        ledger = Ledger(electors=self.size, addresses_per_host=8)
        ledger.has_unique_owners, ledger.electors = False, min(self.size, MAX_ELECTORS)
        ledger.range = ip_network((int(NETWORK[0]) + block * ledger.range.num_addresses, ledger.range.prefixlen))
        cluster, first, hosts = Cluster(name, (ledger.range,)), index * self.size, []
        memo = large_route_cache()
        for number in range(first, first + self.size):
            peers = [self.rng.randrange(first, number)] if number > first else []
            mistake = [first - self.size] if index and number == first + 1 else []
            host = OwnNode(
                make_app=lambda node: ContainerHost(node, ledger),
                config=OWN_CONFIG,
                memo=memo,
                network=self.own,
                world=self.world,
                name=name_of(number),
                ip=ip_of(number),
                targets=_targets(mistake if self.size > FULL_MESH_PEERS else [*peers, *mistake]),
            )
            if self._is_named(index, number - first):
                observer = number == first
                host.inter = Node(
                    make_app=lambda node, observer=observer: InterClusterApp(node, cluster, is_observer=observer),
                    config=INTER_CONFIG,
                    memo=self._inter_memo,
                    network=self.inter,
                    world=self.world,
                    name=host.name,
                    ip=host.ip,
                    targets=_targets([*peers, number % 2 if index else 0]),
                )
            hosts.append(host)
        ledger.observers = {host.ip for host in hosts[MAX_ELECTORS:]}
        return Site(cluster, ledger, hosts)

    def _cluster_state(self, ip: str) -> ClusterState | None:
        node = self.inter.nodes.get(ip)
        return None if node is None else cast("InterClusterApp", node.app).state

    def _check_own(self, dialler: str, dialled: str) -> Refusal | None:
        here, there = self._cluster_state(dialler), self._cluster_state(dialled)
        return None if here is None else here.check_local_mesh_peer(there and there.local_cluster)

    def _check_inter(self, dialler: str, dialled: str) -> Refusal | None:
        here, there = (cast("ClusterState", self._cluster_state(ip)) for ip in (dialler, dialled))
        return here.check_outbound_connection(there.local_cluster) or there.check_inbound_connection(here.local_cluster)

    def start(self, site: Site) -> None:
        for host in site.hosts:
            if host.inter is not None:
                host.inter.start()
            host.start()
        if self.size > FULL_MESH_PEERS:
            converge(self.world, site.hosts)

    def start_container(self, host: Node) -> None:
        self._count += 1
        _allocator(host).allocate(f"c{self._count}")

    def live(self, seconds: float) -> None:
        """Start and stop containers on random hosts; a few hosts of each cluster run out of addresses."""
        for _ in range(round(seconds)):
            for site in (*self.joined, self.twin) * self.events:
                host = self.rng.choice(site.hosts[:2] if self.rng.random() < 0.7 else site.hosts)
                is_full = (
                    sum(
                        _allocator(each).core.space.allocated_count + len(_allocator(each).waiting())
                        for each in site.hosts
                    )
                    >= site.ledger.range.num_addresses // 2
                )
                if host.is_up and (is_full or self.rng.random() < 0.2):
                    _allocator(host).release_one(self.rng.random())
                elif host.is_up:
                    self.start_container(host)
            self.world.run(self.world.now + 1.0)
            self._check_twin()

    def _check_twin(self) -> None:
        """Enter the twin's addresses into the common ledger if any cluster has accepted the twin."""
        if any(self.twin.cluster in site.observer.state.joined_clusters for site in self.joined):
            for address, (host, container) in self.twin.ledger.allocations.items():
                self.joined[0].ledger.promise(host, container, address)

    def partition(self, *groups: list[str]) -> None:
        for network in (self.own, self.inter):
            network.partition(*groups)

    def settle(self, sites: list[Site]) -> None:
        """Run until all requests are served, and each of these clusters sees exactly the others' containers."""

        def problem() -> str:
            for site in (*self.joined, self.twin):
                others = [each for each in sites if each is not site and site in sites]
                if site.imported() != sorted(address for each in others for address in each.addresses()):
                    return f"{site.cluster.name} does not see exactly the containers of the other joined clusters"
                if not site.ledger.is_served():
                    return f"{site.cluster.name} has pending requests"
                if any(host.core.reachable_peers() != {each.name for each in site.hosts} for host in site.hosts):
                    return f"the own mesh of {site.cluster.name} does not consist of its hosts"
            return ""

        deadline = self.world.now + SETTLE_S
        while found := problem():
            if self.world.now >= deadline:
                raise InvariantBroken(found)
            self.world.run(self.world.now + 2.0)


def _is_named(cluster: int, host: int) -> bool:
    return host < MAX_NAMED and (cluster > 0 or host == 0 or host % 2 == 1)


def _targets(numbers: list[int]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(f"{ip_of(number)}:6783" for number in numbers))


def _allocator(host: Node) -> HostAllocator:
    return cast("ContainerHost", host.app).allocator


def joined_clusters(world: World, peers: int) -> dict[str, object]:
    """Clusters join, allocate through a partition and a takeover, and one cluster leaves."""
    clusters = min(MAX_CLUSTERS, max(MIN_CLUSTERS, peers // MIN_HOSTS))
    sites = Sites(world, clusters, max(3, peers // clusters), _is_named)
    for site in (*sites.joined, sites.twin):
        world.run(world.now + (5.0 if site is sites.twin else 0.1))
        sites.start(site)
    sites.live(10.0)
    sites.settle(sites.joined)
    cut_off = {host.ip for host in sites.joined[-1].hosts} | {
        host.ip for site in sites.joined for host in sites.rng.sample(site.hosts, sites.events)
    }
    sites.partition(sorted(cut_off), [host.ip for host in sites.hosts if host.ip not in cut_off])
    sites.live(NOTICED_S)
    for site in sites.joined:  # each cluster can take over only the space of its own unreachable hosts
        for host in sites.hosts:
            if host.ip in cut_off and host not in site.hosts[:1]:
                _allocator(site.hosts[0]).take_over(host.name)
    sites.live(RESTED_S)
    sites.partition()
    sites.live(10.0)
    sites.settle(sites.joined)
    sites.joined[-1].observer.register(is_joined=False)
    sites.settle(sites.joined[:-1])
    for site in (*sites.joined, sites.twin):
        if conflicts := [text for host in site.hosts for text in _allocator(host).core.view().conflicts]:
            raise InvariantBroken(f"{site.cluster.name} shows {conflicts[0]}")
    hosts = [host for site in sites.joined for host in site.hosts]
    return {
        "clusters": clusters,
        "hosts": len(hosts),
        "named_hosts": sum(host.inter is not None for host in hosts),
        "containers": sum(site.ledger.granted for site in sites.joined),
        "refused_as_member": sites.own.refusals,
        "refused_as_cluster": sites.inter.refusals,
    }

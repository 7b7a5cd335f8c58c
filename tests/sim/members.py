"""Scenarios about who belongs to a network: rebuilt hosts, long isolation, reused addresses and removed hosts.

Networks are set up as in the README: the first host has no configured peer, and the others name the first host. All
networks have the same range and password. Each scenario checks that

* no address is assigned twice, except by a rebuilt host before its first contact;
* no host receives gossip of another network;
* the hosts of each network find each other again.
"""

from ipaddress import ip_network
from unittest.mock import patch

from tests.sim.addresses import CONFIG, NOTICED_S, RESTED_S
from tests.sim.allocator import CHANNEL as ALLOCATION
from tests.sim.allocator import Ledger
from tests.sim.cluster import Cluster, ip_of, name_of
from tests.sim.containers import ContainerHost, HostAllocator
from tests.sim.node import CONTROL_PORT, Node
from tests.sim.world import InvariantBroken, World
from weave.controllers.address_space import IpamAddressSpace
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.ipam.bootstrap.modes import ConsensusMode, InitMode, RejoinMode
from weave.mesh.dialing import discovery
from weave.mesh.dialing.backoff import LONGEST_RETRY_S

Summary = dict[str, object]

REDIALLED_S = 3 * LONGEST_RETRY_S
"""By this time, every router has dialled each address again."""
SHORT_DAY_S = 100.0
"""Replaces the 24 hours for which a lost neighbour is dialled."""


class HostLedger(Ledger):
    """The containers of one host. An assignment is checked against the other hosts of the host's network."""

    def __init__(self, network: list[Host], init: InitMode) -> None:
        super().__init__(electors=1)
        self.range = ip_network("10.32.0.0/24")
        self.has_unique_owners = False
        self.assigned_while_solo: set[int] = set()
        self._network = network
        self._init = init

    def init_mode(self, host: str) -> InitMode:
        return self._init

    def promise(self, host: str, ident: str, address: int) -> None:
        super().promise(host, ident, address)
        if self.hosts[host].core.is_solo and len(self._network) > 1:
            self.assigned_while_solo.add(address)
            return
        for other in self._network:
            ledger = other.ledger
            if ledger is not self and address in ledger.allocations.keys() - ledger.assigned_while_solo:
                raise InvariantBroken(f"{address:#x} of {ident} on {host} is in use on {other.ip}")


class Host(Node):
    """A host with containers."""

    def __init__(
        self, hosts: Networks, network: list[Host], ip: str, targets: tuple[str, ...], *, rejoins: bool
    ) -> None:
        init = RejoinMode() if rejoins else ConsensusMode(1 + len(targets))
        self.ledger = HostLedger(network, init)
        self._expects_peers = bool(targets) or rejoins
        super().__init__(
            world=hosts.world,
            network=hosts.underlay,
            name=name_of(hosts.next_number()),
            ip=ip,
            make_app=lambda node: ContainerHost(node, self.ledger),
            config=CONFIG,
            targets=targets,
            memo=hosts.route_cache,
        )
        self.address_space = IpamAddressSpace(lambda: [self.allocator.core], init)

    @property
    def allocator(self) -> HostAllocator:
        assert isinstance(self.app, ContainerHost)
        return self.app.allocator

    def start(self) -> None:
        super().start()
        if not self._expects_peers and not self.core.has_stored_peers():
            self.allocator.assume_standalone()


class Networks:
    """Several networks on one underlay."""

    def __init__(self, world: World) -> None:
        cluster = Cluster(world, 0)
        self.world = world
        self.underlay = cluster.network
        self.route_cache = cluster.memo
        self.rng = world.rng("members")
        self.networks: list[list[Host]] = []
        self._number = 0

    def next_number(self) -> int:
        self._number += 1
        return self._number

    def create(self, size: int, *, first_ip: str = "") -> list[Host]:
        """Start a network with a container on each host."""
        network: list[Host] = []
        self.networks.append(network)
        for index in range(size):
            ip = first_ip if first_ip and not index else ip_of(self.next_number())
            host = self.add(network, ip)
            self.start_containers(host, 1)
            self.wait(8.0)
        return network

    def add(self, network: list[Host], ip: str) -> Host:
        targets = (f"{network[0].ip}:{CONTROL_PORT}",) if network else ()
        network.append(Host(self, network, ip, targets, rejoins=False))
        network[-1].start()
        return network[-1]

    def destroy(self, network: list[Host], host: Host) -> None:
        host.crash()
        network.remove(host)

    def start_containers(self, host: Host, count: int) -> None:
        for _ in range(count):
            host.allocator.allocate(f"c{self.next_number()}")

    def wait(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def live(self, seconds: float) -> None:
        """Start and stop containers, and restart routers."""
        until = self.world.now + seconds
        while self.world.now < until:
            self.wait(self.rng.expovariate(0.1))
            host = self.rng.choice(self.rng.choice(self.networks))
            if self.rng.random() < 0.2:
                host.crash()
                host.start()
            elif self.rng.random() < 0.6:
                self.start_containers(host, 1)
            else:
                host.allocator.release_one(self.rng.random())

    def remove(self, taker: Host, dead: Host) -> None:
        """Run `weave rmpeer`."""
        taker.allocator.take_over(dead.name)
        self.wait(RESTED_S)
        taker.remove_peer(dead.name)
        self.wait(1.0)

    def check(self) -> Summary:
        """Let all hosts dial again, and check the invariants."""
        self.wait(REDIALLED_S)
        for network in self.networks:
            self._check_separate(network)
            addresses = [address for host in network for address in host.ledger.allocations]
            if len(addresses) != len(set(addresses)):
                raise InvariantBroken(f"two containers of the network of {network[0].ip} have one address")
            for host in network:
                if host.core.reachable_peers() != {other.name for other in network}:
                    raise InvariantBroken(f"{host.ip} reaches {len(host.core.reachable_peers())} of {len(network)}")
                if host.allocator.waiting() or host.allocator.core.view().conflicts:
                    raise InvariantBroken(f"{host.ip} cannot allocate: {host.allocator.core.view()}")
        return {"hosts": sum(map(len, self.networks))}

    def _check_separate(self, network: list[Host]) -> None:
        foreign = {host.name for other in self.networks if other is not network for host in other}
        for host in network:
            if any(entry.owner in foreign for entry in host.core.gossip_entries(ALLOCATION)):
                raise InvariantBroken(f"{host.ip} has received gossip of another network")


def rebuild(world: World, peers: int) -> Summary:
    """A host loses its disk, and is installed again at its address; containers start at once. It is often the first."""
    hosts = Networks(world)
    network = hosts.create(peers)
    for _ in range(hosts.rng.randint(1, 2)):
        hosts.live(20.0)
        index = hosts.rng.choice((0, hosts.rng.randrange(peers)))
        dead, taker = network[index], network[index - 1]
        dead.crash()
        hosts.wait(hosts.rng.uniform(NOTICED_S, 60.0))
        is_removed_first = hosts.rng.random() < 0.5
        if is_removed_first:
            hosts.remove(taker, dead)
        network[index] = rebuilt = Host(hosts, network, dead.ip, dead.targets, rejoins=hosts.rng.random() < 0.3)
        rebuilt.start()
        hosts.start_containers(rebuilt, hosts.rng.randint(0, 8))
        for address in hosts.rng.sample(sorted(taker.ledger.allocations), min(1, len(taker.ledger.allocations))):
            if not rebuilt.targets:
                rebuilt.allocator.attach_with_address(f"c{hosts.next_number()}", address)
        hosts.live(hosts.rng.uniform(0.0, 60.0))
        hosts.wait(REDIALLED_S)
        if not is_removed_first:
            hosts.remove(taker, dead)
        hosts.start_containers(rebuilt, 2)
        hosts.check()
    return hosts.check()


def long_isolation(world: World, peers: int) -> Summary:
    """The first host is gone, so no configured peer is left. The other hosts are then partitioned for days."""
    with patch.object(discovery, "LOST_FOR_S", SHORT_DAY_S):
        hosts = Networks(world)
        network = hosts.create(peers)
        hosts.destroy(network, network[0])
        cut = hosts.rng.randint(1, len(network) - 1)
        hosts.underlay.partition([host.ip for host in network[:cut]], [host.ip for host in network[cut:]])
        hosts.live(2 * SHORT_DAY_S)
        hosts.wait(3 * SHORT_DAY_S)
        hosts.underlay.heal()
        return hosts.check()


def reused_address(world: World, peers: int) -> Summary:
    """A host is gone, and a host of another network gets its address."""
    hosts = Networks(world)
    network = hosts.create(peers)
    gone = hosts.rng.choice(network)
    is_configured = gone is network[0]
    if is_configured or hosts.rng.random() < 0.5:
        other = hosts.create(2)
        hosts.destroy(network, gone)
        # An unconnected new host would join whichever network configures its address, so this host connects first.
        hosts.underlay.partition([host.ip for host in network], [gone.ip, *(host.ip for host in other)])
        hosts.start_containers(hosts.add(other, gone.ip), 1)
        hosts.wait(NOTICED_S)
        hosts.underlay.heal()
    else:
        hosts.destroy(network, gone)
        hosts.wait(hosts.rng.uniform(0.0, 30.0))
        hosts.create(1, first_ip=gone.ip)
    hosts.live(60.0)
    return hosts.check()


def removal(world: World, peers: int) -> Summary:
    """A host is removed while another host is down. All hosts forget it, and it may return."""
    hosts = Networks(world)
    network = hosts.create(peers)
    dead, taker, absent = hosts.rng.sample(network, 3)
    hosts.wait(NOTICED_S)
    dead.crash()
    hosts.underlay.partition([absent.ip], [host.ip for host in network if host is not absent])
    hosts.wait(NOTICED_S)
    hosts.remove(taker, dead)
    if hosts.rng.random() < 0.5:
        taker.crash()
        taker.start()
    hosts.underlay.heal()
    hosts.wait(REDIALLED_S)
    for host in (host for host in network if host is not dead):
        is_stored = bytes.fromhex(dead.name.replace(":", "")) in host.disk.read("mesh_peer")
        if is_stored or dead.name in host.core.nicknames() or host.core.gossip_entries_of(ENDPOINTS, dead.name):
            raise InvariantBroken(f"{host.ip} still knows the removed host")
    dead.start()
    summary = hosts.check()
    if any(host.core.removed_peers() for host in network) or taker.disk.read("mesh_removed"):
        raise InvariantBroken("a host that has returned still counts as removed")
    return summary


MEMBER_SCENARIOS = {
    "rebuild": rebuild,
    "long-isolation": long_isolation,
    "reused-address": reused_address,
    "removal": removal,
}

"""Scenarios in which one address could be allocated to two running containers, one function for each.

Hosts come back after others took their space over, run twice with one state file, get an old one, stand still, or
remove each other while they are cut off. Containers start and stop on all hosts. The ledger checks
each address that is promised.
"""

from copy import deepcopy
from typing import TYPE_CHECKING

from tests.sim.allocator import CHANNEL as ALLOCATION
from tests.sim.allocator import Ledger
from tests.sim.cluster import Cluster
from tests.sim.containers import SERVICES, ContainerHost
from tests.sim.world import InvariantBroken, World
from weave.api import codes
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.defaults import SERVICE_OWNER_PREFIX
from weave.ipam.limits import STALE_SYNC_TIMEOUT_S
from weave.mesh.peers import MeshConfig

if TYPE_CHECKING:
    from tests.sim.containers import HostAllocator
    from tests.sim.node import Node

Summary = dict[str, object]
NOTICED_S = 12.0
"""The time after which all peers have detected an unreachable peer."""
KNOWN_S = 0.5
"""The time after which all peers have received a new container's endpoint."""
RECONNECTED_S = 30.0
"""After this a host that was cut off for some time has dialled again."""
RESTED_S = 12.0
"""After this, space that was taken over is given out."""
CONFIG = MeshConfig(channels=(ENDPOINTS, ALLOCATION), durable_channels=frozenset({ALLOCATION}))


class Hosts:
    """A cluster whose hosts run containers."""

    def __init__(self, world: World, peers: int, config: MeshConfig = CONFIG) -> None:
        self.world = world
        self.rng = world.rng("hosts")
        self.ledger = Ledger(electors=peers, addresses_per_host=16)
        self.ledger.has_unique_owners = False
        self.cluster = Cluster(world, peers, make_app=lambda node: ContainerHost(node, self.ledger), config=config)
        self._count = 0
        self.nodes[0].targets = (f"{self.nodes[1].ip}:6783",)  # no peer dials a host whose copy is connected
        self.cluster.start()
        world.run(3.0)
        for node in self.nodes:
            self.start_container(node)
        self.cluster.run_until(self.ledger.is_served, 30.0)
        self.live(5.0)

    @property
    def nodes(self) -> list[Node]:
        return self.cluster.nodes

    def allocator(self, node: Node) -> HostAllocator:
        assert isinstance(node.app, ContainerHost)
        return node.app.allocator

    def start_container(self, node: Node) -> None:
        self._count += 1
        if node.is_up and node.ip not in self.cluster.network.suspended:
            self.allocator(node).allocate(f"c{self._count}")

    def live(self, seconds: float, rate: float = 0.7) -> None:
        """Let containers come on all hosts, and some of them go again."""
        until = self.world.now + seconds
        while (when := self.world.now + self.rng.expovariate(rate)) < until:
            self.world.run(when)
            node = self.rng.choice(self.nodes)
            if self.rng.random() < 0.6:
                self.start_container(node)
            elif node.is_up and node.ip not in self.cluster.network.suspended:
                self.allocator(node).release_one(self.rng.random())
        self.world.run(until)

    def crowd(self, gone: Node) -> None:
        """Start more containers on all other hosts than there are addresses.

        The other peers must have received all changes of `gone`, because they cannot avoid addresses that were never
        announced.
        """
        for _ in range(self.ledger.range.num_addresses):
            self.start_container(self.rng.choice([node for node in self.nodes if node is not gone]))
        self.live(RESTED_S)

    def remove(self, taker: Node, gone: Node) -> None:
        """Take over the space of a host that does not answer, as `weave rmpeer` does."""
        self.allocator(taker).take_over(gone.name)

    def settle(self) -> Summary:
        """Heal everything, and see that all can go on without any advice to follow."""
        self.cluster.network.heal()
        self.live(20.0)
        self.world.run(self.world.now + 60.0)
        for node in self.cluster.up:
            view = self.allocator(node).core.view()
            if view.conflicts:
                raise InvariantBroken(f"{node.ip} shows {view.conflicts}")
        return {"containers": self.ledger.granted, "living": len(self.ledger.allocations)}


def takeover_and_return(world: World, peers: int) -> Summary:
    """A host is removed while its router is down, or while it is cut off, and comes back; perhaps several times."""
    hosts = Hosts(world, peers)
    is_crowded = hosts.rng.random() < 0.5
    for _ in range(hosts.rng.randint(1, 2)):
        gone, taker = hosts.rng.sample(hosts.nodes, 2)
        if is_crowded or hosts.rng.random() < 0.5:
            world.run(world.now + KNOWN_S)
            gone.crash()
        else:
            hosts.cluster.network.partition([gone.ip], [node.ip for node in hosts.nodes if node is not gone])
        hosts.live(NOTICED_S)
        hosts.remove(taker, gone)
        hosts.live(hosts.rng.uniform(2.0, 2 * RESTED_S))
        if is_crowded:
            hosts.crowd(gone)
        hosts.cluster.network.partition()
        if not gone.is_up:
            gone.start()
        for _ in range(hosts.rng.randint(0, 4)):
            hosts.start_container(gone)
            hosts.start_container(taker)
        hosts.live(hosts.rng.uniform(0.5, RESTED_S))
    return hosts.settle()


def clone(world: World, peers: int) -> Summary:
    """A state file runs on two machines; the original is up, down or cut off when the copy starts."""
    hosts = Hosts(world, peers)
    original, helper = hosts.rng.sample(hosts.nodes, 2)
    disk = deepcopy(original.disk)
    hosts.live(hosts.rng.uniform(0.0, 10.0))
    state = hosts.rng.choice(("up", "down", "cut off"))
    if state == "down":
        original.crash()
    elif state == "cut off":
        hosts.cluster.network.partition([original.ip], [node.ip for node in hosts.nodes if node is not original])
        hosts.live(NOTICED_S)
    copy = hosts.cluster.make_node(peers, targets=(f"{helper.ip}:6783",), name=original.name, disk=disk)
    hosts.nodes.append(copy)
    if state == "cut off":
        hosts.cluster.network.partition([original.ip], [node.ip for node in hosts.nodes if node is not original])
    copy.start()
    for _ in range(hosts.rng.randint(0, 3)):
        hosts.start_container(copy)
        hosts.start_container(original)
    hosts.live(hosts.rng.uniform(0.1, 15.0))
    hosts.cluster.network.partition()
    if not original.is_up:
        original.start()
    for _ in range(hosts.rng.randint(0, 3)):
        hosts.start_container(original)
        hosts.start_container(copy)
    hosts.live(RECONNECTED_S)
    for node in (original, copy):
        if hosts.allocator(node).core.is_active():
            raise InvariantBroken(f"{node.ip} gives out addresses though another machine has its key")
    _delete(hosts, copy)
    world.run(world.now + 110.0)
    if not hosts.allocator(original).core.is_active():
        raise InvariantBroken("the original gives out nothing though its copy was deleted")
    return {"original": state, **hosts.settle()}


def _delete(hosts: Hosts, copy: Node) -> None:
    """Follow the advice: stop the copy, with its containers, and delete its state."""
    copy.crash()
    hosts.nodes.remove(copy)
    for address in hosts.ledger.held_by(copy.ip):
        del hosts.ledger.allocations[address]


def restored_backup(world: World, peers: int) -> Summary:
    """A host gets an old state file, after it gave space away, and perhaps after it was removed."""
    hosts = Hosts(world, peers)
    host, other = hosts.rng.sample(hosts.nodes, 2)
    backup = deepcopy(host.disk)
    for _ in range(hosts.rng.randint(0, 20)):
        hosts.start_container(other)  # it runs out, and gets space of the others
    hosts.live(hosts.rng.uniform(0.0, 20.0))
    restarts = hosts.rng.randint(0, 2)
    for _ in range(restarts):
        host.crash()
        host.start()
        hosts.live(2.0)
    world.run(world.now + KNOWN_S)
    host.crash()
    if hosts.rng.random() < 0.4:
        hosts.live(NOTICED_S)
        hosts.remove(other, host)
        hosts.live(hosts.rng.uniform(0.0, 2 * RESTED_S))
    if hosts.rng.random() < 0.5:
        hosts.crowd(host)
    host.disk = backup
    hosts.ledger.excused.add(host.ip)
    host.start()
    for _ in range(hosts.rng.randint(0, 4)):
        hosts.start_container(host)
    hosts.live(15.0)
    if any(warning.has_code(codes.HOST_CLONED) for node in hosts.cluster.up for warning in node.core.warnings()):
        raise InvariantBroken("a restored backup is taken for a second machine")
    return hosts.settle()


def snapshot_rollback(world: World, peers: int) -> Summary:
    """A VM is rolled back to before it added a service, and starts containers before its link is up."""
    config = MeshConfig(channels=(*CONFIG.channels, SERVICES), durable_channels=CONFIG.durable_channels | {SERVICES})
    hosts = Hosts(world, peers, config)
    host = hosts.rng.choice(hosts.nodes)
    world.run(world.now + KNOWN_S)
    snapshot = deepcopy(host.disk)
    hosts.allocator(host).allocate(SERVICE_OWNER_PREFIX + "shop")
    world.run(world.now + NOTICED_S)
    [service_ip] = hosts.allocator(host).core.space.addresses_of(SERVICE_OWNER_PREFIX + "shop")
    host.crash()
    host.disk = snapshot
    hosts.cluster.network.partition([host.ip], [node.ip for node in hosts.nodes if node is not host])
    host.start()
    for _ in range(hosts.rng.randint(1, 6)):
        hosts.start_container(host)
    world.run(world.now + STALE_SYNC_TIMEOUT_S + NOTICED_S)
    before = hosts.ledger.held_by(host.ip).keys()
    hosts.cluster.network.heal()
    world.run(world.now + 4 * RECONNECTED_S)
    if hosts.ledger.held_by(host.ip).keys() != before - {service_ip}:
        raise InvariantBroken("a container has kept the IP of a service, or has lost another IP")
    return {"was assigned twice": service_ip in before, **hosts.settle()}


def suspension(world: World, peers: int) -> Summary:
    """A laptop sleeps, is removed, wakes up, and is asked for an address at once."""
    hosts = Hosts(world, peers)
    laptop, taker = hosts.rng.sample(hosts.nodes, 2)
    world.run(world.now + KNOWN_S)
    laptop.suspend()
    hosts.live(NOTICED_S)
    hosts.remove(taker, laptop)
    hosts.live(hosts.rng.uniform(2.0, 3 * RESTED_S))
    if hosts.rng.random() < 0.5:
        hosts.crowd(laptop)
    if hosts.rng.random() < 0.5:
        world.after(0.0, hosts.start_container, laptop)
    laptop.resume()
    for _ in range(hosts.rng.randint(1, 4)):
        hosts.start_container(laptop)
    hosts.live(10.0)
    return hosts.settle()


def split_removal(world: World, peers: int) -> Summary:
    """The network splits, and each side removes the hosts of the other one."""
    hosts = Hosts(world, peers)
    nodes = hosts.rng.sample(hosts.nodes, peers)
    cut = hosts.rng.randint(1, peers - 1)
    sides = nodes[:cut], nodes[cut:]
    hosts.cluster.network.partition(*([node.ip for node in side] for side in sides))
    hosts.live(NOTICED_S)
    for here, there in (sides, sides[::-1]):
        for gone in there:
            hosts.remove(hosts.rng.choice(here), gone)
            hosts.live(hosts.rng.uniform(0.0, 3.0))
    hosts.live(hosts.rng.uniform(0.0, 2 * RESTED_S))
    return hosts.settle()


ADDRESS_SCENARIOS = {
    "takeover-and-return": takeover_and_return,
    "clone": clone,
    "restored-backup": restored_backup,
    "snapshot-rollback": snapshot_rollback,
    "suspension": suspension,
    "split-removal": split_removal,
}

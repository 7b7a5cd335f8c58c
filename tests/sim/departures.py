"""Hosts join a network of five, run a container, and leave for good, as under an autoscaler.

Most hosts leave with `weave reset`. Some crash and are removed with `weave rmpeer`, and some write configuration first.
One of the five restarts regularly.
"""

from typing import TYPE_CHECKING

from tests.sim.allocator import CHANNEL as ALLOCATION
from tests.sim.allocator import Ledger
from tests.sim.cluster import Cluster, ip_of
from tests.sim.containers import ContainerHost
from tests.sim.node import CONTROL_PORT
from tests.sim.world import InvariantBroken, World
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.ipam.retention import peers_to_retain
from weave.mesh import limits
from weave.mesh.gossip import rows
from weave.mesh.peers import MeshConfig
from weave.mesh.service import WITHDRAWAL_S

if TYPE_CHECKING:
    from tests.sim.containers import HostAllocator
    from tests.sim.node import Node

PERMANENT = 5
SERVICES = "services"
CONFIG = MeshConfig(
    channels=(ENDPOINTS, ALLOCATION, SERVICES),
    durable_channels=frozenset({ALLOCATION, SERVICES}),
    retention_by_channel={ALLOCATION: peers_to_retain},
    discovery=False,
)
"""Without discovery a temporary host has one connection, which halves the cost of a run."""
CRASH_EVERY = 25
WRITE_EVERY = 10
"""One host in this many writes configuration. Only the first of them leaves its entry in place."""
RESTART_EVERY = 100
KEEP_EVERY = 50
"""After this many hosts, a permanent host replaces a container, so that departing hosts meet addresses in use."""
MAX_STORED_PEERS = 2 * limits.MAX_DEPARTED + 256
"""Both kinds of departed peers, and the peers whose ring records are still needed."""
MAX_NEEDED_PEERS = 64


class Autoscaler:
    """The permanent hosts, and the life of each temporary host."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng = world.rng("autoscaler")
        self.ledger = Ledger(electors=PERMANENT, addresses_per_host=200)
        self.cluster = Cluster(world, PERMANENT, make_app=lambda node: ContainerHost(node, self.ledger), config=CONFIG)
        self.peak_peers = 0
        self.peak_bytes = 0
        self.restarting = self.cluster.nodes[-1]
        for index, node in enumerate(self.cluster.nodes):
            node.targets = tuple(f"{other.ip}:{CONTROL_PORT}" for other in self.cluster.nodes[:index])
        self.cluster.start()
        world.run(6.0)
        for node in self.cluster.nodes:
            _allocator(node).allocate("permanent")
        self.cluster.run_until(self.ledger.is_served, 30.0)

    def join_and_leave(self, number: int) -> Node:
        """Start a host, give it a container, and remove it."""
        ip = ip_of(PERMANENT + number)
        self.ledger.observers = {ip}
        contact = self.rng.choice(self.cluster.nodes)
        node = self.cluster.make_node(PERMANENT + number, targets=(f"{contact.ip}:{CONTROL_PORT}",))
        node.start()
        _allocator(node).allocate("temporary")
        self.cluster.run_until(lambda: bool(self.ledger.held_by(ip)), 60.0, step=0.05)
        if number % WRITE_EVERY == 0:
            node.publish(SERVICES, b"shop", b"definition")
        if number % WRITE_EVERY == 0 and number:
            node.publish(SERVICES, b"shop", None)
        _allocator(node).release_one(0.0)
        if number % CRASH_EVERY == CRASH_EVERY - 1:
            self._crash(node, contact)
        else:
            self._reset(node)
        del self.cluster.network.nodes[ip]
        self.ledger.remove(ip)
        return node

    def restart(self, node: Node) -> None:
        node.crash()
        node.start()
        self.cluster.run_until(lambda: self.cluster.is_connected() and _allocator(node).core.is_active(), 60.0)

    def replace_container(self, number: int) -> None:
        allocator = _allocator(self.rng.choice(self.cluster.nodes))
        allocator.release_one(0.0)
        allocator.allocate(f"permanent {number}")

    def measure(self) -> None:
        """Record the size of the largest state file, and check the bound on stored and gossiped peers."""
        for node in self.cluster.nodes:
            peers = max(_stored_peers(node), *(view.owner_count for view in node.core.channel_counters()))
            self.peak_peers = max(self.peak_peers, peers)
            self.peak_bytes = max(self.peak_bytes, _stored_bytes(node))
            if peers > MAX_STORED_PEERS:
                raise InvariantBroken(f"{node.ip} has state of {peers} peers")

    def _reset(self, node: Node) -> None:
        _allocator(node).hand_over()
        self.cluster.run_until(_allocator(node).is_idle, 10.0, step=0.05)
        node.retire()
        self.world.run(self.world.now + WITHDRAWAL_S)
        node.crash()

    def _crash(self, node: Node, taker: Node) -> None:
        self.world.run(self.world.now + WITHDRAWAL_S)
        node.crash()
        self.cluster.run_until(lambda: not taker.core.is_reachable(node.name), 20.0)
        _allocator(taker).take_over(node.name)
        self.cluster.run_until(_allocator(taker).is_idle, 20.0)


def departures(world: World, peers: int) -> dict[str, object]:
    """`peers` hosts join and leave. The ledger checks every address; the state must stay bounded, and then shrink."""
    autoscaler = Autoscaler(world)
    cluster = autoscaler.cluster
    writer = autoscaler.join_and_leave(0)
    for number in range(1, peers):
        if number % RESTART_EVERY == 0:
            autoscaler.measure()
            autoscaler.restart(autoscaler.restarting)
        if number % KEEP_EVERY == 0:
            autoscaler.replace_container(number)
        autoscaler.join_and_leave(number)
    autoscaler.measure()
    world.run(world.now + limits.FORGET_AFTER_S + 3 * limits.FORGET_CHECK_S)
    cluster.reconcile(30.0)
    tombstone_writers = min(peers // WRITE_EVERY, limits.MAX_DEPARTED)
    for node in cluster.nodes:
        if [(entry.owner, entry.value) for entry in node.core.gossip_entries(SERVICES)] != [
            (writer.name, b"definition")
        ]:
            raise InvariantBroken(f"{node.ip} has the configuration {node.core.gossip_entries(SERVICES)}")
        if _stored_peers(node) > tombstone_writers + min(peers // 2, MAX_NEEDED_PEERS):
            raise InvariantBroken(f"{node.ip} still stores {_stored_peers(node)} peers")
        if node.core.message_rejection_counts["too many peers"]:
            raise InvariantBroken(f"{node.ip} has refused a peer")
    ring = _allocator(cluster.nodes[0]).core.view()
    if {owner.peer for owner in ring.owners} - {node.name for node in cluster.nodes}:
        raise InvariantBroken(f"departed hosts own address space: {ring.owners}")
    return {
        "addresses_assigned": autoscaler.ledger.granted,
        "peak_peers": autoscaler.peak_peers,
        "peak_state_bytes": autoscaler.peak_bytes,
        "final_peers": max(map(_stored_peers, cluster.nodes)),
        "final_state_bytes": max(map(_stored_bytes, cluster.nodes)),
        "ring_segments": len(ring.ranges),
    }


def _allocator(node: Node) -> HostAllocator:
    assert isinstance(node.app, ContainerHost)
    return node.app.allocator


def _stored_peers(node: Node) -> int:
    return len(node.disk.tables.get(rows.IDENTITY_TABLE, ()))


def _stored_bytes(node: Node) -> int:
    return sum(len(key) + len(value) for table in node.disk.tables.values() for key, value in table.items())

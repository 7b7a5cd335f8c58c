"""A large mesh that is converged from the start: growing one by gossip costs O(n^2) merges for each of many rounds.

The links are those that planners choose in the end; every node gets the full topology. This module reaches into
cores, which nothing else in the simulator does; what it builds is checked like any other mesh.
"""

from collections.abc import Callable, Collection, Sequence

from tests.sim.cluster import Cluster
from tests.sim.network import End
from tests.sim.node import App, Node
from tests.sim.scribe import Scribe
from tests.sim.world import World
from weave.mesh.dialing.neighbours import max_full_mesh_size, nearest_ring_peers, skip_graph_neighbours
from weave.mesh.messages import GossipDelta, GossipEntryBatch, UnknownMessage
from weave.model.names import PeerName

WARM_UP_S = 8.0
"""After this the planners have nothing left to do and every pair of neighbours has compared roots."""


def assemble(world: World, size: int, make_app: Callable[[Node], App] = Scribe) -> Cluster:
    """Return a converged mesh of `size` peers, after its warm-up."""
    cluster = Cluster(world, size, seeds=0, make_app=make_app)
    for node in cluster.nodes:
        node.start()
    converge(world, cluster.nodes)
    world.run(world.now + WARM_UP_S)
    return cluster


def converge(world: World, nodes: Sequence[Node]) -> None:
    """Connect nodes that have just started to their final neighbours, and give each node the whole topology."""
    for here, there in _links(nodes):
        _connect(here, there)
    world.now += 0.06
    for node in nodes:
        node._run(node.core.tick(world.now))
    groups = tuple(group for node in nodes for group in _topology_of(node))
    for node in nodes:
        _hand_over(node, GossipDelta("topology", groups), world.now)


def _links(nodes: Sequence[Node]) -> list[tuple[Node, Node]]:
    by_name = {node.name: node for node in nodes}
    pairs = {(min(name, other), max(name, other)) for name in by_name for other in _wanted(name, by_name)}
    return [(by_name[here], by_name[there]) for here, there in sorted(pairs)]


def _wanted(name: PeerName, names: Collection[PeerName]) -> list[PeerName]:
    if len(names) <= max_full_mesh_size(200):
        return [other for other in names if other != name]
    return skip_graph_neighbours(nearest_ring_peers(name, names))


def _connect(here: Node, there: Node) -> None:
    here.network._connect(here, there, f"{there.ip}:6783")
    end: End = max(here.ends.values(), key=lambda each: each.conn)
    for side in (end, end.peer):
        side.node._run(side.node.core.handle_message(side.conn, UnknownMessage(0), here.world.now))


def _topology_of(node: Node) -> list[GossipEntryBatch]:
    held = node.core._gossip.channel("topology").entries_of(node.name)
    assert held is not None
    return [GossipEntryBatch(node.name, node.me.identity, tuple(held.entries.values()))]


def _hand_over(node: Node, delta: GossipDelta, now: float) -> None:
    core = node.core
    received = core._gossip.receive(-1, delta, lambda _owner, _source, _now: [], now)
    core._membership.on_entries_changed("topology", received.channel_changes, now)
    for connection in core._connections:
        connection.outbox._queued_entries.clear()
    node._run(core.tick(now))

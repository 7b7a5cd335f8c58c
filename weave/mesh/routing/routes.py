"""The graph of peers and the shortest paths in it. Peers that know the same links compute the same paths.

A link counts if both of its peers publish it as established. Each peer is the root of one shortest-path tree, found by
breadth-first search. The search visits a peer's neighbours by XOR distance from that peer's name. This order spreads
the load: different trees use different relays.

    tree(s)        s            a broadcast of s goes down the tree: from b to b's children
                  / \\
                 b   c          a unicast to s goes up the tree: from e to e's parent
                 |   |\\
                 d   e f
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Set
from functools import lru_cache

from weave.mesh import limits
from weave.model.names import PeerName

Tree = Mapping[PeerName, PeerName]
"""The parent of each peer except the root."""


Claims = Mapping[PeerName, Set[PeerName]]
"""The established links that each peer publishes."""
Edge = tuple[PeerName, PeerName]

_NO_PEERS: frozenset[PeerName] = frozenset()


class Graph:
    """An immutable graph of peers; it computes shortest-path trees and connected components on first use."""

    def __init__(self, neighbours: dict[PeerName, tuple[PeerName, ...]]) -> None:
        self.neighbours = neighbours
        self._shortest_path_trees: dict[PeerName, Tree] = {}
        self._component_of: dict[PeerName, frozenset[PeerName]] = {}

    def with_updated_links(self, published_links: Claims, rewired: Iterable[PeerName]) -> Graph:
        """Return an updated graph, given the published links and the peers whose links have changed.

        Neighbour lists and shortest-path trees that the change does not affect are reused.
        """
        neighbours = dict(self.neighbours)
        gained: set[Edge] = set()
        lost: set[Edge] = set()
        for name in rewired:
            before = set(neighbours.get(name, ()))
            after = {
                other for other in published_links.get(name, _NO_PEERS) if name in published_links.get(other, _NO_PEERS)
            }
            gained.update((name, other) for other in after - before)
            lost.update((name, other) for other in before - after)
            for other in before ^ after:
                _set_neighbours(neighbours, other, {*neighbours.get(other, ())} ^ {name})
            _set_neighbours(neighbours, name, after)
        graph = Graph(neighbours)
        if len(gained) + len(lost) <= limits.MAX_EDGES_CARRIED_OVER:
            graph._shortest_path_trees = {
                root: tree
                for root, tree in self._shortest_path_trees.items()
                if not _edge_changes_affect_tree(tree, root, gained, lost)
            }
        return graph

    def connected_component(self, name: PeerName) -> frozenset[PeerName]:
        """Return all peers with a path to `name`, including `name` itself."""
        known = self._component_of.get(name)
        if known is not None:
            return known
        component = frozenset((name, *self.shortest_path_tree(name)))
        for member in component:
            self._component_of[member] = component
        return component

    def shortest_path_tree(self, root: PeerName) -> Tree:
        """Return the tree of shortest paths from a root."""
        tree = self._shortest_path_trees.get(root)
        if tree is None:
            tree = self._shortest_path_trees[root] = _breadth_first_tree(self.neighbours, root)
        return tree

    def broadcast_children(self, root: PeerName, origin: PeerName) -> list[PeerName]:
        """Return the neighbours to which `origin` forwards the gossip of `root`."""
        tree = self.shortest_path_tree(root)
        return [other for other in self.neighbours.get(origin, ()) if tree.get(other) == origin]

    def next_hop(self, origin: PeerName, destination: PeerName) -> PeerName | None:
        """Return the next hop from `origin` to `destination`, or None if there is no path."""
        return self.shortest_path_tree(destination).get(origin)


EMPTY = Graph({})


def _breadth_first_tree(neighbours: Mapping[PeerName, tuple[PeerName, ...]], root: PeerName) -> Tree:
    tree: dict[PeerName, PeerName] = {root: root}
    total = len(neighbours)
    level = [root]
    while level and len(tree) < total:
        below = []
        for parent in level:
            for child in neighbours.get(parent, ()):
                if child not in tree:
                    tree[child] = parent
                    below.append(child)
        level = below
    del tree[root]
    return tree


def _edge_changes_affect_tree(tree: Tree, root: PeerName, gained: Iterable[Edge], lost: Iterable[Edge]) -> bool:
    """Return whether the changed edges can alter a shortest-path tree, so that it must be recomputed."""
    if any(tree.get(here) == there or tree.get(there) == here for here, there in lost):
        return True
    return any(_depth(tree, root, here) != _depth(tree, root, there) for here, there in gained)


def _depth(tree: Tree, root: PeerName, name: PeerName) -> int:
    """Return the distance from the root, or -1 for a peer that is not in the tree."""
    depth = 0
    while name != root:
        parent = tree.get(name)
        if parent is None:
            return -1
        name = parent
        depth += 1
    return depth


def _set_neighbours(neighbours: dict[PeerName, tuple[PeerName, ...]], name: PeerName, others: Set[PeerName]) -> None:
    """Replace a peer's neighbours, sorted deterministically so that all hosts compute the same paths."""
    if not others:
        neighbours.pop(name, None)
        return
    mask = _name_to_int(name)
    neighbours[name] = tuple(sorted(others, key=lambda other: _name_to_int(other) ^ mask))


@lru_cache(maxsize=1 << 14)
def _name_to_int(name: PeerName) -> int:
    return int(name.replace(":", ""), 16)


class LruCache[K, V]:
    """A cache of the most recently used values."""

    def __init__(self, size: int) -> None:
        self._capacity = size
        self._values: OrderedDict[K, V] = OrderedDict()

    def get(self, key: K, make: Callable[[], V]) -> V:
        """Return the value of a key; call `make` if it is not in the cache."""
        values = self._values
        if key in values:
            values.move_to_end(key)
            return values[key]
        made = make()
        values[key] = made
        if len(values) > self._capacity:
            values.popitem(last=False)
        return made

"""Group endpoints and ports into equivalence classes that all policies treat alike. No I/O.

Policies distinguish pods only by the labels, namespaces, port names and CIDR blocks that they mention. So a thousand
pods under a few policies form a few groups, and a matrix of the groups describes all the pods. Other addresses are
grouped likewise: the mentioned blocks partition the address space, and one address represents each part. Ports are
split at the boundaries of all port ranges.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import pairwise

from weave.addresses import EVERYWHERE, IPAddress, IPNetwork, address_at, ip_network
from weave.defaults import MAX_PORT
from weave.npc.policy.joined import listed_addresses
from weave.npc.policy.matching import ConnectionEnd, end_of, resolve
from weave.npc.policy.model import (
    ICMP_TYPES,
    BlockPeer,
    Cluster,
    ClusterPeer,
    DomainPeer,
    HostPeer,
    IcmpType,
    Invalid,
    Key,
    Labels,
    NamedPort,
    Node,
    NodePeer,
    OutsidePeer,
    Peer,
    Pod,
    PodPeer,
    Port,
    PortRange,
    Protocol,
    Selector,
    ServicePeer,
)
from weave.npc.policy.services import backends_of


class GroupKind(Enum):
    """The type of an endpoint group's members. The values appear in JSON."""

    PODS = "pods"
    NODES = "nodes"
    ADDRESSES = "addresses"
    DOMAINS = "domains"


@dataclass(frozen=True, slots=True)
class EndGroup:
    """An equivalence class of endpoints under all policies; `end` is a representative member."""

    kind: GroupKind
    members: tuple[str, ...]
    """The members: `namespace/name` of pods, node names, a CIDR block or a domain name."""
    end: ConnectionEnd = field(compare=False)

    def __str__(self) -> str:
        more = f" and {len(self.members) - 1} more" if len(self.members) > 1 else ""
        return f"{self.members[0]}{more}"


@dataclass(frozen=True, slots=True)
class PortGroup:
    """An equivalence class of one protocol's ports under all policies; the first port is the representative."""

    protocol: Protocol | None
    """None for ICMP."""
    ranges: tuple[tuple[int, int], ...]
    """The ranges of ports, or of ICMP types. No ranges stand for all ICMP types."""

    def __str__(self) -> str:
        name = "icmp" if self.protocol is None else self.protocol.value.lower()
        everything = ICMP_TYPES.values() if self.protocol is None else [(1, MAX_PORT)]
        if all(one in everything for one in self.ranges):
            return name
        return f"{name}/" + ",".join(str(first) if first == last else f"{first}-{last}" for first, last in self.ranges)


@dataclass(slots=True)
class Mentions:
    """The label keys, namespaces, blocks, ports and domains that a set of policies mentions."""

    pod_keys: set[str] = field(default_factory=set)
    namespace_keys: set[str] = field(default_factory=set)
    node_keys: set[str] = field(default_factory=set)
    namespaces: set[str] = field(default_factory=set)
    """The namespaces that contain policies."""
    blocks: set[IPNetwork] = field(default_factory=set)
    ranges: set[PortRange] = field(default_factory=set)
    names: set[NamedPort] = field(default_factory=set)
    has_nodes: bool = False
    has_other_clusters: bool = False
    """A rule distinguishes the ranges of other clusters from other addresses."""
    has_own_node: bool = False
    """A rule distinguishes the node of the selected pod from the other nodes."""
    domains: set[str] = field(default_factory=set)
    services: set[ServicePeer] = field(default_factory=set)
    cluster_peers: set[ClusterPeer] = field(default_factory=set)
    icmp_types: set[int] = field(default_factory=set)


def mentions_of(clusters: Iterable[Cluster]) -> Mentions:
    """Collect the label keys, namespaces, CIDR blocks, ports and domains that any policy in `clusters` refers to."""
    found = Mentions()
    for cluster in clusters:
        for policy in cluster.policies.values():
            found.namespaces.add(policy.namespace)
            found.pod_keys |= _keys(policy.pods)
            for rule in (*(policy.ingress or ()), *(policy.egress or ())):
                _add(found, rule.peers or (), rule.ports or ())
        for tiered in cluster.cluster_policies.values():
            found.pod_keys |= _keys(tiered.pods)
            found.namespace_keys |= _keys(tiered.namespaces)
            for tier_rule in (*tiered.ingress, *tiered.egress):
                _add(found, tier_rule.peers, tier_rule.ports or ())
        if found.has_other_clusters:
            found.blocks.update(cluster.identity.ranges, cluster.identity.network_ranges)
        for peer in found.cluster_peers:
            found.blocks.update(map(ip_network, listed_addresses(peer, cluster)))
        for backends in (backends_of(peer, cluster) for peer in found.services):
            found.blocks.update(map(ip_network, backends.addresses))
            found.namespaces.update(namespace for namespace, _ in backends.pods)
            found.pod_keys.update(key for _, pods in backends.pods for key in _keys(pods))
    return found


def _add(found: Mentions, peers: Iterable[Peer], ports: Iterable[Port | Invalid]) -> None:
    for peer in peers:
        match peer:
            case PodPeer(namespaces, pods):
                found.pod_keys |= _keys(pods)
                found.namespace_keys |= set() if namespaces is None else _keys(namespaces)
            case ClusterPeer():
                found.has_other_clusters = True
                found.cluster_peers.add(peer)
                _add(found, [peer.pods], ())
            case BlockPeer(block, excepts):
                found.blocks |= {block, *excepts}
            case NodePeer(nodes):
                found.has_nodes = True
                found.node_keys |= _keys(nodes)
            case HostPeer():
                found.has_nodes = found.has_own_node = True
            case ServicePeer():
                found.services.add(peer)
            case DomainPeer(names):
                found.domains.update(names)
            case OutsidePeer(addresses):
                found.has_nodes = found.has_other_clusters = True
                _add(found, [addresses], ())
    found.ranges |= {port for port in ports if isinstance(port, PortRange)}
    found.names |= {port for port in ports if isinstance(port, NamedPort)}
    found.icmp_types |= {port.number for port in ports if isinstance(port, IcmpType)}


def _keys(selector: Selector) -> set[str]:
    return {requirement.key for requirement in selector.requirements}


# Endpoints


def group_ends(cluster: Cluster, found: Mentions, family: int) -> list[EndGroup]:
    """Return the groups of pods, nodes (if policies mention any) and CIDR blocks that all policies treat alike.

    Each domain name in a policy forms a separate group, which can only be a destination.
    """
    blocks = _Blocks(found.blocks, family)
    return [
        *_group_pods(cluster, found, family, blocks),
        *_group_nodes(cluster, found, family, blocks),
        *blocks.pieces(),
        *(EndGroup(GroupKind.DOMAINS, (name,), ConnectionEnd(None, domain=name)) for name in sorted(found.domains)),
    ]


def group_resolved(cluster: Cluster, found: Mentions, family: int) -> list[EndGroup]:
    """Return the IPs learned for the policies' domain names, in groups that all policies treat alike."""
    blocks = _Blocks(found.blocks, family)
    names: dict[IPAddress, list[str]] = {}
    for name in sorted(found.domains):
        for address in cluster.domains.get(name, ()):
            if address.version == family:
                names.setdefault(address, []).append(name)
    groups: dict[object, list[IPAddress]] = {}
    for address in sorted(names, key=int):
        groups.setdefault((tuple(names[address]), blocks.containing(address)), []).append(address)
    return [
        EndGroup(
            GroupKind.ADDRESSES, tuple(str(ip_network(address)) for address in addresses), ConnectionEnd(addresses[0])
        )
        for addresses in groups.values()
    ]


def _group_pods(cluster: Cluster, found: Mentions, family: int, blocks: "_Blocks") -> Iterator[EndGroup]:
    pod_keys, namespace_keys = sorted(found.pod_keys), sorted(found.namespace_keys)
    nothing: Labels = {}
    namespaces = {name: _project(one.labels, namespace_keys) for name, one in cluster.namespaces.items()}
    groups: dict[object, list[Pod]] = {}
    for pod in cluster.pods.values():
        end = end_of(pod, family)
        key = (
            pod.host_network,
            pod.node if found.has_own_node else None,
            pod.namespace if pod.namespace in found.namespaces else None,
            namespaces.get(pod.namespace, _project(nothing, namespace_keys)),
            _project(pod.labels, pod_keys),
            frozenset((name, *one) for name in found.names for one in resolve(name, pod)) if pod.ports else None,
            None if end.address is None else blocks.containing(end.address),
        )
        groups.setdefault(key, []).append(pod)
    made = [
        (sorted(str(Key(pod.namespace, pod.name)) for pod in pods), end_of(pods[0], family)) for pods in groups.values()
    ]
    for members, end in sorted(made, key=lambda one: one[0]):
        yield EndGroup(GroupKind.PODS, tuple(members), end)


def _project(labels: Labels, keys: Sequence[str]) -> tuple[str | None, ...]:
    return tuple(labels.get(key) for key in keys)


def group_node_addresses(cluster: Cluster, found: Mentions, family: int) -> list[EndGroup]:
    """Return the nodes' IP addresses in groups that all policies treat alike."""
    return [
        EndGroup(
            GroupKind.ADDRESSES, tuple(str(ip_network(address)) for _, address in members), ConnectionEnd(members[0][1])
        )
        for members in _nodes_alike(cluster, found, family, _Blocks(found.blocks, family))
    ]


def _group_nodes(cluster: Cluster, found: Mentions, family: int, blocks: "_Blocks") -> Iterator[EndGroup]:
    for members in _nodes_alike(cluster, found, family, blocks) if found.has_nodes else ():
        names = tuple(
            dict.fromkeys(
                f"node {node.name}" + ("" if address in node.addresses else f" ({address})")
                for node, address in members
            )
        )
        yield EndGroup(GroupKind.NODES, names, ConnectionEnd(members[0][1]))


def _nodes_alike(
    cluster: Cluster, found: Mentions, family: int, blocks: "_Blocks"
) -> Iterable[Sequence[tuple[Node, IPAddress]]]:
    """Return the nodes with their addresses, in groups that all policies treat alike."""
    keys = sorted(found.node_keys)
    groups: dict[object, list[tuple[Node, IPAddress]]] = {}
    for node in sorted(cluster.nodes.values(), key=lambda one: one.name):
        for address in node.all_addresses:
            if address.version == family:
                key = (
                    _project(node.labels, keys),
                    blocks.containing(address),
                    address in node.addresses,
                    node.name if found.has_own_node else None,
                )
                groups.setdefault(key, []).append((node, address))
    return groups.values()


class _Blocks:
    """The CIDR blocks of one IP family that policies mention, as integers."""

    def __init__(self, blocks: Iterable[IPNetwork], family: int) -> None:
        own = {EVERYWHERE[family], *(block for block in blocks if block.version == family)}
        self.blocks = sorted(own, key=lambda block: (int(block.network_address), block.prefixlen))
        self.family = family
        self._numbers = [(int(block.netmask), int(block.network_address)) for block in self.blocks]

    def containing(self, address: IPAddress) -> tuple[int, ...]:
        """Return the indexes of the blocks that contain an address."""
        number = int(address)
        return tuple(index for index, (mask, network) in enumerate(self._numbers) if number & mask == network)

    def pieces(self) -> Iterator[EndGroup]:
        """Yield an endpoint group for each CIDR block in `blocks`, unless more specific blocks cover it completely."""
        for index, block in enumerate(self.blocks):
            free = int(block.network_address)
            for inner in self.blocks[index + 1 :]:
                if int(inner.network_address) > free:
                    break
                free = max(free, int(inner.broadcast_address) + 1)
            if free <= int(block.broadcast_address):
                name = str(block) if block.prefixlen else "other addresses"
                yield EndGroup(GroupKind.ADDRESSES, (name,), ConnectionEnd(address_at(self.family, free)))


# Ports


def group_ports(cluster: Cluster, found: Mentions, family: int = 4) -> list[PortGroup]:
    """Return the port groups of all protocols, and the groups of the ICMP types of an IP family."""
    named = {one for name in found.names for pod in cluster.pods.values() for one in resolve(name, pod)}
    groups = [group for protocol in Protocol for group in _of_protocol(protocol, found, named)]
    first, last = ICMP_TYPES[family]
    types = sorted(number for number in found.icmp_types if first <= number <= last)
    gaps = ((low + 1, high - 1) for low, high in pairwise([first - 1, *types, last + 1]) if high - low > 1)
    return [
        *groups,
        *(PortGroup(None, ((number, number),)) for number in types),
        PortGroup(None, tuple(gaps) if types else ()),
    ]


def _of_protocol(protocol: Protocol, found: Mentions, named: set[tuple[Protocol, int]]) -> Iterator[PortGroup]:
    """Yield the port groups of one protocol.

    Each port number that a port name resolves to forms a group of its own, because the same name may resolve to a
    different number in another pod.
    """
    ranges = sorted({(one.first, one.last) for one in found.ranges if one.protocol is protocol})
    single = {number for transport, number in named if transport is protocol}
    cuts = sorted(
        {
            1,
            *(first for first, _ in ranges),
            *(last + 1 for _, last in ranges),
            *single,
            *(number + 1 for number in single),
        }
        - {MAX_PORT + 1}
    )
    alike: dict[object, list[tuple[int, int]]] = {}
    for first, following in zip(cuts, [*cuts[1:], MAX_PORT + 1], strict=True):
        key = (frozenset(one for one in ranges if one[0] <= first <= one[1]), first if first in single else None)
        alike.setdefault(key, []).append((first, following - 1))
    for intervals in alike.values():
        yield PortGroup(protocol, tuple(intervals))

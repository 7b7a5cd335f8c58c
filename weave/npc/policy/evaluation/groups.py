"""Group endpoints and ports into equivalence classes that all policies treat alike. No I/O.

Policies distinguish pods only by the labels, namespaces, port names and CIDR blocks that they mention. So a thousand
pods under a few policies form a few groups, and a matrix of the groups describes all the pods. Other addresses are
grouped likewise: the mentioned blocks partition the address space, and one address represents each part. Ports are
split at the boundaries of all port ranges.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from itertools import pairwise

from weave.defaults import MAX_PORT
from weave.model.addresses import EVERYWHERE, IPAddress, IPNetwork, int_to_address, ip_network
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, pod_to_endpoint, resolve_named_port
from weave.npc.policy.joined import joined_cluster_addresses
from weave.npc.policy.model import (
    ICMP_TYPES,
    CidrPeer,
    ClusterSnapshot,
    DomainPeer,
    ExternalPeer,
    HostPeer,
    IcmpType,
    InvalidRuleEntry,
    Labels,
    MultiClusterPeer,
    NamedPort,
    NamespacedName,
    Node,
    NodePeer,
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


class EndpointGroupKind(Enum):
    """The type of an endpoint group's members. The values appear in JSON."""

    PODS = "pods"
    NODES = "nodes"
    ADDRESSES = "addresses"
    DOMAINS = "domains"


@dataclass(frozen=True, slots=True)
class EndpointGroup:
    """An equivalence class of endpoints under all policies; `representative` is a representative member."""

    kind: EndpointGroupKind
    member_names: tuple[str, ...]
    """The members: `namespace/name` of pods, node names, a CIDR block or a domain name."""
    representative: ConnectionEndpoint = field(compare=False)

    def __str__(self) -> str:
        first, *others = self.member_names
        return f"{first} and {len(others)} more" if others else first


@dataclass(frozen=True, slots=True)
class PortEquivalenceClass:
    """An equivalence class of one protocol's ports under all policies; the first port is the representative."""

    protocol: Protocol | None
    """None for ICMP."""
    ranges: tuple[tuple[int, int], ...]
    """The ranges of ports, or of ICMP types. No ranges stand for all ICMP types."""

    def __str__(self) -> str:
        name = "icmp" if self.protocol is None else self.protocol.value.lower()
        everything = ICMP_TYPES.values() if self.protocol is None else [(1, MAX_PORT)]
        if all(port_range in everything for port_range in self.ranges):
            return name
        return f"{name}/" + ",".join(str(first) if first == last else f"{first}-{last}" for first, last in self.ranges)


@dataclass(slots=True)
class PolicyReferences:
    """The label keys, namespaces, blocks, ports and domains that a set of policies mentions."""

    pod_label_keys: set[str] = field(default_factory=set)
    namespace_label_keys: set[str] = field(default_factory=set)
    node_label_keys: set[str] = field(default_factory=set)
    namespaces_with_policies: set[str] = field(default_factory=set)
    """The namespaces that contain policies."""
    cidrs: set[IPNetwork] = field(default_factory=set)
    port_ranges: set[PortRange] = field(default_factory=set)
    named_ports: set[NamedPort] = field(default_factory=set)
    has_node_peers: bool = False
    mentions_other_clusters: bool = False
    """A rule distinguishes the ranges of other clusters from other addresses."""
    has_local_node_peer: bool = False
    """A rule distinguishes the node of the selected pod from the other nodes."""
    domains: set[str] = field(default_factory=set)
    services: set[ServicePeer] = field(default_factory=set)
    multi_cluster_peers: set[MultiClusterPeer] = field(default_factory=set)
    icmp_types: set[int] = field(default_factory=set)
    internet_exclusions: set[IPNetwork] = field(default_factory=set)
    """The blocks that `@internet` excludes."""

    @property
    def all_cidrs(self) -> set[IPNetwork]:
        """Return all blocks at whose boundaries a verdict can change."""
        return self.cidrs | self.internet_exclusions


def collect_references(clusters: Iterable[ClusterSnapshot]) -> PolicyReferences:
    """Collect the label keys, namespaces, CIDR blocks, ports and domains that any policy in `clusters` refers to."""
    mentions = PolicyReferences()
    for cluster in clusters:
        for policy in cluster.policies.values():
            mentions.namespaces_with_policies.add(policy.namespace)
            mentions.pod_label_keys |= _selector_keys(policy.pod_selector)
            for rule in (*(policy.ingress or ()), *(policy.egress or ())):
                _record_peers_and_ports(mentions, rule.peers or (), rule.ports or ())
        for tiered in cluster.cluster_policies.values():
            mentions.pod_label_keys |= _selector_keys(tiered.pod_selector)
            mentions.namespace_label_keys |= _selector_keys(tiered.namespace_selector)
            for tier_rule in (*tiered.ingress, *tiered.egress):
                _record_peers_and_ports(mentions, tier_rule.peers, tier_rule.ports or ())
        if mentions.mentions_other_clusters:
            mentions.cidrs.update(
                cluster.cluster_identity.local_cluster_ranges, cluster.cluster_identity.clusterset_ranges
            )
        for peer in mentions.multi_cluster_peers:
            mentions.cidrs.update(map(ip_network, joined_cluster_addresses(peer, cluster)))
        for backends in (backends_of(peer, cluster) for peer in mentions.services):
            mentions.cidrs.update(map(ip_network, backends.addresses))
            mentions.namespaces_with_policies.update(namespace for namespace, _ in backends.pod_selectors)
            mentions.pod_label_keys.update(key for _, pods in backends.pod_selectors for key in _selector_keys(pods))
    return mentions


def _record_peers_and_ports(
    mentions: PolicyReferences, peers: Iterable[Peer], ports: Iterable[Port | InvalidRuleEntry]
) -> None:
    for peer in peers:
        match peer:
            case PodPeer(namespaces, pods):
                mentions.pod_label_keys |= _selector_keys(pods)
                mentions.namespace_label_keys |= set() if namespaces is None else _selector_keys(namespaces)
            case MultiClusterPeer():
                mentions.mentions_other_clusters = True
                mentions.multi_cluster_peers.add(peer)
                _record_peers_and_ports(mentions, [peer.pod_peer], ())
            case CidrPeer(block, excepts):
                mentions.cidrs |= {block, *excepts}
            case NodePeer(nodes):
                mentions.has_node_peers = True
                mentions.node_label_keys |= _selector_keys(nodes)
            case HostPeer():
                mentions.has_node_peers = mentions.has_local_node_peer = True
            case ServicePeer():
                mentions.services.add(peer)
            case DomainPeer(names):
                mentions.domains.update(names)
            case ExternalPeer(CidrPeer(block, excepts), is_internet=True):
                mentions.internet_exclusions.update(excepts)
                _record_peers_and_ports(mentions, [ExternalPeer(CidrPeer(block))], ())
            case ExternalPeer(addresses):
                mentions.has_node_peers = mentions.mentions_other_clusters = True
                _record_peers_and_ports(mentions, [addresses], ())
    mentions.port_ranges |= {port for port in ports if isinstance(port, PortRange)}
    mentions.named_ports |= {port for port in ports if isinstance(port, NamedPort)}
    mentions.icmp_types |= {port.number for port in ports if isinstance(port, IcmpType)}


def _selector_keys(selector: Selector) -> set[str]:
    return {requirement.key for requirement in selector.requirements}


# Endpoints


def group_endpoints(cluster: ClusterSnapshot, mentions: PolicyReferences, family: int) -> list[EndpointGroup]:
    """Return the groups of pods, nodes (if policies mention any) and CIDR blocks that all policies treat alike.

    Each domain name in a policy forms a separate group, which can only be a destination.
    """
    blocks = _CidrIndex(mentions.all_cidrs, family)
    return [
        *_group_pods(cluster, mentions, family, blocks),
        *_group_nodes(cluster, mentions, family, blocks),
        *_merge_internet_exclusions(blocks.endpoint_groups(), mentions, family),
        *(
            EndpointGroup(EndpointGroupKind.DOMAINS, (name,), ConnectionEndpoint(None, domain_name=name))
            for name in sorted(mentions.domains)
        ),
    ]


def _merge_internet_exclusions(
    groups: Iterable[EndpointGroup], mentions: PolicyReferences, family: int
) -> Iterable[EndpointGroup]:
    """Merge the groups of the blocks that `@internet` excludes, unless another rule distinguishes them."""
    if not mentions.internet_exclusions:
        return groups
    named_blocks = _CidrIndex(mentions.cidrs, family)
    merged: dict[object, EndpointGroup] = {}
    for group in groups:
        address = group.representative.address
        assert address is not None
        key = named_blocks.blocks_containing(address), any(address in block for block in mentions.internet_exclusions)
        first = merged.setdefault(key, replace(group, member_names=()))
        merged[key] = replace(first, member_names=first.member_names + group.member_names)
    return merged.values()


def group_learned_domain_ips(cluster: ClusterSnapshot, mentions: PolicyReferences, family: int) -> list[EndpointGroup]:
    """Return the IPs learned for the policies' domain names, in groups that all policies treat alike."""
    blocks = _CidrIndex(mentions.all_cidrs, family)
    names: dict[IPAddress, list[str]] = {}
    for name in sorted(mentions.domains):
        for address in cluster.addresses_by_domain.get(name, ()):
            if address.version == family:
                names.setdefault(address, []).append(name)
    groups: dict[object, list[IPAddress]] = {}
    for address in sorted(names, key=int):
        groups.setdefault((tuple(names[address]), blocks.blocks_containing(address)), []).append(address)
    return [
        EndpointGroup(
            EndpointGroupKind.ADDRESSES,
            tuple(str(ip_network(address)) for address in addresses),
            ConnectionEndpoint(addresses[0]),
        )
        for addresses in groups.values()
    ]


def _group_pods(
    cluster: ClusterSnapshot, mentions: PolicyReferences, family: int, blocks: _CidrIndex
) -> Iterator[EndpointGroup]:
    pod_label_keys = sorted(mentions.pod_label_keys)
    namespace_label_keys = sorted(mentions.namespace_label_keys)
    nothing: Labels = {}
    namespaces = {
        name: _label_values(namespace.labels, namespace_label_keys) for name, namespace in cluster.namespaces.items()
    }
    groups: dict[object, list[Pod]] = {}
    for pod in cluster.pods.values():
        endpoint = pod_to_endpoint(pod, family)
        key = (
            pod.host_network,
            pod.node if mentions.has_local_node_peer else None,
            pod.namespace if pod.namespace in mentions.namespaces_with_policies else None,
            pod.is_also_in_default,
            namespaces.get(pod.namespace, _label_values(nothing, namespace_label_keys)),
            _label_values(pod.labels, pod_label_keys),
            frozenset((name, *port) for name in mentions.named_ports for port in resolve_named_port(name, pod))
            if pod.ports
            else None,
            None if endpoint.address is None else blocks.blocks_containing(endpoint.address),
        )
        groups.setdefault(key, []).append(pod)
    made = [(sorted(str(NamespacedName(pod.namespace, pod.name)) for pod in pods), pods) for pods in groups.values()]
    for members, pods in sorted(made, key=lambda group: group[0]):
        yield EndpointGroup(EndpointGroupKind.PODS, tuple(members), pod_to_endpoint(pods[0], family))


def _label_values(labels: Labels, keys: Sequence[str]) -> tuple[str | None, ...]:
    return tuple(labels.get(key) for key in keys)


def group_node_addresses(cluster: ClusterSnapshot, mentions: PolicyReferences, family: int) -> list[EndpointGroup]:
    """Return the nodes' IP addresses in groups that all policies treat alike."""
    return [
        EndpointGroup(
            EndpointGroupKind.ADDRESSES,
            tuple(str(ip_network(address)) for _, address in members),
            ConnectionEndpoint(members[0][1]),
        )
        for members in _group_equivalent_nodes(cluster, mentions, family, _CidrIndex(mentions.all_cidrs, family))
    ]


def _group_nodes(
    cluster: ClusterSnapshot, mentions: PolicyReferences, family: int, blocks: _CidrIndex
) -> Iterator[EndpointGroup]:
    for members in _group_equivalent_nodes(cluster, mentions, family, blocks) if mentions.has_node_peers else ():
        names = tuple(
            dict.fromkeys(
                f"node {node.name}" + ("" if address in node.addresses else f" ({address})")
                for node, address in members
            )
        )
        yield EndpointGroup(EndpointGroupKind.NODES, names, ConnectionEndpoint(members[0][1]))


def _group_equivalent_nodes(
    cluster: ClusterSnapshot, mentions: PolicyReferences, family: int, blocks: _CidrIndex
) -> Iterable[Sequence[tuple[Node, IPAddress]]]:
    """Return the nodes with their addresses, in groups that all policies treat alike."""
    keys = sorted(mentions.node_label_keys)
    groups: dict[object, list[tuple[Node, IPAddress]]] = {}
    for node in sorted(cluster.nodes.values(), key=lambda node: node.name):
        for address in node.all_addresses:
            if address.version == family:
                key = (
                    _label_values(node.labels, keys),
                    blocks.blocks_containing(address),
                    address in node.addresses,
                    node.name if mentions.has_local_node_peer else None,
                )
                groups.setdefault(key, []).append((node, address))
    return groups.values()


class _CidrIndex:
    """The CIDR blocks of one IP family that policies mention, as integers."""

    def __init__(self, blocks: Iterable[IPNetwork], family: int) -> None:
        own = {EVERYWHERE[family], *(block for block in blocks if block.version == family)}
        self.cidr_blocks = sorted(own, key=lambda block: (int(block.network_address), block.prefixlen))
        self.family = family
        self._indexes_by_mask: dict[int, dict[int, int]] = {}
        """The index of each block, by netmask and network address."""
        for index, block in enumerate(self.cidr_blocks):
            self._indexes_by_mask.setdefault(int(block.netmask), {})[int(block.network_address)] = index

    def blocks_containing(self, address: IPAddress) -> tuple[int, ...]:
        """Return the indexes of the blocks that contain an address."""
        number = int(address)
        return tuple(
            sorted(
                indexes[number & mask] for mask, indexes in self._indexes_by_mask.items() if number & mask in indexes
            )
        )

    def endpoint_groups(self) -> Iterator[EndpointGroup]:
        """Yield an endpoint group for each of `cidr_blocks`, unless more specific blocks cover it completely."""
        for index, block in enumerate(self.cidr_blocks):
            free = int(block.network_address)
            for following in range(index + 1, len(self.cidr_blocks)):
                inner = self.cidr_blocks[following]
                if int(inner.network_address) > free:
                    break
                free = max(free, int(inner.broadcast_address) + 1)
            if free <= int(block.broadcast_address):
                name = str(block) if block.prefixlen else "other addresses"
                yield EndpointGroup(
                    EndpointGroupKind.ADDRESSES, (name,), ConnectionEndpoint(int_to_address(self.family, free))
                )


# Ports


def port_equivalence_classes(
    cluster: ClusterSnapshot, mentions: PolicyReferences, family: int = 4
) -> list[PortEquivalenceClass]:
    """Return the port groups of all protocols, and the groups of the ICMP types of an IP family."""
    named = {
        port for name in mentions.named_ports for pod in cluster.pods.values() for port in resolve_named_port(name, pod)
    }
    groups = [group for protocol in Protocol for group in _port_classes_of_protocol(protocol, mentions, named)]
    first, last = ICMP_TYPES[family]
    types = sorted(number for number in mentions.icmp_types if first <= number <= last)
    gaps = ((low + 1, high - 1) for low, high in pairwise([first - 1, *types, last + 1]) if high - low > 1)
    return [
        *groups,
        *(PortEquivalenceClass(None, ((number, number),)) for number in types),
        PortEquivalenceClass(None, tuple(gaps) if types else ()),
    ]


def _port_classes_of_protocol(
    protocol: Protocol, mentions: PolicyReferences, named: set[tuple[Protocol, int]]
) -> Iterator[PortEquivalenceClass]:
    """Yield the port groups of one protocol.

    Each port number that a port name resolves to forms a group of its own, because the same name may resolve to a
    different number in another pod.
    """
    ranges = sorted(
        {(port_range.first, port_range.last) for port_range in mentions.port_ranges if port_range.protocol is protocol}
    )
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
        key = (
            frozenset(port_range for port_range in ranges if port_range[0] <= first <= port_range[1]),
            first if first in single else None,
        )
        alike.setdefault(key, []).append((first, following - 1))
    for intervals in alike.values():
        yield PortEquivalenceClass(protocol, tuple(intervals))

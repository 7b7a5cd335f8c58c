"""Match pods, addresses and ports against the parts of a policy, and find the policies that select a pod. No I/O."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from weave.model.addresses import IPAddress
from weave.npc.policy.domain_backends import add_implied_peers
from weave.npc.policy.domains import matches_domain
from weave.npc.policy.evaluation.namespaces import selects_namespace_of
from weave.npc.policy.evaluation.unknown_clients import matches_unknown_client
from weave.npc.policy.joined import joined_cluster_addresses, may_select_other_clusters, to_local_cluster_peers
from weave.npc.policy.model import (
    ECHO_REQUEST,
    AnyPort,
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    Direction,
    DomainPeer,
    ExternalPeer,
    HostPeer,
    IcmpType,
    InvalidRuleEntry,
    MultiClusterPeer,
    NamedPort,
    NetworkPolicy,
    Node,
    NodePeer,
    Peer,
    Pod,
    PodPeer,
    PolicyOrigin,
    PolicyRule,
    Port,
    PortRange,
    Protocol,
    ServicePeer,
    Tier,
    TierRule,
)
from weave.npc.policy.requests import HttpRequest, TlsConnection
from weave.npc.policy.selectors import selector_matches
from weave.npc.policy.services import ServiceBackends, backends_of


@dataclass(frozen=True, slots=True)
class ConnectionEndpoint:
    """A connection endpoint: a pod with one of its addresses, or a non-pod address."""

    address: IPAddress | None
    """None for a pod that has no address of this family yet; such a pod matches no CIDR block."""
    pod: Pod | None = None
    domain_name: str = ""
    """The domain name that the source connects to, in lower case. If it is resolved, `address` is set too."""
    is_unknown_client: bool = False
    """A proxy or SNAT has replaced the client's address (`weave.npc.policy.evaluation.unknown_clients`)."""

    @property
    def is_unresolved_name(self) -> bool:
        """Return whether only the domain name of the endpoint is known."""
        return bool(self.domain_name) and self.address is None


@dataclass(frozen=True, slots=True)
class PodConnection:
    """The input of policy evaluation: the first packet of a connection, after service DNAT."""

    source: ConnectionEndpoint
    destination: ConnectionEndpoint
    protocol: Protocol | None = None
    """None for ICMP."""
    port: int = 0
    """The destination port. For ICMP it is the type, and 0 means an echo request."""
    request: HttpRequest | TlsConnection | None = None
    """None means any request. HTTP rules then also match, because the kernel opens the port for them."""


@dataclass(frozen=True, slots=True)
class OriginPolicies:
    """The policies of one origin that select a pod in one direction, in evaluation order."""

    origin: PolicyOrigin
    admin_policies: Sequence[ClusterPolicy] = ()
    network_policies: Sequence[NetworkPolicy] = ()
    baseline_policies: Sequence[ClusterPolicy] = ()

    @property
    def all_policies(self) -> tuple[NetworkPolicy | ClusterPolicy, ...]:
        """Return the policies of all stages."""
        return (*self.admin_policies, *self.network_policies, *self.baseline_policies)


def split_by_origin(
    admin: Sequence[ClusterPolicy], network_policies: Sequence[NetworkPolicy], baseline: Sequence[ClusterPolicy]
) -> list[OriginPolicies]:
    """Group the policies that select a pod by origin. Omit the origins that have none."""
    origins = [policy.origin for stage in (admin, network_policies, baseline) for policy in stage]
    if origins and origins.count(origins[0]) == len(origins):  # the common case
        return [OriginPolicies(origins[0], admin, network_policies, baseline)]
    return [
        OriginPolicies(
            origin,
            [policy for policy in admin if policy.origin is origin],
            [policy for policy in network_policies if policy.origin is origin],
            [policy for policy in baseline if policy.origin is origin],
        )
        for origin in PolicyOrigin
        if origin in origins
    ]


@dataclass(frozen=True)
class PolicyIndex:
    """An immutable cluster, with cached lookups of the policies that select each pod."""

    snapshot: ClusterSnapshot
    _policies_by_pod: dict[tuple[str, str, bool], Sequence[NetworkPolicy]] = field(default_factory=dict, init=False)
    """The NetworkPolicies of each pod, keyed by (namespace, pod name, is ingress), which is fast to hash."""
    _tier_policies_by_pod: dict[tuple[str, str, bool, bool], Sequence[ClusterPolicy]] = field(
        default_factory=dict, init=False
    )
    """The tier policies of each pod, keyed by namespace, pod name, direction and tier."""
    _tier_policies_by_namespace: dict[tuple[tuple[str, ...], bool], Sequence[ClusterPolicy]] = field(
        default_factory=dict, init=False
    )
    """The tier policies by (namespaces, is Admin). Cilium policies can produce many tier policies per namespace."""
    _origins_by_pod: dict[tuple[str, str, bool], Sequence[OriginPolicies]] = field(default_factory=dict, init=False)
    _backends_by_service: dict[ServicePeer, ServiceBackends] = field(default_factory=dict, init=False)
    _joined_cluster_ips_cache: dict[MultiClusterPeer, frozenset[IPAddress]] = field(default_factory=dict, init=False)

    @cached_property
    def _policies_by_namespace(self) -> Mapping[str, Sequence[NetworkPolicy]]:
        by_namespace: dict[str, list[NetworkPolicy]] = {}
        for policy in sorted(self.snapshot.policies.values(), key=lambda policy: policy.name):
            by_namespace.setdefault(policy.namespace, []).append(add_implied_peers(policy, self.snapshot))
        return by_namespace

    @cached_property
    def _policies_by_tier(self) -> Mapping[Tier, Sequence[ClusterPolicy]]:
        ordered = sorted(self.snapshot.cluster_policies.values(), key=lambda policy: (policy.priority, policy.name))
        return {
            tier: [add_implied_peers(policy, self.snapshot) for policy in ordered if policy.tier is tier]
            for tier in Tier
        }

    @cached_property
    def _pods_by_address(self) -> Mapping[IPAddress, Pod]:
        return {
            address: pod
            for _, pod in sorted(self.snapshot.pods.items(), key=lambda entry: str(entry[0]))
            for address in pod.addresses
            if not pod.host_network
        }

    @cached_property
    def _nodes_by_address(self) -> Mapping[IPAddress | None, Sequence[Node]]:
        by_address: dict[IPAddress | None, list[Node]] = {}
        for node in self.snapshot.nodes.values():
            for address in node.all_addresses:
                by_address.setdefault(address, []).append(node)
        return by_address

    def nodes_with_address(self, address: IPAddress | None) -> Sequence[Node]:
        """Return the nodes that have this address. Several nodes may have the same address, such as that of docker0."""
        return self._nodes_by_address.get(address, ())

    def backends(self, peer: ServicePeer) -> ServiceBackends:
        """Return the backends of the services that a `toServices` entry selects. The result is cached."""
        if peer not in self._backends_by_service:
            self._backends_by_service[peer] = backends_of(peer, self.snapshot)
        return self._backends_by_service[peer]

    def joined_cluster_ips(self, peer: MultiClusterPeer) -> frozenset[IPAddress]:
        """Return the cached result of `joined_cluster_addresses` for a rule's peer.

        The result is the IPs of other clusters that an allow rule matches, or that are exempt from a deny rule.
        """
        if peer not in self._joined_cluster_ips_cache:
            self._joined_cluster_ips_cache[peer] = joined_cluster_addresses(peer, self.snapshot)
        return self._joined_cluster_ips_cache[peer]

    def endpoint_at(self, address: IPAddress) -> ConnectionEndpoint:
        """Return the connection endpoint for an IP address, with the pod that owns the address, if any."""
        return ConnectionEndpoint(address, self._pods_by_address.get(address))

    def policies_by_origin(self, pod: Pod, direction: Direction) -> Sequence[OriginPolicies]:
        """Return the policies that select a pod in this direction, for each origin that has any."""
        key = pod.namespace, pod.name, direction is Direction.INGRESS
        if key not in self._origins_by_pod:
            self._origins_by_pod[key] = split_by_origin(
                self.tier_policies(pod, direction, Tier.ADMIN),
                self.selecting_policies(pod, direction),
                self.tier_policies(pod, direction, Tier.BASELINE),
            )
        return self._origins_by_pod[key]

    def selecting_policies(self, pod: Pod, direction: Direction) -> Sequence[NetworkPolicy]:
        """Return the NetworkPolicies of all origins that select a pod in this direction, by namespace and name."""
        key = pod.namespace, pod.name, direction is Direction.INGRESS
        if key not in self._policies_by_pod:
            self._policies_by_pod[key] = [
                policy
                for namespace in pod.namespaces
                for policy in self._policies_by_namespace.get(namespace, ())
                if rules_of(policy, direction) is not None and selector_matches(policy.pod_selector, pod.labels)
            ]
        return self._policies_by_pod[key]

    def tier_policies(self, pod: Pod, direction: Direction, tier: Tier) -> Sequence[ClusterPolicy]:
        """Return the policies of a tier that apply to a pod in one direction, in evaluation order."""
        if not self.snapshot.cluster_policies:
            return ()
        key = pod.namespace, pod.name, direction is Direction.INGRESS, tier is Tier.ADMIN
        if key not in self._tier_policies_by_pod:
            rule_path = pod.namespaces, tier is Tier.ADMIN
            if rule_path not in self._tier_policies_by_namespace:
                self._tier_policies_by_namespace[rule_path] = [
                    policy
                    for policy in self._policies_by_tier[tier]
                    if selects_namespace_of(policy.namespace_selector, pod, self.snapshot.namespaces)
                ]
            self._tier_policies_by_pod[key] = [
                policy
                for policy in self._tier_policies_by_namespace[rule_path]
                if tier_rules_of(policy, direction) and selector_matches(policy.pod_selector, pod.labels)
            ]
        return self._tier_policies_by_pod[key]


def rules_of(policy: NetworkPolicy, direction: Direction) -> Sequence[PolicyRule] | None:
    """Return a policy's rules for a direction; None if the policy does not apply to that direction."""
    return policy.ingress if direction is Direction.INGRESS else policy.egress


def tier_rules_of(policy: ClusterPolicy, direction: Direction) -> Sequence[TierRule]:
    """Return a policy's rules for a direction."""
    return policy.ingress if direction is Direction.INGRESS else policy.egress


# Matching


def matches_peer(
    policies: PolicyIndex,
    peer: Peer,
    endpoint: ConnectionEndpoint,
    *,
    own_namespace: str | None,
    own_node: str | None = None,
    is_deny: bool = False,
) -> bool:
    """Return whether a rule's peer matches an endpoint. `own_node` is the node of the policy's subject pod."""
    if endpoint.is_unknown_client:
        return matches_unknown_client(
            peer, 4 if endpoint.address is None else endpoint.address.version, is_deny=is_deny
        )
    match peer:
        case PodPeer():
            return endpoint.pod is not None and _matches_pod_peer(policies, peer, endpoint.pod, own_namespace)
        case MultiClusterPeer():
            return _matches_multi_cluster_peer(policies, peer, endpoint)
        case CidrPeer():
            if endpoint.is_unresolved_name:
                return peer.cidr.prefixlen == 0 and not peer.excepts  # matches the name regardless of its addresses
            return endpoint.address is not None and peer.contains(endpoint.address)
        case NodePeer():
            return any(
                selector_matches(peer.node_selector, node.labels)
                for node in policies.nodes_with_address(endpoint.address)
            )
        case HostPeer(is_local):
            nodes = policies.nodes_with_address(endpoint.address)
            return bool(nodes) and is_local == any(node.name == own_node for node in nodes)
        case ServicePeer():
            return _is_backend(policies, policies.backends(peer), endpoint)
        case DomainPeer(names):
            if endpoint.domain_name:
                return any(matches_domain(name, endpoint.domain_name) for name in names)
            return any(endpoint.address in policies.snapshot.addresses_by_domain.get(name, ()) for name in names)
        case ExternalPeer():
            return _matches_external_peer(policies, peer, endpoint)
        case InvalidRuleEntry():
            return False


def _matches_external_peer(policies: PolicyIndex, peer: ExternalPeer, endpoint: ConnectionEndpoint) -> bool:
    if peer.is_internet and endpoint.is_unresolved_name:
        return True  # assume a public address
    is_node = any(
        not peer.matches_router_reported_ips or endpoint.address in node.addresses
        for node in policies.nodes_with_address(endpoint.address)
    )
    is_excluded = is_node or (not peer.matches_other_clusters and is_in_other_cluster(policies, endpoint))
    return (
        endpoint.pod is None
        and not is_excluded
        and matches_peer(policies, peer.cidr_or_domain, endpoint, own_namespace=None)
    )


def _matches_multi_cluster_peer(policies: PolicyIndex, peer: MultiClusterPeer, endpoint: ConnectionEndpoint) -> bool:
    identity = policies.snapshot.cluster_identity
    if any(
        matches_peer(policies, local_peer, endpoint, own_namespace=None)
        for local_peer in to_local_cluster_peers(peer, identity)
    ):
        return True
    return (
        may_select_other_clusters(peer, identity)
        and is_in_other_cluster(policies, endpoint)
        and (endpoint.address in policies.joined_cluster_ips(peer)) != peer.is_in_deny_rule
    )


def is_in_other_cluster(policies: PolicyIndex, endpoint: ConnectionEndpoint) -> bool:
    """Return whether an endpoint's address is in the part of `--network-range` that is reserved for other clusters."""
    return endpoint.address is not None and any(
        block.contains(endpoint.address) for block in policies.snapshot.cluster_identity.other_cluster_ranges
    )


def _is_backend(policies: PolicyIndex, backends: ServiceBackends, endpoint: ConnectionEndpoint) -> bool:
    return endpoint.address in backends.addresses or (
        endpoint.pod is not None
        and any(
            _matches_pod_peer(policies, PodPeer(None, pods), endpoint.pod, namespace)
            for namespace, pods in backends.pod_selectors
        )
    )


def _matches_pod_peer(policies: PolicyIndex, peer: PodPeer, pod: Pod, own_namespace: str | None) -> bool:
    if pod.host_network or not selector_matches(peer.pod_selector, pod.labels):
        return False
    if peer.namespace_selector is None:
        return own_namespace in pod.namespaces
    return selects_namespace_of(peer.namespace_selector, pod, policies.snapshot.namespaces)


def matches_ports(ports: Iterable[Port | InvalidRuleEntry] | None, connection: PodConnection) -> bool:
    """Return whether a connection goes to one of these ports."""
    return ports is None or any(_matches_port(port, connection) for port in ports)


def _matches_port(port: Port | InvalidRuleEntry, connection: PodConnection) -> bool:
    match port:
        case AnyPort():
            return connection.protocol is port.protocol
        case PortRange():
            return connection.protocol is port.protocol and port.first <= connection.port <= port.last
        case IcmpType(number):
            address = connection.destination.address or connection.source.address
            return connection.protocol is None and number == (
                connection.port or ECHO_REQUEST[4 if address is None else address.version]
            )
        case NamedPort():
            pod = connection.destination.pod
            selected = (connection.protocol, connection.port)
            return pod is not None and any(selected == resolved for resolved in resolve_named_port(port, pod))
        case InvalidRuleEntry():
            return False


def resolve_named_port(port: NamedPort, pod: Pod) -> Iterator[tuple[Protocol, int]]:
    """Resolve a named port to the pod's (protocol, port number) pairs; yield nothing for a hostNetwork pod."""
    for own in pod.ports:
        if own.name == port.name and port.protocol in (None, own.protocol) and not pod.host_network:
            yield own.protocol, own.port


# HTTP rules


def has_http_rules(policy: NetworkPolicy, *directions: Direction) -> bool:
    """Return whether a policy has an HTTP rule in any of `directions` (default: ingress and egress)."""
    return any(
        rule.allowed_requests is not None
        for direction in directions or Direction
        for rule in rules_of(policy, direction) or ()
    )


def ports_with_http_rules(policies: Iterable[NetworkPolicy], pod: Pod, direction: Direction) -> set[int]:
    """Return the TCP ports that have HTTP rules: the pod's own ports for ingress, or server ports for egress."""
    selected = [
        port
        for policy in policies
        for rule in rules_of(policy, direction) or ()
        if rule.allowed_requests is not None
        for port in rule.ports or ()
    ]
    return {port.first for port in selected if isinstance(port, PortRange)} | {
        number
        for port in selected
        if isinstance(port, NamedPort)
        for protocol, number in resolve_named_port(port, pod)
        if protocol is Protocol.TCP
    }


# Pods as connection endpoints


def pod_to_endpoint(pod: Pod, family: int) -> ConnectionEndpoint:
    """Return a pod as a connection endpoint, with the pod's address in the given IP family."""
    return ConnectionEndpoint(next((address for address in pod.addresses if address.version == family), None), pod)

"""The data model of network policy: pods, namespaces, nodes and policies as immutable values.

The sources (the Kubernetes API, or a directory of manifests) build these values, and the evaluator and the compiler
read them. All input is validated first. An invalid or unsupported part becomes `InvalidRuleEntry`, which fails closed:
it matches nothing in an allow rule and everything in a deny rule.

Semantics: `networking.k8s.io/v1` NetworkPolicy, and ClusterNetworkPolicy of `policy.networking.k8s.io/v1alpha2`.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from weave.api.diagnosis.destinations import ServiceFrontend
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.containers.bridge_services import BridgeServices
from weave.model.containers.labels import DEFAULT_NAMESPACE, UNKNOWN_LABELS, PodLabels

Labels = Mapping[str, str]
SERVICE_ACCOUNT_LABEL = "io.cilium.k8s.policy.serviceaccount"
"""The label with a pod's service account, as in Cilium. Without the label, a pod has the default service account."""
DEFAULT_SERVICE_ACCOUNT = "default"
CLUSTER_LABEL = "io.cilium.k8s.policy.cluster"
"""The selector key for a cluster's name, as in Cilium. The value comes from the router, never from a pod's labels."""
NETWORK_LABEL_PREFIX = "network:"
"""Marks a namespace label that only the network's policy set sees. No selector in a manifest can have such a key."""
LOCAL_LABEL_PREFIX = "local:"
"""Marks a namespace label that only the host's local policies see."""
ICMP_TYPES = {4: (1, 127), 6: (128, 255)}
"""The range of ICMP types that can start a connection, by IP family. The ranges are disjoint."""
ECHO_REQUEST = {4: 8, 6: 128}
RUNTIME_ID_CHARACTERS = 64


class Protocol(Enum):
    """A transport protocol that policies can select. The values are Kubernetes' names."""

    TCP = "TCP"
    UDP = "UDP"
    SCTP = "SCTP"


class Direction(Enum):
    """Selects whose policies are evaluated: the source's (egress) or the destination's (ingress)."""

    EGRESS = "egress"
    INGRESS = "ingress"


class PolicyOrigin(Enum):
    """Where a policy is defined. A connection must pass each origin whose policies select the pod, in this order."""

    HOST = "host"
    """The host's policy files, or the Kubernetes API."""
    LOCAL = "local"
    """The policies that the host has kept from an earlier policy set."""
    NETWORK = "network"
    """The network's replicated policy set."""
    LABEL = "label"
    """The labels of the container itself."""

    def qualify(self, name: str) -> str:
        """Return a policy's name as a key that is unique across origins. No name can contain a no-break space."""
        return name if self is PolicyOrigin.HOST else f"{name}\N{NO-BREAK SPACE}({self.value})"


class Operator(Enum):
    """The operator of a label requirement. The values are Kubernetes' names."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    DOES_NOT_EXIST = "DoesNotExist"


@dataclass(frozen=True, slots=True)
class Requirement:
    """One condition on labels."""

    key: str
    operator: Operator
    values: frozenset[str] = frozenset()
    """Empty for `EXISTS` and `DOES_NOT_EXIST`."""


@dataclass(frozen=True, slots=True)
class Selector:
    """A label selector: all requirements must match, so an empty selector matches everything."""

    requirements: tuple[Requirement, ...] = ()
    """The requirements are sorted and unique, so that equivalent selectors compare equal."""


# The cluster


@dataclass(frozen=True, slots=True)
class ContainerPort:
    """A named port of a pod."""

    name: str
    port: int
    protocol: Protocol


@dataclass(frozen=True, slots=True)
class Pod:
    """A Kubernetes pod, or a labelled container on a host without Kubernetes."""

    namespace: str
    name: str
    labels: Labels
    addresses: tuple[IPAddress, ...]
    """The sorted addresses of both IP families, then those of foreign interfaces; empty if the pod has none yet."""
    ports: tuple[ContainerPort, ...] = ()
    node: str | None = None
    """The name of the pod's node."""
    host_network: bool = False
    """The pod uses its node's addresses, and no policy selects it as a subject or as a peer."""
    is_also_in_default: bool = False
    """The namespace is the container's Compose project (`weave.npc.policy.evaluation.namespaces`)."""
    container_id: str = ""
    """Empty for a pod that a manifest or the API server describes."""
    bridge_services: BridgeServices = ()
    """The services outside weave that the policy labels of a local container can name."""

    @property
    def namespaces(self) -> tuple[str, ...]:
        """Return the namespaces that the pod is in."""
        return (self.namespace, DEFAULT_NAMESPACE) if self.is_also_in_default else (self.namespace,)

    def has_container_id(self, key: NamespacedName) -> bool:
        """Return whether `key` is the full ID of the pod's container, in one of the pod's namespaces."""
        return bool(key.name) and key.name == self.container_id and key.namespace in self.namespaces


@dataclass(frozen=True, slots=True)
class Namespace:
    """A Kubernetes namespace. Its labels always include `kubernetes.io/metadata.name`."""

    name: str
    labels: Labels


@dataclass(frozen=True, slots=True)
class Node:
    """A Kubernetes node, or a host of the mesh."""

    name: str
    labels: Labels
    addresses: tuple[IPAddress, ...]
    """The addresses in the Node object; empty for a host that has no Node object."""
    router_reported_ips: tuple[IPAddress, ...] = ()
    """The further addresses that the host's router reports, such as the address of the bridge."""

    @property
    def all_addresses(self) -> tuple[IPAddress, ...]:
        """Return the node's addresses from the Node object and from the mesh."""
        return self.addresses + self.router_reported_ips


@dataclass(frozen=True, slots=True)
class PolicyServicePort:
    """A service port and its target port."""

    protocol: Protocol
    port: int
    target_port: int | str
    """A port number, or the name of a container port."""


@dataclass(frozen=True, slots=True)
class PolicyService:
    """A service. Policies apply to its backend pods, not to the service itself."""

    namespace: str
    name: str
    selector: Labels
    """Empty if the service has no selector."""
    addresses: tuple[IPAddress, ...]
    ports: tuple[PolicyServicePort, ...]
    labels: Labels = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class EndpointSlice:
    """Backend addresses of a service. Policies use the addresses only if the service has no selector."""

    namespace: str
    name: str
    service: str
    addresses: tuple[IPAddress, ...]


# Rules


@dataclass(frozen=True, slots=True)
class PortRange:
    """An inclusive range of ports."""

    protocol: Protocol
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class NamedPort:
    """A port name, which is resolved separately for each destination pod."""

    protocol: Protocol | None
    """None matches the named port with any protocol (ClusterNetworkPolicy)."""
    name: str


@dataclass(frozen=True, slots=True)
class AnyPort:
    """Every port of a protocol."""

    protocol: Protocol


@dataclass(frozen=True, slots=True)
class IcmpType:
    """One type of ICMP or ICMPv6 request, together with its replies (CiliumNetworkPolicy)."""

    number: int


Port = PortRange | NamedPort | AnyPort | IcmpType


@dataclass(frozen=True, slots=True)
class PodPeer:
    """The pods that match a pod selector and a namespace selector."""

    namespace_selector: Selector | None
    """None selects the policy's own namespace (NetworkPolicy only)."""
    pod_selector: Selector


@dataclass(frozen=True, slots=True)
class MultiClusterPeer:
    """The pods that match a `PodPeer` in the selected clusters, which may include the local cluster."""

    cluster_selector: Selector
    """The conditions on `CLUSTER_LABEL`."""
    pod_peer: PodPeer
    is_in_deny_rule: bool = False
    """The peer is in a deny rule, so it also matches where the labels of another cluster are unknown."""


@dataclass(frozen=True, slots=True)
class CidrPeer:
    """A CIDR block with exceptions."""

    cidr: IPNetwork
    excepts: tuple[IPNetwork, ...] = ()

    def contains(self, address: IPAddress) -> bool:
        """Return whether an address is in the block and in none of its exceptions."""
        return address in self.cidr and not any(address in inner for inner in self.excepts)


@dataclass(frozen=True, slots=True)
class NodePeer:
    """All addresses of the nodes that match a selector."""

    node_selector: Selector


@dataclass(frozen=True, slots=True)
class HostPeer:
    """Cilium's entity `host` (the selected pod's node) or `remote-node` (all other nodes)."""

    is_local: bool


@dataclass(frozen=True, slots=True)
class ServicePeer:
    """The backends of the services that match a name or a selector (CiliumNetworkPolicy, egress)."""

    namespace: str | None
    """None matches services in all namespaces."""
    name: str | None
    """None matches services of any name."""
    service_selector: Selector = Selector()


@dataclass(frozen=True, slots=True)
class DomainPeer:
    """The addresses that the listed domain names resolve to; `*.example.org` matches every name below `example.org`."""

    names: tuple[str, ...]
    """The names, sorted and unique."""


@dataclass(frozen=True, slots=True)
class ExternalPeer:
    """A CIDR or domain peer that excludes pods, nodes and the ranges of other clusters (CiliumNetworkPolicy)."""

    cidr_or_domain: CidrPeer | DomainPeer
    matches_router_reported_ips: bool = False
    """The peer excludes only the addresses in Node objects, and not `Node.router_reported_ips`."""
    matches_other_clusters: bool = False
    """The peer does not exclude the ranges of other clusters."""
    stands_for_unknown_pods: bool = False
    """The controller has added the peer to a selector, for the pods that the router does not list."""
    is_internet: bool = False
    """The peer is one IP family of the label entry `@internet`."""


@dataclass(frozen=True, slots=True)
class InvalidRuleEntry:
    """An invalid or unsupported part of a policy, which fails closed.

    As a peer or port of an allow rule, it matches nothing. In a tier, an Accept rule with an invalid part matches
    nothing, and a Deny or Pass rule with an invalid part denies everything.
    """

    reason: str


Peer = (
    PodPeer
    | MultiClusterPeer
    | CidrPeer
    | NodePeer
    | HostPeer
    | ServicePeer
    | DomainPeer
    | ExternalPeer
    | InvalidRuleEntry
)


@dataclass(frozen=True, slots=True)
class RequestPattern:
    """A pattern for HTTP requests: regular expressions for the method, path and host, and required headers.

    Each expression must match the whole method, path or host; an empty expression matches anything. The expressions use
    only the regex syntax that `weave.npc.policy.requests` accepts.
    """

    method: str = ""
    path: str = ""
    """The regex for the normalised request path, followed by the query string."""
    host: str = ""
    """The regex for the lower-case Host header, without the port."""
    headers: tuple[tuple[str, str | None], ...] = ()
    """Sorted lower-case header names with their exact values; None requires only that the header is present."""


@dataclass(frozen=True, slots=True)
class ServerNamePattern:
    """A pattern that matches TLS connections by SNI only."""

    name: str
    """A domain name or wildcard, as in `DomainPeer`."""


@dataclass(frozen=True, slots=True)
class PatternIntersection:
    """Matches what both patterns match. No policy has this pattern; it results from HTTP rules of two origins."""

    first: ContentPattern
    second: ContentPattern


ContentPattern = RequestPattern | ServerNamePattern | PatternIntersection


@dataclass(frozen=True, slots=True)
class PolicyRule:
    """Allows traffic that matches one of the rule's peers and one of its ports."""

    peers: tuple[Peer, ...] | None
    """None matches all peers. The tuple is never empty."""
    ports: tuple[Port | InvalidRuleEntry, ...] | None
    """None matches all ports and protocols, including ICMP. The tuple is never empty."""
    allowed_requests: tuple[ContentPattern, ...] | None = None
    """The only HTTP requests and TLS connections allowed; None allows any content. The tuple is never empty."""
    field_path: str = ""
    """The rule's path in the manifest, for display; empty if it follows from the rule's index."""
    is_implied: bool = False
    """The rule is not in the manifest; it extends the preceding rule (`weave.npc.policy.domain_backends`)."""


@dataclass(frozen=True, slots=True)
class NetworkPolicy:
    """Isolates the selected pods in one or both directions, and allows the traffic that its rules match."""

    namespace: str
    name: str
    pod_selector: Selector
    ingress: tuple[PolicyRule, ...] | None
    """None if the policy does not apply to ingress; an empty tuple allows nothing."""
    egress: tuple[PolicyRule, ...] | None
    problems: tuple[str, ...] = ()
    """Error messages about the invalid parts of the policy."""
    origin: PolicyOrigin = PolicyOrigin.HOST

    @property
    def display_name(self) -> str:
        """Return `NAMESPACE/NAME`. Policies of different origins may have the same name."""
        return f"{self.namespace}/{self.name}"

    @property
    def key(self) -> NamespacedName:
        """Return the policy's key in `ClusterSnapshot.policies`."""
        return NamespacedName(self.namespace, self.origin.qualify(self.name))


class Tier(Enum):
    """The tier of a cluster policy: Admin is evaluated before NetworkPolicy, and Baseline after NetworkPolicy."""

    ADMIN = "Admin"
    BASELINE = "Baseline"


class TierAction(Enum):
    """The action of a tier rule. The values are the API's names."""

    ACCEPT = "Accept"
    DENY = "Deny"
    PASS = "Pass"  # noqa: S105 - a verdict, no secret


@dataclass(frozen=True, slots=True)
class TierRule:
    """One rule of a ClusterNetworkPolicy. The first matching rule decides.

    An invalid rule has an `InvalidRuleEntry` as its only peer, no ports, and an action other than `PASS`.
    """

    name: str
    """The rule's display name, which may be empty."""
    action: TierAction
    peers: tuple[Peer, ...]
    """The peers that the rule matches; never empty."""
    ports: tuple[Port | InvalidRuleEntry, ...] | None
    """None matches all ports and protocols, including ICMP. The tuple is never empty."""
    field_path: str = ""
    """The rule's path in the manifest, for display; empty if it follows from the rule's index."""
    is_implied: bool = False
    """The rule is not in the manifest; it extends the preceding rule (`weave.npc.policy.domain_backends`)."""


@dataclass(frozen=True, slots=True)
class ClusterPolicy:
    """A ClusterNetworkPolicy, AdminNetworkPolicy or BaselineAdminNetworkPolicy."""

    name: str
    """The name of a predecessor is prefixed with its kind: `AdminNetworkPolicy/NAME`."""
    tier: Tier
    priority: int
    """Lower priorities are evaluated first, and the name breaks ties. A ClusterNetworkPolicy has 0 to 1000."""
    namespace_selector: Selector
    pod_selector: Selector
    """The subject: these pods in these namespaces."""
    ingress: tuple[TierRule, ...]
    egress: tuple[TierRule, ...]
    problems: tuple[str, ...] = ()
    origin: PolicyOrigin = PolicyOrigin.HOST

    @property
    def display_name(self) -> str:
        """Return the name. Policies of different origins may have the same name."""
        return self.name

    @property
    def key(self) -> str:
        """Return the policy's key in `ClusterSnapshot.cluster_policies`."""
        return self.origin.qualify(self.name)


@dataclass(frozen=True, slots=True)
class TranslatedCiliumPolicy:
    """The policies that one CiliumNetworkPolicy translates to."""

    translated_policies: tuple[NetworkPolicy | ClusterPolicy, ...]

    @property
    def problems(self) -> tuple[str, ...]:
        """Return the error messages of all translated policies."""
        return tuple(problem for part in self.translated_policies for problem in part.problems)


class NamespacedName(NamedTuple):
    """The namespace and name of a pod or NetworkPolicy. As a tuple, it hashes much faster than a dataclass."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """The local cluster's name and IP ranges, for joining clusters. All fields are empty without `--cluster-name`."""

    name: str = ""
    local_cluster_ranges: tuple[IPNetwork, ...] = ()
    clusterset_ranges: tuple[IPNetwork, ...] = ()
    """The router's `--network-range`: at most one range per IP family."""

    @property
    def other_cluster_ranges(self) -> tuple[CidrPeer, ...]:
        """Return the IP ranges reserved for other clusters: `--network-range` minus the local cluster's ranges."""
        return tuple(CidrPeer(network, self.local_cluster_ranges) for network in self.clusterset_ranges)


@dataclass(frozen=True, slots=True)
class RemoteClusterEndpoint:
    """An interface of a container, pod or host in another cluster. Local policies can match it only as a peer."""

    cluster: str
    addresses: tuple[IPAddress, ...]
    labels: Labels
    """The labels that the endpoint's router announces. For a Kubernetes pod, these only identify the pod."""
    is_host_interface: bool = False
    kubernetes_labels: PodLabels = UNKNOWN_LABELS
    mac: str = ""
    """Only the HTTP proxy needs the MAC, so `GET /policy/state` omits it."""


@dataclass(frozen=True, slots=True)
class HostDns:
    """The DNS servers of this host. Both fields are empty on Kubernetes, whose pods use the cluster DNS."""

    weave_dns_addresses: tuple[IPAddress, ...] = ()
    resolvers: tuple[IPAddress, ...] = ()
    """The name servers in the host's resolv.conf."""


@dataclass(frozen=True, slots=True)
class LocalNetworks:
    """The networks with public addresses that `@internet` excludes on this host."""

    node: str
    """The name of this host, as in `Pod.node`."""
    prefixes: tuple[IPNetwork, ...]
    """weave's ranges and subnets, and the host's on-link prefixes."""

    def to_json(self) -> Mapping[str, object]:
        """Return the networks as in the output of `weave-npc` for `policy state`."""
        return {"node": self.node, "prefixes": list(map(str, self.prefixes))}


@dataclass(frozen=True, slots=True)
class ClusterSnapshot:
    """A snapshot of everything that policy evaluation depends on."""

    pods: Mapping[NamespacedName, Pod] = field(default_factory=dict)
    namespaces: Mapping[str, Namespace] = field(default_factory=dict)
    """A pod's namespace may be missing; it then counts as having no labels."""
    nodes: Mapping[str, Node] = field(default_factory=dict)
    policies: Mapping[NamespacedName, NetworkPolicy] = field(default_factory=dict)
    cluster_policies: Mapping[str, ClusterPolicy] = field(default_factory=dict)
    services: Mapping[NamespacedName, PolicyService] = field(default_factory=dict)
    addresses_by_domain: Mapping[str, frozenset[IPAddress]] = field(default_factory=dict)
    """The learned addresses for each domain name or wildcard in the policies."""
    endpoint_slices: Mapping[NamespacedName, EndpointSlice] = field(default_factory=dict)
    cluster_identity: ClusterIdentity = ClusterIdentity()
    joined_cluster_endpoints: tuple[RemoteClusterEndpoint, ...] = ()
    host_dns: HostDns = HostDns()
    frontends_by_domain: Mapping[str, Sequence[ServiceFrontend]] = field(default_factory=dict)
    """The services at the addresses of `addresses_by_domain`."""
    local_networks: LocalNetworks | None = None
    """None on Kubernetes, and until the router has reported these networks and the IPs of all hosts."""


_ALLOW_POLICY_NAME = re.compile(r"-(in|e)gress-[0-9]+-[0-9a-f]{8}\Z")


def select_isolating_policies(policies: Iterable[NetworkPolicy]) -> list[NetworkPolicy]:
    """Return the policies to blame for a denial. Those of `weave policy allow` only add to a pod that is isolated."""
    selecting = list(policies)
    return [policy for policy in selecting if not _ALLOW_POLICY_NAME.search(policy.name)] or selecting

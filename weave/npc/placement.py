"""Find the local pods and their IPs, by combining data from the policy source and from the router. No I/O.

The source is the Kubernetes API or a directory of manifests. The router lists endpoints: interfaces on the weave
network.

The router learns a pod's addresses earlier and more reliably than the API server, so a local pod has the addresses of
its endpoints. The pod also keeps its addresses from the source, unless another pod uses them: the pod may have moved to
another host while its old sandbox terminates here. A remote pod also gets the addresses of its secondary weave
interfaces, which only the router lists.

A local pod's traffic is blocked until the source has reported the pod and its namespace. Without the namespace's
labels, policies that select namespaces would not apply to the pod. The API server keeps a namespace until all its pods
are removed. A container whose labels the router has lost could be any pod, so it is blocked if any policy exists.

Without a source of pods (`PodSource.CONTAINERS`), every container of every host counts as a pod. A Pod manifest then
only adds named ports and a service account to its container. A local container also has the IPs of its foreign
interfaces. A Compose container is the pod `PROJECT/SERVICE`, and a container's policy labels become a policy.

Every host of the mesh is a node. A host adds its addresses to the Node object of the same name, if there is one.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import reduce
from hashlib import sha256

from weave.api.text.ids import short_id
from weave.model.addresses import IPAddress
from weave.model.containers.bridge_services import BridgeServices
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.labels import LABELS_UNKNOWN, Labels, compose_service_of, namespaces_of, pod_key_of
from weave.model.containers.policy_labels import has_policy_labels, override_labels
from weave.model.internet import select_public_networks
from weave.npc.endpoints import ContainerKey, HostNetwork, MeshHost, NetworkEndpoint, subnets_of
from weave.npc.policy.model import (
    RUNTIME_ID_CHARACTERS,
    SERVICE_ACCOUNT_LABEL,
    ClusterSnapshot,
    HostDns,
    LocalNetworks,
    Namespace,
    NamespacedName,
    Node,
    Pod,
)
from weave.npc.policy.parsing.fields import MAX_NAME_CHARACTERS
from weave.npc.policy.parsing.label_policies import SUBJECT_LABEL, LabelPolicyBuilder
from weave.npc.policy.parsing.manifests import NAME_LABEL
from weave.npc.ruleset.compiler import LocalPods

NAMELESS = "nameless"
DIGEST_CHARACTERS = 12
"""The length of the hash in a shortened name. Two names collide with a probability of 10^-14."""


class PodSource(Enum):
    """Selects where pods are read from: the policy source, or the router's list of containers."""

    KUBERNETES = "kubernetes"
    CONTAINERS = "containers"


@dataclass(frozen=True, slots=True)
class CompilerInput:
    """The input of the ruleset compiler: all policies and pods, with the IPs that the router has assigned."""

    cluster: ClusterSnapshot
    local_pods: LocalPods
    pods_awaiting_metadata: frozenset[NamespacedName] = frozenset()
    """The local pods that are not admitted yet, because the source has not reported them or their namespaces."""


class _Container:
    """A container's endpoints, and what follows from them alone. It is reused until one of the endpoints changes."""

    def __init__(self, endpoints: list[NetworkEndpoint]) -> None:
        first = endpoints[0]
        labels = _merge_labels(endpoints)
        workload = workload_key_of(labels, first.container)
        name = workload.name or NAMELESS
        self.endpoints = endpoints
        self.is_local = first.is_local
        self.is_named_after_host = not first.is_local or compose_service_of(labels) is not None
        """Whether the pod's name has the host's name, if other hosts have replicas."""
        self.workload = workload
        self.workload_on_host = (workload, first.peer_nickname, first.peer_name)
        self.plain_key = _pod_key(workload.namespace, name)
        self.key_with_host = _pod_key(workload.namespace, f"{name}@{first.peer_nickname or first.peer_name}")
        self.key_with_id = _pod_key(workload.namespace, f"{name}-{short_id(first.container)}")
        self._inputs_and_pod: tuple[object, Pod] | None = None

    def to_pod(
        self,
        key: NamespacedName,
        manifests: Mapping[NamespacedName, Pod],
        foreign_ips: tuple[IPAddress, ...],
        bridge_services: BridgeServices,
    ) -> Pod:
        """Return the container's pod. The pod keeps its object identity while it is unchanged."""
        inputs = (key, manifests, foreign_ips, bridge_services)
        known_inputs, pod = self._inputs_and_pod or (None, None)
        if pod is None or inputs != known_inputs:
            built = _container_to_pod(key, self.endpoints, manifests, foreign_ips, bridge_services)
            pod = pod if pod is not None and pod == built else built
        self._inputs_and_pod = inputs, pod
        return pod


@dataclass(slots=True)
class CompilerInputBuilder:
    """Combines a `ClusterSnapshot` with the interfaces and IPs from the router.

    Unchanged pods keep their object identity.
    """

    pod_source: PodSource
    _interned_pods: dict[NamespacedName, Pod] = field(default_factory=dict)
    _containers: dict[ContainerKey, _Container] = field(default_factory=dict)
    _undeclared_namespaces: dict[str, Namespace] = field(default_factory=dict)
    """The namespaces that have no manifest."""
    _cached_namespaces: tuple[Mapping[str, Namespace], Mapping[str, Namespace]] = ({}, {})
    """A cached pair: the source's namespaces, and the same namespaces plus those that have no manifest."""
    _label_policy_builder: LabelPolicyBuilder = field(default_factory=LabelPolicyBuilder)
    _host_dns: HostDns = field(default_factory=HostDns)
    _nodes_cache_key: tuple[object, ...] = ()
    _cached_nodes_and_local_name: tuple[Mapping[str, Node], str] = ({}, "")
    """The cached result of `_merge_hosts_into_nodes` for `_nodes_cache_key`."""

    def build(
        self,
        cluster: ClusterSnapshot,
        endpoints: Sequence[NetworkEndpoint],
        hosts: Sequence[MeshHost] = (),
        host_network: HostNetwork = HostNetwork(),  # noqa: B008 - immutable
    ) -> CompilerInput:
        """Add the router's pod and node IPs to the cluster; return that cluster and the pods of this host."""
        if self.pod_source is PodSource.KUBERNETES:
            placed = self._build_from_kubernetes_pods(cluster, endpoints)
        else:
            placed = self._build_from_containers(cluster, endpoints, host_network)
        if (cluster.nodes, endpoints, hosts) != self._nodes_cache_key:
            self._nodes_cache_key = (cluster.nodes, endpoints, hosts)
            self._cached_nodes_and_local_name = _merge_hosts_into_nodes(
                cluster.nodes, _add_bridge_addresses(hosts, endpoints), self._cached_nodes_and_local_name[0]
            )
        nodes, own = self._cached_nodes_and_local_name
        ports = {
            ip: endpoint.bridge_port for endpoint in endpoints if endpoint.bridge_port for ip in endpoint.addresses
        }
        local_pods = replace(placed.local_pods, node_name=own, bridge_ports=ports)
        return replace(placed, cluster=replace(placed.cluster, nodes=nodes), local_pods=local_pods)

    def _build_from_kubernetes_pods(
        self, cluster: ClusterSnapshot, endpoints: Sequence[NetworkEndpoint]
    ) -> CompilerInput:
        here: dict[NamespacedName, set[IPAddress]] = {}
        secondary: dict[NamespacedName, set[IPAddress]] = {}
        others: set[IPAddress] = set()
        for endpoint in endpoints:
            if LABELS_UNKNOWN in endpoint.labels and (cluster.policies or cluster.cluster_policies):
                continue
            if endpoint.is_local:
                addresses = others if endpoint.pod is None else here.setdefault(endpoint.pod, set())
                addresses.update(endpoint.addresses)
            elif endpoint.is_secondary and (pod := endpoint.pod) is not None and pod in cluster.pods:
                secondary.setdefault(pod, set()).update(endpoint.addresses)
        known = {key: ips for key, ips in here.items() if key in cluster.pods and key.namespace in cluster.namespaces}
        made = {
            key: self._intern_pod(key, _resolve_pod_addresses(cluster.pods[key], ips, endpoints))
            for key, ips in known.items()
            if not cluster.pods[key].host_network
        }
        remote = {
            key: self._intern_pod(
                key, replace(cluster.pods[key], addresses=_sort_addresses({*cluster.pods[key].addresses, *ips}))
            )
            for key, ips in secondary.items()
            if key not in known
        }
        self._interned_pods = {**remote, **made}
        local = {key: _sort_addresses(known[key]) for key in made}
        pods = {**cluster.pods, **self._interned_pods} if self._interned_pods else cluster.pods
        return CompilerInput(
            replace(cluster, pods=pods), LocalPods(local, frozenset(others)), frozenset(here.keys() - known.keys())
        )

    def _build_from_containers(
        self, cluster: ClusterSnapshot, endpoints: Sequence[NetworkEndpoint], host_network: HostNetwork
    ) -> CompilerInput:
        groups: dict[ContainerKey, list[NetworkEndpoint]] = {}
        remote_bridges: set[IPAddress] = set()
        others: set[IPAddress] = set()
        for endpoint in endpoints:
            if not endpoint.is_host_interface:
                groups.setdefault(endpoint.container_key, []).append(endpoint)
            elif endpoint.is_local:
                others.update(endpoint.addresses)
            else:
                remote_bridges.update(endpoint.addresses)
        known = self._containers
        self._containers = {
            key: known[key] if key in known and known[key].endpoints == group else _Container(group)
            for key, group in groups.items()
        }
        named = _assign_unique_names(self._containers.values())
        foreign = _assign_foreign_interfaces(host_network.foreign_interfaces, named)
        foreign_ips: dict[NamespacedName | None, tuple[IPAddress, ...]] = {}
        for pod, interface in foreign:
            foreign_ips[pod] = foreign_ips.get(pod, ()) + interface.addresses
        reassigned = {address for _, interface in foreign for address in interface.addresses}  # Docker's list may lag
        services = tuple(row for row in host_network.bridge_services if row.address not in reassigned)
        made = {
            key: container.to_pod(key, cluster.pods, foreign_ips.get(key, ()), services)
            for key, container in named.items()
        }
        local = {key: made[key].addresses for key, container in named.items() if container.is_local}
        if (dns := HostDns(_sort_addresses(others), host_network.resolvers)) != self._host_dns:
            self._host_dns = dns
        everything = replace(
            cluster,
            pods=made,
            namespaces=self._all_namespaces(cluster, made),
            host_dns=self._host_dns,
            local_networks=_find_local_networks(endpoints, host_network),
        )
        local_pods = LocalPods(
            local,
            frozenset(others),
            foreign_interfaces=foreign,
            detects_snat_clients=True,
            remote_bridge_addresses=_sort_addresses(remote_bridges),
        )
        return CompilerInput(self._label_policy_builder.add_policies(everything), local_pods)

    def _all_namespaces(self, cluster: ClusterSnapshot, pods: Mapping[NamespacedName, Pod]) -> Mapping[str, Namespace]:
        """Return all namespaces, including undeclared namespaces of pods. Reuse the last result if nothing changed."""
        missing = sorted({name for pod in pods.values() for name in pod.namespaces} - cluster.namespaces.keys())
        if self._cached_namespaces[0] is not cluster.namespaces or missing != list(self._undeclared_namespaces):
            self._undeclared_namespaces = {
                name: self._undeclared_namespaces.get(name) or Namespace(name, {NAME_LABEL: name}) for name in missing
            }
            self._cached_namespaces = (cluster.namespaces, {**cluster.namespaces, **self._undeclared_namespaces})
        return self._cached_namespaces[1]

    def _intern_pod(self, key: NamespacedName, pod: Pod) -> Pod:
        known = self._interned_pods.get(key)
        return known if known is not None and known == pod else pod


def _find_local_networks(endpoints: Sequence[NetworkEndpoint], host_network: HostNetwork) -> LocalNetworks | None:
    """Add the containers' subnets, which can be outside weave's ranges, to the networks that the router reports."""
    if host_network.local_networks is None:
        return None
    nickname = next((endpoint.peer_nickname for endpoint in endpoints if endpoint.is_local), "")
    prefixes = select_public_networks([*host_network.local_networks, *subnets_of(endpoints)])
    return LocalNetworks(_truncate_pod_name(nickname), prefixes)


def _add_bridge_addresses(hosts: Sequence[MeshHost], endpoints: Sequence[NetworkEndpoint]) -> list[MeshHost]:
    """Add each host's bridge IPs to its addresses. A new bridge IP appears in `endpoints` first.

    An IP that belongs to a container is dropped from every host's addresses, because the bridge IP of a removed host
    may have been reallocated to a container.
    """
    by_peer = {host.peer_name: host for host in hosts}
    used: set[IPAddress] = set()
    for endpoint in endpoints:
        if endpoint.is_host_interface:
            known = by_peer.get(endpoint.peer_name) or MeshHost(
                endpoint.peer_name, endpoint.peer_nickname, frozenset(), endpoint.is_local
            )
            by_peer[endpoint.peer_name] = replace(known, addresses=known.addresses.union(endpoint.addresses))
        else:
            used |= endpoint.address_set
    return [replace(host, addresses=host.addresses - used) for host in by_peer.values()]


def _merge_hosts_into_nodes(
    objects: Mapping[str, Node], hosts: Sequence[MeshHost], previous: Mapping[str, Node]
) -> tuple[Mapping[str, Node], str]:
    """Return all nodes and the local node's name. Unchanged `Node` objects are reused from `previous`."""
    nodes = dict(objects)
    own = ""
    taken: set[str] = set()
    for host in sorted(hosts, key=lambda host: (not host.is_local, host.peer_name)):
        name = _truncate_pod_name(host.nickname or host.peer_name)
        node = objects.get(name) or Node(name, {}, ())
        if name in taken:  # nicknames need not be unique
            node = Node(_truncate_pod_name(f"{name}@{host.peer_name}"), node.labels, ())
        taken.add(node.name)
        node = replace(node, router_reported_ips=_sort_addresses(host.addresses.difference(node.addresses)))
        nodes[node.name] = previous[node.name] if previous.get(node.name) == node else node
        own = node.name if host.is_local else own
    return nodes, own


def _resolve_pod_addresses(pod: Pod, local_addresses: Set[IPAddress], endpoints: Sequence[NetworkEndpoint]) -> Pod:
    """Return the pod with its IPs on the local bridge, plus the IPs in its manifest that no other interface uses."""
    elsewhere = {*pod.addresses} - local_addresses
    if elsewhere:  # rare: the pod has moved, or got a new sandbox
        key = NamespacedName(pod.namespace, pod.name)
        elsewhere -= {address for endpoint in endpoints if endpoint.pod != key for address in endpoint.addresses}
    return replace(pod, addresses=_sort_addresses(local_addresses | elsewhere))


def workload_key_of(labels: Labels, container: str) -> NamespacedName:
    """Return the name of a container's pod, before replicas are distinguished."""
    if (pod := pod_key_of(labels)) is not None:
        return NamespacedName(*pod)
    namespace = namespaces_of(labels)[0]
    if (compose := compose_service_of(labels)) is not None:
        return NamespacedName(namespace, compose[1])
    return NamespacedName(namespace, short_id(container) if len(container) == RUNTIME_ID_CHARACTERS else container)


def _merge_labels(group: Sequence[NetworkEndpoint]) -> dict[str, str]:
    return reduce(override_labels, (endpoint.labels for endpoint in group[1:]), dict(group[0].labels))


def _assign_unique_names(containers: Collection[_Container]) -> dict[NamespacedName, _Container]:
    """Return each container, keyed by a name that is unique across hosts.

    Containers on different hosts may have the same name (`ip netns add blue`). The local container then keeps the name
    `blue`, and the container on host h2 is called `blue@h2`. The replicas of a Compose service have the same names on
    all hosts: `web@h2`, or `web-ID` if h2 has several.
    """
    replicas = Counter(container.workload for container in containers)
    replicas_by_host = Counter(container.workload_on_host for container in containers)
    named: dict[NamespacedName, _Container] = {}
    for container in containers:
        if replicas_by_host[container.workload_on_host] > 1:
            key = container.key_with_id
        elif replicas[container.workload] > 1 and container.is_named_after_host:
            key = container.key_with_host
        else:
            key = container.plain_key
        while key in named:  # two hosts have the same nickname, or a container has such a name
            key = _pod_key(key.namespace, f"{key.name}@{container.endpoints[0].peer_name}")
        named[key] = container
    return named


def _pod_key(namespace: str, name: str) -> NamespacedName:
    return NamespacedName(namespace, _truncate_pod_name(name))


def _assign_foreign_interfaces(
    interfaces: Sequence[ForeignInterface], named: Mapping[NamespacedName, _Container]
) -> tuple[tuple[NamespacedName | None, ForeignInterface], ...]:
    """Pair each foreign interface with its pod; with None while the router lists no endpoint of its container."""
    if not interfaces:
        return ()
    pods = {
        endpoint.container: key
        for key, container in named.items()
        for endpoint in container.endpoints
        if endpoint.is_local
    }
    return tuple((pods.get(interface.container), interface) for interface in interfaces)


def _truncate_pod_name(name: str) -> str:
    """Shorten a container name so that it is a valid Kubernetes pod name.

    Routers allow 255 characters for the names of containers and of hosts. The end of a longer name is replaced by a
    hash, which is the same on every host.
    """
    if len(name) <= MAX_NAME_CHARACTERS:
        return name
    digest = sha256(name.encode()).hexdigest()[:DIGEST_CHARACTERS]
    return f"{name[: MAX_NAME_CHARACTERS - 1 - DIGEST_CHARACTERS]}-{digest}"


def _container_to_pod(
    key: NamespacedName,
    group: Sequence[NetworkEndpoint],
    manifests: Mapping[NamespacedName, Pod],
    foreign_ips: tuple[IPAddress, ...],
    bridge_services: BridgeServices,
) -> Pod:
    labels = _merge_labels(group)
    container = group[0].container
    manifest = None
    if manifests:
        manifest = manifests.get(group[0].namespaced_name) or manifests.get(workload_key_of(labels, container))
    if manifest is not None and SERVICE_ACCOUNT_LABEL in manifest.labels:
        labels[SERVICE_ACCOUNT_LABEL] = manifest.labels[SERVICE_ACCOUNT_LABEL]
    labels.pop(SUBJECT_LABEL, None)
    if has_policy_labels(labels):
        labels[SUBJECT_LABEL] = sha256(str(key).encode()).hexdigest()
    return Pod(
        key.namespace,
        key.name,
        labels,
        _sort_addresses({address for endpoint in group for address in endpoint.addresses}) + foreign_ips,
        () if manifest is None else manifest.ports,
        _truncate_pod_name(group[0].peer_nickname),
        is_also_in_default=len(namespaces_of(labels)) > 1,
        container_id=container,
        bridge_services=bridge_services if group[0].is_local and SUBJECT_LABEL in labels else (),
    )


def _sort_addresses(addresses: Set[IPAddress]) -> tuple[IPAddress, ...]:
    return tuple(sorted(addresses, key=lambda address: (address.version, int(address))))

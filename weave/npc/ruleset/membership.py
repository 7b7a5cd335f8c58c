"""Keep each nftables set in sync with the IP addresses that its selector matches.

`SetContents` describes the elements of one set. Policies with equal selectors share a set. Sets and pods are indexed by
namespace and by one `key=value` label, so a changed pod is compared only with the sets that could contain it. Changes
are detected by object identity, because sources replace only changed objects.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from operator import is_

from weave.npc.policy.evaluation.namespaces import labels_of_namespace, selects_namespace_of
from weave.npc.policy.joined import joined_cluster_addresses
from weave.npc.policy.model import (
    SERVICE_ACCOUNT_LABEL,
    ClusterSnapshot,
    MultiClusterPeer,
    Namespace,
    NamespacedName,
    Node,
    Operator,
    Pod,
    Protocol,
    Selector,
    ServicePeer,
)
from weave.npc.policy.selectors import selector_matches
from weave.npc.policy.services import ServiceBackends, backends_of
from weave.npc.ruleset.blocks import format_address
from weave.npc.ruleset.model import FAMILIES

Pair = tuple[str, str]


@dataclass(frozen=True, slots=True)
class PodAddressesSpec:
    """The addresses of the pods that match a selector, in one namespace or in the selected namespaces."""

    namespace: str | None
    namespaces: Selector | None
    pods: Selector


@dataclass(frozen=True, slots=True)
class NodeAddressesSpec:
    """The addresses of the nodes that match a selector."""

    nodes: Selector
    is_local: bool = False
    """The set contains only the addresses of this host."""
    has_mesh_addresses: bool = True


@dataclass(frozen=True, slots=True)
class NamedPortAddressesSpec:
    """The `address . port` pairs of the pods that define a named port."""

    protocol: Protocol
    name: str


@dataclass(frozen=True, slots=True)
class DomainAddressesSpec:
    """The learned addresses of domain names."""

    names: tuple[str, ...]


Counted = PodAddressesSpec | NodeAddressesSpec | NamedPortAddressesSpec
SetContents = Counted | DomainAddressesSpec | ServicePeer | MultiClusterPeer


@dataclass(eq=False, slots=True)
class _RefCountedSet:
    """The elements of one nftables set. They are reference-counted, because an old and a new pod may share an IP."""

    spec: Counted
    refcounts: dict[int, Counter[str]] = field(default_factory=lambda: {family: Counter() for family in FAMILIES})
    cached_elements: dict[int, frozenset[str]] = field(default_factory=dict)

    def adjust_refcount(self, family: int, element: str, delta: int) -> None:
        count = self.refcounts[family]
        count[element] += delta
        if count[element] == 0:
            del count[element]
        self.cached_elements.pop(family, None)

    def elements(self, family: int) -> frozenset[str]:
        elements = self.cached_elements.get(family)
        if elements is None:
            elements = self.cached_elements[family] = frozenset(self.refcounts[family])
        return elements


class SetElementTracker:
    """Maintains the elements of the nftables sets that the current ruleset uses."""

    def __init__(self) -> None:
        self._cluster = ClusterSnapshot()
        self._address_sets: dict[Counted, _RefCountedSet] = {}
        self._sets_by_namespace_and_label: dict[tuple[str | None, Pair | None], dict[_RefCountedSet, None]] = {}
        self._named_port_sets: dict[str, dict[Protocol, _RefCountedSet]] = {}
        self._pods_by_namespace_and_label: dict[str, dict[Pair | None, dict[NamespacedName, None]]] = {}
        """The pods by namespace and label. The label None lists all pods of the namespace."""
        self._element_cache: dict[tuple[SetContents, int], tuple[list[object], frozenset[str]]] = {}
        """For each set of domain names, services or other clusters: its inputs, and the elements built from them."""
        self._backends_by_service: dict[ServicePeer, ServiceBackends] = {}
        self._local_node_name = ""

    def update(self, cluster: ClusterSnapshot, node: str) -> None:
        """Update the set elements for the objects that changed since the last call. `node` is the local node's name."""
        old = self._cluster
        self._cluster = cluster
        moved = {
            name
            for name in _changed_keys(old.namespaces, cluster.namespaces)
            if labels_of_namespace(old.namespaces, name) != labels_of_namespace(cluster.namespaces, name)
        }
        touched = dict.fromkeys(_changed_keys(old.pods, cluster.pods))
        touched.update(
            (key, None)
            for name in sorted(moved)
            for key in self._pods_by_namespace_and_label.get(name, {}).get(None, ())
        )
        for key in touched:
            if key in old.pods:
                self._update_pod_in_sets(old.pods[key], old.namespaces, -1)
            if key in cluster.pods:
                self._update_pod_in_sets(cluster.pods[key], cluster.namespaces, +1)
        if node != self._local_node_name:
            self._local_node_name = node
            self._address_sets = {
                spec: group for spec, group in self._address_sets.items() if not isinstance(spec, NodeAddressesSpec)
            }
        if old.services is not cluster.services or old.endpoint_slices is not cluster.endpoint_slices:
            self._backends_by_service = {}
        if old.nodes is not cluster.nodes:
            self._update_nodes(old.nodes, cluster.nodes)

    def elements(self, spec: SetContents, family: int) -> frozenset[str]:
        """Return the elements of a set; an unchanged set is returned as the same object."""
        if isinstance(spec, DomainAddressesSpec):
            return self._domain_elements(spec, family)
        if isinstance(spec, ServicePeer):
            return self._service_elements(spec, family)
        if isinstance(spec, MultiClusterPeer):
            return self._remote_cluster_elements(spec, family)
        group = self._address_sets.get(spec)
        if group is None:
            group = self._create_set(spec)
        return group.elements(family)

    def _domain_elements(self, spec: DomainAddressesSpec, family: int) -> frozenset[str]:
        parts = [self._cluster.addresses_by_domain.get(name, frozenset()) for name in spec.names]
        known = self._element_cache.get((spec, family))
        if known is None or not all(map(is_, known[0], parts, strict=True)):
            elements = frozenset(
                format_address(address) for part in parts for address in part if address.version == family
            )
            known = self._element_cache[spec, family] = (list(parts), elements)
        return known[1]

    def _remote_cluster_elements(self, spec: MultiClusterPeer, family: int) -> frozenset[str]:
        endpoints = self._cluster.joined_cluster_endpoints
        known = self._element_cache.get((spec, family))
        if known is None or known[0][0] is not endpoints:
            elements = frozenset(
                format_address(address)
                for address in joined_cluster_addresses(spec, self._cluster)
                if address.version == family
            )
            known = self._element_cache[spec, family] = ([endpoints], elements)
        return known[1]

    def _service_elements(self, spec: ServicePeer, family: int) -> frozenset[str]:
        if spec not in self._backends_by_service:
            self._backends_by_service[spec] = backends_of(spec, self._cluster)
        backends = self._backends_by_service[spec]
        pods = [
            self.elements(PodAddressesSpec(namespace, None, selector), family)
            for namespace, selector in backends.pod_selectors
        ]
        known = self._element_cache.get((spec, family))
        if known is None or not all(map(is_, known[0], [backends, *pods], strict=False)):
            elements = frozenset(
                format_address(address) for address in backends.addresses if address.version == family
            ).union(*pods)
            known = self._element_cache[spec, family] = ([backends, *pods], elements)
        return known[1]

    def retain_sets(self, used: Iterable[SetContents]) -> None:
        """Remove all sets that are no longer in use."""
        kept = set(used)
        self._backends_by_service = {
            spec: backends for spec, backends in self._backends_by_service.items() if spec in kept
        }
        kept.update(
            PodAddressesSpec(namespace, None, selector)
            for backends in self._backends_by_service.values()
            for namespace, selector in backends.pod_selectors
        )
        self._element_cache = {key: cached for key, cached in self._element_cache.items() if key[0] in kept}
        for spec in [spec for spec in self._address_sets if spec not in kept]:
            group = self._address_sets.pop(spec)
            if isinstance(spec, PodAddressesSpec):
                for hint in _selector_index_keys(spec.pods):
                    _remove_from_index(self._sets_by_namespace_and_label, (spec.namespace, hint), group)
            elif isinstance(spec, NamedPortAddressesSpec):
                _remove_from_index(self._named_port_sets, spec.name, spec.protocol)

    def _create_set(self, spec: Counted) -> _RefCountedSet:
        group = self._address_sets[spec] = _RefCountedSet(spec)
        if isinstance(spec, NodeAddressesSpec):
            for node in self._cluster.nodes.values():
                _update_node_refcounts(group, node, self._local_node_name, +1)
            return group
        if isinstance(spec, NamedPortAddressesSpec):
            self._named_port_sets.setdefault(spec.name, {})[spec.protocol] = group
            for pod in self._cluster.pods.values():
                _update_named_port_refcounts(group, spec, pod, +1)
            return group
        for hint in _selector_index_keys(spec.pods):
            self._sets_by_namespace_and_label.setdefault((spec.namespace, hint), {})[group] = None
        for key in self._candidate_pods(spec):
            _update_pod_refcounts(group, spec, self._cluster.pods[key], self._cluster.namespaces, +1)
        return group

    def _candidate_pods(self, spec: PodAddressesSpec) -> Iterable[NamespacedName]:
        """Return each pod that may match the selectors in `spec`, once."""
        hints = _selector_index_keys(spec.pods)
        namespaces = self._cluster.namespaces
        candidates: dict[NamespacedName, None] = {}
        for name in self._pods_by_namespace_and_label if spec.namespace is None else (spec.namespace,):
            if spec.namespaces is None or selector_matches(spec.namespaces, labels_of_namespace(namespaces, name)):
                for hint in hints:
                    candidates.update(self._pods_by_namespace_and_label.get(name, {}).get(hint, {}))
        return candidates

    def _update_pod_in_sets(self, pod: Pod, namespaces: Mapping[str, Namespace], delta: int) -> None:
        homes = pod.namespaces
        for name in homes:
            self._index_pod(pod, name, delta)
        groups: dict[_RefCountedSet, None] = {}
        for home in (*homes, None):
            for pair in (None, *pod.labels.items()):
                groups.update(self._sets_by_namespace_and_label.get((home, pair), {}))
        for group in groups:
            assert isinstance(group.spec, PodAddressesSpec)
            _update_pod_refcounts(group, group.spec, pod, namespaces, delta)
        for name in {port.name for port in pod.ports}:
            for group in self._named_port_sets.get(name, {}).values():
                assert isinstance(group.spec, NamedPortAddressesSpec)
                _update_named_port_refcounts(group, group.spec, pod, delta)

    def _index_pod(self, pod: Pod, namespace: str, delta: int) -> None:
        key = NamespacedName(pod.namespace, pod.name)
        index = self._pods_by_namespace_and_label.setdefault(namespace, {})
        for place in (None, *pod.labels.items()):
            if delta > 0:
                index.setdefault(place, {})[key] = None
                continue
            _remove_from_index(index, place, key)
        if not index:
            del self._pods_by_namespace_and_label[namespace]

    def _update_nodes(self, old: Mapping[str, Node], new: Mapping[str, Node]) -> None:
        for group in self._address_sets.values():
            if not isinstance(group.spec, NodeAddressesSpec):
                continue
            for name in _changed_keys(old, new):
                if name in old:
                    _update_node_refcounts(group, old[name], self._local_node_name, -1)
                if name in new:
                    _update_node_refcounts(group, new[name], self._local_node_name, +1)


def _changed_keys[Name, Value](old: Mapping[Name, Value], new: Mapping[Name, Value]) -> Iterator[Name]:
    """Yield the keys that were added, removed or bound to another object between `old` and `new`, in a stable order."""
    if old is new:
        return
    added = 0
    for name, value in new.items():
        if old.get(name) is not value:
            added += name not in old
            yield name
    if len(old) + added > len(new):
        yield from (name for name in old if name not in new)


def _remove_from_index[Name, Entry, Value](index: dict[Name, dict[Entry, Value]], key: Name, entry: Entry) -> None:
    """Remove `entry` from `index[place]`, and delete `index[place]` if it is then empty."""
    index[key].pop(entry, None)
    if not index[key]:
        del index[key]


def _selector_index_keys(selector: Selector) -> tuple[Pair | None, ...]:
    """Return the (key, value) labels under which to index a selector. A matching pod has at least one of them.

    Return `(None,)` if the selector requires no label that can be indexed.
    """
    for requirement in selector.requirements:
        if requirement.operator is Operator.IN and requirement.key != SERVICE_ACCOUNT_LABEL:  # that label may be absent
            return tuple((requirement.key, value) for value in sorted(requirement.values))
    return (None,)


def _update_pod_refcounts(
    group: _RefCountedSet, spec: PodAddressesSpec, pod: Pod, namespaces: Mapping[str, Namespace], delta: int
) -> None:
    """Count the addresses of a pod that is in `spec.namespace`, if the pod matches the selectors."""
    if pod.host_network or not selector_matches(spec.pods, pod.labels):
        return
    if spec.namespaces is not None and not selects_namespace_of(spec.namespaces, pod, namespaces):
        return
    for address in pod.addresses:
        group.adjust_refcount(address.version, format_address(address), delta)


def _update_named_port_refcounts(group: _RefCountedSet, spec: NamedPortAddressesSpec, pod: Pod, delta: int) -> None:
    if pod.host_network:
        return
    for port in pod.ports:
        if port.name == spec.name and port.protocol is spec.protocol:
            for address in pod.addresses:
                group.adjust_refcount(address.version, f"{format_address(address)} . {port.port}", delta)


def _update_node_refcounts(group: _RefCountedSet, node: Node, local: str, delta: int) -> None:
    assert isinstance(group.spec, NodeAddressesSpec)
    if not selector_matches(group.spec.nodes, node.labels) or (group.spec.is_local and node.name != local):
        return
    for address in node.all_addresses if group.spec.has_mesh_addresses else node.addresses:
        group.adjust_refcount(address.version, format_address(address), delta)

"""Parse the peers of a CiliumNetworkPolicy rule: endpoints, entities, CIDRs, domain names, nodes and services. No I/O.

In Cilium, peers by address or domain name (`toCIDR`, `toFQDNs`, the entity `world`) never match pods or nodes, so they
become an `ExternalPeer`. An invalid peer becomes `InvalidRuleEntry`, and does not affect the other peers of its rule.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from weave.model.addresses import ip_network
from weave.npc.policy.domains import parse_domain, parse_fqdn_match_pattern
from weave.npc.policy.model import (
    CLUSTER_LABEL,
    SERVICE_ACCOUNT_LABEL,
    CidrPeer,
    DomainPeer,
    ExternalPeer,
    HostPeer,
    InvalidRuleEntry,
    MultiClusterPeer,
    NodePeer,
    Operator,
    Peer,
    PodPeer,
    Requirement,
    Selector,
    ServicePeer,
)
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    expect_exactly_one_field,
    expect_list,
    expect_object,
    expect_text,
    parse_object_name,
    quote,
)
from weave.npc.policy.parsing.parts import parse_cidr_block, parse_ip_block
from weave.npc.policy.selectors import EVERYTHING, make_selector, parse_selector

NAMESPACE_NAME = "kubernetes.io/metadata.name"
_OWN_NAMESPACE = "io.kubernetes.pod.namespace"
_NAMESPACE_LABEL = "io.cilium.k8s.namespace.labels."
_SOURCES = ("k8s:", "any:")
_RESERVED = "reserved:"
_KINDS = ("Endpoints", "Entities", "CIDR", "CIDRSet", "Nodes")
PEER_FIELDS = {
    "ingress": tuple(f"from{kind}" for kind in _KINDS),
    "egress": tuple(f"to{kind}" for kind in (*_KINDS, "Services", "FQDNs")),
}
_ALWAYS = [{"key": f"{source}{CLUSTER_LABEL}", "operator": "Exists"} for source in ("", *_SOURCES)]
"""The selector expressions that match every pod, because they only test that Cilium's cluster label exists."""
_ALL_ADDRESSES = (CidrPeer(ip_network("0.0.0.0/0")), CidrPeer(ip_network("::/0")))
_ALL_PODS = PodPeer(EVERYTHING, EVERYTHING)
_ALL_NODES = NodePeer(EVERYTHING)
ALL_PEERS: tuple[Peer, ...] = (_ALL_PODS, *_ALL_ADDRESSES)
"""All peers. Pods are included by selector, because pods from files may have no address yet."""
ALL_EXTERNAL = tuple(map(ExternalPeer, _ALL_ADDRESSES))
CONTROL_PLANE = NodePeer(make_selector([Requirement("node-role.kubernetes.io/control-plane", Operator.EXISTS)]))
_ENTITIES: Mapping[str, tuple[Peer, ...]] = {
    "cluster": (_ALL_PODS, _ALL_NODES),
    "host": (HostPeer(is_local=True),),
    "remote-node": (HostPeer(is_local=False),),
    "kube-apiserver": (CONTROL_PLANE,),
    "world": ALL_EXTERNAL,
    "world-ipv4": ALL_EXTERNAL[:1],
    "world-ipv6": ALL_EXTERNAL[1:],
    "none": (),
}
_CILIUM_ONLY = ("health", "ingress", "init", "unmanaged")
"""The entities that exist only in Cilium. In weave they match no endpoint."""


class ReservedSelectorError(ManifestError):
    """Raised for a selector that matches only Cilium-internal endpoints, such as health check endpoints."""


def parse_peers(section: Fields, field_path: str, direction: str, problems: list[str]) -> tuple[Peer, ...] | None:
    """Return the peers of a Cilium rule; None means that the rule matches all peers.

    An invalid peer is returned as `InvalidRuleEntry`. A valid peer that can never match is omitted, and reported in
    `problems`.
    """
    given = [name for name in PEER_FIELDS[direction] if name in section]
    if not given:
        return None
    if len(given) > 1:
        raise ManifestError(f"{field_path} has both {given[0]} and {given[1]}; write a separate rule for each")
    field_path = f"{field_path}.{given[0]}"
    kind = given[0].removeprefix("from").removeprefix("to")
    listed = expect_list(section[given[0]], field_path)
    if not listed:
        problems.append(f"{field_path} is empty, so the rule matches nothing.")
    if kind == "Entities" and "all" in listed:
        return None
    peers: list[Peer] = []
    for index, entry in enumerate(listed):
        if kind == "Entities" and entry in _CILIUM_ONLY:
            problems.append(
                f"{field_path} has {quote(entry)}, an entity that exists only in Cilium; this entry matches nothing."
            )
            continue
        try:
            entry_path = f"{field_path}[{index}]"
            if kind == "Entities":
                peers += _parse_entity(entry, field_path)
            elif kind == "Endpoints":
                peers += _parse_endpoint_peers(entry, entry_path)
            else:
                peers.append(_READERS[kind](entry, entry_path))
        except ManifestError as exc:
            peers.append(InvalidRuleEntry(str(exc)))
    merged = _merge_domain_peers(list(dict.fromkeys(peers)))
    return merged if direction == "egress" else _to_ingress_peers(merged)


def _to_ingress_peers(peers: Sequence[Peer]) -> tuple[Peer, ...]:
    """Translate the peers of a Cilium ingress rule to weave's source peers.

    Hosts SNAT external clients to a host address, so CIDR peers and the entity `world` also match host addresses. The
    entity `host` is omitted, because a node always reaches its own pods.
    """
    return tuple(_to_ingress_peer(peer) for peer in peers if peer != HostPeer(is_local=True))


def _to_ingress_peer(peer: Peer) -> Peer:
    if isinstance(peer, ExternalPeer):
        return replace(peer, matches_router_reported_ips=True)
    if isinstance(peer, HostPeer):
        return _ALL_NODES
    return peer


def _merge_domain_peers(peers: Sequence[Peer]) -> tuple[Peer, ...]:
    """Merge all domain names into one peer, because each peer needs separate kernel rules."""
    names = {name for peer in peers if isinstance(peer, DomainPeer) for name in peer.names}
    others = (peer for peer in peers if not isinstance(peer, DomainPeer))
    return (*([ExternalPeer(DomainPeer(tuple(sorted(names))))] if names else []), *others)


def _parse_entity(value: object, field_path: str) -> tuple[Peer, ...]:
    name = expect_text(value, field_path)
    if name not in _ENTITIES:
        raise ManifestError(
            f"{field_path} has the unsupported entity {quote(name)}; use one of: all, {', '.join(_ENTITIES)}"
        )
    return _ENTITIES[name]


def _parse_fqdn_peer(value: object, field_path: str) -> DomainPeer:
    kind, name = expect_exactly_one_field(value, field_path, ("matchName", "matchPattern"))
    return DomainPeer(
        ((parse_domain if kind == "matchName" else parse_fqdn_match_pattern)(name, f"{field_path}.{kind}"),)
    )


def _parse_node_peer(value: object, field_path: str) -> NodePeer:
    if value is None:
        raise ManifestError(f"{field_path} is null")
    return NodePeer(parse_selector(value, field_path))


def _parse_service_peer(value: object, field_path: str) -> ServicePeer:
    """Parse a service reference. As in Cilium, a reference without a namespace matches in all namespaces."""
    kind, inner = expect_exactly_one_field(value, field_path, ("k8sService", "k8sServiceSelector"))
    field_path = f"{field_path}.{kind}"
    key = "serviceName" if kind == "k8sService" else "selector"
    read = expect_object(inner, field_path, (key, "namespace"))
    if key not in read:
        raise ManifestError(f"{field_path}.{key} is missing")
    namespace = expect_text(read.get("namespace", ""), f"{field_path}.namespace") or None
    if key == "selector":
        return ServicePeer(namespace, None, parse_selector(read[key], f"{field_path}.{key}"))
    return ServicePeer(namespace, parse_object_name(read[key], f"{field_path}.{key}"))


def _parse_endpoint_peers(value: object, field_path: str) -> tuple[Peer, ...]:
    """Parse an endpoint selector of a rule. A selector without `CLUSTER_LABEL` selects only the local cluster."""
    if value is None:
        raise ManifestError(f"{field_path} is null")
    pods, namespaces = parse_endpoint_selector(value, field_path, allows_clusters=True)
    clusters = [requirement for requirement in pods.requirements if requirement.key == CLUSTER_LABEL]
    local = PodPeer(
        namespaces,
        make_selector([requirement for requirement in pods.requirements if requirement.key != CLUSTER_LABEL]),
    )
    if not clusters:
        return (local,)
    if all(
        requirement.operator is Operator.EXISTS for requirement in clusters
    ):  # this also holds without --cluster-name
        return local, MultiClusterPeer(EVERYTHING, local)
    return (MultiClusterPeer(make_selector(clusters), local),)


def parse_endpoint_selector(
    value: object, field_path: str, *, is_subject: bool = False, allows_clusters: bool = False
) -> tuple[Selector, Selector | None]:
    """Parse a Cilium endpoint selector into a pod selector and a namespace selector.

    The namespace selector is None if there is no condition on the namespace.

    With `is_subject`, conditions that exclude Cilium's internal endpoints, such as its health endpoints, are dropped,
    because these endpoints are not pods. With `allows_clusters`, the pod selector keeps conditions on `CLUSTER_LABEL`.
    """
    read = expect_object(value, field_path, ("matchLabels", "matchExpressions"))
    pods: dict[str, object] = {}
    namespaces: dict[str, object] = {}
    labels = read.get("matchLabels")
    if labels is not None and not isinstance(labels, Mapping):
        raise ManifestError(f"{field_path}.matchLabels should be an object")
    for key, label in (labels or {}).items():
        entry_path, name = _selector_and_key_for_label(
            key, field_path, pods, namespaces, allows_clusters=allows_clusters
        )
        known = entry_path.setdefault("matchLabels", {})
        assert isinstance(known, dict)
        if name in known:
            raise ManifestError(f"{field_path} has the label {quote(name)} twice")
        known[name] = label
    for index, entry in enumerate(expect_list(read.get("matchExpressions"), f"{field_path}.matchExpressions")):
        expression = expect_object(entry, f"{field_path}.matchExpressions[{index}]")
        if (expression in _ALWAYS and not allows_clusters) or (is_subject and _negates_reserved_label(expression)):
            continue
        entry_path, name = _selector_and_key_for_label(
            expression.get("key"), field_path, pods, namespaces, allows_clusters=allows_clusters
        )
        expressions = entry_path.setdefault("matchExpressions", [])
        assert isinstance(expressions, list)
        expressions.append({**expression, "key": name})
    return parse_selector(pods, field_path), parse_selector(namespaces, field_path) if namespaces else None


def parse_endpoint_selector_leniently(value: object) -> tuple[Selector, Selector]:
    """Return a Cilium selector as pod and namespace selectors, dropping its invalid conditions."""
    read = value if isinstance(value, Mapping) else {}
    labels = read.get("matchLabels")
    expressions = read.get("matchExpressions")
    conditions: list[object] = [
        *({"matchLabels": {key: label}} for key, label in (labels.items() if isinstance(labels, Mapping) else ())),
        *({"matchExpressions": [entry]} for entry in (expressions if isinstance(expressions, list) else ())),
    ]
    pods: list[Requirement] = []
    namespaces: list[Requirement] = []
    for condition in conditions:
        with suppress(ManifestError):  # the caller reports the selector
            of_pods, of_namespaces = parse_endpoint_selector(condition, "", is_subject=True)
            pods += of_pods.requirements
            namespaces += (of_namespaces or EVERYTHING).requirements
    return make_selector(pods), make_selector(namespaces)


def _negates_reserved_label(expression: Fields) -> bool:
    """Return whether a selector expression is a negative match on one of Cilium's reserved labels."""
    key = expression.get("key")
    return (
        isinstance(key, str)
        and key.startswith(_RESERVED)
        and expression.get("operator") in (Operator.NOT_IN.value, Operator.DOES_NOT_EXIST.value)
    )


def _selector_and_key_for_label(
    key: object, field_path: str, pods: dict[str, object], namespaces: dict[str, object], *, allows_clusters: bool
) -> tuple[dict[str, object], str]:
    """Return the selector (`pods` or `namespaces`) that a label key belongs in, and the key without prefixes."""
    name = expect_text(key, f"a key of {field_path}")
    if name.startswith(_RESERVED):
        raise ReservedSelectorError(f"{field_path} has the label {quote(name)}, which is reserved and matches no pod")
    for source in _SOURCES:
        name = name.removeprefix(source)
    if name == _OWN_NAMESPACE:
        return namespaces, NAMESPACE_NAME
    if name.startswith(_NAMESPACE_LABEL):
        return namespaces, name.removeprefix(_NAMESPACE_LABEL)
    is_supported = name == SERVICE_ACCOUNT_LABEL or (allows_clusters and name == CLUSTER_LABEL)
    if name.startswith("io.cilium.") and not is_supported:
        raise ManifestError(f"{field_path} has the label {quote(name)}, which only Cilium sets")
    return pods, name


_READERS: Mapping[str, Callable[[object, str], Peer]] = {
    "Nodes": _parse_node_peer,
    "Services": _parse_service_peer,
    "FQDNs": _parse_fqdn_peer,
    "CIDR": lambda value, field_path: ExternalPeer(CidrPeer(parse_cidr_block(value, field_path))),
    "CIDRSet": lambda value, field_path: ExternalPeer(parse_ip_block(value, field_path)),
}

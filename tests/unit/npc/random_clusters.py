"""Small random clusters in which much overlaps: few labels, few addresses, few ports, every kind of rule."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

from hypothesis import strategies as st

from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, POD_NAME, POD_NAMESPACE, PodLabels
from weave.npc.policy.model import (
    CLUSTER_LABEL,
    SERVICE_ACCOUNT_LABEL,
    AnyPort,
    CidrPeer,
    ClusterIdentity,
    ClusterPolicy,
    ClusterSnapshot,
    ContainerPort,
    EndpointSlice,
    ExternalPeer,
    HostPeer,
    IcmpType,
    InvalidRuleEntry,
    MultiClusterPeer,
    NamedPort,
    Namespace,
    NamespacedName,
    NetworkPolicy,
    Node,
    NodePeer,
    Operator,
    Pod,
    PodPeer,
    PolicyOrigin,
    PolicyRule,
    PolicyService,
    PortRange,
    Protocol,
    RemoteClusterEndpoint,
    RequestPattern,
    Requirement,
    Selector,
    ServicePeer,
    Tier,
    TierAction,
    TierRule,
)
from weave.npc.policy.selectors import make_selector

NAMESPACES = ("x", "y", "default")
PORTS = (80, 81)
OUTSIDE = (ip_address("192.0.2.1"), ip_address("2001:db8::1"))
NODES = {f"n{number}": ip_address(f"198.51.100.{number}") for number in (1, 2)}
MESH_ADDRESSES = {
    name: (ip_address(f"10.32.0.{number}"), ip_address("172.17.0.1"), ip_address(f"fd00::{number}"))
    for number, name in enumerate(NODES, 6)
}
"""Each node has bridge addresses, and the same address on docker0."""
WEST = ClusterIdentity(
    "west", (ip_network("10.32.0.0/12"), ip_network("fd00::/64")), (ip_network("10.32.0.0/11"), ip_network("fd00::/48"))
)
REMOTE = (ip_address("10.48.0.1"), ip_address("fd00:0:0:1::1"), ip_address("10.56.0.1"))
"""Addresses in the ranges of other clusters."""

labels = st.dictionaries(st.sampled_from(("app", "tier", SERVICE_ACCOUNT_LABEL)), st.sampled_from(("a", "b")))
namespace_labels = st.dictionaries(st.sampled_from(("app", "ns")), st.sampled_from(("a", "x")))
requirements = st.builds(
    lambda key, operator, values: Requirement(
        key, operator, frozenset(values) if operator in (Operator.IN, Operator.NOT_IN) else frozenset()
    ),
    st.sampled_from(("app", "tier", "ns", SERVICE_ACCOUNT_LABEL)),
    st.sampled_from(Operator),
    st.sets(st.sampled_from(("a", "b", "x", "y", "default")), min_size=1, max_size=2),
)
selectors = st.lists(requirements, max_size=2).map(make_selector)
protocols = st.sampled_from(Protocol)
ports = st.one_of(
    st.builds(
        lambda protocol, first, more: PortRange(protocol, first, first + more),
        protocols,
        st.sampled_from((79, 80, 81)),
        st.integers(0, 1),
    ),
    st.builds(AnyPort, protocols),
    st.builds(NamedPort, st.none() | protocols, st.sampled_from(("web", "dns"))),
    st.builds(IcmpType, st.sampled_from((8, 13, 128))),
    st.just(InvalidRuleEntry("port")),
)
blocks = st.builds(
    CidrPeer,
    st.sampled_from([ip_network(text) for text in ("0.0.0.0/0", "10.32.0.0/30", "10.32.0.4/32", "::/0", "fd00::/126")]),
    st.lists(
        st.sampled_from([ip_network(text) for text in ("10.32.0.2/31", "10.32.0.0/31", "fd00::2/127")]), max_size=2
    ).map(tuple),
)
pod_peers = st.builds(PodPeer, st.none() | selectors, selectors)
other_peers = st.one_of(
    blocks,
    st.builds(NodePeer, selectors),
    st.builds(ExternalPeer, blocks, st.booleans(), st.booleans()),
    st.builds(HostPeer, st.booleans()),
    st.just(InvalidRuleEntry("peer")),
    st.builds(ServicePeer, st.sampled_from((None, "x")), st.sampled_from((None, "s0")), selectors),
)
tier_peers = st.builds(PodPeer, selectors, selectors) | other_peers
cluster_selectors = st.lists(
    st.builds(
        Requirement,
        st.just(CLUSTER_LABEL),
        st.sampled_from((Operator.IN, Operator.NOT_IN)),
        st.frozensets(st.sampled_from(("west", "east", "north")), min_size=1),
    ),
    max_size=1,
).map(make_selector)
joined_peers = st.builds(ExternalPeer, blocks, st.booleans(), st.booleans()) | st.builds(
    MultiClusterPeer, cluster_selectors, st.builds(PodPeer, st.just(Selector()) | selectors, selectors), st.booleans()
)
joined_endpoints = st.lists(
    st.builds(
        RemoteClusterEndpoint,
        st.sampled_from(("east", "north")),
        st.sampled_from((REMOTE[:2], REMOTE[2:])),
        labels | st.just({POD_NAMESPACE: "x", POD_NAME: "p"}),
        st.sampled_from((False, False, True)),
        st.builds(PodLabels, st.none() | labels, st.none() | namespace_labels),
    ),
    max_size=3,
).map(tuple)
rules = st.builds(
    PolicyRule,
    st.none() | st.lists(pod_peers | other_peers, min_size=1, max_size=2).map(tuple),
    st.none() | st.lists(ports, min_size=1, max_size=2).map(tuple),
    st.sampled_from((None, None, (RequestPattern("GET"),))),
)
tier_rules = st.builds(
    TierRule,
    st.sampled_from(("", "first")),
    st.sampled_from(TierAction),
    st.lists(tier_peers, min_size=1, max_size=2).map(tuple),
    st.none() | st.lists(ports, min_size=1, max_size=2).map(tuple),
)
directions = st.none() | st.lists(rules, max_size=2).map(tuple)


@st.composite
def pods(draw: st.DrawFn, number: int) -> Pod:
    addresses = draw(st.sampled_from(((4,), (6,), (4, 6))))
    known = {4: ip_address(f"10.32.0.{number}"), 6: ip_address(f"fd00::{number}")}
    named = draw(st.dictionaries(st.sampled_from(("web", "dns")), st.tuples(st.sampled_from(PORTS), protocols)))
    namespace = draw(st.sampled_from(NAMESPACES))
    service = "" if namespace == "default" else draw(st.sampled_from(("", "", "a", "b")))
    return Pod(
        namespace,
        f"p{number}",
        draw(labels) | ({COMPOSE_PROJECT: namespace, COMPOSE_SERVICE: service} if service else {}),
        tuple(known[family] for family in addresses),
        tuple(ContainerPort(name, port, protocol) for name, (port, protocol) in sorted(named.items())),
        draw(st.sampled_from(sorted(NODES))),
        is_also_in_default=bool(service),
    )


@st.composite
def clusters(draw: st.DrawFn) -> ClusterSnapshot:
    found = [draw(pods(number)) for number in range(1, draw(st.integers(1, 5)) + 1)]
    policies = [
        NetworkPolicy(
            draw(st.sampled_from(NAMESPACES)), f"np{number}", draw(selectors), draw(directions), draw(directions)
        )
        for number in range(draw(st.integers(0, 3)))
    ]
    tiers = [
        ClusterPolicy(
            f"cnp{number}",
            draw(st.sampled_from(Tier)),
            draw(st.integers(0, 2)),
            draw(selectors),
            draw(selectors),
            tuple(draw(st.lists(tier_rules, max_size=2))),
            tuple(draw(st.lists(tier_rules, max_size=2))),
        )
        for number in range(draw(st.integers(0, 2)))
    ]
    services = [
        PolicyService(draw(st.sampled_from(NAMESPACES)), f"s{number}", draw(labels), (), (), draw(labels))
        for number in range(draw(st.integers(0, 2)))
    ]
    return ClusterSnapshot(
        {NamespacedName(pod.namespace, pod.name): pod for pod in found},
        {name: Namespace(name, {"ns": name}) for name in draw(st.sets(st.sampled_from(NAMESPACES)))},
        {name: Node(name, {"ns": name}, (address,), MESH_ADDRESSES[name]) for name, address in NODES.items()},
        {NamespacedName(policy.namespace, policy.name): policy for policy in policies},
        {policy.name: policy for policy in tiers},
        {NamespacedName(one.namespace, one.name): one for one in services},
        endpoint_slices={
            NamespacedName(one.namespace, one.name): EndpointSlice(one.namespace, one.name, one.name, OUTSIDE)
            for one in services
        },
    )


@st.composite
def mixed_origin_clusters(draw: st.DrawFn) -> ClusterSnapshot:
    """Draw a cluster with policies of all origins, which have the same names and often select the same pods."""
    subjects = st.just(Selector()) | selectors
    rule_lists = st.lists(tier_rules, max_size=2).map(tuple)
    policies = [
        NetworkPolicy(
            draw(st.sampled_from(NAMESPACES)), "np", draw(subjects), draw(directions), draw(directions), origin=origin
        )
        for origin in PolicyOrigin
    ]
    tiers = [
        ClusterPolicy(tier.value, tier, 0, Selector(), draw(subjects), draw(rule_lists), draw(rule_lists), (), origin)
        for origin in (PolicyOrigin.HOST, PolicyOrigin.NETWORK)
        for tier in Tier
    ]
    return replace(
        draw(clusters()),
        policies={policy.key: policy for policy in policies},
        cluster_policies={policy.key: policy for policy in tiers},
    )


@st.composite
def joined_clusters(draw: st.DrawFn) -> ClusterSnapshot:
    """Draw a cluster that may be named, with one more policy whose peers depend on joined clusters."""
    peers = st.lists(joined_peers, min_size=1, max_size=2).map(tuple)
    denials = st.tuples(st.builds(TierRule, st.just(""), st.just(TierAction.DENY), peers, st.none()))
    policy = ClusterPolicy("joined", Tier.ADMIN, -1, Selector(), Selector(), draw(denials), draw(denials))
    cluster = draw(clusters())
    return replace(
        cluster,
        cluster_policies={**cluster.cluster_policies, policy.name: policy},
        cluster_identity=draw(st.sampled_from((WEST, WEST, ClusterIdentity()))),
        joined_cluster_endpoints=draw(joined_endpoints),
    )

"""Make policy rules fail closed while host IPs, services or containers are still unknown. No I/O.

Only the peers that depend on the unknown objects are changed; the rest of each rule stays the same.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial, reduce

from weave.model.addresses import IPNetwork
from weave.npc.policy.model import (
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    ExternalPeer,
    HostPeer,
    InvalidRuleEntry,
    MultiClusterPeer,
    NetworkPolicy,
    NodePeer,
    Peer,
    PodPeer,
    PolicyRule,
    ServicePeer,
    TierAction,
    TierRule,
)
from weave.npc.policy.parsing.cilium_peers import ALL_EXTERNAL, ALL_PEERS

Substitute = Callable[[Peer, bool], Sequence[Peer]]
"""Returns the peers that replace a peer. The second argument is true in an allow rule."""


def _fail_closed_on_unknown_hosts(peer: Peer, allows: bool) -> Sequence[Peer]:
    """Return the fail-closed replacement for a rule's peer while the IPs of hosts are unknown.

    Any IP outside the pod network may then belong to a host. So an allow rule loses each CIDR or domain peer that
    excludes host IPs, as Cilium's `toCIDR` does. In a deny rule, a host or node peer is widened to all IPs outside the
    pod network.
    """
    if allows:
        return () if isinstance(peer, ExternalPeer) and not peer.matches_router_reported_ips else (peer,)
    return (peer, *ALL_EXTERNAL) if isinstance(peer, NodePeer | HostPeer) else (peer,)


def _fail_closed_on_unknown_services(peer: Peer, allows: bool) -> Sequence[Peer]:
    """While services are unknown, expand a deny rule's service peer to all peers, so that the rule fails closed."""
    return ALL_PEERS if isinstance(peer, ServicePeer) and not allows else (peer,)


def _fail_closed_on_unknown_ips(subnets: Sequence[IPNetwork], peer: Peer, allows: bool) -> Sequence[Peer]:
    """Let a deny rule's selector also match each IP of the container subnets that no known container or host has.

    After a restart, the kernel still forwards the packets of remote containers that the router has not learned again.
    """
    if allows or not isinstance(peer, PodPeer | MultiClusterPeer):
        return (peer,)
    return (peer, *(ExternalPeer(CidrPeer(subnet), stands_for_unknown_pods=True) for subnet in subnets))


@dataclass(slots=True)
class FailClosedRewriter:
    """Rewrites policies to fail closed. The result is cached, because the compiler compares policies by identity."""

    _cache_key: tuple[object, ...] = ()
    _cached_snapshot: ClusterSnapshot = field(default_factory=ClusterSnapshot)

    def apply(
        self, cluster: ClusterSnapshot, *, knows_hosts: bool, can_list_services: bool, subnets: Sequence[IPNetwork] = ()
    ) -> ClusterSnapshot:
        """Return the cluster with fail-closed versions of the rules that depend on unknown objects.

        `subnets` may have containers that the cluster lacks.
        """
        substitutes: list[Substitute] = []
        if not knows_hosts:
            substitutes.append(_fail_closed_on_unknown_hosts)
        if not can_list_services:
            substitutes.append(_fail_closed_on_unknown_services)
        if subnets:
            substitutes.append(partial(_fail_closed_on_unknown_ips, subnets))
        if not substitutes:
            return cluster
        inputs = (knows_hosts, can_list_services, subnets, cluster.policies, cluster.cluster_policies)
        if inputs != self._cache_key:
            self._cache_key = inputs
            self._cached_snapshot = reduce(rewrite_peers, substitutes, cluster)
        return replace(
            cluster, policies=self._cached_snapshot.policies, cluster_policies=self._cached_snapshot.cluster_policies
        )


def rewrite_peers(cluster: ClusterSnapshot, substitute: Substitute) -> ClusterSnapshot:
    """Return only the policies of a cluster, with each peer replaced. An unchanged policy keeps its identity."""
    return ClusterSnapshot(
        policies={key: _rewrite_policy(policy, substitute) for key, policy in cluster.policies.items()},
        cluster_policies={
            name: _rewrite_policy(policy, substitute) for name, policy in cluster.cluster_policies.items()
        },
    )


def _rewrite_policy[Policy: (NetworkPolicy, ClusterPolicy)](policy: Policy, substitute: Substitute) -> Policy:
    changed = replace(
        policy,
        ingress=policy.ingress and tuple(_rewrite_rule(rule, substitute) for rule in policy.ingress),
        egress=policy.egress and tuple(_rewrite_rule(rule, substitute) for rule in policy.egress),
    )
    return policy if changed == policy else changed


def _rewrite_rule[Rule: (PolicyRule, TierRule)](rule: Rule, substitute: Substitute) -> Rule:
    if not rule.peers:
        return rule
    allows = isinstance(rule, PolicyRule) or rule.action is not TierAction.DENY
    peers = tuple(other for peer in rule.peers for other in substitute(peer, allows))
    return replace(rule, peers=peers or (InvalidRuleEntry("the addresses of the hosts are not known yet"),))

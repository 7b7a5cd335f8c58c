"""The DNS servers of a host without Kubernetes, and their meaning in policies. No I/O.

Docker's resolver and Podman's containers send external names to the host's resolvers, whose IPs differ from host to
host. Weave DNS forwards to the same resolvers. So a DNS rule, which has only port 53, also allows the host's resolvers
if it allows weave DNS. The container gains no answer by that, and one policy works on all hosts.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from weave.model.addresses import IPAddress, ip_network
from weave.model.protocols import DNS_PORT
from weave.npc.policy.model import (
    CidrPeer,
    ClusterPolicy,
    DomainPeer,
    ExternalPeer,
    HostDns,
    HostPeer,
    NetworkPolicy,
    Peer,
    PolicyOrigin,
    PolicyRule,
    PortRange,
    TierAction,
    TierRule,
)


def allow_host_resolvers[Policy: (NetworkPolicy, ClusterPolicy)](policy: Policy, dns: HostDns) -> Policy:
    """Add the host's resolvers to each DNS rule that allows weave DNS. An unchanged policy keeps its identity."""
    if not dns.resolvers or not policy.egress:
        return policy
    egress = tuple(_add_resolvers(rule, dns) for rule in policy.egress)
    return policy if egress == policy.egress else replace(policy, egress=egress)


def list_trusted_dns_servers(policies: Sequence[NetworkPolicy | ClusterPolicy]) -> set[IPAddress]:
    """Return the servers that policies name, and whose responses may open the domain name rules of this host.

    All rules share the learned IPs. So an origin's servers count only if no earlier origin has domain name rules, and
    a label's servers only if every label with domain names lists them.
    """
    servers: set[IPAddress] = set()
    for origin in (PolicyOrigin.HOST, PolicyOrigin.LOCAL, PolicyOrigin.NETWORK):
        own = [policy for policy in policies if policy.origin is origin]
        servers.update(_list_named_dns_servers(own))
        if any(map(has_domain_rule, own)):
            return servers
    named_by_labels = [set(_list_named_dns_servers([policy])) for policy in policies if has_domain_rule(policy)]
    return servers | set.intersection(*named_by_labels) if named_by_labels else servers


def has_domain_rule(policy: NetworkPolicy | ClusterPolicy) -> bool:
    """Return whether a policy has an egress rule with domain names."""
    return any(
        isinstance(peer.cidr_or_domain if isinstance(peer, ExternalPeer) else peer, DomainPeer)
        for rule in policy.egress or ()
        for peer in rule.peers or ()
    )


def _list_named_dns_servers(policies: Iterable[NetworkPolicy | ClusterPolicy]) -> Iterator[IPAddress]:
    """Yield the servers that DNS rules allow by their exact IP, such as the `dns:` server of a Compose service."""
    for policy in policies:
        for rule in filter(_is_dns_allow_rule, policy.egress or ()):
            for peer in rule.peers or ():
                if isinstance(peer, ExternalPeer) and peer.matches_router_reported_ips:
                    continue  # the parser derives this DNS rule from any Cilium rule whose ports include 53
                block = peer.cidr_or_domain if isinstance(peer, ExternalPeer) else peer
                if isinstance(block, CidrPeer) and block.cidr.num_addresses == 1:
                    yield block.cidr.network_address


def has_dns_rule(policy: NetworkPolicy | ClusterPolicy) -> bool:
    """Return whether a policy has an egress rule that allows only port 53."""
    return any(map(_is_dns_allow_rule, policy.egress or ()))


def _add_resolvers[Rule: (PolicyRule, TierRule)](rule: Rule, dns: HostDns) -> Rule:
    if not rule.peers or not _is_dns_allow_rule(rule) or not any(_matches_weave_dns(peer, dns) for peer in rule.peers):
        return rule
    return replace(rule, peers=rule.peers + _to_cidr_peers(dns.resolvers))


def _to_cidr_peers(resolvers: Iterable[IPAddress]) -> tuple[Peer, ...]:
    return tuple(CidrPeer(ip_network(str(address))) for address in resolvers if not address.is_loopback)


def _is_dns_allow_rule(rule: PolicyRule | TierRule) -> bool:
    is_allow = isinstance(rule, PolicyRule) or rule.action is TierAction.ACCEPT
    return (
        is_allow
        and not rule.is_implied
        and rule.ports is not None
        and all(isinstance(port, PortRange) and port.first == port.last == DNS_PORT for port in rule.ports)
    )


def _matches_weave_dns(peer: Peer, dns: HostDns) -> bool:
    if isinstance(peer, HostPeer):
        return peer.is_local
    block = peer.cidr_or_domain if isinstance(peer, ExternalPeer) and peer.matches_router_reported_ips else peer
    return (
        isinstance(block, CidrPeer)
        and block.cidr.prefixlen > 0  # such a block has the resolvers already, unless it excludes them on purpose
        and any(block.contains(address) for address in dns.weave_dns_addresses)
    )

"""Extend domain name rules to the backends of the services to which their names resolve. No I/O.

Policy sees a connection after DNAT. So a rule for `NAME:443` also allows the backends behind port 443 of the name's IP,
on their target port only. The rule's HTTP rules apply to these backends too.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from weave.api.diagnosis.destinations import ServiceFrontend
from weave.api.traffic.services import ServicePort
from weave.model.addresses import IPAddress, ip_network
from weave.npc.policy.host_dns import allow_host_resolvers
from weave.npc.policy.model import (
    AnyPort,
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    DomainPeer,
    ExternalPeer,
    InvalidRuleEntry,
    NetworkPolicy,
    Peer,
    PolicyRule,
    PortRange,
    Protocol,
    TierRule,
)

FrontendsByDomain = Mapping[str, Sequence[ServiceFrontend]]


def find_domain_frontends(
    addresses_by_domain: Mapping[str, Collection[IPAddress]], frontends: Sequence[ServiceFrontend]
) -> FrontendsByDomain:
    """Return the frontends at the IPs of each domain name or wildcard that has any."""
    return {
        domain: matches
        for domain, addresses in addresses_by_domain.items()
        if (matches := [frontend for frontend in frontends if frontend.address in addresses])
    }


def list_dnat_targets(
    cluster: ClusterSnapshot, address: IPAddress | None, protocol: Protocol | None, number: int
) -> list[tuple[IPAddress, int]]:
    """Return the backends with their target port, if an address of a domain name rule is that of a service."""
    targets = (
        (backend, number + port.target_port - port.port)
        for frontends in cluster.frontends_by_domain.values()
        for frontend in frontends
        if frontend.address == address
        for port in frontend.ports
        if Protocol(port.protocol.upper()) is protocol and port.port <= number <= port.last_port
        for backend in frontend.backends
    )
    return list(dict.fromkeys(targets))


def add_implied_peers[Policy: (NetworkPolicy, ClusterPolicy)](policy: Policy, cluster: ClusterSnapshot) -> Policy:
    """Return a policy with this host's resolvers and with the backends of its domain names, as it is enforced."""
    policy = allow_host_resolvers(policy, cluster.host_dns)
    if not cluster.frontends_by_domain or not policy.egress:
        return policy
    egress = tuple(extended for rule in policy.egress for extended in _extend(rule, cluster.frontends_by_domain))
    return policy if len(egress) == len(policy.egress) else replace(policy, egress=egress)


def enumerate_rules[Rule: (PolicyRule, TierRule)](rules: Sequence[Rule]) -> Iterator[tuple[int, Rule]]:
    """Yield each rule with its index in the manifest. An implied rule has the index of the rule that it extends."""
    index = -1
    for rule in rules:
        index += not rule.is_implied
        yield index, rule


def _extend[Rule: (PolicyRule, TierRule)](rule: Rule, frontends: FrontendsByDomain) -> Iterator[Rule]:
    yield rule
    if not _can_extend(rule):
        return
    for frontend in dict.fromkeys(match for peer in rule.peers or () for match in _list_frontends(peer, frontends)):
        if ports := tuple(target for port in frontend.ports for target in _list_target_ports(rule, port)):
            backends = tuple(CidrPeer(ip_network(str(backend))) for backend in frontend.backends)
            yield replace(rule, peers=backends, ports=ports, is_implied=True)


def _can_extend(rule: PolicyRule | TierRule) -> bool:
    if isinstance(rule, PolicyRule):
        return True
    return not any(isinstance(part, InvalidRuleEntry) for part in (*rule.peers, *(rule.ports or ())))


def _list_frontends(peer: Peer, frontends: FrontendsByDomain) -> list[ServiceFrontend]:
    if isinstance(peer, ExternalPeer):
        return [frontend for frontend in _list_frontends(peer.cidr_or_domain, frontends) if frontend.is_external]
    names = peer.names if isinstance(peer, DomainPeer) else ()
    return [frontend for name in names for frontend in frontends.get(name, ())]


def _list_target_ports(rule: PolicyRule | TierRule, port: ServicePort) -> Iterator[PortRange]:
    """Yield the backends' ports for the part of a service's port range that a rule allows."""
    protocol, offset = Protocol(port.protocol.upper()), port.target_port - port.port
    for allowed in rule.ports or (AnyPort(protocol),):
        if isinstance(allowed, AnyPort | PortRange) and allowed.protocol is protocol:
            first, last = port.port, port.last_port
            if isinstance(allowed, PortRange):
                first, last = max(first, allowed.first), min(last, allowed.last)
            if first <= last:
                yield PortRange(protocol, first + offset, last + offset)

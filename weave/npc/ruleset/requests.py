"""Find the local pods' ports that have HTTP rules, and the requests that each peer may send. No I/O.

Ingress rules apply to the clients of a pod, and egress rules to its servers. Peers that all policies treat alike form
one group. A group is allowed either all traffic or only certain requests. If a group has no access, the kernel drops
its traffic, and the proxy is not involved.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise

from weave.model.addresses import EVERYWHERE, IPAddress, IPNetwork, int_to_address, ip_network
from weave.npc.policy.evaluation.groups import (
    EndpointGroup,
    EndpointGroupKind,
    collect_references,
    group_endpoints,
    group_learned_domain_ips,
    group_node_addresses,
)
from weave.npc.policy.evaluation.matching import (
    ConnectionEndpoint,
    PolicyIndex,
    has_http_rules,
    ports_with_http_rules,
    rules_of,
)
from weave.npc.policy.evaluation.matrix import ReachabilityMatrix, bit_indexes
from weave.npc.policy.model import (
    ClusterSnapshot,
    ContentPattern,
    Direction,
    DomainPeer,
    ExternalPeer,
    NamespacedName,
    NetworkPolicy,
    NodePeer,
    Pod,
    PolicyRule,
    ServerNamePattern,
)
from weave.npc.policy.requests import flatten_pattern
from weave.npc.ruleset.blocks import format_address, format_nft_range
from weave.npc.ruleset.compiler import LocalPods
from weave.npc.ruleset.model import FAMILIES

Opened = tuple[tuple[str, ContentPattern], ...]
"""The allowed requests, each with the policy that allows it."""


@dataclass(frozen=True, slots=True)
class PortHttpRules:
    """The HTTP rules for ingress to one pod port, or for a pod's egress to one server port."""

    policy_names: str
    """The names of the policies with HTTP rules, for display."""
    allowed_requests_by_peer_group: Mapping[int, Opened | None]
    """The allowed requests for each peer group that has any access; None allows everything."""
    unfiltered_client_ranges: tuple[str, ...] = ()
    """For ingress, the client ranges that may send any request."""
    proxied_server_ranges: tuple[str, ...] = ()
    """For egress, the server ranges to which only certain requests are allowed."""
    has_sni_rules: bool = False


@dataclass(frozen=True, slots=True)
class HttpRuleset:
    """The HTTP rules that this host's proxy enforces, and the groups of clients and servers that they apply to."""

    ingress_rules: Mapping[tuple[IPAddress, int], PortHttpRules] = field(default_factory=dict)
    """The ingress rules, by pod address and TCP port."""
    client_group_by_cidr: Mapping[IPNetwork, int] = field(default_factory=dict)
    """The group of each client, by longest prefix match."""
    egress_rules: Mapping[tuple[IPAddress, int], PortHttpRules] = field(default_factory=dict)
    """The egress rules, by pod address and the servers' TCP port."""
    server_group_by_cidr: Mapping[IPNetwork, int] = field(default_factory=dict)
    """The group of each server of an egress rule, by longest prefix match."""
    egress_domains: frozenset[str] = frozenset()
    """The domain names in the egress HTTP rules."""

    def __bool__(self) -> bool:
        return bool(self.ingress_rules or self.egress_rules or self.egress_domains)

    @property
    def tls_ports(self) -> tuple[int, ...]:
        """Return the server ports on which a rule allows TLS by server name."""
        return tuple(
            sorted(
                {
                    port
                    for ports in (self.ingress_rules, self.egress_rules)
                    for (_, port), requests in ports.items()
                    if requests.has_sni_rules
                }
            )
        )


def strip_http_rules(cluster: ClusterSnapshot) -> ClusterSnapshot:
    """Return the cluster without the policy rules that filter HTTP, so a host without the proxy denies that traffic."""
    changed = {
        key: replace(policy, ingress=_without_http_rules(policy.ingress), egress=_without_http_rules(policy.egress))
        for key, policy in cluster.policies.items()
        if has_http_rules(policy)
    }
    return replace(cluster, policies={**cluster.policies, **changed}) if changed else cluster


def _without_http_rules(rules: tuple[PolicyRule, ...] | None) -> tuple[PolicyRule, ...] | None:
    return None if rules is None else tuple(rule for rule in rules if rule.allowed_requests is None)


def compile_http_rules(cluster: ClusterSnapshot, local: LocalPods) -> HttpRuleset:
    """Return the HTTP rules that the proxy must enforce for the local pods."""
    if not any(map(has_http_rules, cluster.policies.values())):
        return HttpRuleset()
    everything = PolicyIndex(cluster)
    servers, clients, _ = _compile_http_rules(everything, local, Direction.INGRESS)
    senders, outside, domains = _compile_http_rules(everything, local, Direction.EGRESS)
    return HttpRuleset(servers, clients, senders, outside, domains)


_Ports = Mapping[tuple[IPAddress, int], PortHttpRules]
_Peers = Mapping[IPNetwork, int]


def _compile_http_rules(
    everything: PolicyIndex, local: LocalPods, direction: Direction
) -> tuple[_Ports, _Peers, frozenset[str]]:
    """Compute the local pods' HTTP rules for one direction.

    Return the rules by pod IP and port, the peer group id of each CIDR block, and the domain names in the rules.
    """
    cluster = everything.snapshot
    pod_ports: list[tuple[IPAddress, int, Pod]] = []
    relevant: dict[NamespacedName, NetworkPolicy] = {}
    for key in sorted(local.addresses_by_pod, key=str):
        pod = cluster.pods.get(key)
        governing = [] if pod is None or pod.host_network else everything.selecting_policies(pod, direction)
        if pod is None or not any(has_http_rules(policy, direction) for policy in governing):
            continue
        relevant |= {policy.key: policy for policy in governing}
        pod_ports += [
            (address, port, pod)
            for address in local.addresses_by_pod[key]
            for port in sorted(ports_with_http_rules(governing, pod, direction))
        ]
    has_node_peers = direction is Direction.EGRESS or any(
        isinstance(peer, NodePeer)
        for policy in relevant.values()
        for rule in policy.ingress or ()
        for peer in rule.peers or ()
    )
    filtering = PolicyIndex(replace(cluster, nodes=cluster.nodes if has_node_peers else {}, policies=relevant))
    ports: dict[tuple[IPAddress, int], PortHttpRules] = {}
    peers: dict[IPNetwork, int] = {}
    host_addresses = local.non_pod_addresses.union(
        *(interface.bridge_addresses for _, interface in local.foreign_interfaces)
    )
    for family in FAMILIES:
        own = [pod_port for pod_port in pod_ports if pod_port[0].version == family]
        if own:
            hosts = [address for address in host_addresses if address.version == family]
            snat_sources = [address for address in local.remote_bridge_addresses if address.version == family]
            planned = _HttpRuleCompiler(filtering, family, direction, hosts, snat_sources).compile(own)
            ports |= planned[0]
            peers |= planned[1]
    domains = {
        name
        for policy in relevant.values()
        for rule in rules_of(policy, direction) or ()
        if rule.allowed_requests
        for peer in rule.peers or ()
        if isinstance(peer, ExternalPeer) and isinstance(peer.cidr_or_domain, DomainPeer)
        for name in peer.cidr_or_domain.names
    }
    return ports, peers, frozenset(domains)


class _HttpRuleCompiler:
    """Computes the HTTP rules of one direction and one IP family."""

    def __init__(
        self,
        filtering: PolicyIndex,
        family: int,
        direction: Direction,
        hosts: Sequence[IPAddress],
        snat_sources: Sequence[IPAddress],
    ) -> None:
        mentions = collect_references([filtering.snapshot])
        self._endpoint_groups = [
            group
            for group in group_endpoints(filtering.snapshot, mentions, family)
            if group.kind in (EndpointGroupKind.PODS, EndpointGroupKind.ADDRESSES)
            and not (group.representative.pod and group.representative.pod.host_network)
        ]
        self._family = family
        self._direction = direction
        if direction is Direction.EGRESS:
            self._endpoint_groups += group_learned_domain_ips(filtering.snapshot, mentions, family)
        self._endpoint_groups += group_node_addresses(filtering.snapshot, mentions, family)
        self._external, pods = (
            {
                network: index
                for index, group in enumerate(self._endpoint_groups)
                if group.kind is kind
                for network in _endpoint_group_cidrs(group, filtering.snapshot, family)
            }
            for kind in (EndpointGroupKind.ADDRESSES, EndpointGroupKind.PODS)
        )
        self._peer_group_by_cidr = self._external | pods
        self._unknown_client_group = len(self._endpoint_groups)
        self._snat_source_groups: dict[int, int] = {}
        """The group of each other host's bridge IP, by the group that this IP would have without SNAT."""
        if direction is Direction.INGRESS:
            self._add_unknown_clients(hosts, snat_sources, pods)
        self._matrix = ReachabilityMatrix(filtering, self._endpoint_groups, ())

    def _add_unknown_clients(self, hosts: Sequence[IPAddress], snat_sources: Sequence[IPAddress], pods: _Peers) -> None:
        """Add the groups of the source addresses that may stand for any client.

        The steering rules restore the address of a client that this host has masqueraded, unless SNAT chose an
        unexpected address. docker-proxy connects from an address of this host too.
        """
        unknown = ConnectionEndpoint(EVERYWHERE[self._family].network_address, is_unknown_client=True)
        self._endpoint_groups.append(EndpointGroup(EndpointGroupKind.ADDRESSES, ("unknown clients",), unknown))
        blocks = sorted(self._external, key=lambda block: -block.prefixlen)
        for address in snat_sources:
            own = next(self._external[block] for block in blocks if address in block)
            group = self._snat_source_groups.setdefault(own, len(self._endpoint_groups) + own)
            if (network := ip_network(format_address(address))) not in pods:  # a pod may have a removed host's IP
                self._peer_group_by_cidr[network] = group
        for address in hosts:
            self._peer_group_by_cidr[ip_network(format_address(address))] = self._unknown_client_group

    def compile(self, pod_ports: Sequence[tuple[IPAddress, int, Pod]]) -> tuple[_Ports, _Peers]:
        """Return the HTTP rules for each (address, port, pod) in `pod_ports`, and the peer group of each CIDR block."""
        places = {member: index for index, group in enumerate(self._endpoint_groups) for member in group.member_names}
        alike: dict[tuple[int, int], PortHttpRules | None] = {}
        ports = {}
        for address, port, pod in pod_ports:
            key = (places[str(NamespacedName(pod.namespace, pod.name))], port)
            if key not in alike:
                alike[key] = self._compile_port(*key)
            requests = alike[key]
            if requests is not None:
                ports[address, port] = requests
        return _merge_peer_groups(ports, self._peer_group_by_cidr, self._family)

    def _compile_port(self, index: int, port: int) -> PortHttpRules | None:
        """Return the HTTP requests allowed on `port` between the pod group `index` and each peer group.

        Return None if the HTTP proxy has no traffic to filter on this port.
        """
        candidates, requests = self._matrix.http_rules_on_port(index, port, self._direction)
        opened: dict[int, list[tuple[str, ContentPattern]]] = {}
        for policy, pattern, matched in requests:
            for group in bit_indexes(matched):
                opened.setdefault(group, []).append((policy, pattern))
        if not (candidates if self._direction is Direction.INGRESS else opened):
            return None
        free = {group for group in range(len(self._endpoint_groups)) if not candidates >> group & 1}
        pod = self._endpoint_groups[index].representative.pod
        assert pod is not None
        governing = (
            policy
            for policy in self._matrix.policies.selecting_policies(pod, self._direction)
            if has_http_rules(policy, self._direction)
        )
        names = ", ".join(dict.fromkeys(policy.display_name for policy in governing))
        allowed = {**dict.fromkeys(free), **{group: tuple(patterns) for group, patterns in opened.items()}}
        # The proxy cannot distinguish another host from the clients that it SNATs. If the kernel admits those clients
        # to this port, the host gets only their requests.
        for own, group in self._snat_source_groups.items():
            model = self._unknown_client_group if self._unknown_client_group in allowed else own
            if model in allowed:
                allowed[group] = allowed[model]
            if model in free:
                free.add(group)
        allows_tls = any(
            isinstance(part, ServerNamePattern) for _, pattern, _ in requests for part in flatten_pattern(pattern)
        )
        if self._direction is Direction.INGRESS:
            return PortHttpRules(
                names,
                allowed,
                unfiltered_client_ranges=_endpoint_group_ip_ranges(self._peer_group_by_cidr, free),
                has_sni_rules=allows_tls,
            )
        # Without pods, the ranges do not change whenever a pod starts.
        pods = {
            group for group in bit_indexes(candidates) if self._endpoint_groups[group].kind is EndpointGroupKind.PODS
        }
        proxied = (
            _endpoint_group_ip_ranges(self._external, set(opened))
            if pods.isdisjoint(opened)
            else _endpoint_group_ip_ranges(self._peer_group_by_cidr, pods | set(opened))
        )
        return (
            PortHttpRules(names, allowed, proxied_server_ranges=proxied, has_sni_rules=allows_tls) if proxied else None
        )


def _merge_peer_groups(ports: _Ports, peers: _Peers, family: int) -> tuple[_Ports, _Peers]:
    """Merge the groups of peer addresses that may send the same requests on every port."""
    distinct = list({id(requests): requests for requests in ports.values()}.values())
    numbers: dict[object, int] = {}
    merged = {
        group: numbers.setdefault(
            tuple(requests.allowed_requests_by_peer_group.get(group, ()) for requests in distinct),
            len(numbers) * max(FAMILIES) + family,
        )
        for group in dict.fromkeys(peers.values())
    }
    changed = {
        id(requests): replace(
            requests,
            allowed_requests_by_peer_group={
                merged[group]: opened
                for group, opened in requests.allowed_requests_by_peer_group.items()
                if group in merged
            },
        )
        for requests in distinct
    }
    fewer = {network: merged[group] for network, group in peers.items()}
    rest = EVERYWHERE[family]
    if all(network == rest or network.prefixlen == network.max_prefixlen for network in fewer):
        # most pods are in the default group, and need no entry
        fewer = {network: group for network, group in fewer.items() if network == rest or group != fewer.get(rest)}
    return {name: changed[id(requests)] for name, requests in ports.items()}, fewer


def _endpoint_group_cidrs(group: EndpointGroup, cluster: ClusterSnapshot, family: int) -> list[IPNetwork]:
    if group.kind is EndpointGroupKind.ADDRESSES:
        return [ip_network(member) if "/" in member else EVERYWHERE[family] for member in group.member_names]
    pods = (cluster.pods[NamespacedName(*member.split("/", 1))] for member in group.member_names)
    return [
        ip_network(format_address(address)) for pod in pods for address in pod.addresses if address.version == family
    ]


def _endpoint_group_ip_ranges(clients: Mapping[IPNetwork, int], groups: set[int]) -> tuple[str, ...]:
    """Return the addresses of endpoint groups as sorted ranges."""
    if not groups:
        return ()
    family, bits = next(((network.version, network.max_prefixlen) for network in clients), (4, 32))
    single = {int(network.network_address): group for network, group in clients.items() if network.prefixlen == bits}
    blocks = sorted(
        (
            (network.prefixlen, int(network.network_address), int(network.broadcast_address), group)
            for network, group in clients.items()
            if network.prefixlen < bits
        ),
        reverse=True,
    )
    cuts = {
        0,
        1 << bits,
        *single,
        *(address + 1 for address in single),
        *(first for _, first, _, _ in blocks),
        *(last + 1 for _, _, last, _ in blocks),
    }
    ranges: list[tuple[int, int]] = []
    for first, end in pairwise(sorted(cuts)):
        group = single.get(first)
        if group is None:
            group = next((own for _, low, high, own in blocks if low <= first <= high), None)
        if group not in groups:
            continue
        if ranges and ranges[-1][1] == first:
            ranges[-1] = (ranges[-1][0], end)
        else:
            ranges.append((first, end))
    return tuple(
        format_nft_range(*(format_address(int_to_address(family, number)) for number in (first, end - 1)))
        for first, end in ranges
    )

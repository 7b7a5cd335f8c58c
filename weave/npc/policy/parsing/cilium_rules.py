"""Parse the allow rules and deny rules of a CiliumNetworkPolicy (cilium.io/v2). No I/O.

An unsupported part of a rule fails closed, as narrowly as possible. In an allow rule, the part matches nothing. In a
deny rule, unsupported peers stand for all peers, and unsupported ports stand for all ports.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from weave.model.protocols import DNS_PORT
from weave.npc.policy.model import (
    AnyPort,
    CidrPeer,
    ExternalPeer,
    InvalidRuleEntry,
    MultiClusterPeer,
    Operator,
    Peer,
    PodPeer,
    PolicyRule,
    Port,
    PortRange,
    Protocol,
    Requirement,
    Selector,
    TierAction,
    TierRule,
)
from weave.npc.policy.parsing.cilium_icmp import parse_icmp_rule
from weave.npc.policy.parsing.cilium_peers import ALL_PEERS, PEER_FIELDS, parse_endpoint_selector, parse_peers
from weave.npc.policy.parsing.cilium_ports import lint_request_patterns, parse_l4_ports, parse_ports
from weave.npc.policy.parsing.fields import Fields, ManifestError, expect_list, expect_object, quote
from weave.npc.policy.selectors import EVERYTHING

_OPPOSITES = {
    Operator.IN: Operator.NOT_IN,
    Operator.NOT_IN: Operator.IN,
    Operator.EXISTS: Operator.DOES_NOT_EXIST,
    Operator.DOES_NOT_EXIST: Operator.EXISTS,
}
DIRECTIONS = {"ingress": "from", "egress": "to"}
_PORT_FIELDS = ("toPorts", "icmps")


def parse_rules(section: Fields, field: str, field_path: str, problems: list[str]) -> tuple[PolicyRule, ...] | None:
    """Return the allow rules of the field `ingress` or `egress`; None if it has no rules."""
    try:
        listed = expect_list(section.get(field), field_path)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy opens nothing there.")
        return ()
    if not listed:
        return None
    return tuple(
        replace(rule, field_path=rule_path)
        for rule_path, entry in _entries_with_field_paths(listed, field_path)
        for rule in _parse_allow_rule(entry, rule_path, field, problems)
    )


def parse_deny_rules(section: Fields, direction: str, field_path: str, problems: list[str]) -> tuple[TierRule, ...]:
    """Return the deny rules of the field `ingressDeny` or `egressDeny`."""
    try:
        listed = expect_list(section.get(f"{direction}Deny"), field_path)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy denies everything there.")
        return (_make_deny_rule((InvalidRuleEntry(str(exc)),), None),)
    denials: list[TierRule] = []
    for rule_path, entry in _entries_with_field_paths(listed, field_path):
        try:
            rules = _parse_deny_rule(entry, rule_path, direction, problems)
        except ManifestError as exc:
            problems.append(f"{exc}; this rule denies everything.")
            rules = [_make_deny_rule((InvalidRuleEntry(str(exc)),), None)]
        denials += (replace(rule, field_path=rule_path) for rule in rules)
    return tuple(denials)


def _entries_with_field_paths(listed: Sequence[object], field_path: str) -> Iterator[tuple[str, object]]:
    return ((f"{field_path}[{index}]", entry) for index, entry in enumerate(listed))


def _parse_deny_rule(value: object, field_path: str, direction: str, problems: list[str]) -> list[TierRule]:
    read = expect_object(value, field_path)
    if not read:
        raise ManifestError(
            f"{field_path} has no peers; to deny all peers, write {DIRECTIONS[direction]}Entities: [all]"
        )
    unknown = sorted(read.keys() - {*PEER_FIELDS[direction], *_PORT_FIELDS} | read.keys() & {"toFQDNs"})
    is_peer_unknown = any(key.startswith(DIRECTIONS[direction]) for key in unknown)
    if unknown:
        problems.append(
            f"{field_path} has the field {quote(unknown[0])}, which this version does not support; this rule "
            f"denies {'its ports for all peers' if is_peer_unknown else 'what its other fields match'}."
        )
    try:
        peers = ALL_PEERS if is_peer_unknown else _parse_denied_peers(read, field_path, direction, problems)
    except ManifestError as exc:
        problems.append(f"{exc}; this rule denies its ports for all peers.")
        peers = ALL_PEERS
    try:
        ports = _parse_denied_ports(read, field_path, problems)
    except ManifestError as exc:
        problems.append(f"{exc}; this rule denies all ports for its peers.")
        ports = None
    return [] if () in (peers, ports) else [_make_deny_rule(peers, ports)]


def _parse_denied_peers(section: Fields, field_path: str, direction: str, problems: list[str]) -> tuple[Peer, ...]:
    peers = parse_peers(section, field_path, direction, problems)
    if peers is None:
        return ALL_PEERS
    for peer in peers:
        if isinstance(peer, InvalidRuleEntry):
            raise ManifestError(peer.reason)
    if "host" in expect_list(section.get("fromEntities"), field_path):
        problems.append(
            f"{field_path}.fromEntities has 'host', but a node always reaches its own pods; this entry matches nothing."
        )
    return tuple(map(_to_deny_rule_peer, peers))


def _to_deny_rule_peer(peer: Peer) -> Peer:
    """Adapt a peer for use in a deny rule.

    `world` and CIDR peers then also match the IPs of other clusters, so that joining a cluster does not allow traffic
    that was denied before.
    """
    if isinstance(peer, MultiClusterPeer):
        return replace(peer, is_in_deny_rule=True)
    if isinstance(peer, ExternalPeer):
        return replace(_cidr_peer_including_host_ips(peer) or peer, matches_other_clusters=True)
    return peer


def _parse_denied_ports(section: Fields, field_path: str, problems: list[str]) -> tuple[Port, ...] | None:
    """Return the ports and ICMP types of a deny rule; None means all traffic."""
    listed, icmps = (expect_list(section.get(name), f"{field_path}.{name}") for name in _PORT_FIELDS)
    ports: list[Port] = [
        port
        for rule_path, entry in _entries_with_field_paths(listed, f"{field_path}.toPorts")
        for port in parse_l4_ports(expect_object(entry, rule_path, ("ports",)), rule_path)
    ]
    for rule_path, entry in _entries_with_field_paths(icmps, f"{field_path}.icmps"):
        types, always_allowed = parse_icmp_rule(entry, rule_path)
        ports += types
        problems += (
            f"{rule_path} has ICMP type {number}, which is allowed or denied with the connection that it belongs "
            "to; this entry matches nothing."
            for number in always_allowed
        )
    return tuple(ports) if listed or icmps else None


def _cidr_peer_including_host_ips(peer: Peer) -> ExternalPeer | None:
    """Return a copy of a CIDR peer that is widened to match host IPs; None if the peer is a /0 block or not a CIDR."""
    if (
        isinstance(peer, ExternalPeer)
        and isinstance(peer.cidr_or_domain, CidrPeer)
        and peer.cidr_or_domain.cidr.prefixlen
    ):
        return replace(peer, matches_router_reported_ips=True)
    return None


def parse_requires_as_deny_rules(
    section: Fields, direction: str, field_path: str, default_namespaces: Selector, problems: list[str]
) -> tuple[TierRule, ...]:
    """Return rules that deny all pods without the labels that `fromRequires` or `toRequires` demand.

    In Cilium, these two fields never allow traffic. They only restrict what other rules allow for the same pods.
    """
    field = f"{DIRECTIONS[direction]}Requires"
    listed = section.get(direction)
    rules: list[TierRule] = []
    for rule_path, entry in _entries_with_field_paths(listed if isinstance(listed, list | tuple) else (), field_path):
        entry_path = f"{rule_path}.{field}"
        try:
            for count, value in enumerate(
                expect_list(entry.get(field) if isinstance(entry, Mapping) else None, entry_path)
            ):
                pods, namespaces = parse_endpoint_selector(value, f"{entry_path}[{count}]")
                lacking = (
                    *(PodPeer(EVERYTHING, selector) for selector in _negate_selector(pods)),
                    *(PodPeer(selector, EVERYTHING) for selector in _negate_selector(namespaces or default_namespaces)),
                )
                joined = tuple(MultiClusterPeer(EVERYTHING, peer, is_in_deny_rule=True) for peer in lacking)
                rules += [
                    replace(_make_deny_rule(peers, None), field_path=entry_path) for peers in (lacking, joined) if peers
                ]
        except ManifestError as exc:
            problems.append(f"{exc}; this rule denies everything.")
            rules.append(replace(_make_deny_rule((InvalidRuleEntry(str(exc)),), None), field_path=entry_path))
    return tuple(rules)


def _negate_selector(selector: Selector) -> Iterator[Selector]:
    """Yield selectors whose union is the complement of a selector."""
    for requirement in selector.requirements:
        yield Selector((Requirement(requirement.key, _OPPOSITES[requirement.operator], requirement.values),))


def _make_deny_rule(peers: tuple[Peer, ...], ports: tuple[Port, ...] | None) -> TierRule:
    return TierRule("", TierAction.DENY, peers, ports)


def _parse_allow_rule(value: object, field_path: str, direction: str, problems: list[str]) -> list[PolicyRule]:
    """Parse one Cilium allow rule into a list of `PolicyRule` values.

    All ports without L7 rules share one `PolicyRule`. Each `toPorts` entry with L7 rules gets its own.
    """
    prefix = DIRECTIONS[direction]
    try:
        read = expect_object(value, field_path, (*PEER_FIELDS[direction], f"{prefix}Requires", *_PORT_FIELDS))
        if not read.keys() - {f"{prefix}Requires"}:  # a rule without peers only isolates
            return []
        peers = parse_peers(read, field_path, direction, problems)
        if peers is None and f"{prefix}Requires" in read:
            raise ManifestError(f"{field_path} has {prefix}Requires, but not {prefix}Endpoints")  # noqa: TRY301 - handled below
        problems += (
            f"{peer.reason}; this entry matches nothing." for peer in peers or () if isinstance(peer, InvalidRuleEntry)
        )
        peers = None if peers is None else tuple(peer for peer in peers if not isinstance(peer, InvalidRuleEntry))
        listed, icmps = (expect_list(read.get(name), f"{field_path}.{name}") for name in _PORT_FIELDS)
    except ManifestError as exc:
        problems.append(f"{exc}; this rule opens nothing.")
        return []
    if peers == ():
        return []
    plain: list[Port] = []
    rules = []
    for rule_path, entry in _entries_with_field_paths(listed, f"{field_path}.toPorts"):
        try:
            ports, requests = parse_ports(entry, rule_path, is_egress=direction == "egress")
        except ManifestError as exc:
            problems.append(f"{exc}; this entry opens nothing.")
            continue
        if requests is None:
            plain += ports
        else:
            rules.append(PolicyRule(peers, ports, requests))
            problems += (f"{rule_path}.rules.http: {warning}." for warning in lint_request_patterns(requests))
    for rule_path, entry in _entries_with_field_paths(icmps, f"{field_path}.icmps"):
        try:
            plain += parse_icmp_rule(entry, rule_path)[0]
        except ManifestError as exc:
            problems.append(f"{exc}; this entry opens nothing.")
    if (listed or icmps) and not plain:
        return rules
    dns = _node_local_dns_rules(peers, plain) if direction == "egress" else []
    return [PolicyRule(peers, tuple(plain) or None), *dns, *rules]


def _node_local_dns_rules(peers: Sequence[Peer] | None, ports: Sequence[Port]) -> list[PolicyRule]:
    """Return a rule that lets `toCIDR` peers match host IPs on port 53, for weave DNS and node-local DNS caches.

    Return no rule unless `ports` includes port 53 and `peers` has a CIDR other than /0.
    """
    blocks = tuple(filter(None, map(_cidr_peer_including_host_ips, peers or ())))
    dns = tuple(
        PortRange(protocol, DNS_PORT, DNS_PORT)
        for protocol in (Protocol.TCP, Protocol.UDP)
        if not ports
        or AnyPort(protocol) in ports
        or any(
            isinstance(port, PortRange) and port.protocol is protocol and port.first <= DNS_PORT <= port.last
            for port in ports
        )
    )
    return [PolicyRule(blocks, dns)] if blocks and dns else []

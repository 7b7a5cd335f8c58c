"""Parse the allow rules and deny rules of a CiliumNetworkPolicy (cilium.io/v2). No I/O.

An unsupported part of a rule fails closed, as narrowly as possible. In an allow rule, the part matches nothing. In a
deny rule, unsupported peers stand for all peers, and unsupported ports stand for all ports.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from weave.npc.policy.cilium_icmp import parse_icmps
from weave.npc.policy.cilium_peers import ALL_PEERS, PEER_FIELDS, parse_endpoints, parse_peers
from weave.npc.policy.cilium_ports import likely_mistakes, parse_plain_ports, parse_ports
from weave.npc.policy.fields import Fields, ManifestError, fields, items, quoted
from weave.npc.policy.model import (
    DNS_PORT,
    Action,
    AnyPort,
    BlockPeer,
    ClusterPeer,
    Invalid,
    Operator,
    OutsidePeer,
    Peer,
    PodPeer,
    PolicyRule,
    Port,
    PortRange,
    Protocol,
    Requirement,
    Selector,
    TierRule,
)
from weave.npc.policy.selectors import EVERYTHING

_OPPOSITES = {
    Operator.IN: Operator.NOT_IN,
    Operator.NOT_IN: Operator.IN,
    Operator.EXISTS: Operator.DOES_NOT_EXIST,
    Operator.DOES_NOT_EXIST: Operator.EXISTS,
}
DIRECTIONS = {"ingress": "from", "egress": "to"}
_PORT_FIELDS = ("toPorts", "icmps")


def parse_rules(read: Fields, field: str, where: str, problems: list[str]) -> tuple[PolicyRule, ...] | None:
    """Return the allow rules of the field `ingress` or `egress`; None if it has no rules."""
    try:
        listed = items(read.get(field), where)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy opens nothing there.")
        return ()
    if not listed:
        return None
    return tuple(
        replace(rule, place=place)
        for place, entry in _places(listed, where)
        for rule in _rule(entry, place, field, problems)
    )


def parse_denials(read: Fields, direction: str, where: str, problems: list[str]) -> tuple[TierRule, ...]:
    """Return the deny rules of the field `ingressDeny` or `egressDeny`."""
    try:
        listed = items(read.get(f"{direction}Deny"), where)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy denies everything there.")
        return (_deny((Invalid(str(exc)),), None),)
    found: list[TierRule] = []
    for place, entry in _places(listed, where):
        try:
            rules = _denial(entry, place, direction, problems)
        except ManifestError as exc:
            problems.append(f"{exc}; this rule denies everything.")
            rules = [_deny((Invalid(str(exc)),), None)]
        found += (replace(rule, place=place) for rule in rules)
    return tuple(found)


def _places(listed: Sequence[object], where: str) -> Iterator[tuple[str, object]]:
    return ((f"{where}[{index}]", entry) for index, entry in enumerate(listed))


def _denial(value: object, where: str, direction: str, problems: list[str]) -> list[TierRule]:
    read = fields(value, where)
    if not read:
        raise ManifestError(f"{where} has no peers; to deny all peers, write {DIRECTIONS[direction]}Entities: [all]")
    unknown = sorted(read.keys() - {*PEER_FIELDS[direction], *_PORT_FIELDS} | read.keys() & {"toFQDNs"})
    is_peer_unknown = any(key.startswith(DIRECTIONS[direction]) for key in unknown)
    if unknown:
        problems.append(
            f"{where} has the field {quoted(unknown[0])}, which this version does not support; this rule "
            f"denies {'its ports for all peers' if is_peer_unknown else 'what its other fields match'}."
        )
    try:
        peers = ALL_PEERS if is_peer_unknown else _denied_peers(read, where, direction, problems)
    except ManifestError as exc:
        problems.append(f"{exc}; this rule denies its ports for all peers.")
        peers = ALL_PEERS
    try:
        ports = _denied_ports(read, where, problems)
    except ManifestError as exc:
        problems.append(f"{exc}; this rule denies all ports for its peers.")
        ports = None
    return [] if () in (peers, ports) else [_deny(peers, ports)]


def _denied_peers(read: Fields, where: str, direction: str, problems: list[str]) -> tuple[Peer, ...]:
    peers = parse_peers(read, where, direction, problems)
    if peers is None:
        return ALL_PEERS
    for peer in peers:
        if isinstance(peer, Invalid):
            raise ManifestError(peer.reason)
    if "host" in items(read.get("fromEntities"), where):
        problems.append(
            f"{where}.fromEntities has 'host', but a node always reaches its own pods; this entry matches nothing."
        )
    return tuple(map(_as_denied, peers))


def _as_denied(peer: Peer) -> Peer:
    """Adapt a peer for use in a deny rule.

    `world` and CIDR peers then also match the IPs of other clusters, so that joining a cluster does not allow traffic
    that was denied before.
    """
    if isinstance(peer, ClusterPeer):
        return replace(peer, is_denied=True)
    if isinstance(peer, OutsidePeer):
        return replace(_with_hosts(peer) or peer, matches_other_clusters=True)
    return peer


def _denied_ports(read: Fields, where: str, problems: list[str]) -> tuple[Port, ...] | None:
    """Return the ports and ICMP types of a deny rule; None means all traffic."""
    listed, icmps = (items(read.get(name), f"{where}.{name}") for name in _PORT_FIELDS)
    ports: list[Port] = [
        port
        for place, entry in _places(listed, f"{where}.toPorts")
        for port in parse_plain_ports(fields(entry, place, ("ports",)), place)
    ]
    for place, entry in _places(icmps, f"{where}.icmps"):
        types, always_allowed = parse_icmps(entry, place)
        ports += types
        problems += (
            f"{place} has ICMP type {number}, which is allowed or denied with the connection that it belongs "
            "to; this entry matches nothing."
            for number in always_allowed
        )
    return tuple(ports) if listed or icmps else None


def _with_hosts(peer: Peer) -> OutsidePeer | None:
    """Return a copy of a CIDR peer that is widened to match host IPs; None if the peer is a /0 block or not a CIDR."""
    if isinstance(peer, OutsidePeer) and isinstance(peer.addresses, BlockPeer) and peer.addresses.block.prefixlen:
        return replace(peer, matches_mesh_addresses=True)
    return None


def parse_requirements(
    read: Fields, direction: str, where: str, home: Selector, problems: list[str]
) -> tuple[TierRule, ...]:
    """Return rules that deny all pods without the labels that `fromRequires` or `toRequires` demand.

    In Cilium, these two fields never allow traffic. They only restrict what other rules allow for the same pods.
    """
    field = f"{DIRECTIONS[direction]}Requires"
    listed = read.get(direction)
    found: list[TierRule] = []
    for rule_path, entry in _places(listed if isinstance(listed, list | tuple) else (), where):
        place = f"{rule_path}.{field}"
        try:
            for count, value in enumerate(items(entry.get(field) if isinstance(entry, Mapping) else None, place)):
                pods, namespaces = parse_endpoints(value, f"{place}[{count}]")
                lacking = (
                    *(PodPeer(EVERYTHING, one) for one in _opposites(pods)),
                    *(PodPeer(one, EVERYTHING) for one in _opposites(namespaces or home)),
                )
                joined = tuple(ClusterPeer(EVERYTHING, peer, is_denied=True) for peer in lacking)
                found += [replace(_deny(peers, None), place=place) for peers in (lacking, joined) if peers]
        except ManifestError as exc:
            problems.append(f"{exc}; this rule denies everything.")
            found.append(replace(_deny((Invalid(str(exc)),), None), place=place))
    return tuple(found)


def _opposites(selector: Selector) -> Iterator[Selector]:
    """Yield selectors whose union is the complement of a selector."""
    for one in selector.requirements:
        yield Selector((Requirement(one.key, _OPPOSITES[one.operator], one.values),))


def _deny(peers: tuple[Peer, ...], ports: tuple[Port, ...] | None) -> TierRule:
    return TierRule("", Action.DENY, peers, ports)


def _rule(value: object, where: str, direction: str, problems: list[str]) -> list[PolicyRule]:
    """Parse one Cilium allow rule into a list of `PolicyRule` values.

    All ports without L7 rules share one `PolicyRule`. Each `toPorts` entry with L7 rules gets its own.
    """
    prefix = DIRECTIONS[direction]
    try:
        read = fields(value, where, (*PEER_FIELDS[direction], f"{prefix}Requires", *_PORT_FIELDS))
        if not read.keys() - {f"{prefix}Requires"}:  # a rule without peers only isolates
            return []
        peers = parse_peers(read, where, direction, problems)
        if peers is None and f"{prefix}Requires" in read:
            raise ManifestError(f"{where} has {prefix}Requires, but not {prefix}Endpoints")  # noqa: TRY301 - handled below
        problems += (f"{peer.reason}; this entry matches nothing." for peer in peers or () if isinstance(peer, Invalid))
        peers = None if peers is None else tuple(peer for peer in peers if not isinstance(peer, Invalid))
        listed, icmps = (items(read.get(name), f"{where}.{name}") for name in _PORT_FIELDS)
    except ManifestError as exc:
        problems.append(f"{exc}; this rule opens nothing.")
        return []
    if peers == ():
        return []
    plain: list[Port] = []
    found = []
    for place, entry in _places(listed, f"{where}.toPorts"):
        try:
            ports, requests = parse_ports(entry, place, is_egress=direction == "egress")
        except ManifestError as exc:
            problems.append(f"{exc}; this entry opens nothing.")
            continue
        if requests is None:
            plain += ports
        else:
            found.append(PolicyRule(peers, ports, requests))
            problems += (f"{place}.rules.http: {warning}." for warning in likely_mistakes(requests))
    for place, entry in _places(icmps, f"{where}.icmps"):
        try:
            plain += parse_icmps(entry, place)[0]
        except ManifestError as exc:
            problems.append(f"{exc}; this entry opens nothing.")
    if (listed or icmps) and not plain:
        return found
    dns = _dns_at_hosts(peers, plain) if direction == "egress" else []
    return [PolicyRule(peers, tuple(plain) or None), *dns, *found]


def _dns_at_hosts(peers: Sequence[Peer] | None, ports: Sequence[Port]) -> list[PolicyRule]:
    """Return a rule that lets `toCIDR` peers match host IPs on port 53, for weave DNS and node-local DNS caches.

    Return no rule unless `ports` includes port 53 and `peers` has a CIDR other than /0.
    """
    blocks = tuple(filter(None, map(_with_hosts, peers or ())))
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

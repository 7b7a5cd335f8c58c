"""Parse ClusterNetworkPolicy, and its predecessors AdminNetworkPolicy and BaselineAdminNetworkPolicy.

The API defines how these policies fail closed: an invalid Accept rule matches nothing, and an invalid Deny or Pass rule
denies everything. So an invalid rule is parsed into an Accept or Deny `TierRule` without ports, whose only peer is
`Invalid`. If the subject, tier or priority is invalid, the policy applies to every pod, its accept rules match nothing,
and its pass rules deny.

The predecessors (v1alpha1) have the same semantics with other field names; `Dialect` describes the differences.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.defaults import MAX_PORT
from weave.npc.policy.domains import parse_domain
from weave.npc.policy.fields import Fields, ManifestError, fields, items, number, only_one, quoted, require_bounded
from weave.npc.policy.model import (
    Action,
    BlockPeer,
    ClusterPolicy,
    DomainPeer,
    Invalid,
    NamedPort,
    NodePeer,
    Peer,
    PodPeer,
    Port,
    PortRange,
    Protocol,
    Tier,
    TierRule,
)
from weave.npc.policy.parts import parse_block, parse_port_name, parse_protocol
from weave.npc.policy.selectors import EVERYTHING, parse_selector

LOWEST_PRIORITY = 1000
MAX_RULE_NAME_CHARACTERS = 100
_INGRESS_PEERS = ("namespaces", "pods")
_EGRESS_PEERS = ("namespaces", "pods", "nodes", "networks", "domainNames")
_PEER_FIELDS = {"ingress": ("from", _INGRESS_PEERS), "egress": ("to", _EGRESS_PEERS)}


@dataclass(frozen=True, slots=True)
class Dialect:
    """The field names and actions of one kind of cluster policy."""

    actions: Mapping[str, Action]
    ports: str
    """The name of the field that contains a rule's ports."""
    read_port: Callable[[object, str], Port]
    tier: Tier | None = None
    """None if the object specifies its tier."""
    has_priority: bool = True

    @property
    def known(self) -> Sequence[str]:
        """Return the field names that are valid in the `spec` of this kind of cluster policy."""
        return (
            "subject",
            "ingress",
            "egress",
            *(() if self.tier else ("tier",)),
            *(("priority",) if self.has_priority else ()),
        )


def parse_cluster_policy(name: str, spec: object, dialect: Dialect | None = None) -> ClusterPolicy:
    """Parse the spec of a cluster policy. This function never raises; errors are listed in `problems`."""
    dialect = dialect or CLUSTER_NETWORK_POLICY
    problems: list[str] = []
    try:
        require_bounded(spec, "spec")
        read = fields(spec, "spec")
    except ManifestError as exc:
        everything = (_deny_all(str(exc)),)
        return ClusterPolicy(
            name,
            Tier.ADMIN,
            0,
            EVERYTHING,
            EVERYTHING,
            everything,
            everything,
            (f"{exc}; the policy denies everything.",),
        )
    ingress, egress = (_rules(read, field, dialect, problems) for field in _PEER_FIELDS)
    try:
        fields(read, "spec", dialect.known)
        tier = dialect.tier or _tier(read.get("tier"))
        priority = (
            number(read.get("priority"), "spec.priority", 0, LOWEST_PRIORITY)
            if dialect.has_priority
            else LOWEST_PRIORITY
        )
        subject = _namespaced(read.get("subject"), "spec.subject")
    except ManifestError as exc:
        problems.append(f"{exc}; the policy governs every pod; its accept rules are ignored and its pass rules deny.")
        return ClusterPolicy(
            name,
            Tier.ADMIN,
            0,
            EVERYTHING,
            EVERYTHING,
            _denying(ingress, str(exc)),
            _denying(egress, str(exc)),
            tuple(problems),
        )
    assert subject.namespaces is not None
    return ClusterPolicy(name, tier, priority, subject.namespaces, subject.pods, ingress, egress, tuple(problems))


def _deny_all(reason: str, name: str = "") -> TierRule:
    return TierRule(name, Action.DENY, (Invalid(reason),), None)


def _denying(rules: Sequence[TierRule], reason: str) -> tuple[TierRule, ...]:
    """Return the fail-closed rules for a policy whose subject, tier or priority is invalid."""
    return tuple(
        replace(rule, peers=(Invalid(reason),), ports=None)
        if rule.action is Action.ACCEPT
        else replace(rule, action=Action.DENY)
        for rule in rules
    )


def _tier(value: object) -> Tier:
    try:
        return Tier(value)
    except ValueError as exc:
        raise ManifestError(f"spec.tier should be Admin or Baseline, not {quoted(value)}") from exc


# Rules


def _rules(read: Fields, field: str, dialect: Dialect, problems: list[str]) -> tuple[TierRule, ...]:
    where = f"spec.{field}"
    try:
        listed = items(read.get(field), where)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy denies everything there.")
        return (_deny_all(str(exc)),)
    return tuple(_rule(entry, f"{where}[{index}]", field, dialect, problems) for index, entry in enumerate(listed))


def _rule(value: object, where: str, direction: str, dialect: Dialect, problems: list[str]) -> TierRule:
    name, action = "", None
    peers, kinds = _PEER_FIELDS[direction]
    try:
        read = fields(value, where)
        name = _rule_name(read.get("name"))
        action = _action(read.get("action"), f"{where}.action", dialect)
        fields(value, where, ("name", "action", peers, dialect.ports))
        found = _peers(read.get(peers), f"{where}.{peers}", kinds)
        if action is not Action.ACCEPT and any(isinstance(peer, DomainPeer) for peer in found):
            raise ManifestError(  # noqa: TRY301 - see below
                f"{where} has domainNames, which are allowed only in Accept "
                "rules: blocking a domain by its resolved IPs is unreliable"
            )
        return TierRule(name, action, found, _ports(read, peers, where, dialect))
    except ManifestError as exc:
        if action is Action.ACCEPT:
            problems.append(f"{exc}; this rule accepts nothing.")
            return TierRule(name, Action.ACCEPT, (Invalid(str(exc)),), None)
        problems.append(f"{exc}; this rule denies everything.")
        return _deny_all(str(exc), name)


def _rule_name(value: object) -> str:
    """Return the printable part of a rule's name, which is used only for display."""
    shown = value if isinstance(value, str) else ""
    return "".join(letter for letter in shown[:MAX_RULE_NAME_CHARACTERS] if letter.isprintable())


def _action(value: object, where: str, dialect: Dialect) -> Action:
    action = dialect.actions.get(value) if isinstance(value, str) else None
    if action is None:
        *most, last = dialect.actions
        raise ManifestError(f"{where} should be {', '.join(most)} or {last}, not {quoted(value)}")
    return action


# Peers


def _peers(value: object, where: str, kinds: Sequence[str]) -> tuple[Peer, ...]:
    """Parse the peers of a rule. All domain names form one peer, so that the kernel needs only one lookup."""
    listed = items(value, where)
    if not listed:
        raise ManifestError(f"{where} should name at least one peer")
    found = [peer for index, entry in enumerate(listed) for peer in _peer(entry, f"{where}[{index}]", kinds)]
    names = {name for peer in found if isinstance(peer, DomainPeer) for name in peer.names}
    others = [peer for peer in found if not isinstance(peer, DomainPeer)]
    return (*others, *([DomainPeer(tuple(sorted(names)))] if names else []))


def _peer(value: object, where: str, kinds: Sequence[str]) -> Sequence[Peer]:
    kind, inner = only_one(value, where, kinds)
    match kind:
        case "nodes":
            return [NodePeer(parse_selector(inner, f"{where}.nodes"))]
        case "networks":
            return [BlockPeer(parse_block(entry, f"{where}.networks")) for entry in _some(inner, f"{where}.networks")]
        case "domainNames":
            names = {parse_domain(entry, f"{where}.domainNames") for entry in _some(inner, f"{where}.domainNames")}
            return [DomainPeer(tuple(sorted(names)))]
        case _:
            return [_namespaced(value, where)]


def _some(value: object, where: str) -> Sequence[object]:
    listed = items(value, where)
    if not listed:
        raise ManifestError(f"{where} should have at least one entry")
    return listed


def _namespaced(value: object, where: str) -> PodPeer:
    """Parse a `namespaces` or `pods` selector, in a peer or in the subject."""
    kind, inner = only_one(value, where, ("namespaces", "pods"))
    if kind == "namespaces":
        return PodPeer(parse_selector(inner, f"{where}.namespaces"), EVERYTHING)
    pods = fields(inner, f"{where}.pods", ("namespaceSelector", "podSelector"))
    if "podSelector" not in pods:
        raise ManifestError(f"{where}.pods has no podSelector")
    return PodPeer(
        parse_selector(pods.get("namespaceSelector"), f"{where}.pods.namespaceSelector"),
        parse_selector(pods["podSelector"], f"{where}.pods.podSelector"),
    )


# Ports


def _ports(read: Fields, peers: str, where: str, dialect: Dialect) -> tuple[Port, ...] | None:
    if dialect.ports not in read:
        return None
    where = f"{where}.{dialect.ports}"
    listed = items(read[dialect.ports], where)
    if not listed:
        raise ManifestError(f"{where} should have at least one entry, or be absent")
    ports = tuple(dialect.read_port(entry, f"{where}[{index}]") for index, entry in enumerate(listed))
    if any(isinstance(port, NamedPort) for port in ports) and not _are_pods(read[peers]):
        raise ManifestError(f"{where} has a named port, which is allowed only if all peers of the rule are pods")
    return ports


def _are_pods(peers: object) -> bool:
    assert isinstance(peers, Sequence)
    return all(peer.keys() <= {"namespaces", "pods"} for peer in peers)


def _port(value: object, where: str) -> Port:
    """Parse a port of a ClusterNetworkPolicy."""
    kind, inner = only_one(value, where, ("tcp", "udp", "sctp", "destinationNamedPort"))
    if kind == "destinationNamedPort":
        return NamedPort(None, parse_port_name(inner, f"{where}.destinationNamedPort"))
    _, port = only_one(inner, f"{where}.{kind}", ("destinationPort",))
    which, limits = only_one(port, f"{where}.{kind}.destinationPort", ("number", "range"))
    where = f"{where}.{kind}.destinationPort.{which}"
    protocol = Protocol(kind.upper())
    if which == "number":
        only = number(limits, where, 1, MAX_PORT)
        return PortRange(protocol, only, only)
    return _range(protocol, fields(limits, where, ("start", "end")), where)


def _admin_port(value: object, where: str) -> Port:
    """Parse a port of an AdminNetworkPolicy."""
    kind, inner = only_one(value, where, ("portNumber", "portRange", "namedPort"))
    if kind == "namedPort":
        return NamedPort(None, parse_port_name(inner, f"{where}.namedPort"))
    where = f"{where}.{kind}"
    read = fields(inner, where, ("protocol", "port") if kind == "portNumber" else ("protocol", "start", "end"))
    protocol = parse_protocol(read.get("protocol", "TCP"), f"{where}.protocol")
    if kind == "portNumber":
        only = number(read.get("port"), f"{where}.port", 1, MAX_PORT)
        return PortRange(protocol, only, only)
    return _range(protocol, read, where)


def _range(protocol: Protocol, read: Fields, where: str) -> PortRange:
    first = number(read.get("start"), f"{where}.start", 1, MAX_PORT)
    return PortRange(protocol, first, number(read.get("end"), f"{where}.end", first, MAX_PORT))


_ALLOWING = {"Allow": Action.ACCEPT, "Deny": Action.DENY}
CLUSTER_NETWORK_POLICY = Dialect({action.value: action for action in Action}, "protocols", _port)
ADMIN_NETWORK_POLICY = Dialect({**_ALLOWING, "Pass": Action.PASS}, "ports", _admin_port, Tier.ADMIN)
BASELINE_ADMIN_NETWORK_POLICY = Dialect(_ALLOWING, "ports", _admin_port, Tier.BASELINE, has_priority=False)

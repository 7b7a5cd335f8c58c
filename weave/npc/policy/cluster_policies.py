"""Parse ClusterNetworkPolicy, and its predecessors AdminNetworkPolicy and BaselineAdminNetworkPolicy.

The API defines how these policies fail closed: an invalid Accept rule matches nothing, and an invalid Deny or Pass rule
denies everything. So an invalid rule is parsed into an Accept or Deny `TierRule` without ports, whose only peer is
`InvalidPart`. If the subject, tier or priority is invalid, the policy applies to every pod, its accept rules match
nothing, and its pass rules deny.

The predecessors (v1alpha1) have the same semantics with other field names; `Dialect` describes the differences.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.defaults import MAX_PORT
from weave.npc.policy.domains import parse_domain
from weave.npc.policy.fields import (
    Fields,
    ManifestError,
    exactly_one_field,
    fields,
    items,
    number,
    quoted,
    require_bounded,
)
from weave.npc.policy.model import (
    BlockPeer,
    ClusterPolicy,
    DomainPeer,
    InvalidPart,
    NamedPort,
    NodePeer,
    Peer,
    PodPeer,
    Port,
    PortRange,
    Protocol,
    Tier,
    TierAction,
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

    actions: Mapping[str, TierAction]
    ports: str
    """The name of the field that contains a rule's ports."""
    read_port: Callable[[object, str], Port]
    tier: Tier | None = None
    """None if the object specifies its tier."""
    has_priority: bool = True

    @property
    def known_fields(self) -> Sequence[str]:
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
        fields(read, "spec", dialect.known_fields)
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
    return TierRule(name, TierAction.DENY, (InvalidPart(reason),), None)


def _denying(rules: Sequence[TierRule], reason: str) -> tuple[TierRule, ...]:
    """Return the fail-closed rules for a policy whose subject, tier or priority is invalid."""
    return tuple(
        replace(rule, peers=(InvalidPart(reason),), ports=None)
        if rule.action is TierAction.ACCEPT
        else replace(rule, action=TierAction.DENY)
        for rule in rules
    )


def _tier(value: object) -> Tier:
    try:
        return Tier(value)
    except ValueError as exc:
        raise ManifestError(f"spec.tier should be Admin or Baseline, not {quoted(value)}") from exc


# Rules


def _rules(section: Fields, field: str, dialect: Dialect, problems: list[str]) -> tuple[TierRule, ...]:
    field_path = f"spec.{field}"
    try:
        listed = items(section.get(field), field_path)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy denies everything there.")
        return (_deny_all(str(exc)),)
    return tuple(_rule(entry, f"{field_path}[{index}]", field, dialect, problems) for index, entry in enumerate(listed))


def _rule(value: object, field_path: str, direction: str, dialect: Dialect, problems: list[str]) -> TierRule:
    name = ""
    action = None
    peers, kinds = _PEER_FIELDS[direction]
    try:
        read = fields(value, field_path)
        name = _rule_name(read.get("name"))
        action = _action(read.get("action"), f"{field_path}.action", dialect)
        fields(value, field_path, ("name", "action", peers, dialect.ports))
        parsed_peers = _peers(read.get(peers), f"{field_path}.{peers}", kinds)
        if action is not TierAction.ACCEPT and any(isinstance(peer, DomainPeer) for peer in parsed_peers):
            raise ManifestError(  # noqa: TRY301 - see below
                f"{field_path} has domainNames, which are allowed only in Accept "
                "rules: blocking a domain by its resolved IPs is unreliable"
            )
        return TierRule(name, action, parsed_peers, _ports(read, peers, field_path, dialect))
    except ManifestError as exc:
        if action is TierAction.ACCEPT:
            problems.append(f"{exc}; this rule accepts nothing.")
            return TierRule(name, TierAction.ACCEPT, (InvalidPart(str(exc)),), None)
        problems.append(f"{exc}; this rule denies everything.")
        return _deny_all(str(exc), name)


def _rule_name(value: object) -> str:
    """Return the printable part of a rule's name, which is used only for display."""
    shown = value if isinstance(value, str) else ""
    return "".join(letter for letter in shown[:MAX_RULE_NAME_CHARACTERS] if letter.isprintable())


def _action(value: object, field_path: str, dialect: Dialect) -> TierAction:
    action = dialect.actions.get(value) if isinstance(value, str) else None
    if action is None:
        *most, last = dialect.actions
        raise ManifestError(f"{field_path} should be {', '.join(most)} or {last}, not {quoted(value)}")
    return action


# Peers


def _peers(value: object, field_path: str, kinds: Sequence[str]) -> tuple[Peer, ...]:
    """Parse the peers of a rule. All domain names form one peer, so that the kernel needs only one lookup."""
    listed = items(value, field_path)
    if not listed:
        raise ManifestError(f"{field_path} should name at least one peer")
    parsed_peers = [
        peer for index, entry in enumerate(listed) for peer in _peer(entry, f"{field_path}[{index}]", kinds)
    ]
    names = {name for peer in parsed_peers if isinstance(peer, DomainPeer) for name in peer.names}
    others = [peer for peer in parsed_peers if not isinstance(peer, DomainPeer)]
    return (*others, *([DomainPeer(tuple(sorted(names)))] if names else []))


def _peer(value: object, field_path: str, kinds: Sequence[str]) -> Sequence[Peer]:
    kind, inner = exactly_one_field(value, field_path, kinds)
    match kind:
        case "nodes":
            return [NodePeer(parse_selector(inner, f"{field_path}.nodes"))]
        case "networks":
            return [
                BlockPeer(parse_block(entry, f"{field_path}.networks"))
                for entry in _non_empty_list(inner, f"{field_path}.networks")
            ]
        case "domainNames":
            names = {
                parse_domain(entry, f"{field_path}.domainNames")
                for entry in _non_empty_list(inner, f"{field_path}.domainNames")
            }
            return [DomainPeer(tuple(sorted(names)))]
        case _:
            return [_namespaced(value, field_path)]


def _non_empty_list(value: object, field_path: str) -> Sequence[object]:
    listed = items(value, field_path)
    if not listed:
        raise ManifestError(f"{field_path} should have at least one entry")
    return listed


def _namespaced(value: object, field_path: str) -> PodPeer:
    """Parse a `namespaces` or `pods` selector, in a peer or in the subject."""
    kind, inner = exactly_one_field(value, field_path, ("namespaces", "pods"))
    if kind == "namespaces":
        return PodPeer(parse_selector(inner, f"{field_path}.namespaces"), EVERYTHING)
    pods = fields(inner, f"{field_path}.pods", ("namespaceSelector", "podSelector"))
    if "podSelector" not in pods:
        raise ManifestError(f"{field_path}.pods has no podSelector")
    return PodPeer(
        parse_selector(pods.get("namespaceSelector"), f"{field_path}.pods.namespaceSelector"),
        parse_selector(pods["podSelector"], f"{field_path}.pods.podSelector"),
    )


# Ports


def _ports(section: Fields, peers: str, field_path: str, dialect: Dialect) -> tuple[Port, ...] | None:
    if dialect.ports not in section:
        return None
    field_path = f"{field_path}.{dialect.ports}"
    listed = items(section[dialect.ports], field_path)
    if not listed:
        raise ManifestError(f"{field_path} should have at least one entry, or be absent")
    ports = tuple(dialect.read_port(entry, f"{field_path}[{index}]") for index, entry in enumerate(listed))
    if any(isinstance(port, NamedPort) for port in ports) and not _are_pods(section[peers]):
        raise ManifestError(f"{field_path} has a named port, which is allowed only if all peers of the rule are pods")
    return ports


def _are_pods(peers: object) -> bool:
    assert isinstance(peers, Sequence)
    return all(peer.keys() <= {"namespaces", "pods"} for peer in peers)


def _port(value: object, field_path: str) -> Port:
    """Parse a port of a ClusterNetworkPolicy."""
    kind, inner = exactly_one_field(value, field_path, ("tcp", "udp", "sctp", "destinationNamedPort"))
    if kind == "destinationNamedPort":
        return NamedPort(None, parse_port_name(inner, f"{field_path}.destinationNamedPort"))
    _, port = exactly_one_field(inner, f"{field_path}.{kind}", ("destinationPort",))
    which, limits = exactly_one_field(port, f"{field_path}.{kind}.destinationPort", ("number", "range"))
    field_path = f"{field_path}.{kind}.destinationPort.{which}"
    protocol = Protocol(kind.upper())
    if which == "number":
        only = number(limits, field_path, 1, MAX_PORT)
        return PortRange(protocol, only, only)
    return _range(protocol, fields(limits, field_path, ("start", "end")), field_path)


def _admin_port(value: object, field_path: str) -> Port:
    """Parse a port of an AdminNetworkPolicy."""
    kind, inner = exactly_one_field(value, field_path, ("portNumber", "portRange", "namedPort"))
    if kind == "namedPort":
        return NamedPort(None, parse_port_name(inner, f"{field_path}.namedPort"))
    field_path = f"{field_path}.{kind}"
    read = fields(inner, field_path, ("protocol", "port") if kind == "portNumber" else ("protocol", "start", "end"))
    protocol = parse_protocol(read.get("protocol", "TCP"), f"{field_path}.protocol")
    if kind == "portNumber":
        only = number(read.get("port"), f"{field_path}.port", 1, MAX_PORT)
        return PortRange(protocol, only, only)
    return _range(protocol, read, field_path)


def _range(protocol: Protocol, section: Fields, field_path: str) -> PortRange:
    first = number(section.get("start"), f"{field_path}.start", 1, MAX_PORT)
    return PortRange(protocol, first, number(section.get("end"), f"{field_path}.end", first, MAX_PORT))


_ALLOWING = {"Allow": TierAction.ACCEPT, "Deny": TierAction.DENY}
CLUSTER_NETWORK_POLICY = Dialect({action.value: action for action in TierAction}, "protocols", _port)
ADMIN_NETWORK_POLICY = Dialect({**_ALLOWING, "Pass": TierAction.PASS}, "ports", _admin_port, Tier.ADMIN)
BASELINE_ADMIN_NETWORK_POLICY = Dialect(_ALLOWING, "ports", _admin_port, Tier.BASELINE, has_priority=False)

"""Parse ClusterNetworkPolicy, and its predecessors AdminNetworkPolicy and BaselineAdminNetworkPolicy.

The API defines how these policies fail closed: an invalid Accept rule matches nothing, and an invalid Deny or Pass rule
denies everything. So an invalid rule is parsed into an Accept or Deny `TierRule` without ports, whose only peer is
`InvalidRuleEntry`. If the subject, tier or priority is invalid, the policy applies to every pod, its accept rules match
nothing, and its pass rules deny.

The predecessors (v1alpha1) have the same semantics with other field names; `ClusterPolicySchema` describes the
differences.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.defaults import MAX_PORT
from weave.npc.policy.domains import parse_domain
from weave.npc.policy.model import (
    CidrPeer,
    ClusterPolicy,
    DomainPeer,
    InvalidRuleEntry,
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
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    check_nested_value_limit,
    expect_exactly_one_field,
    expect_int,
    expect_list,
    expect_object,
    quote,
)
from weave.npc.policy.parsing.parts import parse_cidr_block, parse_port_name, parse_protocol
from weave.npc.policy.selectors import EVERYTHING, parse_selector

LOWEST_PRIORITY = 1000
MAX_RULE_NAME_CHARACTERS = 100
_INGRESS_PEERS = ("namespaces", "pods")
_EGRESS_PEERS = ("namespaces", "pods", "nodes", "networks", "domainNames")
_PEER_FIELDS = {"ingress": ("from", _INGRESS_PEERS), "egress": ("to", _EGRESS_PEERS)}


@dataclass(frozen=True, slots=True)
class ClusterPolicySchema:
    """The field names and actions of one kind of cluster policy."""

    actions: Mapping[str, TierAction]
    ports_field_name: str
    """The name of the field that contains a rule's ports."""
    parse_port: Callable[[object, str], Port]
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


def parse_cluster_policy(name: str, spec: object, dialect: ClusterPolicySchema | None = None) -> ClusterPolicy:
    """Parse the spec of a cluster policy. This function never raises; errors are listed in `problems`."""
    dialect = dialect or CLUSTER_NETWORK_POLICY
    problems: list[str] = []
    try:
        check_nested_value_limit(spec, "spec")
        read = expect_object(spec, "spec")
    except ManifestError as exc:
        everything = (_deny_all_rule(str(exc)),)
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
    ingress, egress = (_parse_rules(read, field, dialect, problems) for field in _PEER_FIELDS)
    try:
        expect_object(read, "spec", dialect.known_fields)
        tier = dialect.tier or _parse_tier(read.get("tier"))
        priority = (
            expect_int(read.get("priority"), "spec.priority", 0, LOWEST_PRIORITY)
            if dialect.has_priority
            else LOWEST_PRIORITY
        )
        subject = _parse_pod_peer(read.get("subject"), "spec.subject")
    except ManifestError as exc:
        problems.append(f"{exc}; the policy governs every pod; its accept rules are ignored and its pass rules deny.")
        return ClusterPolicy(
            name,
            Tier.ADMIN,
            0,
            EVERYTHING,
            EVERYTHING,
            _fail_closed_rules(ingress, str(exc)),
            _fail_closed_rules(egress, str(exc)),
            tuple(problems),
        )
    assert subject.namespace_selector is not None
    return ClusterPolicy(
        name, tier, priority, subject.namespace_selector, subject.pod_selector, ingress, egress, tuple(problems)
    )


def _deny_all_rule(reason: str, name: str = "") -> TierRule:
    return TierRule(name, TierAction.DENY, (InvalidRuleEntry(reason),), None)


def _fail_closed_rules(rules: Sequence[TierRule], reason: str) -> tuple[TierRule, ...]:
    """Return the fail-closed rules for a policy whose subject, tier or priority is invalid."""
    return tuple(
        replace(rule, peers=(InvalidRuleEntry(reason),), ports=None)
        if rule.action is TierAction.ACCEPT
        else replace(rule, action=TierAction.DENY)
        for rule in rules
    )


def _parse_tier(value: object) -> Tier:
    try:
        return Tier(value)
    except ValueError as exc:
        raise ManifestError(f"spec.tier should be Admin or Baseline, not {quote(value)}") from exc


# Rules


def _parse_rules(
    section: Fields, field: str, dialect: ClusterPolicySchema, problems: list[str]
) -> tuple[TierRule, ...]:
    field_path = f"spec.{field}"
    try:
        listed = expect_list(section.get(field), field_path)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy denies everything there.")
        return (_deny_all_rule(str(exc)),)
    return tuple(
        _parse_rule(entry, f"{field_path}[{index}]", field, dialect, problems) for index, entry in enumerate(listed)
    )


def _parse_rule(
    value: object, field_path: str, direction: str, dialect: ClusterPolicySchema, problems: list[str]
) -> TierRule:
    name = ""
    action = None
    peers, kinds = _PEER_FIELDS[direction]
    try:
        read = expect_object(value, field_path)
        name = _rule_name(read.get("name"))
        action = _parse_action(read.get("action"), f"{field_path}.action", dialect)
        expect_object(value, field_path, ("name", "action", peers, dialect.ports_field_name))
        parsed_peers = _parse_peers(read.get(peers), f"{field_path}.{peers}", kinds)
        if action is not TierAction.ACCEPT and any(isinstance(peer, DomainPeer) for peer in parsed_peers):
            raise ManifestError(  # noqa: TRY301 - see below
                f"{field_path} has domainNames, which are allowed only in Accept "
                "rules: blocking a domain by its resolved IPs is unreliable"
            )
        return TierRule(name, action, parsed_peers, _parse_ports(read, peers, field_path, dialect))
    except ManifestError as exc:
        if action is TierAction.ACCEPT:
            problems.append(f"{exc}; this rule accepts nothing.")
            return TierRule(name, TierAction.ACCEPT, (InvalidRuleEntry(str(exc)),), None)
        problems.append(f"{exc}; this rule denies everything.")
        return _deny_all_rule(str(exc), name)


def _rule_name(value: object) -> str:
    """Return the printable part of a rule's name, which is used only for display."""
    shown = value if isinstance(value, str) else ""
    return "".join(letter for letter in shown[:MAX_RULE_NAME_CHARACTERS] if letter.isprintable())


def _parse_action(value: object, field_path: str, dialect: ClusterPolicySchema) -> TierAction:
    action = dialect.actions.get(value) if isinstance(value, str) else None
    if action is None:
        *most, last = dialect.actions
        raise ManifestError(f"{field_path} should be {', '.join(most)} or {last}, not {quote(value)}")
    return action


# Peers


def _parse_peers(value: object, field_path: str, kinds: Sequence[str]) -> tuple[Peer, ...]:
    """Parse the peers of a rule. All domain names form one peer, so that the kernel needs only one lookup."""
    listed = expect_list(value, field_path)
    if not listed:
        raise ManifestError(f"{field_path} should name at least one peer")
    parsed_peers = [
        peer for index, entry in enumerate(listed) for peer in _parse_peer(entry, f"{field_path}[{index}]", kinds)
    ]
    names = {name for peer in parsed_peers if isinstance(peer, DomainPeer) for name in peer.names}
    others = [peer for peer in parsed_peers if not isinstance(peer, DomainPeer)]
    return (*others, *([DomainPeer(tuple(sorted(names)))] if names else []))


def _parse_peer(value: object, field_path: str, kinds: Sequence[str]) -> Sequence[Peer]:
    kind, inner = expect_exactly_one_field(value, field_path, kinds)
    match kind:
        case "nodes":
            return [NodePeer(parse_selector(inner, f"{field_path}.nodes"))]
        case "networks":
            return [
                CidrPeer(parse_cidr_block(entry, f"{field_path}.networks"))
                for entry in _require_non_empty_list(inner, f"{field_path}.networks")
            ]
        case "domainNames":
            names = {
                parse_domain(entry, f"{field_path}.domainNames")
                for entry in _require_non_empty_list(inner, f"{field_path}.domainNames")
            }
            return [DomainPeer(tuple(sorted(names)))]
        case _:
            return [_parse_pod_peer(value, field_path)]


def _require_non_empty_list(value: object, field_path: str) -> Sequence[object]:
    listed = expect_list(value, field_path)
    if not listed:
        raise ManifestError(f"{field_path} should have at least one entry")
    return listed


def _parse_pod_peer(value: object, field_path: str) -> PodPeer:
    """Parse a `namespaces` or `pods` selector, in a peer or in the subject."""
    kind, inner = expect_exactly_one_field(value, field_path, ("namespaces", "pods"))
    if kind == "namespaces":
        return PodPeer(parse_selector(inner, f"{field_path}.namespaces"), EVERYTHING)
    pods = expect_object(inner, f"{field_path}.pods", ("namespaceSelector", "podSelector"))
    if "podSelector" not in pods:
        raise ManifestError(f"{field_path}.pods has no podSelector")
    return PodPeer(
        parse_selector(pods.get("namespaceSelector"), f"{field_path}.pods.namespaceSelector"),
        parse_selector(pods["podSelector"], f"{field_path}.pods.podSelector"),
    )


# Ports


def _parse_ports(section: Fields, peers: str, field_path: str, dialect: ClusterPolicySchema) -> tuple[Port, ...] | None:
    if dialect.ports_field_name not in section:
        return None
    field_path = f"{field_path}.{dialect.ports_field_name}"
    listed = expect_list(section[dialect.ports_field_name], field_path)
    if not listed:
        raise ManifestError(f"{field_path} should have at least one entry, or be absent")
    ports = tuple(dialect.parse_port(entry, f"{field_path}[{index}]") for index, entry in enumerate(listed))
    if any(isinstance(port, NamedPort) for port in ports) and not _are_all_peers_pods(section[peers]):
        raise ManifestError(f"{field_path} has a named port, which is allowed only if all peers of the rule are pods")
    return ports


def _are_all_peers_pods(peers: object) -> bool:
    assert isinstance(peers, Sequence)
    return all(peer.keys() <= {"namespaces", "pods"} for peer in peers)


def _parse_port(value: object, field_path: str) -> Port:
    """Parse a port of a ClusterNetworkPolicy."""
    kind, inner = expect_exactly_one_field(value, field_path, ("tcp", "udp", "sctp", "destinationNamedPort"))
    if kind == "destinationNamedPort":
        return NamedPort(None, parse_port_name(inner, f"{field_path}.destinationNamedPort"))
    _, port = expect_exactly_one_field(inner, f"{field_path}.{kind}", ("destinationPort",))
    which, limits = expect_exactly_one_field(port, f"{field_path}.{kind}.destinationPort", ("number", "range"))
    field_path = f"{field_path}.{kind}.destinationPort.{which}"
    protocol = Protocol(kind.upper())
    if which == "number":
        only = expect_int(limits, field_path, 1, MAX_PORT)
        return PortRange(protocol, only, only)
    return _parse_port_range(protocol, expect_object(limits, field_path, ("start", "end")), field_path)


def _parse_admin_policy_port(value: object, field_path: str) -> Port:
    """Parse a port of an AdminNetworkPolicy."""
    kind, inner = expect_exactly_one_field(value, field_path, ("portNumber", "portRange", "namedPort"))
    if kind == "namedPort":
        return NamedPort(None, parse_port_name(inner, f"{field_path}.namedPort"))
    field_path = f"{field_path}.{kind}"
    read = expect_object(
        inner, field_path, ("protocol", "port") if kind == "portNumber" else ("protocol", "start", "end")
    )
    protocol = parse_protocol(read.get("protocol", "TCP"), f"{field_path}.protocol")
    if kind == "portNumber":
        only = expect_int(read.get("port"), f"{field_path}.port", 1, MAX_PORT)
        return PortRange(protocol, only, only)
    return _parse_port_range(protocol, read, field_path)


def _parse_port_range(protocol: Protocol, section: Fields, field_path: str) -> PortRange:
    first = expect_int(section.get("start"), f"{field_path}.start", 1, MAX_PORT)
    return PortRange(protocol, first, expect_int(section.get("end"), f"{field_path}.end", first, MAX_PORT))


_ALLOWING = {"Allow": TierAction.ACCEPT, "Deny": TierAction.DENY}
CLUSTER_NETWORK_POLICY = ClusterPolicySchema({action.value: action for action in TierAction}, "protocols", _parse_port)
ADMIN_NETWORK_POLICY = ClusterPolicySchema(
    {**_ALLOWING, "Pass": TierAction.PASS}, "ports", _parse_admin_policy_port, Tier.ADMIN
)
BASELINE_ADMIN_NETWORK_POLICY = ClusterPolicySchema(
    _ALLOWING, "ports", _parse_admin_policy_port, Tier.BASELINE, has_priority=False
)

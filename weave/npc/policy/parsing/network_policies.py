"""Parse NetworkPolicy (networking.k8s.io/v1). Invalid parts fail closed.

A NetworkPolicy only allows traffic, so an invalid peer or port matches nothing, and a rule with an unknown field allows
nothing. If the pod selector is invalid, the policy isolates all pods in its namespace and allows nothing.

Each message in `problems` starts with the path of the field and ends with the consequence.
"""

from collections.abc import Callable, Sequence

from weave.npc.policy.model import (
    AnyPort,
    InvalidRuleEntry,
    NamedPort,
    NetworkPolicy,
    Peer,
    PodPeer,
    PolicyRule,
    Port,
    PortRange,
    Selector,
)
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    check_nested_value_limit,
    expect_int,
    expect_list,
    expect_object,
    expect_text,
    quote,
)
from weave.npc.policy.parsing.parts import parse_ip_block, parse_port_name, parse_protocol
from weave.npc.policy.selectors import EVERYTHING, parse_selector

_DIRECTIONS = {"Ingress": ("ingress", "from"), "Egress": ("egress", "to")}


def parse_network_policy(namespace: str, name: str, spec: object) -> NetworkPolicy:
    """Parse the spec of a NetworkPolicy. This function never raises; errors are listed in `problems`."""
    problems: list[str] = []
    try:
        check_nested_value_limit(spec, "spec")
        read = expect_object(spec, "spec")
    except ManifestError as exc:
        return NetworkPolicy(
            namespace, name, EVERYTHING, (), (), (f"{exc}; the policy isolates all pods in its namespace.",)
        )
    pods = _parse_pod_selector(read, problems)
    governed = _policy_types(read, problems)
    rules = {
        kind: _parse_rules(read, field, peers, problems)
        for kind, (field, peers) in _DIRECTIONS.items()
        if kind in governed
    }
    if pods is None or _has_unknown_field(read, problems):
        rules = dict.fromkeys(rules, ())
    return NetworkPolicy(
        namespace, name, pods or EVERYTHING, rules.get("Ingress"), rules.get("Egress"), tuple(problems)
    )


def _parse_pod_selector(section: Fields, problems: list[str]) -> Selector | None:
    """Return the pod selector; None if it is invalid."""
    try:
        return parse_selector(section.get("podSelector"), "spec.podSelector")
    except ManifestError as exc:
        problems.append(f"{exc}; the policy isolates all pods in its namespace and opens nothing.")
        return None


def _has_unknown_field(section: Fields, problems: list[str]) -> bool:
    unknown = sorted(set(section) - {"podSelector", "policyTypes", "ingress", "egress"})
    if unknown:
        problems.append(
            f"spec has the field {quote(unknown[0])}, which this version does not support; the policy opens nothing."
        )
    return bool(unknown)


def _policy_types(section: Fields, problems: list[str]) -> Sequence[str]:
    """Return the `policyTypes`. The default is Ingress, plus Egress if the policy has egress rules."""
    try:
        types = [
            expect_text(entry, "spec.policyTypes")
            for entry in expect_list(section.get("policyTypes"), "spec.policyTypes")
        ]
        for kind in types:
            if kind not in _DIRECTIONS:
                raise ManifestError(  # noqa: TRY301 - handled below
                    f"spec.policyTypes should have Ingress or Egress, not {quote(kind)}"
                )
    except ManifestError as exc:
        problems.append(f"{exc}; the policy governs both directions.")
        return tuple(_DIRECTIONS)
    if types:
        return types
    return ("Ingress",) if section.get("egress", []) == [] else ("Ingress", "Egress")


def _parse_rules(section: Fields, field: str, peers: str, problems: list[str]) -> tuple[PolicyRule, ...]:
    field_path = f"spec.{field}"
    try:
        listed = expect_list(section.get(field), field_path)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy opens nothing there.")
        return ()
    return tuple(_parse_rule(entry, f"{field_path}[{index}]", peers, problems) for index, entry in enumerate(listed))


def _parse_rule(value: object, field_path: str, peers: str, problems: list[str]) -> PolicyRule:
    try:
        read = expect_object(_reject_null(value, field_path), field_path, (peers, "ports"))
        listed_peers = expect_list(read.get(peers), f"{field_path}.{peers}")
        listed_ports = expect_list(read.get("ports"), f"{field_path}.ports")
    except ManifestError as exc:
        problems.append(f"{exc}; this rule opens nothing.")
        return PolicyRule((InvalidRuleEntry(str(exc)),), None)
    return PolicyRule(
        peers=_parse_list_leniently(
            listed_peers, f"{field_path}.{peers}", _parse_peer, "this peer matches nothing", problems
        ),
        ports=_parse_list_leniently(
            listed_ports, f"{field_path}.ports", _parse_port, "this port matches nothing", problems
        ),
    )


def _parse_list_leniently[T](
    listed: Sequence[object], field_path: str, parse: Callable[[object, str], T], effect: str, problems: list[str]
) -> tuple[T | InvalidRuleEntry, ...] | None:
    """Parse a list, tolerating invalid items. An empty list matches everything and is returned as None."""
    parsed: list[T | InvalidRuleEntry] = []
    for index, entry in enumerate(listed):
        try:
            parsed.append(parse(_reject_null(entry, f"{field_path}[{index}]"), f"{field_path}[{index}]"))
        except ManifestError as exc:
            problems.append(f"{exc}; {effect}.")
            parsed.append(InvalidRuleEntry(str(exc)))
    return tuple(parsed) or None


def _reject_null(value: object, field_path: str) -> object:
    """Reject a null list entry, which would otherwise parse as an empty object and match everything."""
    if value is None:
        raise ManifestError(f"{field_path} is null")
    return value


def _parse_peer(value: object, field_path: str) -> Peer:
    read = expect_object(value, field_path, ("podSelector", "namespaceSelector", "ipBlock"))
    if "ipBlock" in read:
        if len(read) > 1:
            raise ManifestError(f"{field_path} cannot combine ipBlock with a selector; use separate peers")
        return parse_ip_block(read["ipBlock"], f"{field_path}.ipBlock")
    if not read:
        raise ManifestError(f"{field_path} should have podSelector, namespaceSelector or ipBlock")
    namespaces = read.get("namespaceSelector")
    return PodPeer(
        namespace_selector=None
        if namespaces is None
        else parse_selector(namespaces, f"{field_path}.namespaceSelector"),
        pod_selector=parse_selector(read.get("podSelector"), f"{field_path}.podSelector"),
    )


def _parse_port(value: object, field_path: str) -> Port:
    read = expect_object(value, field_path, ("protocol", "port", "endPort"))
    protocol = parse_protocol(read.get("protocol", "TCP"), f"{field_path}.protocol")
    port = read.get("port")
    if "endPort" in read and (port is None or isinstance(port, str)):
        raise ManifestError(f"{field_path} has endPort, which requires port to be a number")
    if port is None:
        return AnyPort(protocol)
    if isinstance(port, str):
        return NamedPort(protocol, parse_port_name(port, f"{field_path}.port"))
    first = expect_int(port, f"{field_path}.port", 1, 65535)
    return PortRange(protocol, first, expect_int(read.get("endPort", first), f"{field_path}.endPort", first, 65535))

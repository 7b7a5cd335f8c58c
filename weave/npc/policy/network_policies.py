"""Parse NetworkPolicy (networking.k8s.io/v1). Invalid parts fail closed.

A NetworkPolicy only allows traffic, so an invalid peer or port matches nothing, and a rule with an unknown field allows
nothing. If the pod selector is invalid, the policy isolates all pods in its namespace and allows nothing.

Each message in `problems` starts with the path of the field and ends with the consequence.
"""

from collections.abc import Callable, Sequence
from typing import TypeVar

from weave.npc.policy.fields import Fields, ManifestError, fields, items, number, quoted, require_bounded, text
from weave.npc.policy.model import (
    AnyPort,
    Invalid,
    NamedPort,
    NetworkPolicy,
    Peer,
    PodPeer,
    PolicyRule,
    Port,
    PortRange,
    Selector,
)
from weave.npc.policy.parts import parse_block_peer, parse_port_name, parse_protocol
from weave.npc.policy.selectors import EVERYTHING, parse_selector

T = TypeVar("T")
_DIRECTIONS = {"Ingress": ("ingress", "from"), "Egress": ("egress", "to")}


def parse_network_policy(namespace: str, name: str, spec: object) -> NetworkPolicy:
    """Parse the spec of a NetworkPolicy. This function never raises; errors are listed in `problems`."""
    problems: list[str] = []
    try:
        require_bounded(spec, "spec")
        read = fields(spec, "spec")
    except ManifestError as exc:
        return NetworkPolicy(
            namespace, name, EVERYTHING, (), (), (f"{exc}; the policy isolates all pods in its namespace.",)
        )
    pods = _selected(read, problems)
    governed = _governed(read, problems)
    rules = {
        kind: _rules(read, field, peers, problems) for kind, (field, peers) in _DIRECTIONS.items() if kind in governed
    }
    if pods is None or _has_unknown_field(read, problems):
        rules = dict.fromkeys(rules, ())
    return NetworkPolicy(
        namespace, name, pods or EVERYTHING, rules.get("Ingress"), rules.get("Egress"), tuple(problems)
    )


def _selected(read: Fields, problems: list[str]) -> Selector | None:
    """Return the pod selector; None if it is invalid."""
    try:
        return parse_selector(read.get("podSelector"), "spec.podSelector")
    except ManifestError as exc:
        problems.append(f"{exc}; the policy isolates all pods in its namespace and opens nothing.")
        return None


def _has_unknown_field(read: Fields, problems: list[str]) -> bool:
    unknown = sorted(set(read) - {"podSelector", "policyTypes", "ingress", "egress"})
    if unknown:
        problems.append(
            f"spec has the field {quoted(unknown[0])}, which this version does not support; the policy opens nothing."
        )
    return bool(unknown)


def _governed(read: Fields, problems: list[str]) -> Sequence[str]:
    """Return the `policyTypes`. The default is Ingress, plus Egress if the policy has egress rules."""
    try:
        types = [text(entry, "spec.policyTypes") for entry in items(read.get("policyTypes"), "spec.policyTypes")]
        for kind in types:
            if kind not in _DIRECTIONS:
                raise ManifestError(  # noqa: TRY301 - handled below
                    f"spec.policyTypes should have Ingress or Egress, not {quoted(kind)}"
                )
    except ManifestError as exc:
        problems.append(f"{exc}; the policy governs both directions.")
        return tuple(_DIRECTIONS)
    if types:
        return types
    return ("Ingress",) if read.get("egress", []) == [] else ("Ingress", "Egress")


def _rules(read: Fields, field: str, peers: str, problems: list[str]) -> tuple[PolicyRule, ...]:
    where = f"spec.{field}"
    try:
        listed = items(read.get(field), where)
    except ManifestError as exc:
        problems.append(f"{exc}; the policy opens nothing there.")
        return ()
    return tuple(_rule(entry, f"{where}[{index}]", peers, problems) for index, entry in enumerate(listed))


def _rule(value: object, where: str, peers: str, problems: list[str]) -> PolicyRule:
    try:
        read = fields(_not_null(value, where), where, (peers, "ports"))
        listed_peers = items(read.get(peers), f"{where}.{peers}")
        listed_ports = items(read.get("ports"), f"{where}.ports")
    except ManifestError as exc:
        problems.append(f"{exc}; this rule opens nothing.")
        return PolicyRule((Invalid(str(exc)),), None)
    return PolicyRule(
        peers=_each(listed_peers, f"{where}.{peers}", _peer, "this peer matches nothing", problems),
        ports=_each(listed_ports, f"{where}.ports", _port, "this port matches nothing", problems),
    )


def _each(
    listed: Sequence[object], where: str, parse: Callable[[object, str], T], effect: str, problems: list[str]
) -> tuple[T | Invalid, ...] | None:
    """Parse a list, tolerating invalid items. An empty list matches everything and is returned as None."""
    found: list[T | Invalid] = []
    for index, entry in enumerate(listed):
        try:
            found.append(parse(_not_null(entry, f"{where}[{index}]"), f"{where}[{index}]"))
        except ManifestError as exc:
            problems.append(f"{exc}; {effect}.")
            found.append(Invalid(str(exc)))
    return tuple(found) or None


def _not_null(value: object, where: str) -> object:
    """Reject a null list entry, which would otherwise parse as an empty object and match everything."""
    if value is None:
        raise ManifestError(f"{where} is null")
    return value


def _peer(value: object, where: str) -> Peer:
    read = fields(value, where, ("podSelector", "namespaceSelector", "ipBlock"))
    if "ipBlock" in read:
        if len(read) > 1:
            raise ManifestError(f"{where} cannot combine ipBlock with a selector; use separate peers")
        return parse_block_peer(read["ipBlock"], f"{where}.ipBlock")
    if not read:
        raise ManifestError(f"{where} should have podSelector, namespaceSelector or ipBlock")
    namespaces = read.get("namespaceSelector")
    return PodPeer(
        namespaces=None if namespaces is None else parse_selector(namespaces, f"{where}.namespaceSelector"),
        pods=parse_selector(read.get("podSelector"), f"{where}.podSelector"),
    )


def _port(value: object, where: str) -> Port:
    read = fields(value, where, ("protocol", "port", "endPort"))
    protocol = parse_protocol(read.get("protocol", "TCP"), f"{where}.protocol")
    port = read.get("port")
    if "endPort" in read and (port is None or isinstance(port, str)):
        raise ManifestError(f"{where} has endPort, which requires port to be a number")
    if port is None:
        return AnyPort(protocol)
    if isinstance(port, str):
        return NamedPort(protocol, parse_port_name(port, f"{where}.port"))
    first = number(port, f"{where}.port", 1, 65535)
    return PortRange(protocol, first, number(read.get("endPort", first), f"{where}.endPort", first, 65535))

"""Format suggested policies as manifests: YAML with a comment on each rule, or JSON. No I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence

import yaml

from weave.api.text.formatting import abbreviate_list, format_age
from weave.model.protocols import DNS_PORT
from weave.npc.explain.suggestions.identity import Workload
from weave.npc.explain.suggestions.suggestion import PolicySuggestions, SuggestedPolicy, SuggestedRule
from weave.npc.policy.model import Direction, Operator, Protocol, Selector
from weave.npc.policy.parsing.manifests import NAME_LABEL

Manifest = Mapping[str, object]
PEERS = {Direction.INGRESS: "from", Direction.EGRESS: "to"}
DNS_RULE: Manifest = {
    "ports": [{"port": DNS_PORT, "protocol": protocol.value} for protocol in (Protocol.UDP, Protocol.TCP)]
}
MAX_NAMES = 3
"""A comment lists at most this many peers."""


# Manifests


def suggestion_json(suggestion: PolicySuggestions) -> Manifest:
    """Return the policies as a List for `kubectl apply`."""
    return {"apiVersion": "v1", "kind": "List", "items": [policy_manifest(policy) for policy in suggestion.policies]}


def policy_manifest(policy: SuggestedPolicy) -> Manifest:
    """Return a policy as a NetworkPolicy."""
    return {
        **_manifest_header(policy),
        "spec": {
            **_policy_spec(policy),
            **{
                direction.value: [manifest for _, manifest in _rules_with_comments(policy, direction)]
                for direction in policy.directions
            },
        },
    }


def _manifest_header(policy: SuggestedPolicy) -> Manifest:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": policy.name, "namespace": policy.workload.namespace},
    }


def _policy_spec(policy: SuggestedPolicy) -> Manifest:
    types = [direction.value.capitalize() for direction in policy.directions]
    return {"podSelector": _selector_manifest(policy.workload.selector), "policyTypes": types}


def _rules_with_comments(policy: SuggestedPolicy, direction: Direction) -> Iterator[tuple[str, Manifest]]:
    """Yield (YAML comment, rule manifest) for each ingress rule or each egress rule of a suggested policy."""
    for rule in policy.ingress if direction is Direction.INGRESS else policy.egress:
        peers = (
            [{"ipBlock": {"cidr": block}} for block in rule.cidr_blocks]
            if rule.peer_workload is None
            else [_peer_manifest(rule.peer_workload, policy.workload.namespace)]
        )
        ports = [{"port": port, "protocol": protocol.value} for protocol, port in rule.ports]
        yield _rule_comment(rule, PEERS[direction]), {**({PEERS[direction]: peers} if peers else {}), "ports": ports}
    if direction is Direction.EGRESS and policy.includes_dns_egress_rule:
        yield "name servers", DNS_RULE


def _peer_manifest(workload: Workload, namespace: str) -> Manifest:
    pods = {"podSelector": _selector_manifest(workload.selector)}
    if workload.namespace == namespace:
        return pods
    return {"namespaceSelector": {"matchLabels": {NAME_LABEL: workload.namespace}}, **pods}


def _selector_manifest(selector: Selector) -> Manifest:
    labels = {
        requirement.key: min(requirement.values)
        for requirement in selector.requirements
        if requirement.operator is Operator.IN
    }
    others = [
        {"key": requirement.key, "operator": requirement.operator.value}
        for requirement in selector.requirements
        if requirement.operator is not Operator.IN
    ]
    return {**({"matchLabels": labels} if labels else {}), **({"matchExpressions": others} if others else {})}


def _rule_comment(rule: SuggestedRule, preposition: str) -> str:
    names = f"{preposition} {_abbreviate_names(rule.peer_names)}: " if rule.peer_names else ""
    times = (
        f"{rule.connection_count} connection{'' if rule.connection_count == 1 else 's'}, "
        if rule.connection_count
        else ""
    )
    return f"{names}{times}last {format_age(rule.seconds_since_last_connection)} ago"


def _abbreviate_names(names: Sequence[str]) -> str:
    return abbreviate_list([name if name.isprintable() else ascii(name) for name in names], MAX_NAMES)


# YAML


class _Dumper(yaml.CSafeDumper):  # type: ignore[misc]
    """A dumper that also quotes the strings that only kubectl reads as a boolean or a number, such as `y` and `1e3`."""


_Dumper.add_implicit_resolver("!ambiguous", re.compile(r"([yYnN]|[0-9][^/]*)$"), None)


def suggestion_yaml(suggestion: PolicySuggestions, since: str) -> str:
    """Return the policies as YAML documents for the user to review and apply."""
    return "\n".join("\n".join(_yaml_document(policy, since)) for policy in suggestion.policies)


def _yaml_document(policy: SuggestedPolicy, since: str) -> Iterator[str]:
    yield "---"
    yield f"# What {_abbreviate_names([str(key) for key in policy.workload.pods])} did in the last {since}."
    if not policy.workload.has_label or len(policy.workload.names) > 1:
        yield "# These pods have no distinguishing label, so they share this policy. Label them to separate them."
    yield from _yaml_lines(_manifest_header(policy))
    yield "spec:"
    yield from (f"  {line}" for line in _yaml_lines(_policy_spec(policy)))
    for direction in policy.directions:
        rules = list(_rules_with_comments(policy, direction))
        yield f"  {direction.value}:{'' if rules else ' []'}"
        for comment, manifest in rules:
            yield f"  # {comment}"
            yield from (f"  {line}" for line in _yaml_lines([manifest]))


def _yaml_lines(value: Manifest | Sequence[Manifest]) -> list[str]:
    return str(yaml.dump(value, Dumper=_Dumper, sort_keys=False)).splitlines()

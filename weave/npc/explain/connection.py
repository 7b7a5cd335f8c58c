"""Explain why one connection is allowed or denied, as text and as JSON. No I/O.

JSON: `{"source", "destination", "protocol", "port", "allowed", "egress": D, "ingress": D}`, plus `request` for an HTTP
request. Source and destination are `{"pod", "address"}`, plus `domain` for a domain name, or `unknown_client`. D is
`{"allowed", "findings": [{"stage", "verdict", "policies", "rule", "rule_name", "reason", "origin"}], "problems":
[{"policy", "problem"}]}`. `verdict` is accept, deny or next. `rule` is the rule's index from 0, as in the manifest of a
NetworkPolicy. `origin` is host, network or label.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby

from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.npc.policy.evaluation.evaluator import (
    DirectionDecision,
    EvaluationStage,
    StageResult,
    StageVerdict,
    evaluate,
    evaluate_direction,
)
from weave.npc.policy.evaluation.matching import (
    ConnectionEndpoint,
    PodConnection,
    PolicyIndex,
    is_in_other_cluster,
    rules_of,
    tier_rules_of,
)
from weave.npc.policy.model import (
    AnyPort,
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    Direction,
    DomainPeer,
    ExternalPeer,
    HostPeer,
    IcmpType,
    InvalidRuleEntry,
    MultiClusterPeer,
    NamedPort,
    NamespacedName,
    NetworkPolicy,
    NodePeer,
    Operator,
    Peer,
    PodPeer,
    PolicyOrigin,
    PolicyRule,
    Port,
    PortRange,
    Selector,
    ServicePeer,
    TierRule,
)
from weave.npc.policy.parsing.label_policies import INTERNET, has_internet_entry
from weave.npc.policy.requests import describe_l7_pattern
from weave.npc.policy.selectors import EVERYTHING, format_selector

CLUSTER_STAGES = (EvaluationStage.ADMIN, EvaluationStage.BASELINE)
PREPOSITIONS = {Direction.EGRESS: "to", Direction.INGRESS: "from"}
TIER_ACTIONS = {
    StageVerdict.ACCEPT: "accepts the connection",
    StageVerdict.DENY: "denies the connection",
    StageVerdict.NEXT: "skips the rest of the tier (Pass)",
}
ORIGIN_HEADINGS = {
    PolicyOrigin.HOST: "the host's policy files",
    PolicyOrigin.LOCAL: "the host's local policies",
    PolicyOrigin.NETWORK: "the network's policy set",
    PolicyOrigin.LABEL: "the container's labels",
}


# Text


def explain_verdicts_text(policies: PolicyIndex, connections: Sequence[PodConnection]) -> str:
    """Explain the policy verdicts for these connections as text; identical explanations are printed once."""
    alike: dict[object, list[PodConnection]] = {}
    for connection in connections:
        alike.setdefault((evaluate(policies, connection), connection.port), []).append(connection)
    parts = []
    for first, *others in alike.values():
        also = "".join(
            f"\nsame verdict for: {_describe_endpoint(other.source)} → {_describe_endpoint(other.destination)}"
            for other in others
        )
        parts.append(connection_verdict_text(policies, first) + (f"\n{also}" if also else ""))
    return "\n\n".join(parts)


def connection_verdict_text(policies: PolicyIndex, connection: PodConnection) -> str:
    """Explain the verdict for a connection, for egress and for ingress."""
    verdict = evaluate(policies, connection)
    head = (
        f"{_describe_endpoint(connection.source)} → {_describe_endpoint(connection.destination)}, "
        f"{_format_port(connection)}: "
        f"{_format_verdict(verdict.is_allowed)}"
    )
    is_partial = any(
        _describe_other_cluster(policies, endpoint) for endpoint in (connection.source, connection.destination)
    )
    lines = [f"{head} by this cluster" if is_partial else head]
    for decision, endpoint in ((verdict.egress, connection.source), (verdict.ingress, connection.destination)):
        if cluster := _describe_other_cluster(policies, endpoint):
            lines += [
                "",
                f"{decision.direction.value} of {_describe_endpoint(endpoint)}: decided by {cluster}",
                "  to evaluate that cluster's policies, run `weave policy trace` on one of its hosts",
            ]
            continue
        lines += [
            "",
            f"{decision.direction.value} of {_describe_endpoint(endpoint)}: {_format_verdict(decision.is_allowed)}",
        ]
        lines += [f"  {text}" for text in _decision_lines(policies, decision)]
        lines += [
            f"  only these requests are allowed: {text}"
            for text in _allowed_http_request_lines(policies, connection, decision)
        ]
    if connection.destination.is_unresolved_name and not verdict.is_allowed:
        lines += ["", "CIDR rules are not evaluated for a domain name. To evaluate them, trace to an IP address."]
    if connection.destination.pod is None and has_internet_entry(policies.snapshot, connection.source.pod):
        lines += ["", *_internet_notes(policies.snapshot, connection)]
    return "\n".join(lines)


def _internet_notes(cluster: ClusterSnapshot, connection: PodConnection) -> Iterator[str]:
    """Yield what `@internet` excludes, and what the verdict assumes."""
    local, source = cluster.local_networks, connection.source.pod
    assert local is not None
    assert source is not None
    prefixes = f", and on {local.node} also {', '.join(map(str, local.prefixes))}" if local.prefixes else ""
    yield f"{INTERNET} excludes private and other special-purpose ranges, and the IPs of weave hosts{prefixes}."
    if source.node != local.node:
        yield f"{source.node} enforces the label, with its own on-link prefixes. For its verdict, trace on that host."
    if connection.destination.is_unresolved_name:
        yield "The name is not resolved, so the verdict assumes a public IP that is not excluded."


def _describe_other_cluster(policies: PolicyIndex, endpoint: ConnectionEndpoint) -> str:
    """Describe the other cluster that an endpoint is in; empty if the endpoint is local or external."""
    if endpoint.pod is not None or not is_in_other_cluster(policies, endpoint):
        return ""
    return next(
        (
            f"the cluster {joined.cluster}"
            for joined in policies.snapshot.joined_cluster_endpoints
            if endpoint.address in joined.addresses
        ),
        "another cluster",
    )


def _allowed_http_request_lines(
    policies: PolicyIndex, connection: PodConnection, denied: DirectionDecision
) -> Iterator[str]:
    """If the queried HTTP request is denied, yield the request patterns that are allowed on the same connection."""
    if denied.is_allowed or connection.request is None:
        return
    results = evaluate_direction(policies, replace(connection, request=None), denied.direction).stage_results
    if results[-1].verdict is StageVerdict.DENY:
        return
    decided = [result for result in results if result.origin is denied.stage_results[-1].origin][-1]
    if (
        decided.stage is EvaluationStage.POLICY
        and decided.verdict is StageVerdict.ACCEPT
        and decided.rule_index is not None
    ):
        policy = _find_network_policy(policies.snapshot, decided.policy_names[0], decided.origin)
        rule = (rules_of(policy, denied.direction) or ())[decided.rule_index]
        yield ", or ".join(map(describe_l7_pattern, rule.allowed_requests or ()))


def explain_denial(policies: PolicyIndex, connection: PodConnection) -> str:
    """Return a one-line reason why a connection is denied; empty if it is allowed."""
    verdict = evaluate(policies, connection)
    for decision, endpoint in ((verdict.egress, connection.source), (verdict.ingress, connection.destination)):
        if not decision.is_allowed:
            text = "; ".join(line.strip() for line in _decision_lines(policies, decision))
            return f"{decision.direction.value} of {_describe_endpoint(endpoint)} is denied: {text}"
    return ""


def summarise_allowed_connection(policies: PolicyIndex, connection: PodConnection) -> str:
    """Describe an allowed connection in one line, with the policies that allow it."""
    verdict = evaluate(policies, connection)
    names = [
        name
        for result in (*verdict.egress.stage_results, *verdict.ingress.stage_results)
        if result.verdict is StageVerdict.ACCEPT
        for name in result.policy_names
    ]
    return (
        f"{_describe_endpoint(connection.source)} → {_describe_endpoint(connection.destination)} "
        f"{_format_port(connection)} "
        f"({'allowed by ' + ', '.join(names) if names else 'no policy restricts the connection'})"
    )


def _describe_endpoint(endpoint: ConnectionEndpoint) -> str:
    if endpoint.is_unknown_client:
        return "an unknown client (docker-proxy)"
    if endpoint.domain_name and endpoint.address is not None:
        return f"{endpoint.domain_name} ({endpoint.address})"
    if endpoint.pod is None:
        return endpoint.domain_name or str(endpoint.address)
    name = f"{endpoint.pod.namespace}/{endpoint.pod.name}"
    return f"{name} ({endpoint.address})" if endpoint.address is not None else f"{name} (no address yet)"


def _format_verdict(allowed: bool) -> str:
    return "allowed" if allowed else "denied"


def _format_port(connection: PodConnection) -> str:
    if connection.protocol is None:
        return "icmp"
    request = connection.request
    return f"{connection.protocol.value.lower()}/{connection.port}" + (f" {request}" if request else "")


def _decision_lines(policies: PolicyIndex, decision: DirectionDecision) -> Iterator[str]:
    has_headings = any(result.origin is not PolicyOrigin.HOST for result in decision.stage_results)
    stages = (result for result in decision.stage_results if not _is_omitted(result))
    for origin, results in groupby(stages, key=lambda result: result.origin):
        if has_headings:
            yield f"[{ORIGIN_HEADINGS[origin]}]"
        for result in results:
            yield from _explain_evaluation_stage(policies, decision.direction, result)
    for name, problem in _policy_errors(policies, decision):
        yield f"! {name}: {problem}"


def _is_omitted(result: StageResult) -> bool:
    """Return whether a stage needs no explanation: the connection is not exempt, or labels have no such stage."""
    if result.stage is EvaluationStage.EXEMPT:
        return result.verdict is StageVerdict.NEXT
    return result.origin is PolicyOrigin.LABEL and result.stage is not EvaluationStage.POLICY


def _explain_evaluation_stage(policies: PolicyIndex, direction: Direction, finding: StageResult) -> Iterator[str]:
    match finding:
        case StageResult(stage=EvaluationStage.EXEMPT, verdict=StageVerdict.ACCEPT, reason=reason):
            yield f"{reason}"
        case StageResult(stage=EvaluationStage.DEFAULT):
            yield "no policy applies, so the connection is allowed by default"
        case StageResult(stage=stage, policy_names=(name,), rule_index=int(number)) if stage in CLUSTER_STAGES:
            action = TIER_ACTIONS[finding.verdict]
            title = f" {finding.rule_name!r}" if finding.rule_name else ""
            rule = tier_rules_of(policies.snapshot.cluster_policies[finding.origin.qualify(name)], direction)[number]
            place = rule.field_path or f"{direction.value}[{number}]"
            yield f"{stage.value}: {cluster_policy_display_name(name)} {action} in rule {place}{title}"
            yield f"  {_describe_rule(rule, direction)}"
        case StageResult(stage=stage) if stage in CLUSTER_STAGES:
            yield f"{stage.value}: no rule matches"
        case StageResult(verdict=StageVerdict.ACCEPT, policy_names=(name,), rule_index=int(number)):
            rules = rules_of(_find_network_policy(policies.snapshot, name, finding.origin), direction)
            assert rules is not None
            place = rules[number].field_path or f"{direction.value}[{number}]"
            yield f"NetworkPolicy {name} allows the connection in rule {place}"
            yield f"  {_describe_rule(rules[number], direction)}"
        case StageResult(verdict=StageVerdict.DENY, policy_names=names):
            yield f"isolated by NetworkPolicy {', '.join(names)}; no rule allows the connection"
        case StageResult(stage=EvaluationStage.POLICY):
            yield "NetworkPolicy: no policy isolates this pod in this direction"


def cluster_policy_display_name(name: str) -> str:
    """Return the name of a cluster-wide policy, prefixed with its kind, such as `ClusterNetworkPolicy`."""
    return name.replace("/", " ", 1) if "/" in name else f"ClusterNetworkPolicy {name}"


def parse_policy_key(name: str, origin: PolicyOrigin) -> NamespacedName:
    """Return the key of the NetworkPolicy that a `StageResult` names."""
    namespace, _, own = name.partition("/")
    return NamespacedName(namespace, origin.qualify(own))


def _find_network_policy(cluster: ClusterSnapshot, name: str, origin: PolicyOrigin) -> NetworkPolicy:
    return cluster.policies[parse_policy_key(name, origin)]


def _describe_rule(rule: PolicyRule | TierRule, direction: Direction) -> str:
    peers = "any peer" if rule.peers is None else ", or ".join(map(describe_peer, rule.peers))
    ports = "every port" if rule.ports is None else ", ".join(map(_describe_port, rule.ports))
    requests = rule.allowed_requests if isinstance(rule, PolicyRule) else None
    only = "" if requests is None else f"; only {', or '.join(map(describe_l7_pattern, requests))}"
    return f"{PREPOSITIONS[direction]} {peers}; {ports}{only}"


def describe_peer(peer: Peer) -> str:
    """Describe the peer (source or destination) of a policy rule for display."""
    match peer:
        case PodPeer(namespaces, pods):
            if namespaces == EVERYTHING and (service := _name_compose_service(pods)):
                return f"the Compose service {service}"
            which = f"pods {format_selector(pods)}" if pods.requirements else "all pods"
            if namespaces is None:
                return f"{which} in the policy's namespace"
            return (
                f"{which} of namespaces {format_selector(namespaces)}"
                if namespaces.requirements
                else (f"{which} of all namespaces")
            )
        case MultiClusterPeer(clusters, local):
            return f"{describe_peer(local)} in " + (
                f"clusters {format_selector(clusters)}" if clusters.requirements else "all clusters"
            )
        case CidrPeer(block, excepts):
            return f"{block}" + (f" except {', '.join(map(str, excepts))}" if excepts else "")
        case DomainPeer(names):
            return " or ".join(names)
        case ExternalPeer(CidrPeer(block), is_internet=True):
            return f"the IPv{block.version} internet"
        case ExternalPeer(addresses):
            return f"{describe_peer(addresses)} (except pods and nodes)"
        case NodePeer(nodes):
            return f"nodes {format_selector(nodes)}" if nodes.requirements else "all nodes"
        case HostPeer(is_local):
            return "the pod's own node" if is_local else "all nodes except the pod's own"
        case ServicePeer(namespace, name, services):
            which = f"service {name}" if name else f"services {format_selector(services)}".rstrip()
            return f"the backends of {which} in {f'namespace {namespace}' if namespace else 'any namespace'}"
        case InvalidRuleEntry(reason):
            return f"an invalid or unsupported entry ({reason})"


def _name_compose_service(selector: Selector) -> str:
    """Return `PROJECT/SERVICE` if a selector matches exactly one Compose service; otherwise an empty string."""
    shape = [(term.key, term.operator, len(term.values)) for term in selector.requirements]
    if shape != [(COMPOSE_PROJECT, Operator.IN, 1), (COMPOSE_SERVICE, Operator.IN, 1)]:
        return ""
    return "/".join(min(term.values) for term in selector.requirements)


def _describe_port(port: Port | InvalidRuleEntry) -> str:
    match port:
        case AnyPort(protocol):
            return f"every {protocol.value} port"
        case PortRange(protocol, first, last):
            return f"{protocol.value.lower()}/{first}" + ("" if first == last else f"-{last}")
        case IcmpType(number):
            return f"ICMP type {number}"
        case NamedPort(protocol, name):
            return f"the port named {name}" + ("" if protocol is None else f" ({protocol.value})")
        case InvalidRuleEntry(reason):
            return f"an invalid or unsupported entry ({reason})"


def _policy_errors(policies: PolicyIndex, decision: DirectionDecision) -> Iterator[tuple[str, str]]:
    """Yield the errors of the policies that took part in a decision."""
    for finding in decision.stage_results:
        for name in finding.policy_names:
            policy: NetworkPolicy | ClusterPolicy = (
                policies.snapshot.cluster_policies[finding.origin.qualify(name)]
                if finding.stage in CLUSTER_STAGES
                else _find_network_policy(policies.snapshot, name, finding.origin)
            )
            for problem in policy.problems:
                yield name, problem


# JSON


def explain_verdicts_json(policies: PolicyIndex, connections: Sequence[PodConnection]) -> dict[str, object]:
    """Explain the policy verdicts for these connections as JSON.

    The top-level object describes one connection, a denied one if there is any. The key `also` lists the others.
    """
    first, *others = sort_denied_first(policies, connections)
    return {
        **connection_verdict_json(policies, first),
        "also": [connection_verdict_json(policies, other) for other in others],
    }


def sort_denied_first(policies: PolicyIndex, connections: Sequence[PodConnection]) -> list[PodConnection]:
    """Return the denied connections, followed by the allowed connections."""
    return sorted(connections, key=lambda connection: evaluate(policies, connection).is_allowed)


def connection_verdict_json(policies: PolicyIndex, connection: PodConnection) -> dict[str, object]:
    """Explain the verdict for a connection as JSON."""
    verdict = evaluate(policies, connection)
    return {
        "source": _endpoint_json(connection.source),
        "destination": _endpoint_json(connection.destination),
        "protocol": connection.protocol.value if connection.protocol else None,
        "port": connection.port,
        **({"request": str(connection.request)} if connection.request else {}),
        "allowed": verdict.is_allowed,
        "egress": _decision_json(policies, verdict.egress),
        "ingress": _decision_json(policies, verdict.ingress),
    }


def _endpoint_json(endpoint: ConnectionEndpoint) -> object:
    if endpoint.is_unknown_client:
        return {"pod": None, "address": None, "unknown_client": True}
    domain = {"domain": endpoint.domain_name} if endpoint.domain_name else {}
    return {
        **domain,
        "pod": None if endpoint.pod is None else f"{endpoint.pod.namespace}/{endpoint.pod.name}",
        "address": None if endpoint.address is None else str(endpoint.address),
    }


def _decision_json(policies: PolicyIndex, decision: DirectionDecision) -> object:
    return {
        "allowed": decision.is_allowed,
        "findings": [
            {
                "stage": finding.stage.value,
                "verdict": finding.verdict.value,
                "policies": list(finding.policy_names),
                "rule": finding.rule_index,
                "rule_name": finding.rule_name,
                "reason": finding.reason,
                "origin": finding.origin.value,
            }
            for finding in decision.stage_results
        ],
        "problems": [{"policy": name, "problem": problem} for name, problem in _policy_errors(policies, decision)],
    }

"""List the HTTP requests that are allowed between endpoints, and how a policy change affects them. No I/O.

This module complements `reachability`, which treats a port with HTTP rules as open.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from weave.npc.explain.reachability import contains_port, group_pair_json
from weave.npc.policy.evaluation.groups import (
    EndpointGroup,
    collect_references,
    group_endpoints,
    port_equivalence_classes,
)
from weave.npc.policy.evaluation.matching import PolicyIndex, ports_with_http_rules
from weave.npc.policy.evaluation.matrix import ReachabilityMatrix, bit_indexes, replace_policies
from weave.npc.policy.model import ClusterSnapshot, ContentPattern, Direction, Protocol
from weave.npc.policy.requests import describe_l7_pattern

_Place = tuple[int, int, int]
"""The indexes of the source and destination groups, and the TCP port."""


@dataclass(frozen=True, slots=True)
class AllowedHttpRequests:
    """The requests that a source may send to a destination port with HTTP rules."""

    source: EndpointGroup
    destination: EndpointGroup
    port: int
    requests: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class HttpAccessChange:
    """The HTTP requests that a policy change newly allows or denies, from one source to one destination port."""

    source: EndpointGroup
    destination: EndpointGroup
    port: int
    newly_allowed: tuple[str, ...] = ()
    newly_denied: tuple[str, ...] = ()
    new_allowlist: tuple[str, ...] = ()
    """The only requests allowed after the change, if the port was fully open or closed before."""


def list_allowed_http_requests(cluster: ClusterSnapshot, family: int) -> list[AllowedHttpRequests]:
    """Return the requests that are allowed on ports with HTTP rules."""
    mentions = collect_references([cluster])
    matrix = ReachabilityMatrix(
        PolicyIndex(cluster), group_endpoints(cluster, mentions, family), port_equivalence_classes(cluster, mentions)
    )
    return [
        AllowedHttpRequests(matrix.groups[row], matrix.groups[column], port, requests)
        for (row, column, port), requests in sorted(_allowed_http_requests_by_port(matrix).items())
    ]


def diff_allowed_http_requests(before: ClusterSnapshot, after: ClusterSnapshot, family: int) -> list[HttpAccessChange]:
    """Return how the allowed HTTP requests would change if the policies in `after` replaced those in `before`."""
    after = replace_policies(before, after)
    mentions = collect_references([before, after])
    endpoints = group_endpoints(before, mentions, family)
    ports = port_equivalence_classes(before, mentions)
    old = ReachabilityMatrix(PolicyIndex(before), endpoints, ports)
    new = ReachabilityMatrix(PolicyIndex(after), endpoints, ports)
    was = _allowed_http_requests_by_port(old)
    becomes = _allowed_http_requests_by_port(new)
    changes = []
    for place in sorted(was.keys() | becomes.keys()):
        row, column, port = place
        endpoints_and_port = endpoints[row], endpoints[column], port
        if place not in was:
            changes.append(HttpAccessChange(*endpoints_and_port, new_allowlist=becomes[place]))
        elif place in becomes:
            opens, closes = (
                tuple(request for request in some if request not in others)
                for some, others in ((becomes[place], was[place]), (was[place], becomes[place]))
            )
            changes += [HttpAccessChange(*endpoints_and_port, opens, closes)] if opens or closes else []
        elif _is_tcp_port_allowed(new, place):
            changes.append(HttpAccessChange(*endpoints_and_port, newly_allowed=("any request",)))
    return changes


def _allowed_http_requests_by_port(matrix: ReachabilityMatrix) -> Mapping[_Place, tuple[str, ...]]:
    """Return the allowed HTTP requests by source group, destination group and port, for ports with HTTP rules."""
    requests: dict[_Place, set[ContentPattern]] = {}
    for index, group in enumerate(matrix.groups):
        pod = group.representative.pod
        if pod is None or pod.host_network:
            continue
        for direction in Direction:
            for port in ports_with_http_rules(matrix.policies.selecting_policies(pod, direction), pod, direction):
                for _, pattern, matched in matrix.http_rules_on_port(index, port, direction)[1]:
                    for other in bit_indexes(matched):
                        row, column = (other, index) if direction is Direction.INGRESS else (index, other)
                        requests.setdefault((row, column, port), set()).add(pattern)
    return {
        place: tuple(sorted(map(describe_l7_pattern, patterns)))
        for place, patterns in requests.items()
        if matrix.destination_groups_to_show(place[0]) >> place[1] & 1 and _is_tcp_port_allowed(matrix, place)
    }


def _is_tcp_port_allowed(matrix: ReachabilityMatrix, indexes: _Place) -> bool:
    row, column, port = indexes
    return any(
        contains_port(ports, Protocol.TCP, port) and reachable[row] >> column & 1
        for ports, reachable in zip(matrix.port_classes, matrix.reachable_groups, strict=True)
    )


# Output


def format_allowed_http_requests(
    allowed: Iterable[AllowedHttpRequests], selected: tuple[Protocol | None, int] | None = None
) -> str:
    """Format the allowed HTTP requests as text: for all ports, or only for the port `selected`.

    Sources that may send the same requests to the same destination port share a line.
    """
    lines: dict[tuple[str, int, tuple[str, ...]], list[str]] = {}
    for entry in allowed:
        if selected in (None, (Protocol.TCP, entry.port)):
            lines.setdefault((str(entry.destination), entry.port, entry.requests), []).append(str(entry.source))
    return "\n".join(
        f"    from {', '.join(sources)} to {destination} tcp/{number}: {', or '.join(requests)}"
        for (destination, number, requests), sources in lines.items()
    )


def http_access_changes_text(changes: Sequence[HttpAccessChange]) -> str:
    """Format as text how a policy change affects the allowed HTTP requests."""
    return "\n".join(
        f"{verb:<7} {change.source} → {change.destination}  tcp/{change.port} {', or '.join(requests)}"
        for change in changes
        for verb, requests in (
            ("limits", change.new_allowlist),
            ("opens", change.newly_allowed),
            ("closes", change.newly_denied),
        )
        if requests
    )


def allowed_http_requests_json(allowed: Iterable[AllowedHttpRequests]) -> list[object]:
    """Return the allowed requests as JSON: `[{"from", "to", "port", "requests"}]`."""
    return [
        {**group_pair_json(entry.source, entry.destination), "port": entry.port, "requests": list(entry.requests)}
        for entry in allowed
    ]


def http_access_changes_json(changes: Iterable[HttpAccessChange]) -> list[object]:
    """Return request changes as JSON: `[{"from", "to", "port", "opens", "closes", "limits"}]`."""
    return [
        {
            **group_pair_json(change.source, change.destination),
            "port": change.port,
            "opens": list(change.newly_allowed),
            "closes": list(change.newly_denied),
            "limits": list(change.new_allowlist),
        }
        for change in changes
    ]

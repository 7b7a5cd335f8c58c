"""List the HTTP requests that are allowed between endpoints, and how a policy change affects them. No I/O.

This module complements `reachability`, which treats a port with HTTP rules as open.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from weave.npc.explain.reachability import contains_port
from weave.npc.policy.groups import EndGroup, group_ends, group_ports, mentions_of
from weave.npc.policy.matching import Policies, ports_with_requests
from weave.npc.policy.matrix import Matrix, members, reported_destinations, same_ends
from weave.npc.policy.model import Cluster, ContentPattern, Direction, Protocol
from weave.npc.policy.requests import describe_request

_Place = tuple[int, int, int]
"""The indexes of the source and destination groups, and the TCP port."""


@dataclass(frozen=True, slots=True)
class AllowedRequests:
    """The requests that a source may send to a destination port with HTTP rules."""

    source: EndGroup
    destination: EndGroup
    port: int
    requests: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RequestChange:
    """The HTTP requests that a policy change newly allows or denies, from one source to one destination port."""

    source: EndGroup
    destination: EndGroup
    port: int
    opens: tuple[str, ...] = ()
    closes: tuple[str, ...] = ()
    limits: tuple[str, ...] = ()
    """The only requests allowed after the change, if the port was fully open or closed before."""


def allowed_requests(cluster: Cluster, family: int) -> list[AllowedRequests]:
    """Return the requests that are allowed on ports with HTTP rules."""
    found = mentions_of([cluster])
    matrix = Matrix(Policies(cluster), group_ends(cluster, found, family), group_ports(cluster, found))
    return [
        AllowedRequests(matrix.groups[row], matrix.groups[column], port, requests)
        for (row, column, port), requests in sorted(_limited(matrix).items())
    ]


def request_changes(before: Cluster, after: Cluster, family: int) -> list[RequestChange]:
    """Return how the allowed HTTP requests would change if the policies in `after` replaced those in `before`."""
    after = same_ends(before, after)
    found = mentions_of([before, after])
    ends, ports = group_ends(before, found, family), group_ports(before, found)
    old, new = Matrix(Policies(before), ends, ports), Matrix(Policies(after), ends, ports)
    was, becomes = _limited(old), _limited(new)
    changes = []
    for place in sorted(was.keys() | becomes.keys()):
        row, column, port = place
        ends_and_port = ends[row], ends[column], port
        if place not in was:
            changes.append(RequestChange(*ends_and_port, limits=becomes[place]))
        elif place in becomes:
            opens, closes = (
                tuple(one for one in some if one not in others)
                for some, others in ((becomes[place], was[place]), (was[place], becomes[place]))
            )
            changes += [RequestChange(*ends_and_port, opens, closes)] if opens or closes else []
        elif _is_open(new, place):
            changes.append(RequestChange(*ends_and_port, opens=("any request",)))
    return changes


def _limited(matrix: Matrix) -> Mapping[_Place, tuple[str, ...]]:
    """Return the allowed HTTP requests by source group, destination group and port, for ports with HTTP rules."""
    found: dict[_Place, set[ContentPattern]] = {}
    for index, group in enumerate(matrix.groups):
        pod = group.end.pod
        if pod is None or pod.host_network:
            continue
        for direction in Direction:
            for port in ports_with_requests(matrix.policies.governing(pod, direction), pod, direction):
                for _, pattern, matched in matrix.requests_over(index, port, direction)[1]:
                    for other in members(matched):
                        row, column = (other, index) if direction is Direction.INGRESS else (index, other)
                        found.setdefault((row, column, port), set()).add(pattern)
    return {
        place: tuple(sorted(map(describe_request, patterns)))
        for place, patterns in found.items()
        if reported_destinations(matrix.groups, place[0]) >> place[1] & 1 and _is_open(matrix, place)
    }


def _is_open(matrix: Matrix, place: _Place) -> bool:
    row, column, port = place
    return any(
        contains_port(ports, Protocol.TCP, port) and reachable[row] >> column & 1
        for ports, reachable in zip(matrix.ports, matrix.reachable, strict=True)
    )


# Output


def requests_text(found: Iterable[AllowedRequests], selected: tuple[Protocol | None, int] | None = None) -> str:
    """Format the allowed HTTP requests as text: for all ports, or only for the port `selected`.

    Sources that may send the same requests to the same destination port share a line.
    """
    lines: dict[tuple[str, int, tuple[str, ...]], list[str]] = {}
    for one in found:
        if selected in (None, (Protocol.TCP, one.port)):
            lines.setdefault((str(one.destination), one.port, one.requests), []).append(str(one.source))
    return "\n".join(
        f"    from {', '.join(sources)} to {destination} tcp/{number}: {', or '.join(requests)}"
        for (destination, number, requests), sources in lines.items()
    )


def request_changes_text(changes: Sequence[RequestChange]) -> str:
    """Format as text how a policy change affects the allowed HTTP requests."""
    return "\n".join(
        f"{verb:<7} {change.source} → {change.destination}  tcp/{change.port} {', or '.join(requests)}"
        for change in changes
        for verb, requests in (("limits", change.limits), ("opens", change.opens), ("closes", change.closes))
        if requests
    )


def requests_json(found: Iterable[AllowedRequests]) -> list[object]:
    """Return the allowed requests as JSON: `[{"from", "to", "port", "requests"}]`."""
    return [
        {"from": str(one.source), "to": str(one.destination), "port": one.port, "requests": list(one.requests)}
        for one in found
    ]


def request_changes_json(changes: Iterable[RequestChange]) -> list[object]:
    """Return request changes as JSON: `[{"from", "to", "port", "opens", "closes", "limits"}]`."""
    return [
        {
            "from": str(one.source),
            "to": str(one.destination),
            "port": one.port,
            "opens": list(one.opens),
            "closes": list(one.closes),
            "limits": list(one.limits),
        }
        for one in changes
    ]

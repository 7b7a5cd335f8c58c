"""Compute the reachability table of a cluster, and how a policy change alters it, as text and JSON. No I/O.

JSON of a table: `{"family", "ends": [{"name", "kind", "members"}], "reach": [{"from", "to", "ports"}]}`. `ends` are
endpoint groups. `from` names one group, and `to` lists groups. `ports` lists the open ports, or is `["all"]`.
JSON of a difference: `{"family", "ends", "changes": [{"from", "to", "opens", "closes"}]}`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

from weave.npc.policy.evaluation.groups import (
    EndpointGroup,
    PortEquivalenceClass,
    collect_references,
    group_endpoints,
    port_equivalence_classes,
)
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.evaluation.matrix import Bits, ReachabilityMatrix, bit_indexes, replace_policies
from weave.npc.policy.model import ECHO_REQUEST, ClusterSnapshot, Protocol

ALLOWED = "+"
DENIED = "-"
ITSELF = "·"


@dataclass(frozen=True, slots=True)
class ReachabilityRow:
    """The allowed ports from one source to a set of destinations."""

    source: EndpointGroup
    destinations: tuple[EndpointGroup, ...]
    ports: tuple[PortEquivalenceClass, ...]
    allows_all_ports: bool


@dataclass(frozen=True, slots=True)
class ReachabilityChange:
    """The ports that a policy change opens and closes between a source and a destination."""

    source: EndpointGroup
    destination: EndpointGroup
    opened_ports: tuple[PortEquivalenceClass, ...]
    closed_ports: tuple[PortEquivalenceClass, ...]


def pod_ip_families(cluster: ClusterSnapshot) -> Sequence[int]:
    """Return the address families that pods of a cluster have."""
    families = sorted({address.version for pod in cluster.pods.values() for address in pod.addresses})
    return families or [4]


# The table


def reachability_table(cluster: ClusterSnapshot, family: int) -> list[ReachabilityRow]:
    """Return the reachability table: the open ports between all endpoint groups, ordered by source group."""
    mentions = collect_references([cluster])
    matrix = ReachabilityMatrix(
        PolicyIndex(cluster),
        group_endpoints(cluster, mentions, family),
        port_equivalence_classes(cluster, mentions, family),
    )
    return [
        ReachabilityRow(
            source,
            tuple(matrix.groups[column] for column in bit_indexes(bits)),
            ports,
            len(ports) == len(matrix.port_classes),
        )
        for row, source in enumerate(matrix.groups)
        for ports, bits in _group_destinations_by_ports(matrix, row)
    ]


def _group_destinations_by_ports(
    matrix: ReachabilityMatrix, row: int
) -> list[tuple[tuple[PortEquivalenceClass, ...], Bits]]:
    """Group a source's destinations by their allowed ports, the most permissive group first."""
    parts: list[tuple[tuple[PortEquivalenceClass, ...], Bits]] = [((), matrix.destination_groups_to_show(row))]
    for ports, reachable in zip(matrix.port_classes, matrix.reachable_groups, strict=True):
        both = ((((*has, ports), bits & reachable[row]), (has, bits & ~reachable[row])) for has, bits in parts)
        parts = [part for pair in both for part in pair if part[1]]
    return parts


def reachability_table_text(rows: Sequence[ReachabilityRow]) -> str:
    """Format the reachability table as text: for each source, the allowed ports and their destinations."""
    lines = []
    for source, own in groupby(rows, key=lambda reach: reach.source):
        lines.append(f"from {source}")
        lines += [
            f"    {format_ports(reach.ports, is_all=reach.allows_all_ports):<24} "
            f"to {', '.join(map(str, reach.destinations))}"
            for reach in own
        ]
    return "\n".join(lines)


def reachability_grid_text(rows: Sequence[ReachabilityRow], protocol: Protocol | None, port: int) -> str:
    """Format the reachability on one port as a grid: rows are sources, and columns are destinations."""
    sources = list(dict.fromkeys(reach.source for reach in rows))
    destinations = list(dict.fromkeys([*sources, *(group for reach in rows for group in reach.destinations)]))
    cells = {
        (reach.source, group): ALLOWED if any(contains_port(ports, protocol, port) for ports in reach.ports) else DENIED
        for reach in rows
        for group in reach.destinations
    }
    width = max((len(str(source)) for source in sources), default=0)
    numbers = [str(index + 1) for index in range(len(destinations))]
    lines = [f"{'from / to':<{width + 6}}" + " ".join(f"{number:>2}" for number in numbers)]
    for number, source in enumerate(sources, start=1):
        row = " ".join(f"{cells.get((source, group), ITSELF):>2}" for group in destinations)
        lines.append(f"{number:>3}  {source!s:<{width + 1}}{row}")
    only_receive = destinations[len(sources) :]
    lines += [f"{number:>3}  {group}" for number, group in enumerate(only_receive, start=len(sources) + 1)]
    return "\n".join(lines)


def contains_port(ports: PortEquivalenceClass, protocol: Protocol | None, port: int) -> bool:
    """Return whether `ports` includes this protocol and port. A `protocol` of None stands for an ICMP echo request."""
    numbers = ECHO_REQUEST.values() if protocol is None else [port]
    return ports.protocol is protocol and (
        not ports.ranges or any(first <= number <= last for first, last in ports.ranges for number in numbers)
    )


def reachability_table_json(rows: Sequence[ReachabilityRow], family: int) -> dict[str, object]:
    """Return the reachability table as JSON."""
    return {
        "family": family,
        "ends": _groups_json(group for reach in rows for group in (reach.source, *reach.destinations)),
        "reach": [
            {
                "from": str(reach.source),
                "to": [str(group) for group in reach.destinations],
                "ports": ["all"] if reach.allows_all_ports else _format_merged_ranges(reach.ports),
            }
            for reach in rows
        ],
    }


# The difference


def diff_reachability(before: ClusterSnapshot, after: ClusterSnapshot, family: int) -> list[ReachabilityChange]:
    """Return how replacing the policies of `before` with those of `after` would change pod reachability."""
    after = replace_policies(before, after)
    mentions = collect_references([before, after])
    endpoints = group_endpoints(before, mentions, family)
    ports = port_equivalence_classes(before, mentions, family)
    old = ReachabilityMatrix(PolicyIndex(before), endpoints, ports)
    new = ReachabilityMatrix(PolicyIndex(after), endpoints, ports)
    reported = [old.destination_groups_to_show(row) for row in range(len(endpoints))]
    changed: dict[tuple[int, int], tuple[list[PortEquivalenceClass], list[PortEquivalenceClass]]] = {}
    for index, port_group in enumerate(ports):
        for row in range(len(endpoints)):
            was = old.reachable_groups[index][row]
            becomes = new.reachable_groups[index][row]
            for column in bit_indexes((was ^ becomes) & reported[row]):
                opens, closes = changed.setdefault((row, column), ([], []))
                (opens if becomes >> column & 1 else closes).append(port_group)
    return [
        ReachabilityChange(endpoints[row], endpoints[column], tuple(opens), tuple(closes))
        for (row, column), (opens, closes) in sorted(changed.items())
    ]


def reachability_diff_text(changes: Sequence[ReachabilityChange]) -> str:
    """Format reachability changes as text."""
    if not changes:
        return "nothing changes"
    lines = []
    opening = [(change, change.opened_ports) for change in changes if change.opened_ports]
    closing = [(change, change.closed_ports) for change in changes if change.closed_ports]
    for verb, kind in (("opens", opening), ("closes", closing)):
        rows = [(f"{change.source} → {change.destination}", format_ports(ports)) for change, ports in kind]
        width = max((len(pair) for pair, _ in rows), default=0)
        lines += [f"{verb:<7} {pair:<{width}}  {texts}" for pair, texts in rows]
    return "\n".join(lines)


def reachability_diff_json(changes: Sequence[ReachabilityChange], family: int) -> dict[str, object]:
    """Return reachability changes as JSON."""
    return {
        "family": family,
        "ends": _groups_json(group for change in changes for group in (change.source, change.destination)),
        "changes": [
            {
                **group_pair_json(change.source, change.destination),
                "opens": _format_merged_ranges(change.opened_ports),
                "closes": _format_merged_ranges(change.closed_ports),
            }
            for change in changes
        ],
    }


# Formatting


def group_pair_json(source: EndpointGroup, destination: EndpointGroup) -> dict[str, str]:
    """Return the JSON keys that name a source and a destination."""
    return {"from": str(source), "to": str(destination)}


def _groups_json(groups: Iterator[EndpointGroup]) -> list[object]:
    return [
        {"name": str(group), "kind": group.kind.value, "members": list(group.member_names)}
        for group in dict.fromkeys(groups)
    ]


def format_ports(ports: Sequence[PortEquivalenceClass], *, is_all: bool = False) -> str:
    """Format port groups as one line."""
    return "everything" if is_all else " ".join(_format_merged_ranges(ports)) or "nothing"


def _format_merged_ranges(ports: Sequence[PortEquivalenceClass]) -> list[str]:
    """Format port groups, one string per protocol, with adjacent ranges merged."""
    texts = []
    for protocol in (*Protocol, None):
        ranges = sorted(port_range for group in ports if group.protocol is protocol for port_range in group.ranges)
        joined: list[tuple[int, int]] = []
        for first, last in ranges:
            if joined and joined[-1][1] + 1 == first:
                joined[-1] = (joined[-1][0], last)
            else:
                joined.append((first, last))
        if any(group.protocol is protocol for group in ports):
            texts.append(str(PortEquivalenceClass(protocol, tuple(joined))))
    return texts

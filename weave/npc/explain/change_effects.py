"""Find the traffic that a policy change newly allows, and check the change against `--deny`. No I/O."""

from collections.abc import Collection, Iterator, Sequence

from weave.api.flows import FlowReport, involves
from weave.npc.explain.allowed_requests import request_changes
from weave.npc.explain.reachability import diff, families_of, format_ports
from weave.npc.explain.recorded import Owners, locate
from weave.npc.policy.evaluator import evaluate
from weave.npc.policy.groups import group_ports, mentions_of
from weave.npc.policy.matching import ConnectionEnd, PodConnection, Policies, end_of
from weave.npc.policy.model import DNS_PORT, Cluster, Direction, Pod, Tier

MAX_LINES = 40


def openings(before: Cluster, after: Cluster) -> list[dict[str, str]]:
    """Return all ports and HTTP requests that a policy change newly allows: `[{"from", "to", "opens"}]`."""
    found = []
    for family in families_of(before):
        found += [
            (str(one.source), str(one.destination), format_ports(one.opens))
            for one in diff(before, after, family)
            if one.opens
        ]
        found += [
            (str(one.source), str(one.destination), f"tcp/{one.port} HTTP: {', or '.join(one.opens)}")
            for one in request_changes(before, after, family)
            if one.opens
        ]
    return [{"from": source, "to": destination, "opens": what} for source, destination, what in dict.fromkeys(found)]


def openings_text(found: Sequence[dict[str, str]], *, is_applied: bool = False) -> str:
    """Format the ports and HTTP requests that a policy change newly allows (the result of `openings`) as text."""
    more = [f"  and {len(found) - MAX_LINES} more; `weave policy diff` lists all"] if len(found) > MAX_LINES else []
    title = "newly allowed by the change:" if is_applied else "would newly allow, whether recorded or not:"
    return "\n".join([title, *(f"  {one['from']} → {one['to']}  {one['opens']}" for one in found[:MAX_LINES]), *more])


def still_allowed(
    after: Cluster,
    change: Cluster,
    ends: Collection[ConnectionEnd],
    flows: Sequence[FlowReport],
    owners: Owners,
    words: Collection[str],
) -> PodConnection | None:
    """Return a connection that violates `weave policy apply --deny`; None if there is none.

    `words` are the names given to `--deny`, and `ends` are the pods or addresses that they name. `after` has all
    policies after the change, and `change` has only the policies being applied.

    `ends` must not reach any pod that `change` selects for ingress. Recorded flows to `ends` from pods that `change`
    selects for egress must also be denied. If neither check has anything to test, all recorded flows of `ends` must be
    denied. DNS queries are ignored.
    """
    policies, applied = Policies(after), Policies(change)
    recorded = [
        one.connection
        for one in locate(policies, [flow for flow in flows if involves(flow, words)], owners).connections
        if one.connection.port != DNS_PORT
    ]
    servers = [
        pod
        for pod in after.pods.values()
        if _selects(applied, pod, Direction.INGRESS) and all(end.pod != pod for end in ends)
    ]
    with_subjects = [
        one
        for one in recorded
        if (one.destination.pod in servers)
        or (one.source not in ends and _selects(applied, one.source.pod, Direction.EGRESS))
    ]
    candidates = with_subjects if with_subjects or servers else recorded
    return next(
        (
            one
            for some in (candidates, _possible(after, ends, servers))
            for one in some
            if evaluate(policies, one).allowed
        ),
        None,
    )


def _selects(applied: Policies, pod: Pod | None, direction: Direction) -> bool:
    return (
        pod is not None
        and not pod.host_network
        and bool(applied.governing(pod, direction) or any(applied.tier(pod, direction, tier) for tier in Tier))
    )


def _possible(cluster: Cluster, clients: Collection[ConnectionEnd], servers: Sequence[Pod]) -> Iterator[PodConnection]:
    """Yield a sample connection from each client to each server, for each set of ports that policies treat alike.

    Only TCP, UDP and SCTP are covered. Samples on the DNS port are skipped.
    """
    ports = [group for group in group_ports(cluster, mentions_of([cluster])) if group.protocol is not None]
    for client in clients:
        family = 4 if client.address is None else client.address.version
        for server in (end_of(pod, family) for pod in servers):
            yield from (
                PodConnection(client, server, group.protocol, group.ranges[0][0])
                for group in ports
                if server.address is not None and group.ranges[0][0] != DNS_PORT
            )

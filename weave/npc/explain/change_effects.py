"""Find the traffic that a policy change newly allows, and check the change against `--deny`. No I/O."""

from collections.abc import Collection, Iterator, Sequence

from weave.api.monitoring.flows import FlowReport, matches_client_or_server
from weave.model.protocols import DNS_PORT
from weave.npc.explain.allowed_requests import diff_allowed_http_requests
from weave.npc.explain.reachability import diff_reachability, format_ports, group_pair_json, pod_ip_families
from weave.npc.explain.recorded import Owners, resolve_flows
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.groups import collect_references, port_equivalence_classes
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterSnapshot, Direction, Pod, Tier

MAX_LINES = 40


def newly_allowed_traffic(before: ClusterSnapshot, after: ClusterSnapshot) -> list[dict[str, str]]:
    """Return all ports and HTTP requests that a policy change newly allows: `[{"from", "to", "opens"}]`."""
    opened = []
    for family in pod_ip_families(before):
        opened += [
            (change.source, change.destination, format_ports(change.opened_ports))
            for change in diff_reachability(before, after, family)
            if change.opened_ports
        ]
        opened += [
            (change.source, change.destination, f"tcp/{change.port} HTTP: {', or '.join(change.newly_allowed)}")
            for change in diff_allowed_http_requests(before, after, family)
            if change.newly_allowed
        ]
    rows = [{**group_pair_json(source, destination), "opens": what} for source, destination, what in opened]
    return list({(row["from"], row["to"], row["opens"]): row for row in rows}.values())


def format_newly_allowed_traffic(opened: Sequence[dict[str, str]], *, is_applied: bool = False) -> str:
    """Format the ports and HTTP requests that a policy change newly allows (see `newly_allowed_traffic`) as text."""
    more = [f"  and {len(opened) - MAX_LINES} more; `weave policy diff` lists all"] if len(opened) > MAX_LINES else []
    title = "newly allowed by the change:" if is_applied else "would newly allow, whether recorded or not:"
    return "\n".join(
        [
            title,
            *(f"  {opening['from']} → {opening['to']}  {opening['opens']}" for opening in opened[:MAX_LINES]),
            *more,
        ]
    )


def find_connection_not_denied(
    after: ClusterSnapshot,
    change: ClusterSnapshot,
    endpoints: Collection[ConnectionEndpoint],
    flows: Sequence[FlowReport],
    owners: Owners,
    selectors: Collection[str],
) -> PodConnection | None:
    """Return a connection that violates `weave policy apply --deny`; None if there is none.

    `selectors` are the names given to `--deny`, and `endpoints` are the pods or addresses that they name. `after` has
    all policies after the change, and `change` has only the policies being applied.

    `endpoints` must not reach any pod that `change` selects for ingress. Recorded flows to `endpoints` from pods that
    `change` selects for egress must also be denied. If neither check has anything to test, all recorded flows of
    `endpoints` must be denied. DNS queries are ignored.
    """
    policies = PolicyIndex(after)
    applied = PolicyIndex(change)
    recorded = [
        recorded_connection.connection
        for recorded_connection in resolve_flows(
            policies, [flow for flow in flows if matches_client_or_server(flow, selectors)], owners
        ).connections
        if recorded_connection.connection.port != DNS_PORT
    ]
    servers = [
        pod
        for pod in after.pods.values()
        if _any_policy_selects(applied, pod, Direction.INGRESS) and all(endpoint.pod != pod for endpoint in endpoints)
    ]
    with_subjects = [
        connection
        for connection in recorded
        if (connection.destination.pod in servers)
        or (
            connection.source not in endpoints and _any_policy_selects(applied, connection.source.pod, Direction.EGRESS)
        )
    ]
    candidates = with_subjects if with_subjects or servers else recorded
    return next(
        (
            connection
            for some in (candidates, _sample_connections(after, endpoints, servers))
            for connection in some
            if evaluate(policies, connection).is_allowed
        ),
        None,
    )


def _any_policy_selects(applied: PolicyIndex, pod: Pod | None, direction: Direction) -> bool:
    return (
        pod is not None
        and not pod.host_network
        and bool(
            applied.selecting_policies(pod, direction)
            or any(applied.tier_policies(pod, direction, tier) for tier in Tier)
        )
    )


def _sample_connections(
    cluster: ClusterSnapshot, clients: Collection[ConnectionEndpoint], servers: Sequence[Pod]
) -> Iterator[PodConnection]:
    """Yield a sample connection from each client to each server, for each set of ports that policies treat alike.

    Only TCP, UDP and SCTP are covered. Samples on the DNS port are skipped.
    """
    ports = [
        group
        for group in port_equivalence_classes(cluster, collect_references([cluster]))
        if group.protocol is not None
    ]
    for client in clients:
        family = 4 if client.address is None else client.address.version
        for server in (pod_to_endpoint(pod, family) for pod in servers):
            yield from (
                PodConnection(client, server, group.protocol, group.ranges[0][0])
                for group in ports
                if server.address is not None and group.ranges[0][0] != DNS_PORT
            )

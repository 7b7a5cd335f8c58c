"""Read the recorded flows that `weave policy` evaluates."""

from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import cast

from weave.api.monitoring.flows import MAX_SINCE_S, FlowReport, FlowsReport
from weave.api.monitoring.workloads import workloads_by_container
from weave.api.text.flows import describe_incomplete_flows
from weave.cli.common import router_client
from weave.model.addresses import IPAddress, IPNetwork, ip_address, ip_network
from weave.model.durations import parse_duration
from weave.npc.endpoints import parse_router_endpoints

MAX_QUERIES = 100
"""The maximum number of flow queries. If the flows do not fit into one response, the query is split by client subnet,
recursively. Each query takes a busy host a tenth of a second."""


@dataclass(frozen=True, slots=True)
class CollectedFlowHistory:
    """The recorded connections (flows), collected from all hosts that responded."""

    flows: Sequence[FlowReport]
    container_by_ip: Mapping[IPAddress, str]
    """Maps each address to the container that currently has it."""
    missing_flow_warnings: Sequence[str]
    """One sentence for each part of the flows that is missing, with the reason."""
    watched_s: Mapping[str, int]
    """By container ID: for how long its workload has been recorded."""
    missing_hosts: Mapping[str, str]
    """The hosts whose flows are not complete, and why."""
    workload_by_container: Mapping[str, str] = frozendict()


def read_flow_history(since: str) -> CollectedFlowHistory:
    """Fetch the recorded flows of all hosts from the local router."""
    since_s = parse_duration(since, "--since", maximum_s=MAX_SINCE_S)
    _, endpoints = parse_router_endpoints(router_client().request_json("GET", "endpoints"))
    owners = {address: endpoint.container for endpoint in endpoints for address in endpoint.addresses}
    flows_report = _query_flows(since_s)
    if flows_report["LeftOut"]:
        flows_report = _fetch_flows_by_client_subnet(flows_report, since_s, owners)
    gaps = [f"{host}: {why}" for host, why in flows_report["Missing"].items()]
    if left_out := flows_report["LeftOut"]:
        gaps.append(f"{left_out} recorded flows did not fit into the responses; choose a shorter --since")
    elif warning := describe_incomplete_flows(flows_report["Flows"]):
        gaps.append(warning)
    workloads = workloads_by_container(router_client().report())
    return CollectedFlowHistory(
        flows_report["Flows"], owners, gaps, flows_report.get("Watched", {}), flows_report["Missing"], workloads
    )


def _fetch_flows_by_client_subnet(first: FlowsReport, since_s: int, owners: Collection[IPAddress]) -> FlowsReport:
    """Fetch the flows that the truncated response `first` omits, by querying ever smaller subnets of client IPs.

    Return `first` with all fetched flows, and the number of flows that are still missing.
    """
    total = len(first["Flows"]) + first["LeftOut"]
    by_key = {_flow_dedup_key(flow): flow for flow in first["Flows"]}
    watched_s = dict(first.get("Watched", {}))
    waiting: deque[IPNetwork] = deque([ip_network("0.0.0.0/0"), ip_network("::/0")])
    for _ in range(MAX_QUERIES):
        if not waiting:
            break
        clients = waiting.popleft()
        response = _query_flows(since_s, clients)
        by_key |= {_flow_dedup_key(flow): flow for flow in response["Flows"]}
        watched_s |= response.get("Watched", {})
        if response["LeftOut"]:
            seen = {ip_address(flow["From"]["Address"]) for flow in response["Flows"]}
            waiting.extend(_halves_of_common_supernet(seen | {address for address in owners if address in clients}))
    return {**first, "Flows": list(by_key.values()), "LeftOut": max(0, total - len(by_key)), "Watched": watched_s}


def _flow_dedup_key(flow: FlowReport) -> tuple[object, ...]:
    return (
        *flow["From"].values(),
        *flow["To"].values(),
        flow["Protocol"],
        flow["Port"],
        flow["Verdict"],
        flow["Policy"],
        flow["Host"],
        flow.get("Probe"),
    )


def _halves_of_common_supernet(addresses: Set[IPAddress]) -> Iterator[IPNetwork]:
    """Yield the two halves of the smallest subnet that contains all these addresses (one address family)."""
    first = min(addresses, key=int)
    last = max(addresses, key=int)
    if first != last:
        length = first.max_prefixlen - (int(first) ^ int(last)).bit_length()
        yield from ip_network(f"{first}/{length}", strict=False).subnets()


def _query_flows(since_s: int, clients: IPNetwork | None = None) -> FlowsReport:
    query = {"since": str(since_s), **({} if clients is None else {"from": str(clients)})}
    return cast("FlowsReport", router_client().request_json("GET", "flows", query=query))

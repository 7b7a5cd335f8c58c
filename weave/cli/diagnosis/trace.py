"""`weave trace`: inspect the path between two endpoints, on the hosts of both endpoints."""

import os
from typing import cast

import click

from weave.api import codes
from weave.api.client import Refused
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.trace import DIRECTIONS, SYMBOLS, TraceReport, list_failed_steps, render_trace, step_to_json
from weave.cli import completion
from weave.cli.common import print_json, router_client, with_output_options
from weave.cli.containers.resolve import resolve_container_or_raw_id
from weave.cli.policy.controller import fetch_cluster_snapshot, npc_option
from weave.errors import LocalError, WeaveError
from weave.model.addresses import split_destination
from weave.npc.explain.connection import explain_denial
from weave.npc.explain.endpoints import parse_port, resolve_connection_query
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import Protocol

DEFAULT_PORT = "tcp/80"


@click.command(epilog="Example: weave trace web db tcp/5432")
@click.argument("source", metavar="FROM", shell_complete=completion.make_report_completer("endpoint_names"))
@click.argument("destination", metavar="TO", shell_complete=completion.make_report_completer("endpoint_names"))
@click.argument("port", metavar="[PROTOCOL/PORT]", required=False)
@npc_option
@with_output_options
def trace(source: str, destination: str, port: str | None, npc_socket: str, as_json: bool) -> None:
    """Inspect the path between two endpoints in both directions, without sending packets.

    An endpoint is an address, a DNS name, NAMESPACE/POD, a container (an ID prefix, or anything that `weave attach`
    accepts), a peer, or `host` for this host. TO may be a published port of this host, as IP:PORT. Policy is evaluated
    for PROTOCOL/PORT (default tcp/80). To send probes, use `weave check FROM TO`. The exit status is 1 if something is
    broken.
    """
    destination, port = split_destination(destination, port)
    protocol = parse_port(port or DEFAULT_PORT)
    result = request_path_diagnosis("trace", source, destination, port)
    has_verdict = any(step["Step"] == "policy" for path in result[DIRECTIONS] for step in path["Steps"])
    if not has_verdict and "Published" not in result and os.path.exists(npc_socket):
        result[DIRECTIONS][0]["Steps"].append(
            step_to_json(_policy_verdict_finding(result, port or DEFAULT_PORT, protocol, npc_socket))
        )
    if as_json:
        print_json(result)
    else:
        click.echo(render_trace(result), nl=False)
    if list_failed_steps(result):
        raise LocalError(
            f"{source} and {destination} do not reach each other; see the steps marked "
            f"{'broken' if as_json else SYMBOLS['broken']}"
        )


def request_path_diagnosis(
    operation: str, source: str, destination: str, port: str | None = None, **options: str
) -> TraceReport:
    """Ask the router to trace or check the path from `source` to `destination`.

    If the router does not know a container name, look up the container's ID locally and retry with that ID.
    """
    try:
        return _call_trace_api(operation, source, destination, port, **options)
    except Refused as exc:
        if exc.reason != "not-found":
            raise
        args = _name_to_container_id(source), _name_to_container_id(destination)
        if args == (source, destination):
            raise
    result = _call_trace_api(operation, *args, port, **options)
    if "From" in result:
        result["From"]["Word"], result["To"]["Word"] = source, destination
    return result


def resolve_endpoint_addresses(source: str, destination: str) -> tuple[str, str]:
    """Ask the router to resolve a source and a destination; return their IP addresses."""
    result = request_path_diagnosis("trace", source, destination)
    return result["From"]["Address"], result["To"]["Address"]


def _call_trace_api(operation: str, source: str, destination: str, port: str | None, **options: str) -> TraceReport:
    query = {"from": source, "to": destination, **options, **({"port": port} if port else {})}
    return cast("TraceReport", router_client().request_json("GET", operation, query=query))


def _name_to_container_id(arg: str) -> str:
    """Resolve an argument to a local container ID; return pod names and unknown names unchanged."""
    return arg if "/" in arg and not arg.startswith("/") else resolve_container_or_raw_id(arg).owner_id


def _policy_verdict_finding(
    result: TraceReport, port: str, protocol: tuple[Protocol | None, int], npc_socket: str
) -> Finding:
    """Return the verdict of network policy, or a warning if the policy controller does not respond."""
    try:
        policies = PolicyIndex(fetch_cluster_snapshot(npc_socket))
    except WeaveError as exc:
        return codes.NPC_UNRESPONSIVE.finding(error=exc)
    connections = resolve_connection_query(policies, result["From"]["Address"], result["To"]["Address"], protocol)
    reason = next(filter(None, (explain_denial(policies, connection) for connection in connections)), "")
    if reason:
        return codes.POLICY_DENIES_CONNECTION.finding(port=port, reason=reason)
    return codes.POLICY_ALLOWS_CONNECTION.finding(port=port)

"""`weave flows`: list the recorded connections of all hosts."""

from collections.abc import Sequence
from functools import partial
from typing import cast

import click

from weave.api.monitoring.flows import MAX_SINCE_S, FlowsReport
from weave.api.monitoring.workloads import (
    find_endpoints_by_name,
    group_flows_by_workload,
    is_query_to_weave_dns,
    name_flow_containers,
    workloads_by_container,
)
from weave.api.text.completion import endpoint_names, is_known_endpoint
from weave.api.text.flows import render_flows
from weave.api.text.suggestions import suggest_similar_name
from weave.cli import completion
from weave.cli.common import detect_terminal, print_json, router_client, with_output_options
from weave.cli.watch import watch_page
from weave.errors import LocalError
from weave.model.dns.domain_names import is_host_name
from weave.model.durations import parse_duration


@click.command(epilog="Example: weave flows --to db --since 1h")
@click.option(
    "--from",
    "source",
    metavar="WORD",
    shell_complete=completion.make_report_completer("endpoint_names"),
    help="Only these clients: an address, a subnet, a name, a service, NAMESPACE/POD, a host, or a "
    "prefix of a container ID.",
)
@click.option(
    "--to",
    "destination",
    metavar="WORD",
    shell_complete=completion.make_report_completer("endpoint_names"),
    help="Only these servers. Takes the same values as --from, or a domain name.",
)
@click.option("--port", metavar="[PROTOCOL/]PORT", help="Only this server port.")
@click.option("--denied", is_flag=True, help="Only connections that network policy denied.")
@click.option("--since", metavar="DURATION", default="5m", show_default=True, help="Time range to show, up to 8d.")
@click.option(
    "--containers",
    "by_container",
    is_flag=True,
    help="On a terminal, list each container instead of grouping containers by workload.",
)
@click.option("-w", "--watch", "is_watching", is_flag=True, help="Refresh every 2 s, until ctrl-c.")
@with_output_options
def flows(
    source: str | None,
    destination: str | None,
    port: str | None,
    denied: bool,
    since: str,
    by_container: bool,
    is_watching: bool,
    as_json: bool,
) -> None:
    """List the recent connections of all hosts, newest first.

    On a terminal, containers are grouped by workload: `web (3) on h1` is three containers of the workload web. BYTES is
    the sum of both directions. Bytes are not counted for clients outside the container network. A server outside weave
    is listed by the names that the Docker container has resolved to its IP. A terminal hides the queries to weave DNS,
    unless you pass --port or --to.
    """
    if is_watching and as_json:
        raise click.UsageError("--watch cannot be combined with JSON output")
    given = {
        "from": source,
        "to": destination,
        "port": port,
        "since": str(parse_duration(since, "--since", maximum_s=MAX_SINCE_S)),
        "denied": "true" if denied else None,
    }
    hides_weave_dns = detect_terminal() is not None and not (as_json or port or destination)
    fetch = partial(_fetch_flows, {name: word for name, word in given.items() if word}, hides_weave_dns=hides_weave_dns)

    render_for_terminal = _render_by_container if by_container else _render_by_workload
    render = render_flows if detect_terminal() is None else render_for_terminal
    if is_watching:
        watch_page("weave flows", lambda: render(fetch()))
        return
    flows_report = fetch()
    if as_json:
        print_json(flows_report)
        return
    if not flows_report["Flows"]:
        server = None if is_host_name((destination or "").lower().removesuffix(".")) else destination
        _require_known_endpoints([word for word in (source, server) if word])
    click.echo(render(flows_report), nl=False)


def _fetch_flows(query: dict[str, str], *, hides_weave_dns: bool) -> FlowsReport:
    report = cast("FlowsReport", router_client().request_json("GET", "flows", query=query))
    if hides_weave_dns:
        report["Flows"] = [flow for flow in report["Flows"] if not is_query_to_weave_dns(flow)]
    return report


def _render_by_container(flows_report: FlowsReport) -> str:
    return render_flows(name_flow_containers(flows_report))


def _render_by_workload(flows_report: FlowsReport) -> str:
    """Render flows with one row for each pair of workloads, port and verdict."""
    grouped = group_flows_by_workload(flows_report, workloads_by_container(router_client().report()))
    if len(grouped["Flows"]) == len(flows_report["Flows"]):
        return render_flows(grouped)
    count = len(flows_report["Flows"])
    return f"{render_flows(grouped)}Grouped by workload. To list all {count} flows, add --containers.\n"


def _require_known_endpoints(arguments: Sequence[str]) -> None:
    """Raise `LocalError` if a filter matches no known endpoint, because the filter is probably mistyped."""
    report = router_client().report()
    for word in arguments:
        if not is_known_endpoint(word, report) and not find_endpoints_by_name(report, word):
            raise LocalError(
                f"no container, service or host is called {word!r}{suggest_similar_name(word, endpoint_names(report))}"
            )

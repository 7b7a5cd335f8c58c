"""Render flows as the table of `weave flows`."""

from collections.abc import Iterable

from weave.api.monitoring.flows import FlowReport, FlowsReport, quota_owner_of_flow
from weave.api.text.formatting import abbreviate_list, align_columns, format_age, format_port, format_size

MAX_LISTED_WORKLOADS = 5


def render_flows(report: FlowsReport) -> str:
    """Render flows as a table, the most recent first."""
    rows = [("FROM", "TO", "PORT", "CONNECTIONS", "BYTES", "LAST", "VERDICT"), *map(_format_flow_row, report["Flows"])]
    lines = align_columns(rows, numeric_columns=(3, 4))
    if not report["Flows"]:
        lines = ["no connections"]
    if report["LeftOut"]:
        lines.append(f"{report['LeftOut']} more are not shown; filter with --from, --to or --port")
    elif warning := describe_incomplete_flows(report["Flows"]):
        lines.append(warning)
    lines += [f"{host}: {why}" for host, why in sorted(report["Missing"].items())]
    return "\n".join([*lines, ""])


def describe_incomplete_flows(flows: Iterable[FlowReport]) -> str:
    """Return a warning that names the workloads which have lost flows; empty if there are none."""
    owners = sorted({quota_owner_of_flow(flow) for flow in flows if "Incomplete" in flow})
    return (
        f"some flows exceeded a quota, and are missing: {abbreviate_list(owners, MAX_LISTED_WORKLOADS)}"
        if owners
        else ""
    )


def _format_flow_row(flow: FlowReport) -> tuple[str, ...]:
    port = format_port(flow["Protocol"], flow["Port"])
    verdict = f"denied by {flow['Policy']}" if flow["Policy"] else flow["Verdict"]
    return (
        flow["From"]["Name"],
        ",".join((flow["To"]["Name"], *flow.get("DNSNames", ())[1:])),
        port,
        str(flow["Connections"]),
        "-" if flow["Bytes"] is None else format_size(flow["Bytes"]),
        format_age(flow["SecondsAgo"]),
        f"{verdict}; probe of weave check" if flow.get("Probe") else verdict,
    )

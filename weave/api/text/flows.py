"""Render flows as the table of `weave flows`."""

from weave.api.flows import FlowReport, FlowsReport
from weave.api.text.formatting import align_columns, format_age, format_port, format_size


def render_flows(report: FlowsReport) -> str:
    """Render flows as a table, the most recent first."""
    rows = [("FROM", "TO", "PORT", "CONNECTIONS", "BYTES", "LAST", "VERDICT"), *map(_format_flow_row, report["Flows"])]
    lines = align_columns(rows, numeric_columns=(3, 4))
    if not report["Flows"]:
        lines = ["no connections"]
    if report["LeftOut"]:
        lines.append(f"{report['LeftOut']} more are not shown; filter with --from, --to or --port")
    lines += [f"{host}: {why}" for host, why in sorted(report["Missing"].items())]
    return "\n".join([*lines, ""])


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

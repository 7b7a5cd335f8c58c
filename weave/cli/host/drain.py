"""`weave drain`: take this host out of service for maintenance."""

import time
from typing import cast

import click

from weave.api.traffic.vip import DrainReport
from weave.cli.common import print_json, router_client, with_output_options
from weave.cli.duration_type import Duration
from weave.errors import EnvironmentFailure, LocalError

DEFAULT_TIMEOUT_S = 300
POLL_INTERVAL_S = 1.0


@click.command(epilog="Example: weave drain --wait   (after the maintenance: weave drain --undo)")
@click.option("--undo", is_flag=True, help="Put this host back into service.")
@click.option("--wait", is_flag=True, help="Wait until no connection depends on this host.")
@click.option("--timeout", type=Duration(), help=f"With --wait: fail after this time ({DEFAULT_TIMEOUT_S}s).")
@with_output_options
def drain(undo: bool, wait: bool, timeout: int | None, as_json: bool) -> None:
    """Move service traffic off this host before maintenance.

    The host's VIPs move to other hosts with their open connections, and its backends get no new connections. Its BGP
    routes are withdrawn, except the last route to a service. Containers keep running. The host stays drained until
    --undo, also across a reboot.
    """
    if undo and wait:
        raise click.UsageError("--wait cannot be combined with --undo")
    if timeout is not None and not wait:
        raise click.UsageError("--timeout needs --wait")
    report = cast("DrainReport", router_client().request_json("DELETE" if undo else "PUT", "drain"))
    for warning in report["Warnings"]:
        click.echo(f"warning: {warning}", err=True)
    if not as_json:
        _print_drain_result(report)
    if wait:
        _wait_for_connections_to_close(report, timeout or DEFAULT_TIMEOUT_S)
    if as_json:
        print_json(report)
    if incomplete := report.get("IncompleteHandovers"):
        raise EnvironmentFailure(f"this host is {'back in service' if undo else 'drained'}; {'; '.join(incomplete)}")
    if wait and report["Connections"]:
        raise LocalError(
            f"this host is drained, but after {timeout or DEFAULT_TIMEOUT_S} s {_describe_open_connections(report)}; "
            "close them, or run `weave drain --wait` again"
        )
    if not as_json:
        click.echo(
            "this host is back in service"
            if undo
            else "this host is drained; after the maintenance, run `weave drain --undo`"
        )


def _print_drain_result(report: DrainReport) -> None:
    for vip in report["Outside"]:
        click.echo(f"{vip['Address']} moved to {vip['Holder']}" if vip["Holder"] else f"{vip['Address']} has no owner")
    if report["Connections"]:
        click.echo(_describe_open_connections(report))


def _describe_open_connections(report: DrainReport) -> str:
    counts = ", ".join(f"{row['Count']} ({row['For']})" for row in report["Connections"])
    return f"open connections still depend on this host: {counts}"


def _wait_for_connections_to_close(report: DrainReport, timeout_s: int) -> None:
    """Update the connections in `report` until there are none, or until the timeout."""
    deadline = time.monotonic() + timeout_s
    while report["Connections"] and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
        latest = cast("DrainReport", router_client().request_json("GET", "drain"))
        if not latest["Drained"]:
            raise LocalError("the drain was undone by a concurrent command")
        report["Connections"] = latest["Connections"]

"""`weave drain`: take this host out of service for maintenance."""

from typing import TYPE_CHECKING, cast

import click

from weave.cli.common import client, print_json, with_output_options

if TYPE_CHECKING:
    from weave.api.vip import DrainReport


@click.command(epilog="Example: weave drain   (after the maintenance: weave drain --undo)")
@click.option("--undo", is_flag=True, help="Put this host back into service.")
@with_output_options
def drain(undo: bool, as_json: bool) -> None:
    """Move service traffic off this host before maintenance.

    The host's VIPs fail over, its BGP routes are withdrawn, and its backends get no new connections. Containers keep
    running. The host stays drained until --undo, also across a reboot.
    """
    report = cast("DrainReport", client().value("DELETE" if undo else "PUT", "drain"))
    for warning in report["Warnings"]:
        click.echo(f"warning: {warning}", err=True)
    if as_json:
        print_json(report)
        return
    for vip in report["Outside"]:
        click.echo(f"{vip['Address']} moved to {vip['Holder']}" if vip["Holder"] else f"{vip['Address']} has no owner")
    click.echo(
        "this host is back in service"
        if undo
        else "this host is drained; after the maintenance, run `weave drain --undo`"
    )

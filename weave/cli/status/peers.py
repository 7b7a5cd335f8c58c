"""`weave peers`: list the hosts of the network."""

import click

from weave.api.text.hosts import host_rows
from weave.cli.common import detect_terminal, print_json, router_client, with_output_options
from weave.cli.status.pages import render_hosts_table
from weave.cli.tables import UNLIMITED_SCREEN


@click.command(epilog="Example: weave peers")
@with_output_options
def peers(as_json: bool) -> None:
    """List the hosts with their addresses, states, link modes and numbers of containers."""
    report = router_client().report()
    if as_json:
        print_json(host_rows(report))
        return
    screen = detect_terminal() or UNLIMITED_SCREEN
    click.echo("\n".join(render_hosts_table(report, screen)), color=screen.supports_colour)

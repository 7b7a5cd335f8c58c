"""`weave networks`: list the Docker networks of all hosts."""

import click

from weave.cli.common import client, print_json, with_output_options


@click.command(epilog="Example: weave networks")
@with_output_options
def networks(as_json: bool) -> None:
    """List the Docker networks of all hosts, with their subnets and hosts."""
    if as_json:
        print_json(client().value("GET", "networks"))
    else:
        click.echo(client().call("GET", "networks").text, nl=False)

"""`weave network ls`: list the Docker and Podman networks of all hosts."""

import click

from weave.cli.common import GroupWithSuggestions, print_json, router_client, with_output_options


@click.group(cls=GroupWithSuggestions, epilog="Example: weave network ls")
def network() -> None:
    """List the Docker and Podman networks of all hosts."""


@network.command(name="ls", epilog="Example: weave network ls")
@with_output_options
def list_networks(as_json: bool) -> None:
    """List the Docker and Podman networks of all hosts, with their subnets and hosts."""
    if as_json:
        print_json(router_client().request_json("GET", "networks"))
    else:
        click.echo(router_client().request_or_raise("GET", "networks").text, nl=False)

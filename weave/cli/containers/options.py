"""The options that `weave attach` and `weave lab run` share."""

from collections.abc import Callable

import click

_OPTIONS = (
    click.option("--without-dns", is_flag=True, help="Register no DNS name."),
    click.option("--interface", metavar="NAME", help="Name of the interface in the container (ethwe)."),
    click.option("--mac", metavar="ADDRESS", help="MAC address of the interface."),
    click.option("--mtu", type=click.IntRange(576, 65535), metavar="BYTES", help="MTU of the interface."),
    click.option("--default-route", is_flag=True, help="Add a default route through the host."),
    click.option("--no-multicast-route", is_flag=True, help="Do not add a route for multicast."),
    click.option(
        "--label",
        "labels",
        multiple=True,
        metavar="KEY=VALUE",
        help="Label for network policies, services and egress rules. Repeatable.",
    ),
)


def with_attach_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options for a container's interface and labels to a command."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function

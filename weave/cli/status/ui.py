"""`weave ui`: open the router's web UI."""

import os
import socket
import webbrowser

import click

from weave.cli.common import print_json, router_client, with_output_options
from weave.errors import LocalError
from weave.model.addresses import parse_host_ip


@click.command(epilog="Example: weave ui")
@click.option("--no-browser", is_flag=True, help="Only print the address of the page.")
@with_output_options
def ui(no_browser: bool, as_json: bool) -> None:
    """Open the web page of this host's router: hosts, traffic, addresses, names, and findings."""
    place = router_client().report()["Router"]["MetricsAddress"]
    if not place:
        raise LocalError("the router serves no web UI (--metrics-addr off)")
    url = f"http://{place}/"
    if as_json:
        print_json({"url": url})
        return
    click.echo(url)
    host = parse_host_ip(place)
    if not no_browser and (os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")) and webbrowser.open(url):
        return
    if host is not None and host.is_loopback:
        port = place.rpartition(":")[2]
        click.echo(
            f"From another machine: ssh -L {port}:{place} {socket.gethostname()}, "
            "then open the same URL on that machine."
        )

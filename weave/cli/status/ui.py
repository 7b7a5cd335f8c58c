"""`weave ui`: open the router's web UI."""

import html
import os
import socket
import webbrowser
from pathlib import Path

import click

from weave.api.client import Client
from weave.cli.common import print_json, router_client, with_output_options
from weave.defaults import UI_REDIRECT_NAME
from weave.errors import EnvironmentFailure, LocalError
from weave.model.addresses import ip_address, join_host_port, parse_listen_address
from weave.system.text_files import replace_file


@click.command(epilog="Example: weave ui")
@click.option("--no-browser", is_flag=True, help="Only print the address of the page.")
@with_output_options
def ui(no_browser: bool, as_json: bool) -> None:
    """Open the web page of this host's router: hosts, traffic, addresses, names, and findings.

    The URL contains the access token, so keep the URL secret.
    """
    api = router_client()
    listen_address = parse_listen_address(api.report()["Router"]["MetricsAddress"] or "off", "--metrics-addr")
    if listen_address is None:
        raise LocalError("the router serves no web UI (--metrics-addr off)")
    host, port = listen_address
    if ip_address(host).is_unspecified:  # browsers refuse this address
        host = "127.0.0.1" if ip_address(host).version == 4 else "::1"
    address = join_host_port(host, port)
    url = api.web_ui_url(address)
    if as_json:
        print_json({"url": url})
        return
    click.echo(url)
    has_display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    if not no_browser and has_display and _open_browser(api, url):
        return
    if ip_address(host).is_loopback:
        click.echo(
            f"From another machine: ssh -L {port}:{address} {socket.gethostname()}, "
            "then open the same URL on that machine."
        )


def _open_browser(api: Client, url: str) -> bool:
    """Open a private file that redirects to the URL. As an argument, the token would be in the process list."""
    path = Path(api.socket_path).absolute().with_name(UI_REDIRECT_NAME)
    try:
        replace_file(path, [f'<!doctype html><meta http-equiv="refresh" content="0; url={html.escape(url)}">\n'], 0o600)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot write {path}: {exc.strerror}; open the URL yourself") from exc
    return webbrowser.open(path.as_uri())

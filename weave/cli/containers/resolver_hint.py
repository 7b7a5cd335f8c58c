"""Warn after `weave attach` if the container's resolv.conf does not use weave DNS."""

import os
from pathlib import Path

import click

from weave.api.client import Client
from weave.cli.containers.runtime_files import ResolvedContainer
from weave.model.dns.resolv_conf import parse_name_servers
from weave.system.text_files import read_file

HOST_RESOLV_CONF = "/etc/resolv.conf"
MAX_RESOLV_CONF_BYTES = 64 << 10
DRIVER_PREFIXES = ("docker:", "podman/")
"""The router intercepts the DNS queries of a container with an attachment in such a network."""


def read_name_servers(target: ResolvedContainer) -> tuple[str, ...] | None:
    """Return the name servers of a container's process; None if it uses the host's file, or the file is unreadable."""
    path = Path(str(target.netns)).parents[1] / "root/etc/resolv.conf"
    try:
        if os.path.exists(HOST_RESOLV_CONF) and path.samefile(HOST_RESOLV_CONF):
            return None
        return parse_name_servers(read_file(path, MAX_RESOLV_CONF_BYTES).decode(errors="replace"))
    except FileNotFoundError:
        return ()
    except OSError:
        return None


def warn_if_not_using_weave_dns(router: Client, target: ResolvedContainer) -> None:
    """Print a warning with the fix if an attached container cannot resolve weave names."""
    servers = read_name_servers(target)
    if servers is None:
        return
    attachments, report = router.request_json("GET", "attachments"), router.request_json("GET", "report")
    assert isinstance(attachments, list)
    assert isinstance(report, dict)
    networks = [row.get("runtime_network") or "" for row in attachments if row["container"] == target.owner_id]
    if report["DNS"] is None or any(network.startswith(DRIVER_PREFIXES) for network in networks):
        return
    listening = {address.partition("/")[0] for address in report["Bridge"]["Addresses"]}
    listening.add(report.get("WeaveNetDNS", ""))
    if listening.union(report["DNS"].get("SharedAddresses", ())).isdisjoint(servers):
        click.echo(
            f"weave: the container's name server is {', '.join(servers) or 'not set'}, so it cannot resolve weave "
            "names unless that server forwards to weave DNS; create the container with the options that "
            "`weave dns args` prints, or in a network with the driver `weave`",
            err=True,
        )

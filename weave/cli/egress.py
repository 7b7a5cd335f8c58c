"""`weave egress`: SNAT the outbound traffic of containers to an egress IP."""

from collections.abc import Sequence
from typing import cast

import click

from weave.api.traffic.egress import EgressReport, parse_via_host
from weave.cli.common import GroupWithSuggestions, print_json, router_client, with_output_options


@click.group(cls=GroupWithSuggestions, epilog="Example: weave egress add 192.168.1.60 --from label:app=bank")
def egress() -> None:
    """Give outbound traffic a fixed source IP."""


def _via_path(addresses: Sequence[str], via_host: str | None) -> tuple[str, ...] | None:
    """Return the API path for `--via`; None if the command names egress IPs instead."""
    if bool(addresses) == (via_host is not None):
        raise click.UsageError("specify either an egress IP, or a host with --via")
    if via_host is None:
        return None
    return "egress", "via", parse_via_host(via_host)


@egress.command(epilog="Example: weave egress add 192.168.1.60 --from label:app=bank")
@click.argument("addresses", nargs=-1, metavar="[ADDRESS]...")
@click.option("--via", "via_host", metavar="NICKNAME", help="Instead of an egress IP, use this host's own address.")
@click.option(
    "--from",
    "members",
    multiple=True,
    required=True,
    metavar="WORD",
    help="Select containers on all hosts: label:app=bank, or a subnet such as 10.32.2.0/24. Repeatable.",
)
@click.option(
    "--prefer-host",
    "prefer_hosts",
    multiple=True,
    metavar="NICKNAME",
    help="Make this host the owner of the egress IP while the host is eligible. Repeatable.",
)
@click.option(
    "--exclude-host",
    "exclude_hosts",
    multiple=True,
    metavar="NICKNAME",
    help="Never make this host the owner of the egress IP. Repeatable.",
)
def add(
    addresses: Sequence[str],
    via_host: str | None,
    members: Sequence[str],
    prefer_hosts: Sequence[str],
    exclude_hosts: Sequence[str],
) -> None:
    """Add or change a rule that SNATs containers to an egress IP.

    ADDRESS is an unused IP of the hosts' LAN. One host owns the IP; if that host fails, another takes over. For
    dual-stack containers, specify one IPv4 and one IPv6 address.

    With --via, the named host masquerades the containers. While that host is down, their outbound traffic is dropped.
    Each --from then adds a rule, and the host's other rules stay.
    """
    if via_host is not None and (prefer_hosts or exclude_hosts):
        raise click.UsageError(
            "--prefer-host and --exclude-host choose the owner of an egress IP; omit them with --via"
        )
    lists = {"from": members, "prefer_hosts": prefer_hosts, "exclude_hosts": exclude_hosts}
    body = {key: list(words) for key, words in lists.items() if words}
    if (path := _via_path(addresses, via_host)) is not None:
        reports = cast("list[EgressReport]", router_client().request_json("POST", *path, body=body))
        for problem in dict.fromkeys(problem for report in reports for problem in report["Problems"]):
            click.echo(f"warning: {problem}", err=True)
    for address in addresses:
        report = cast("EgressReport", router_client().request_json("PUT", "egress", address, body=body))
        for problem in report["Problems"]:
            click.echo(f"warning: {address}: {problem}", err=True)


@egress.command(name="ls", epilog="Example: weave egress ls")
@with_output_options
def list_egress_ips(as_json: bool) -> None:
    """List the egress IPs, their owners and their containers."""
    if as_json:
        print_json(router_client().request_json("GET", "egress"))
        return
    click.echo(router_client().request_or_raise("GET", "egress", accept="text/plain").text, nl=False)


@egress.command(epilog="Example: weave egress rm 192.168.1.60")
@click.argument("addresses", nargs=-1, metavar="[ADDRESS]...")
@click.option("--via", "via_host", metavar="NICKNAME", help="Remove the rules that use this host's own address.")
@click.option(
    "--from", "members", multiple=True, metavar="WORD", help="With --via, remove only this selector. Repeatable."
)
def rm(addresses: Sequence[str], via_host: str | None, members: Sequence[str]) -> None:
    """Remove egress rules. The containers use their host's IP again."""
    if (path := _via_path(addresses, via_host)) is not None:
        router_client().request_or_raise("DELETE", *path, body={"from": list(members)} if members else None)
    elif members:
        raise click.UsageError("--from needs --via; to change the selectors of an egress IP, run `weave egress add`")
    for address in addresses:
        router_client().request_or_raise("DELETE", "egress", address)

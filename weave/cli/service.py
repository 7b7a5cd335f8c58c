"""`weave service`: load-balance connections across containers."""

from collections.abc import Sequence
from typing import cast

import click

from weave.api.traffic.services import ServiceReport, parse_check_duration, publish_warnings
from weave.api.traffic.vip import vip_configuration_warnings
from weave.cli import completion
from weave.cli.common import GroupWithSuggestions, detect_terminal, print_json, router_client, with_output_options
from weave.cli.containers.workloads import find_container_id, workload_to_selector
from weave.cli.service_tables import render_service_tables
from weave.cli.sites import fetch_sites
from weave.errors import LocalError


@click.group(cls=GroupWithSuggestions, epilog="Example: weave service add shop 80:8080 --of web --check http:/health")
def service() -> None:
    """Load-balance containers behind one IP and DNS name."""


@service.command(epilog="Example: weave service add shop 80:8080 --of web --check http:/health")
@click.argument("name")
@click.argument("ports", nargs=-1, required=True, metavar="PORT[:PORT][/udp]...")
@click.option(
    "--of",
    "members",
    metavar="WORD",
    shell_complete=completion.make_report_completer("dns_names"),
    help="Select the backends on all hosts: by container name (default: NAME), by workload (shop/web), or by "
    "label:app=web.",
)
@click.option(
    "--to",
    "targets",
    multiple=True,
    metavar="ADDRESS,...",
    help="Instead of containers, use these addresses or DNS names on the LAN of the --via hosts as backends.",
)
@click.option(
    "--via", "via_hosts", multiple=True, metavar="NICKNAME,...", help="The hosts that forward to the targets of --to."
)
@click.option("--site", metavar="NAME", help="Let the proxies of `weave sites` serve the first TCP port of --to.")
@click.option(
    "--site-network",
    metavar="NETWORK",
    help="Only the proxies in this network serve --site. Required with several proxies.",
)
@click.option(
    "--check",
    metavar="CHECK",
    help="The health check: tcp (default), http:/health, https:/health, dns or none. To check another port: "
    "tcp:9000, http:9000/health, dns:5353.",
)
@click.option("--check-host", metavar="NAME", help="The Host header and TLS server name of the health check.")
@click.option("--check-interval", metavar="DURATION", help="The time between two health checks (2s).")
@click.option("--check-timeout", metavar="DURATION", help="The timeout of one health check (1s).")
@click.option("--sticky", is_flag=True, help="Keep each client on the same backend while that backend is up.")
@click.option("--near", is_flag=True, help="Prefer backends on the client's host.")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="The service IP, such as 10.32.0.200/12 or net:10.2.0.0/16. The default is a free IP.",
)
@click.option(
    "--external-ip",
    "--outside",
    "external_ips",
    multiple=True,
    metavar="ADDRESS",
    help="Expose the service on the hosts' LAN at this IP. `any` allocates one from the router's --external-range.",
)
@click.option(
    "--prefer-host",
    "prefer_hosts",
    multiple=True,
    metavar="NICKNAME",
    help="Make this host the owner of the external IP while the host is eligible. Repeatable.",
)
@click.option(
    "--exclude-host",
    "exclude_hosts",
    multiple=True,
    metavar="NICKNAME",
    help="Never make this host the owner of the external IP. Repeatable.",
)
@click.option(
    "--publish",
    "publish_hosts",
    multiple=True,
    metavar="NICKNAME,...",
    help="Publish the ports on these hosts' own addresses. Backends see the client's IP.",
)
@with_output_options
def add(
    name: str,
    ports: Sequence[str],
    members: str | None,
    targets: Sequence[str],
    via_hosts: Sequence[str],
    site: str | None,
    site_network: str | None,
    check: str | None,
    check_host: str | None,
    check_interval: str | None,
    check_timeout: str | None,
    sticky: bool,
    near: bool,
    addresses: Sequence[str],
    external_ips: Sequence[str],
    prefer_hosts: Sequence[str],
    exclude_hosts: Sequence[str],
    publish_hosts: Sequence[str],
    as_json: bool,
) -> None:
    """Add or change a service, and print its IPs.

    Clients connect to PORT. With 80:8080, clients connect to port 80 and the backends listen on port 8080. A port
    range is written as 10000-20000/udp.

    For an existing service, the command replaces all settings: an omitted option returns to its default. The command
    lists each change on standard error.
    """
    if site and not site_network and len(fetch_sites()["Proxies"]) > 1:
        raise LocalError("there are several proxies; add --site-network with the network of those for --site")
    seconds = {
        "check_interval": parse_check_duration(check_interval, "--check-interval"),
        "check_timeout": parse_check_duration(check_timeout, "--check-timeout"),
    }
    body = {
        "ports": list(ports),
        "of": members and workload_to_selector(members),
        "to": list(targets),
        "via": list(via_hosts),
        "site": site,
        "site_network": site_network,
        "publish": list(publish_hosts),
        "check": check,
        "check_host": check_host,
        "sticky": sticky,
        "near": near,
        "addresses": list(addresses),
        "prefer_hosts": list(prefer_hosts),
        "exclude_hosts": list(exclude_hosts),
        "outside": list(external_ips),
    }
    reply = router_client().request_json(
        "PUT",
        "service",
        name,
        body={
            **{key: value for key, value in body.items() if value},
            **{key: value for key, value in seconds.items() if value is not None},
        },
    )
    report = cast("ServiceReport", reply)
    if "Changes" in report:
        for change in report["Changes"] or ["no settings changed"]:
            click.echo(f"service {name}: {change}", err=True)
    for warning in (*vip_configuration_warnings(report["Outside"]), *publish_warnings([report])):
        click.echo(f"warning: {warning}", err=True)
    if as_json:
        print_json(reply)
        return
    click.echo(" ".join([*report["Addresses"], *(vip["Address"] for vip in report["Outside"])]))


@service.command(name="ls", epilog="Example: weave service ls")
@with_output_options
def list_services(as_json: bool) -> None:
    """List the services and the state of their backends."""
    if as_json:
        print_json(router_client().request_json("GET", "service"))
        return
    if (screen := detect_terminal()) is None:
        click.echo(router_client().request_or_raise("GET", "service", accept="text/plain").text, nl=False)
        return
    services = cast("list[ServiceReport]", router_client().request_json("GET", "service"))
    vips = {vip["Address"]: vip for row in services for vip in row["Outside"]}
    click.echo("\n".join(render_service_tables(services, [*vips.values()], screen)))


@service.command(epilog="Example: weave service drain shop web1")
@click.argument("name", shell_complete=completion.make_report_completer("service_names"))
@click.argument("container")
@click.option("--undo", is_flag=True, help="Send new connections to the backend again.")
def drain(name: str, container: str, undo: bool) -> None:
    """Stop sending new connections to one backend.

    Open connections continue. CONTAINER is the backend's ID, name or IP address, on any host. The drain lasts until
    --undo, also across restarts of the container and of weave.
    """
    body = {"container": find_container_id(container, is_local=False) or container, "undo": undo}
    report = cast("ServiceReport", router_client().request_json("POST", "service", name, "drain", body=body))
    if not undo and all(backend["State"] != "up" for backend in report["Backends"]):
        click.echo(
            f"warning: the service {name} has no other backend that is up, so it refuses new connections; to "
            f"undo the drain, run `weave service drain --undo {name} {container}`",
            err=True,
        )


@service.command(epilog="Example: weave service rm shop")
@click.argument("names", nargs=-1, metavar="NAME...", shell_complete=completion.make_report_completer("service_names"))
@click.option("--project", help="Remove the services that only the labels of this Compose project declare.")
def rm(names: Sequence[str], project: str | None) -> None:
    """Remove services from all hosts. The backends keep running."""
    if not names and not project:
        raise click.UsageError("specify the name of a service, or --project")
    for name in names:
        router_client().request_or_raise("DELETE", "service", name)
    if project:
        router_client().request_or_raise("DELETE", "project", project, "services")

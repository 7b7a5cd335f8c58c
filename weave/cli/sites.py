"""`weave sites`: give one reverse proxy the containers of all hosts."""

import time
from collections.abc import Iterator, Sequence
from typing import cast

import click

from weave.api.diagnosis.check import finding_to_json
from weave.api.text.check import format_finding
from weave.api.text.formatting import align_columns
from weave.api.traffic.sites import LAN_DNS_PORT, NO_PROXY, BackendState, ProxyReport, ProxyType, SitesReport
from weave.cli.common import GroupWithSuggestions, print_json, router_client, with_output_options
from weave.cli.duration_type import Duration
from weave.diagnosis.findings.sites import listed_site_findings
from weave.errors import RemoteError

CONFIRM_TIMEOUT_S = 10.0
CONFIRM_POLL_S = 0.1
DRAIN_WAIT_S = 8
"""Traefik's default poll interval of 5 s, its default throttle of 2 s, and 1 s for the last requests."""


def fetch_sites() -> SitesReport:
    """Return the sites of all hosts."""
    return cast("SitesReport", router_client().request_json("GET", "sites"))


@click.group(cls=GroupWithSuggestions, invoke_without_command=True, epilog="Example: weave sites")
@with_output_options
def sites(as_json: bool) -> None:
    """List the host names that reverse proxies serve, with their containers.

    A container becomes a site by its traefik.* labels, or by the label weave.site.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    if as_json:
        print_json(fetch_sites())
    else:
        click.echo("\n".join(_render_sites(fetch_sites())))


def _render_sites(report: SitesReport) -> Iterator[str]:
    rows = [
        (site["Name"], site["Project"], row["Container"], row["NickName"], row["Address"], row["Port"], row["State"])
        for site in report["Sites"]
        for row in site["Backends"]
    ]
    if rows:
        yield from align_columns([("SITE", "PROJECT", "CONTAINER", "HOST", "ADDRESS", "PORT", "STATE"), *rows])
        yield ""
    if not report["Proxies"]:
        yield NO_PROXY
    elif not rows:
        yield "no container has the label traefik.enable=true or weave.site"
    is_partitioned = any(row["Finding"]["Subject"] == "mesh" for row in report["Findings"])
    absent = "on no reachable host" if is_partitioned else "not running"
    for proxy in report["Proxies"]:
        where = f"on {', '.join(proxy['Hosts'])}" if proxy["Hosts"] else absent
        yield f"proxy: {proxy['Workload']} ({proxy['Type']}), {where}, reads {proxy['Source']}"
    if stopped := report.get("Stopped"):
        yield f"without a known container: {', '.join(stopped)}"
    if report["Allowed"]:
        yield f"allowed: {', '.join(report['Allowed'])}"
    for name, projects in report.get("Shared", {}).items():
        yield f"shared: {name} by {', '.join(projects)}"
    for entry in report["Domains"]:
        lan = f", port {LAN_DNS_PORT} answers {', '.join(entry['LAN'])}" if entry["LAN"] else ""
        upstreams = f", public records from {', '.join(entry['Upstreams'])}" if entry["Upstreams"] else ""
        yield f"domain: {entry['Name']}{lan}{upstreams}"
    yield from (format_finding(row["Finding"]) for row in report["Findings"])
    yield from (format_finding(finding_to_json(finding)) for finding in listed_site_findings(report))


@sites.group(name="proxy", cls=GroupWithSuggestions, epilog="Example: weave sites proxy add edge/traefik")
def proxy_group() -> None:
    """Name the workloads that get the configuration of all sites."""


@proxy_group.command(name="add", epilog="Example: weave sites proxy add edge/traefik")
@click.argument("workload")
@click.option(
    "--type",
    "proxy_type",
    type=click.Choice([proxy_type.value for proxy_type in ProxyType]),
    default=ProxyType.TRAEFIK.value,
    help="The kind of proxy (traefik). caddy-http is Caddy without automatic HTTPS.",
)
def add_proxy(workload: str, proxy_type: str) -> None:
    """Make a workload a proxy, on all hosts.

    WORKLOAD is the PROJECT/SERVICE of Compose, or the name of a container. It can read the traefik.* labels of all
    containers, including their password hashes.
    """
    body = {"name": workload, "type": proxy_type}
    source = cast("ProxyReport", router_client().request_json("PUT", "sites", "proxy", body=body))["Source"]
    if proxy_type == ProxyType.TRAEFIK:
        click.echo(f"start Traefik with --providers.http.endpoint={source}")
    else:
        directory = source.rpartition("/")[0]
        click.echo(f"mount {directory} at /weave, and start Caddy with: caddy run --config /weave/Caddyfile --watch")


@proxy_group.command(name="rm", epilog="Example: weave sites proxy rm edge/traefik")
@click.argument("workload")
def remove_proxy(workload: str) -> None:
    """Stop giving a workload the configuration. A running proxy keeps its last routes until it restarts."""
    router_client().request_or_raise("DELETE", "sites", "proxy", query={"name": workload})


@sites.command(epilog="Example: weave sites allow git/gitea")
@click.argument("workload")
@click.option("--undo", is_flag=True, help="Withdraw the permission.")
def allow(workload: str, undo: bool) -> None:
    """Let a workload use the labels that can affect other projects.

    These are @internal services, server URLs, TLS stores, and TCP rules that match any host name.
    """
    if undo:
        router_client().request_or_raise("DELETE", "sites", "allow", query={"name": workload})
    else:
        router_client().request_or_raise("PUT", "sites", "allow", body={"name": workload})


@sites.command(epilog="Example: weave sites share app.example.com app login")
@click.argument("host_name", metavar="HOSTNAME")
@click.argument("projects", metavar="PROJECT...", nargs=-1)
@click.option("--undo", is_flag=True, help="Withdraw the grant from all projects.")
def share(host_name: str, projects: Sequence[str], undo: bool) -> None:
    """Let several projects route one host name, such as an application and its login server.

    Traefik's priorities then decide among their routers. The projects of an earlier grant keep the name.
    """
    name = host_name.lower().removesuffix(".")
    if undo:
        router_client().request_or_raise("DELETE", "sites", "share", query={"name": name})
    elif len(set(projects)) < 2:
        raise click.UsageError("name at least two projects; to list them, run `weave sites`")
    else:
        router_client().request_or_raise("PUT", "sites", "share", body={"name": name, "projects": list(projects)})


@sites.command(epilog="Example: weave sites drain photos-web-1")
@click.argument("container")
@click.option("--undo", is_flag=True, help="Send requests to the container again.")
@click.option(
    "--wait",
    "wait_s",
    type=Duration(minimum_s=0, maximum_s=3600),
    default=DRAIN_WAIT_S,
    help=f"Time for the proxies to apply the drain, and for open requests to finish; up to 1h ({DRAIN_WAIT_S}s).",
)
def drain(container: str, undo: bool, wait_s: int) -> None:
    """Send no more requests to a container of any host, so that it can be stopped."""
    reply = router_client().request_json("POST", "sites", "drain", body={"name": container, "undo": undo})
    if not undo:
        _wait_until_drained(container, cast("dict[str, str]", reply)["ContainerID"])
        time.sleep(wait_s)


def _wait_until_drained(container: str, container_id: str) -> None:
    deadline = time.monotonic() + CONFIRM_TIMEOUT_S
    while any(
        (row["ContainerID"], row["State"]) == (container_id, BackendState.UP)
        for site in fetch_sites()["Sites"]
        for row in site["Backends"]
    ):
        if time.monotonic() > deadline:
            raise RemoteError(f"the drain is stored, but the host of {container} has not applied it; run `weave check`")
        time.sleep(CONFIRM_POLL_S)


@sites.command(epilog="Example: weave sites release photos")
@click.argument("project")
def release(project: str) -> None:
    """Let other projects have the names that a project no longer uses.

    The first project that uses a host name, a router, a service or a middleware keeps the name, also while it is down.
    The command also lets weave.site serve the paths of the project's stopped Traefik routers, without a login.
    """
    names = cast("list[str]", router_client().request_json("POST", "sites", "release", body={"name": project}))
    lines = [f"released {name}" for name in names]
    click.echo("\n".join(lines) or f"nothing released: running containers of {project} use all its names")


@sites.group(cls=GroupWithSuggestions, epilog="Example: weave sites domain add home.example.com")
def domain() -> None:
    """Make the host names of sites resolve to the proxy."""


@domain.command(
    name="add", epilog="Example: weave sites domain add home.example.com --lan 192.168.1.0/24 --upstream 9.9.9.9"
)
@click.argument("name", metavar="DOMAIN")
@click.option(
    "--lan",
    "subnets",
    multiple=True,
    metavar="SUBNET",
    help=f"Answer this subnet's queries for the domain, at port {LAN_DNS_PORT} of every host. Repeatable.",
)
@click.option(
    "--upstream",
    "upstreams",
    multiple=True,
    metavar="IP",
    help="Give the LAN the domain's public records, such as those of an ACME DNS challenge, from this resolver. "
    "It must not forward the domain to weave. Repeatable.",
)
def add_domain(name: str, subnets: Sequence[str], upstreams: Sequence[str]) -> None:
    """Resolve the sites in a domain to the external IP of their proxy, or else to the proxy's hosts.

    The options replace those of an earlier command, so list all subnets.
    """
    name = name.lower().removesuffix(".")
    options = {key: list(values) for key, values in (("lan", subnets), ("upstream", upstreams)) if values}
    router_client().request_or_raise("PUT", "sites", "domain", body={"name": name, **options})
    if subnets and not upstreams:
        click.echo(
            f"note: the LAN gets no public records of {name}, so an ACME DNS challenge fails there; "
            "if the domain is public, repeat the command with a public resolver, as in --upstream 9.9.9.9",
            err=True,
        )


@domain.command(name="rm", epilog="Example: weave sites domain rm home.example.com")
@click.argument("name", metavar="DOMAIN")
def remove_domain(name: str) -> None:
    """Stop resolving the sites in a domain, and close the domain to the LAN."""
    router_client().request_or_raise("DELETE", "sites", "domain", query={"name": name.lower().removesuffix(".")})

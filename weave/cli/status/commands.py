"""Read-only commands: status, report, ps, version."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import click

from weave import __version__
from weave.api.client import Client, NotRunning, decode_json, refusal_in
from weave.api.http.http1 import HttpResponse
from weave.api.monitoring.workloads import find_endpoints_by_name
from weave.api.report import Report
from weave.api.text.ids import short_id
from weave.api.text.names import diagnose_name
from weave.cli import completion
from weave.cli.common import (
    ChoiceWithSuggestions,
    detect_terminal,
    fetch_api_list,
    fetch_secondary_interfaces,
    print_json,
    router_client,
    with_output_options,
)
from weave.cli.containers.resolve import resolve_container_or_raw_id
from weave.cli.diagnosis.liveness import require_router_not_suspended
from weave.cli.status.containers import build_container_rows, render_all_containers, render_containers
from weave.cli.status.pages import render_page
from weave.cli.tables import UNLIMITED_SCREEN, Terminal
from weave.cli.watch import watch_page
from weave.errors import LocalError

PARTS = ("targets", "connections", "peers", "dns", "ipam", "endpoints", "links", "routes", "services")
EXPOSE = "weave:expose"
_TEMPLATE = re.compile(r"\{\{\s*\.?([\w.-]*)\s*\}\}")


@click.command(epilog="Example: weave status connections")
@click.argument("part", required=False, type=ChoiceWithSuggestions(PARTS), metavar="[" + "|".join(PARTS) + "]")
@click.argument("name", required=False, metavar="[NAME]", shell_complete=completion.make_report_completer("dns_names"))
@click.option("-w", "--watch", "is_watching", is_flag=True, help="Refresh every 2 s, until ctrl-c.")
@with_output_options
def status(part: str | None, name: str | None, is_watching: bool, as_json: bool) -> None:
    """Show an overview of the router's status, or one section in full.

    `weave status dns NAME` explains why a name or an address does or does not resolve.
    """
    if name is not None:
        if part != "dns" or is_watching:
            raise click.UsageError(
                f"unexpected argument {name!r}; only `weave status dns` takes a name, and not with --watch"
            )
        _explain_dns_name(name, as_json=as_json)
        return
    if is_watching and as_json:
        raise click.UsageError("--watch cannot be combined with JSON output")
    if is_watching:
        _watch_status(part)
        return
    try:
        print_status(part, as_json=as_json)
    except NotRunning as exc:
        raise NotRunning(f"{exc}. To ask another host, run `ssh -t HOST sudo weave status`") from exc


def _watch_status(part: str | None) -> None:
    words = ["status", part] if part else ["status"]
    router = router_client()
    screen = detect_terminal()
    require_router_not_suspended(router)
    watch_page(
        f"weave {' '.join(words)}",
        lambda: (
            _response_to_text(router.request("GET", *words))
            if screen is None
            else _render_terminal_page(router, part, replace(screen, supports_colour=False))
        ),
    )


def print_status(part: str | None, *, as_json: bool) -> None:
    """Print one section of the status, or the overview if `part` is None."""
    words = ["status", part] if part else ["status"]
    require_router_not_suspended(router_client())
    screen = None if as_json else detect_terminal()
    if screen is not None:
        page = _render_terminal_page(router_client(), part, screen)
        click.echo(page, nl=False, color=screen.supports_colour)
        return
    response = router_client().request("GET", *words, accept="application/json" if as_json else "text/plain")
    text = _response_to_text(response)
    if as_json:
        print_json(decode_json(response))
    else:
        click.echo(text if part else f"\n{text}", nl=not part)
    if response.status != 200:
        raise LocalError("the router is not ready yet; the status above or the router's log shows the reason")


def _render_terminal_page(router: Client, page_name: str | None, screen: Terminal) -> str:
    """Render a `weave status` page for a terminal; raise the router's error if the page does not exist."""
    if page_name is not None:
        _response_to_text(router.request("GET", "status", page_name))
    return render_page(router.report(), page_name, screen)


def _explain_dns_name(name: str, *, as_json: bool) -> None:
    router = router_client()
    response = router.request("GET", "lookup", name)
    diagnosis = diagnose_name(router.report(), name, response.text.split() if response.status == 200 else ())
    if as_json:
        print_json({"Name": name, "Resolves": diagnosis.is_resolvable, "Reasons": list(diagnosis.messages)})
    else:
        click.echo("\n".join(diagnosis.messages))
    if not diagnosis.is_resolvable:
        raise LocalError(f"{name} does not resolve")


def _response_to_text(response: HttpResponse) -> str:
    """Return the text of a `weave status` page from an API response; raise the error if the response contains one."""
    error = refusal_in(response)
    if error is not None:
        raise error
    return response.text


@click.command(epilog="Example: weave report -f Router.Name")
@click.option(
    "-f",
    "--format",
    "path",
    metavar="PATH",
    help="Print only one value, such as Router.Name, IPAM.Entries.0.Token or {{ .Router.Name }}.",
)
@with_output_options
def report(path: str | None, as_json: bool) -> None:
    """Print the router's full state as JSON."""
    value: object = router_client().report()
    if path is None:
        print_json(value)
        return
    value = select_report_field(value, path)
    click.echo(value if isinstance(value, str) and not as_json else json.dumps(value))


def select_report_field(value: object, path: str) -> object:
    """Return the part of the report at a path such as `DNS.Domain` or `{{.DNS.Domain}}`. `.` is the whole report."""
    template = _TEMPLATE.fullmatch(path.strip())
    if template is None and "{{" in path:
        raise LocalError(f"{path!r} is not a field selector such as DNS.Domain; for queries, use `weave report | jq`")
    for word in (template[1] if template else path).strip(".").split("."):
        match value:
            case _ if not word:
                continue
            case dict() if word in value:
                value = value[word]
            case list() if word.isdecimal() and int(word) < len(value):
                value = value[int(word)]
            case dict():
                raise LocalError(
                    f"the report has no field {word!r} at this level; the keys are {', '.join(map(str, value))}"
                )
            case list():
                raise LocalError(f"invalid field selector: {word!r} should be a list index below {len(value)}")
            case _:
                raise LocalError(f"invalid field selector: the value {value!r} has no field {word!r}")
    return value


@click.command(epilog="Example: weave version")
@with_output_options
def version(as_json: bool) -> None:
    """Print the version of this command and of the running router."""
    if not as_json:
        click.echo(f"weave command {__version__}")
    try:
        running: str | None = router_client().report()["Version"]
    except NotRunning:
        running = None
    if as_json:
        print_json({"command": __version__, "router": running})
    else:
        click.echo(f"weave router {running}" if running else "weave router is not running")


@click.command(epilog="Example: weave ps --all")
@click.argument(
    "containers",
    nargs=-1,
    metavar="[CONTAINER]...",
    shell_complete=completion.make_report_completer("attached_container_ids"),
)
@click.option("-a", "--all", "all_hosts", is_flag=True, help="List the containers of all hosts.")
@with_output_options
def ps(containers: Sequence[str], all_hosts: bool, as_json: bool) -> None:
    """List the ID, MAC and addresses of this host and of its attached containers, or only of the given containers.

    On a terminal, the table also shows DNS names and networks. If the output is not a terminal, the line for an
    interface in a secondary network ends in NETWORK@INTERFACE.
    """
    if all_hosts:
        _print_all_containers(containers, as_json=as_json)
        return
    attached = router_client().request_json("GET", "attachments")
    assert isinstance(attached, list)
    state = router_client().report()
    rows = [_bridge_interface_row(state), *attached, *fetch_secondary_interfaces()]
    matches = {argument: _find_container_interfaces(rows, argument, state) for argument in containers}
    selected = [row for row in rows if not containers or any(row in matched for matched in matches.values())]
    screen = detect_terminal()
    if as_json:
        print_json(selected)
    elif screen is not None:
        click.echo(
            "\n".join(render_containers(selected, state, fetch_api_list("networks"), screen)),
            color=screen.supports_colour,
        )
    else:
        for row in selected:
            words = (short_id(row["container"]), row["mac"], *row["addresses"], _format_secondary_interface(row))
            click.echo(" ".join(filter(None, words)))
    unknown = [argument for argument, matched in matches.items() if not matched]
    if unknown:
        raise LocalError(f"no container {', '.join(unknown)} is attached here; `weave ps` lists attached containers")


def _find_container_interfaces(
    rows: Sequence[Mapping[str, object]], argument: str, state: Report
) -> list[Mapping[str, object]]:
    """Return the local interfaces of the containers that an ID, a name of the web UI or a runtime's name refers to."""
    if by_id := [row for row in rows if _matches_container_id(row, argument)]:
        return by_id
    named = {endpoint["ContainerID"] for endpoint in find_endpoints_by_name(state, argument) if endpoint["Local"]}
    owner_ids = named or {resolve_container_or_raw_id(argument).owner_id}
    return [row for row in rows if any(_matches_container_id(row, owner_id) for owner_id in owner_ids)]


def _print_all_containers(arguments: Sequence[str], *, as_json: bool) -> None:
    rows = build_container_rows(router_client().report(), arguments)
    if as_json:
        print_json(rows)
    else:
        screen = detect_terminal() or UNLIMITED_SCREEN
        click.echo("\n".join(render_all_containers(rows, screen)), color=screen.supports_colour)


def _format_secondary_interface(row: Mapping[str, object]) -> str:
    """Return NETWORK@INTERFACE for an interface in a secondary network; empty for a weave interface."""
    return f"{row['network']}@{row['interface']}" if "network" in row else ""


def _bridge_interface_row(report: Report) -> dict[str, Any]:
    bridge = report["Bridge"]
    return {
        "container": EXPOSE,
        "interface": bridge["Name"],
        "mac": bridge["MAC"],
        "mtu": bridge["MTU"],
        "addresses": bridge["Addresses"],
    }


def _matches_container_id(row: Mapping[str, object], argument: str) -> bool:
    """Return whether an argument is the container's ID, or a prefix of that ID."""
    return str(row["container"]) == argument or (len(argument) >= 3 and str(row["container"]).startswith(argument))

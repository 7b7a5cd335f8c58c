"""`weave replace`: the part of `weave compose up` that runs on a host."""

import json
import time
from collections.abc import Collection, Mapping
from http import HTTPStatus
from itertools import batched
from typing import cast

import click

from weave.api.client import Query, Refused, Unreachable
from weave.api.replacements import EXIT_IP_IN_USE, Order, Phase, ReadinessReport, ReplacementReport
from weave.cli.common import router_client
from weave.cli.duration_type import Duration
from weave.errors import EnvironmentFailure

POLL_S = 0.05
ROUTER_TIMEOUT_S = 60.0
"""How long the command waits for a router that restarts."""
CONTAINERS_PER_REQUEST = 50
"""Their IDs must fit into the URL."""
_AWAITED_PHASES = {"holding": (Phase.HOLDING, Phase.SWITCHING, Phase.ENDED), "ended": (Phase.ENDED,)}


@click.command(epilog="Example: weave replace --order start-first --old web --new web2")
@click.option("--old", default="", metavar="CONTAINER", help="Drain this container.")
@click.option("--new", default="", metavar="CONTAINER", help="Keep this container on standby until it is ready.")
@click.option("--order", type=click.Choice([*map(str, Order)]), help="What the router stops and starts.")
@click.option("--monitor", type=Duration(), help="Keep --old until --new has served for this time.")
@click.option("--after", default="", metavar="ID", help="Without --old: the full ID of the drained predecessor.")
@click.option("--start-hook", is_flag=True, help="With --order recreate: only Compose may start the successor.")
@click.option("--skip-readiness", is_flag=True, help="After a stop, end at the start of the successor.")
@click.option("--detach", is_flag=True, help="Do not wait for the result.")
@click.option("--until", type=click.Choice([*_AWAITED_PHASES]), help="Only wait for this phase of --old, a full ID.")
@click.option("--release", is_flag=True, help="Only end the hold of --old, a full ID.")
@click.option("--ip", "ips", multiple=True, metavar="IP", help="Only give --new this IP of a predecessor.")
@click.option("--check", multiple=True, metavar="CONTAINER", help="Only print as JSON whether this container is ready.")
def replace(
    old: str,
    new: str,
    until: str | None,
    release: bool,
    ips: tuple[str, ...],
    check: tuple[str, ...],
    detach: bool,
    **settings: object,
) -> None:
    """Replace a Docker container without losing a request, as `weave compose up` does.

    The router removes --old, and gives its IPs and its name to --new. It continues if this command ends, and after a
    reboot. With start-first, the router starts --new first, and stops a --new that fails. With stop-first, new
    connections wait until --new is ready. With recreate and move, they wait while you replace the drained --old.
    With manual, the default, start --new yourself; without --new, stop --old within 15 s.
    With --ip, the exit status is 3 if another service has the IP.
    """
    if check:
        click.echo(json.dumps(_read_readiness(check)))
    elif ips:
        if old or not new:
            raise click.UsageError("--ip needs --new, and excludes --old")
        _inherit_ips(new, ips, detach=detach)
    elif release:
        _request("DELETE", "hold", query={"old": old})
    elif until:
        _wait(old, "", _AWAITED_PHASES[until], may_be_forgotten=True)  # a hook can outlast the result
    else:
        body = {"old": old, "new": new} | {key: value for key, value in settings.items() if value}
        report = cast("ReplacementReport", _request("PUT", body=body))
        _wait(report["Old"], report["New"], Phase if detach else (Phase.DRAINED, Phase.ENDED))


def _inherit_ips(container: str, ips: Collection[str], *, detach: bool) -> None:
    try:
        _request("PUT", "ips", body={"new": container, "ip": list(ips), "detach": detach})
    except Refused as exc:
        if exc.status != HTTPStatus.CONFLICT:
            raise
        click.echo(exc, err=True)
        raise SystemExit(EXIT_IP_IN_USE) from exc


def _read_readiness(containers: Collection[str]) -> dict[str, ReadinessReport]:
    reports: dict[str, ReadinessReport] = {}
    for batch in batched(containers, CONTAINERS_PER_REQUEST, strict=False):
        reports |= cast("dict[str, ReadinessReport]", _request("GET", "readiness", query={"container": list(batch)}))
    return reports


def _wait(old: str, new: str, phases: Collection[str], *, may_be_forgotten: bool = False) -> None:
    """Wait until a replacement is in one of some phases, and raise its error. Without `new`, any successor matches."""
    while True:
        reports = cast("list[ReplacementReport]", _request("GET"))
        matches = [row for row in reports if row["Old"] == old and new in ("", row["New"])]
        if not matches and may_be_forgotten:
            return
        if not matches:
            raise EnvironmentFailure("the router has lost the record of the replacement; repeat the deployment")
        # An earlier attempt with another successor may have ended in the last minute.
        report = min(matches, key=lambda row: (row["Phase"] == Phase.ENDED, row["New"] != new))
        if report["Phase"] in phases:
            break
        time.sleep(POLL_S)
    if report["Error"]:
        raise EnvironmentFailure(report["Error"])


def _request(
    method: str, *segments: str, query: Query | None = None, body: Mapping[str, object] | None = None
) -> object:
    deadline = time.monotonic() + ROUTER_TIMEOUT_S
    while True:
        try:
            return router_client().request_json(method, "replacements", *segments, query=query, body=body)
        except Unreachable:
            if time.monotonic() >= deadline:
                raise
            time.sleep(10 * POLL_S)

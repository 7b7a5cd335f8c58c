"""`weave replace`: the part of `weave compose up` that runs on a host."""

import time
from collections.abc import Mapping
from typing import cast

import click

from weave.api.client import Unreachable
from weave.api.replacements import Phase, ReplacementReport
from weave.cli.common import router_client
from weave.cli.duration_type import Duration
from weave.errors import EnvironmentFailure

POLL_S = 0.05
ROUTER_TIMEOUT_S = 60.0
"""How long the command waits for a router that restarts."""


@click.command(epilog="Example: weave replace --old web --new web2 --detach; docker start web2")
@click.option("--old", default="", metavar="CONTAINER", help="Drain this container.")
@click.option("--new", default="", metavar="CONTAINER", help="Keep this container on standby until it is ready.")
@click.option("--monitor", type=Duration(), help="Keep --old until --new has served for this time.")
@click.option("--after", default="", metavar="ID", help="Without --old: the full ID of the drained predecessor.")
@click.option("--ip", "ips", multiple=True, metavar="IP", help="Only give --new this IP of a removed predecessor.")
@click.option("--detach", is_flag=True, help="Do not wait for the result.")
def replace(old: str, new: str, monitor: int | None, after: str, ips: tuple[str, ...], detach: bool) -> None:
    """Replace a Docker container without losing a request, as `weave compose up` does.

    With both containers, the router then removes --old, and gives its IPs and its name to --new. The router stops a
    --new that fails. It continues if this command ends. With --old alone, stop that container within 15 s.
    """
    if ips:
        if old or after or not new:
            raise click.UsageError("--ip needs --new, and excludes --old and --after")
        router_client().request_or_raise("PUT", "replacements", "ips", body={"new": new, "ip": list(ips)})
        return
    body = {"old": old, "new": new, "monitor": monitor or 0, "after": after}
    report = cast("ReplacementReport", _request("PUT", body))
    while not detach and report["Phase"] not in (Phase.DRAINED, Phase.ENDED):
        time.sleep(POLL_S)
        reports = cast("list[ReplacementReport]", _request("GET"))
        matches = [row for row in reports if (row["Old"], row["New"]) == (report["Old"], report["New"])]
        if not matches:
            raise EnvironmentFailure("the router has lost the record of the replacement; repeat the deployment")
        report = matches[0]
    if report["Error"]:
        raise EnvironmentFailure(report["Error"])


def _request(method: str, body: Mapping[str, object] | None = None) -> object:
    deadline = time.monotonic() + ROUTER_TIMEOUT_S
    while True:
        try:
            return router_client().request_json(method, "replacements", body=body)
        except Unreachable:
            if time.monotonic() >= deadline:
                raise
            time.sleep(10 * POLL_S)

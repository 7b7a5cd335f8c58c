"""Updates of one server under load from another host, by `weave compose up` and by `docker compose up`.

The server has `weave.allow` and no health check, needs 2 s to start, and exits at once on SIGTERM. Each path gets ten
POSTs a second, which take 0.2 s, without retries.
"""

import argparse
import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from bench.framework.harness import CannotMeasure
from bench.framework.report import AT_MOST, NO_GOAL, Result, Row, Verdict
from tests.deploy.app import SITE
from tests.deploy.operator import PROJECT, Operator, operator_with_hosts
from tests.deploy.shop import (
    CLIENT,
    MOUNTS,
    SERVICE_NAME,
    Load,
    Response,
    count_lost,
    proxy,
    send_load,
    server,
    traefik,
)
from tests.programs import describe_missing, package_file
from tests.sites.proxies import CADDY, TRAEFIK

START_S = 2
BASELINE_UPDATES = 2
IDLE_UPDATES = 3
KEEP_ALIVE = "keep-alive:web"
PATHS = {
    "traefik": "through Traefik",
    "caddy": "through Caddy",
    "nginx": "through plain nginx",
    "web": "by name",
    SERVICE_NAME: "by service IP",
    KEEP_ALIVE: "on a keep-alive connection",
}
PLACEMENT = {"h2": ["web"], "h1": ["client", "traefik", "caddy", "nginx"]}
LABELS = {
    "weave.service": f"{SERVICE_NAME} 80",
    "weave.site": f"{SITE} 80",
    "weave.allow": ", ".join(f"{client}:80" for client in PLACEMENT["h1"]),
}
NGINX_CONF = """
daemon off; master_process off; user root; pid /tmp/pid; error_log stderr; events {}
http {
    access_log off; client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp; uwsgi_temp_path /tmp;
    scgi_temp_path /tmp; server { listen 80; location / { proxy_pass http://web; } }
}
"""


class Update(NamedTuple):
    """The measurements of one update."""

    responses: Sequence[Response]
    command_s: float
    overhead_s: float = 0.0
    """The time from the creation of the new container to the end of the replacement, without its own start time."""
    listening_at: float = 0.0
    """The Unix time at which the new container listens."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this part."""
    parser.add_argument("--updates", type=int, default=20, help="updates by `weave compose up`")


def measure(args: argparse.Namespace) -> Result:
    """Deploy the project, and update it in both ways."""
    with _deploy(args, has_volume=False) as operator:
        updates, baseline = _update_under_load(operator, args.updates, has_volume=False)
        idle = [_update_by_weave(operator, None, f"i{number}", has_volume=False) for number in range(IDLE_UPDATES)]
    return summarize(updates, baseline, idle)


def measure_with_volume(args: argparse.Namespace) -> tuple[list[Update], list[Update]]:
    """Return the updates of a server that must stop first: those by weave, and those by Compose."""
    with _deploy(args, has_volume=True) as operator:
        return _update_under_load(operator, args.updates, has_volume=True)


@contextmanager
def _deploy(args: argparse.Namespace, *, has_volume: bool) -> Iterator[Operator]:
    if missing := describe_missing(["dockerd", "docker", "nginx"]):
        raise CannotMeasure(missing)
    if not (TRAEFIK.exists() and CADDY.exists()):
        raise CannotMeasure("Traefik or Caddy is not installed; run `make proxies`")
    if args.updates < 1:
        raise CannotMeasure("--updates must be at least 1")
    with operator_with_hosts("benchupdates") as operator:
        operator.hosts.net.weave("h1", "sites", "proxy", "add", f"{PROJECT}/traefik")
        operator.hosts.net.weave("h1", "sites", "proxy", "add", f"{PROJECT}/caddy", "--type=caddy-http")
        _write_project(operator, "first", has_volume=has_volume)
        operator.run("up")
        yield operator


def _update_under_load(operator: Operator, count: int, *, has_volume: bool) -> tuple[list[Update], list[Update]]:
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:
        load.wait_for_version("first")
        baseline = [_update_by_compose(operator, load, f"c{number}") for number in range(BASELINE_UPDATES)]
        updates = [_update_by_weave(operator, load, f"w{number}", has_volume=has_volume) for number in range(count)]
    return updates, baseline


def _write_project(operator: Operator, version: str, *, has_volume: bool) -> None:
    (operator.directory / "nginx.conf").write_text(NGINX_CONF)
    caddyfiles = operator.hosts.net.lab.socket("h1").parent / "sites" / PROJECT / "caddy"
    web = server(version, START_S, labels=LABELS)
    nginx_mounts = ("./nginx.conf:/nginx.conf:ro", "/etc/passwd:/etc/passwd:ro", "/etc/group:/etc/group:ro")
    services = {
        "web": web | {"volumes": [*MOUNTS, "uploads:/uploads"]} if has_volume else web,
        "client": CLIENT,
        "traefik": traefik(),
        "caddy": proxy(CADDY, ("run", "--config", "/weave/Caddyfile", "--watch"), f"{caddyfiles}:/weave:ro"),
        "nginx": proxy(package_file("/usr/sbin/nginx"), ("-e", "stderr", "-c", "/nginx.conf"), *nginx_mounts),
    }
    operator.write_project(PLACEMENT, services, volumes=["uploads"])


def _update_by_compose(operator: Operator, load: Load, version: str) -> Update:
    daemon = operator.hosts.docker["h2"]
    file = daemon.place / "baseline.json"
    file.write_text((operator.state_directory("h2") / "compose.json").read_text().replace('"first"', f'"{version}"'))
    directory = operator.state_directory("h2").parent
    started_at = time.monotonic()
    daemon.compose(PROJECT, file, f"--project-directory={directory}", "up", "--detach")
    command_s = time.monotonic() - started_at
    return Update(load.wait_for_version(version), command_s)


def _update_by_weave(operator: Operator, load: Load | None, version: str, *, has_volume: bool) -> Update:
    daemon = operator.hosts.docker["h2"]
    _write_project(operator, version, has_volume=has_volume)
    started_at = time.time()
    operator.run("up")
    ended_at = time.time()
    period = (f"--since={started_at:.6f}", f"--until={ended_at:.6f}")
    lines = daemon.run("events", *period, "--filter=type=container", "--format={{json .}}").splitlines()
    times = {event["Action"]: event["timeNano"] / 1e9 for event in map(json.loads, lines)}
    listening_at = float(daemon.run("logs", f"{PROJECT}-web-1").partition("\n")[0])
    overhead_s = times["rename"] - times["create"] - (listening_at - times["start"])
    return Update(
        () if load is None else load.wait_for_version(version), ended_at - started_at, overhead_s, listening_at
    )


def list_rows(updates: Sequence[Update], baseline: Sequence[Update], subject: str = "an update") -> list[Row]:
    """Return the lost requests of each path, and the time of the command."""
    sides = {"weave compose up": updates, "docker compose up": baseline}
    rows = [
        Row.of(f"requests lost in {subject}, {path_name}", [count_lost(run.responses)[path] for run in runs], side=side)
        for path, path_name in PATHS.items()
        for side, runs in sides.items()
    ]
    times = {side: [run.command_s for run in runs] for side, runs in sides.items()}
    return rows + [Row.of(f"the command for {subject}", seconds, "s", side=side) for side, seconds in times.items()]


def summarize(updates: Sequence[Update], baseline: Sequence[Update], idle: Sequence[Update]) -> Result:
    """Return the rows and the verdicts."""
    responses = [response for update in updates for response in update.responses]
    lost = count_lost(responses)
    breaks = max(count_lost(update.responses)[KEEP_ALIVE] for update in updates)
    delay_s = max(response.seconds for response in responses if not response.is_lost)
    lossless = "requests lost through Traefik, nginx, a name and a service IP"
    baseline_lost = [count_lost(update.responses).total() for update in baseline]
    overheads = [update.overhead_s for update in idle]
    loaded = [update.overhead_s for update in updates]
    verdicts = [
        Verdict("lost", lost.total() - lost["caddy"] - lost[KEEP_ALIVE], 0, AT_MOST, what=lossless),
        Verdict("lost-caddy", lost["caddy"], 2, AT_MOST, what="requests lost through Caddy"),
        Verdict("keep-alive-breaks", breaks, 1, AT_MOST, what="breaks of a keep-alive connection in one update"),
        Verdict("delay", delay_s, 3.5, AT_MOST, "s", what="the slowest request"),
        Verdict.of("overhead", overheads, 4, AT_MOST, "s", what="replacing one container, beyond its start time"),
        Verdict.of("overhead-loaded", loaded, NO_GOAL, AT_MOST, "s", what="the same under load, with the drain"),
        Verdict.of("lost-baseline", baseline_lost, NO_GOAL, AT_MOST, what="requests lost by one `docker compose up`"),
    ]
    return Result(
        "updates", list_rows(updates, baseline), verdicts, [f"{len(updates)} updates with {len(responses)} requests"]
    )

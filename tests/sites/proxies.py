"""Run the real Traefik and Caddy in containers, and request sites as a laptop on the LAN does."""

import json
import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from tests.lab.busybox import find_libraries
from tests.lab.dockerd import IMAGE
from tests.lab.world import World
from tests.programs import PROJECT
from tests.runtimes.hosts import Runtime
from weave.api.traffic.sites import PROVIDER_URL
from weave.lab.names import SWITCH

DOCKER_VERSION = "28"
"""Traefik's Docker provider needs a newer API than that of Debian 12's Docker."""
TRAEFIK = PROJECT / "build/traefik/bin/traefik"
TRAEFIK_2 = PROJECT / "build/traefik2/bin/traefik"
CADDY = PROJECT / "build/caddy/bin/caddy"
TRAEFIK_OPTIONS = (
    "--global.checknewversion=false",
    "--global.sendanonymoususage=false",
    "--api.insecure=true",
    "--entrypoints.web.address=:80",
    "--entrypoints.websecure.address=:443",
    "--entrypoints.ssh.address=:2222",
    "--entrypoints.dns.address=:5353/udp",
    "--providers.providersthrottleduration=100ms",
)
WEAVE_PROVIDER = (f"--providers.http.endpoint={PROVIDER_URL}", "--providers.http.pollinterval=1s")
SETTLE_S = 60.0


def mount_program(path: Path) -> list[str]:
    """Return the options that put a program of this machine and its libraries into a busybox container.

    An image would be too slow: the storage driver of the tests copies it for each container.
    """
    return [
        f"--volume={path.resolve()}:/bin/{path.name}:ro",
        *(f"--volume={library}:{name}:ro" for name, library in find_libraries(path).items()),
    ]


def label_options(workload: str, labels: Mapping[str, str]) -> list[str]:
    """Return the options for these labels, and for those that Compose gives a workload."""
    project, _, service = workload.partition("/")
    compose = {"com.docker.compose.project": project, "com.docker.compose.service": service} if service else {}
    return [f"--label={key}={value}" for key, value in {**compose, **labels}.items()]


def start(runtime: Runtime, name: str, workload: str, labels: Mapping[str, str], *options: str) -> None:
    """Start a container in the network `proxy` that answers HTTP requests with its name."""
    command = (*label_options(workload, labels), *options, IMAGE, "serve", name)
    runtime.run("run", "-d", "--stop-signal=KILL", f"--name={name}", "--network=proxy", *command)


def start_traefik(
    runtime: Runtime, name: str, workload: str, options: tuple[str, ...], *flags: str, program: Path = TRAEFIK
) -> None:
    """Start a Traefik in the network `proxy`."""
    assert program.exists(), "Traefik is not installed; run `make test-sites`"
    container = (f"--name={name}", "--network=proxy", *label_options(workload, {}), *options, *mount_program(program))
    runtime.run("run", "-d", "--stop-signal=KILL", *container, IMAGE, "traefik", *TRAEFIK_OPTIONS, *flags)


def start_caddy(runtime: Runtime, name: str, workload: str, directory: str, *options: str) -> None:
    """Start a Caddy in the network `proxy`, with the generated Caddyfile in `directory`."""
    mounts = (f"--volume={directory}:/weave:ro", *mount_program(CADDY))
    container = (f"--name={name}", "--network=proxy", *label_options(workload, {}), *options, *mounts)
    runtime.run(
        "run", "-d", "--stop-signal=KILL", *container, IMAGE, "caddy", "run", "--config", "/weave/Caddyfile", "--watch"
    )


def read_traefik_api(runtime: Runtime, name: str) -> dict[str, Any]:
    """Return the configuration that a Traefik runs with; empty while it starts."""
    return dict(
        json.loads(runtime.call("exec", name, "wget", "-qO-", "http://127.0.0.1:8080/api/rawdata").stdout or "{}")
    )


def run_curl(net: World, server: str, host_name: str, path: str, *options: str) -> CompletedProcess[str]:
    """Request a path of a site from a proxy, as the laptop does."""
    curl = ("curl", "-sS", "--noproxy", "*", "-H", f"Host: {host_name}", *options, f"http://{server}{path}")
    return net.lab.execute(SWITCH, *curl)


def request(net: World, server: str, host_name: str, timeout_s: int = 10, path: str = "/") -> str:
    """Return the body of a site, as the laptop gets it from a proxy; empty if there is no response."""
    return run_curl(net, server, host_name, path, f"-m{timeout_s}").stdout.strip()


def expect_within(net: World, goal_s: float, subject: str, poll: Callable[[], str], expected: str) -> None:
    """Wait for a result, and print the time. The goal is checked only on request, because it needs an idle machine."""
    started_at = time.monotonic()
    net.until(poll, expected.__eq__, f"{subject}: the result is not {expected!r}", SETTLE_S)
    elapsed_s = time.monotonic() - started_at
    print(f"{subject}: {elapsed_s:.1f} s (goal: {goal_s:g} s)")
    assert elapsed_s <= goal_s or not os.environ.get("SITES_CHECK_TIMES")

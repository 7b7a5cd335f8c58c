"""Four Compose commands for ten services, on a weave network and on Docker's bridge driver.

One host runs both projects, which take turns in each command. A command counts only if a service then reaches another
service by name. Docker holds the network's lock during `RequestAddress`, so the seconds in that call are serial. The
CPU time is that of all weave processes and their children, and includes the work that follows a command.
"""

import argparse
import json
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from bench.containers.docker_clusters import (
    DockerHost,
    WeaveCluster,
    add_docker_options,
    check_docker_options,
    docker_hosts,
)
from bench.framework.harness import run
from bench.framework.report import AT_MOST, NO_GOAL, Result, Row, Verdict
from bench.framework.stats import ratios, turns
from bench.testbed.processes import cpu_seconds
from tests.lab.dockerd import IMAGE
from weave.lab import probes

NAME = "compose"
GOAL = "÷ Docker's bridge driver ≤ 1.5; `restart` changes no IP"
PUBLISHES_ROWS = True
HAS_PYTHON_OPTION = True

HOST = 1
WEAVE, BRIDGE = DRIVERS = ("weave", "bridge")
COMMANDS = ("up -d", "restart", "up -d --force-recreate", "start")
SETTLE_S = 1.0
"""The time after a command in which the router finishes its background work."""
TIMED_ROUTER = """
import sys, time
from weave.router.__main__ import main
from weave.runtimes.docker.driver.ipam import DockerIpamDriver

async def timed(self, request, request_address=DockerIpamDriver.request_address, log=open(sys.argv[1], "w", 1)):
    started_at = time.monotonic()
    try:
        return await request_address(self, request)
    finally:
        print(time.monotonic() - started_at, file=log)

DockerIpamDriver.request_address = timed
main(sys.argv[2:])
"""
"""Runs a router that writes the duration of each `RequestAddress` to a file."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The cost of one command."""

    seconds: float
    request_address_s: float
    cpu_s: float
    changed_ips: int
    """The containers whose IP differs from their IP before the command."""


Round = dict[tuple[str, str], Sample]
"""The samples by driver and command."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=5, help="times that each command is measured")
    parser.add_argument("--services", type=int, default=10, help="services in the project")
    add_docker_options(parser)


def measure(args: argparse.Namespace) -> Result:
    """Start a router, and measure the rounds."""
    check_docker_options(args)
    with docker_hosts("benchcompose", (HOST,), args.docker) as hosts:
        timings = hosts[HOST].docker.place / "request-address"
        cluster = WeaveCluster(hosts, args.python, has_password=True, launcher=("-c", TIMED_ROUTER, str(timings)))
        with closing(cluster):
            cluster.start_daemons()
            first = Project(hosts[HOST], WEAVE, "first", 1)  # creates docker_gwbridge and weave's tables
            first.compose("up -d")
            first.compose("down")
            rounds = [_measure_round(cluster, timings, number, args.services) for number in range(args.rounds)]
        version = hosts[HOST].docker.run("version", "--format={{.Server.Version}}")
    return summarize(rounds, [f"Docker {version}; {args.services} services"])


class Project:
    """A Compose project of HTTP servers on one network."""

    def __init__(self, host: DockerHost, driver: str, name: str, service_count: int) -> None:
        self._docker = host.docker
        self._name = name
        self._services = [f"s{number}" for number in range(service_count)]
        self._file = host.docker.place / f"{name}.yaml"
        service = {"image": IMAGE, "command": "httpd -f", "stop_signal": "SIGKILL"}
        project = {"services": dict.fromkeys(self._services, service), "networks": {"default": {"driver": driver}}}
        self._file.write_text(json.dumps(project))

    def compose(self, command: str) -> float:
        """Run a Compose command, and return its seconds."""
        started_at = time.monotonic()
        self._docker.compose(self._name, self._file, *command.split())
        return time.monotonic() - started_at

    def list_ips(self) -> list[str]:
        """Return the IP of each running container."""
        template = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return self._docker.call("inspect", template, *map(self._container, self._services)).stdout.split()

    def wait_until_connected(self) -> None:
        """Wait until the first service reaches the last service by name."""
        connect = ("exec", self._container(self._services[0]), "nc", "-w2", self._services[-1], "80", "-e", "true")
        probes.wait_for(lambda: self._docker.call(*connect).returncode == 0, bool, f"{self._name} is not connected", 30)

    def _container(self, service: str) -> str:
        return f"{self._name}-{service}-1"


def _measure_round(cluster: WeaveCluster, timings: Path, number: int, service_count: int) -> Round:
    order = list(turns(DRIVERS, number + 1))[-len(DRIVERS) :]
    projects = {driver: Project(cluster.hosts[HOST], driver, f"{driver}{number}", service_count) for driver in order}
    samples: Round = {}
    for command in COMMANDS:
        for driver, project in projects.items():
            if command == "start":
                project.compose("stop")
                time.sleep(SETTLE_S)
            samples[driver, command] = _measure_command(cluster, timings, project, command)
    for project in projects.values():
        project.compose("down")
    time.sleep(SETTLE_S)
    return samples


def _measure_command(cluster: WeaveCluster, timings: Path, project: Project, command: str) -> Sample:
    def read_totals() -> tuple[float, float]:
        return sum(map(float, timings.read_text().split())), sum(map(cpu_seconds, cluster.weave_pids(HOST)))

    ips = project.list_ips()
    request_address_s, cpu_s = read_totals()
    seconds = project.compose(command)
    project.wait_until_connected()
    time.sleep(SETTLE_S)
    total_request_address_s, total_cpu_s = read_totals()
    changed_ips = sum(before != after for before, after in zip(ips, project.list_ips(), strict=False))
    return Sample(seconds, total_request_address_s - request_address_s, total_cpu_s - cpu_s, changed_ips)


def summarize(rounds: Sequence[Round], notes: list[str]) -> Result:
    """Return the time of each command, and the sums of each round."""

    def total(field: str, driver: str, commands: Sequence[str] = COMMANDS) -> list[float]:
        return [sum(getattr(samples[driver, command], field) for command in commands) for samples in rounds]

    rows = [
        Row.of(f"`docker compose {command}`", total("seconds", driver, [command]), "s", side=f"{driver} driver")
        for command in COMMANDS
        for driver in DRIVERS
    ]
    ratio = ratios(total("seconds", WEAVE), total("seconds", BRIDGE))
    request_address_s = total("request_address_s", WEAVE, COMMANDS[1:])
    changed_ips = sum(total("changed_ips", WEAVE, ["restart"]))
    verdicts = [
        Verdict.of("ratio", ratio, 1.5, AT_MOST, what="the four commands ÷ the bridge driver"),
        Verdict.of(
            "request-address", request_address_s, NO_GOAL, AT_MOST, "s", what="`RequestAddress` in the last three"
        ),
        Verdict.of("cpu", total("cpu_s", WEAVE), NO_GOAL, AT_MOST, "s", what="weave's CPU time for the four commands"),
        Verdict("changed-ips", changed_ips, 0, AT_MOST, what="IPs that `restart` has changed in all rounds"),
    ]
    return Result(NAME, rows, verdicts, notes)

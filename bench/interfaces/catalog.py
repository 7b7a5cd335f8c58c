"""The interfaces that the bench measures, each with its goal.

Commands that change the machine or wait for an operator are left out: `install`, `provision`, `stop`, `drain`,
`policy apply` and the like. `bench deploy` measures real deployments.
"""

import json
import math
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import count

from bench.containers import compose
from bench.containers.attach import Host, Plugin, compiled
from bench.containers.docker_clusters import CLIENT_HOST, NETWORK
from bench.interfaces.dry_run import time_dry_run
from bench.interfaces.network import Network, Sample
from bench.interfaces.sites import SITE_COUNT, serve_sites
from bench.testbed.processes import combined_pss_mib
from tests.lab.browser import browser
from tests.lab.dockerd import IMAGE
from weave.lab import kernel

COMPOSE_SERVICES = 10
_project_numbers = count()


@dataclass(frozen=True, slots=True)
class Interface:
    """One thing that users wait for."""

    name: str
    measure: Callable[[Network, bool], Sample]
    """Takes a network, and whether that network is broken."""
    unit: str = "ms"
    baseline_share: float = 1
    """The goal, as a share of the baseline's result."""
    minimal_goal: float | None = None
    """The goal in the minimal network, if that goal is independent of the baseline."""
    healthy_multiple: float | None = None
    """The goal in a broken network, as a multiple of the result in the healthy network."""
    reads_health: bool = False
    """Whether the interface is also measured in a broken network."""
    in_minimal_network: bool = False
    in_larger_networks: bool = True
    max_baseline_size: float = math.inf
    """The baseline would need minutes in a larger network."""
    is_published: bool = False
    fixture: Callable[[Network], AbstractContextManager[object]] = nullcontext
    """Adds what only this interface needs to a network, for all rounds."""


def _time_commands(lines: tuple[str, ...], network: Network, _is_broken: bool) -> Sample:
    def run() -> None:
        for line in lines:
            network.weave(*line.format(spare=network.spare_netns, file=network.policy_file).split())

    return network.time(run)


def _command(line: str, *, share: float = 1, reads_health: bool = False, is_published: bool = False) -> Interface:
    name = f"`weave {line.format(file='FILE')}`"
    measure = partial(_time_commands, (line,))
    return Interface(name, measure, baseline_share=share, reads_health=reads_health, is_published=is_published)


def _command_pair(name: str, change: str, undo: str) -> Interface:
    return Interface(name, partial(_time_commands, (change, undo)))


def _time_check(network: Network, is_broken: bool) -> Sample:
    return network.time(partial(network.weave, "check", status=int(is_broken)))


def _read_memory(network: Network, _is_broken: bool) -> Sample:
    return Sample(combined_pss_mib(network.cluster.weave_pids(CLIENT_HOST)))


def _time_metrics(network: Network, _is_broken: bool) -> Sample:
    return network.time(partial(network.client.request_or_raise, "GET", "metrics"))


def _time_first_view(network: Network, _is_broken: bool) -> Sample:
    url = json.loads(network.weave("ui", "--json"))["url"]

    def load() -> None:
        page.open(url)
        page.until(r"/[1-9][\d,]* containers/.test(document.body.innerText)")

    with browser(kernel.inside(network.host.netns)) as page:
        page.open("about:blank")
        return network.time(load)


def _time_cni(network: Network, _is_broken: bool) -> Sample:
    directory = network.host.docker.place
    program = directory / "weave-net"
    plugin = Plugin(
        host=Host(network.host.netns),
        program=program if program.exists() else compiled(directory),
        configuration=json.dumps({"cniVersion": "1.0.0", "name": "bench", "type": "weave-net"}),
        directory=directory,
        more={"WEAVE_SOCKET": network.client.socket_path},
    )
    return network.time(partial(plugin.add_one, network.spare_netns))


def _time_docker_run(network: Network, _is_broken: bool) -> Sample:
    return network.time(partial(network.host.docker.run, "run", "--rm", f"--network={NETWORK}", IMAGE, "sh", "-c", ":"))


def _compare_compose(network: Network, _is_broken: bool) -> Sample:
    weave_s, bridge_s = (_time_compose(network, driver) for driver in compose.DRIVERS)
    return Sample(weave_s / bridge_s)


def _time_compose(network: Network, driver: str) -> float:
    project = compose.Project(network.host, driver, f"{driver}{next(_project_numbers)}", COMPOSE_SERVICES)
    seconds = 0.0
    for command in compose.COMMANDS:
        if command == "start":
            project.compose("stop")
        seconds += project.compose(command)
        project.wait_until_connected()
    project.compose("down")
    return seconds


INTERFACES = (
    # Memory comes first, because other interfaces make the router import further features.
    Interface(
        "memory (PSS) of a host", _read_memory, "MiB", minimal_goal=140, in_minimal_network=True, is_published=True
    ),
    Interface(
        "`weave check`",
        _time_check,
        baseline_share=1 / 2,
        healthy_multiple=2,
        reads_health=True,
        in_minimal_network=True,
        is_published=True,
    ),
    Interface(
        f"`weave check` with {SITE_COUNT} sites",
        _time_check,
        minimal_goal=1500,
        in_minimal_network=True,
        in_larger_networks=False,
        max_baseline_size=0,
        is_published=True,
        fixture=serve_sites,
    ),
    _command("check web-1 db-2 tcp/80", share=1 / 3, reads_health=True, is_published=True),
    _command("ping web-1 web-2"),
    _command("trace web-1 db-2 tcp/80", reads_health=True),
    _command("status", share=2 / 3, reads_health=True, is_published=True),
    _command("ps", share=2 / 3, reads_health=True, is_published=True),
    _command("policy ls", share=2 / 3, is_published=True),
    _command("service ls", reads_health=True),
    *map(_command, ("--version", "--help", "version", "ps --all", "peers", "report", "ui --no-browser", "flows")),
    *map(_command, ("dns ls", "dns lookup db-2", "network ls", "sites", "egress ls", "notify ls", "invitations ls")),
    *map(_command, ("policy status", "policy get", "policy table", "policy trace web-1 db-2 tcp/80")),
    *map(_command, ("policy diff {file}", "policy try {file}", "policy suggest")),
    _command_pair("`weave attach` and `detach`", "attach --name=spare {spare}", "detach {spare}"),
    _command_pair("`weave dns add` and `rm`", "dns add 192.0.2.9 -h extra", "dns rm 192.0.2.9 -h extra"),
    _command_pair("`weave service add` and `rm`", "service add extra 80 --of=label:app=db", "service rm extra"),
    Interface("`weave compose up --dry-run`", time_dry_run, max_baseline_size=40, is_published=True),
    Interface("`GET /metrics`", _time_metrics, reads_health=True, is_published=True),
    Interface("first view of the web UI", _time_first_view, reads_health=True, is_published=True),
    Interface("CNI ADD and DEL", _time_cni, is_published=True),
    Interface("`docker run --rm`", _time_docker_run, is_published=True),
    Interface(
        "Compose ÷ the bridge driver",
        _compare_compose,
        unit="",
        minimal_goal=1.4,
        in_minimal_network=True,
        in_larger_networks=False,
    ),
)

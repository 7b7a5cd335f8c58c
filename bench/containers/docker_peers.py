"""Weave beside Swarm's attachable overlay, with Docker containers on three hosts each.

The client runs on h2 and the server on h3; h1 is Swarm's manager. Each round builds new hosts, starts both overlays
from nothing, and measures them in turns: first encrypted, as weave is installed by default, and then unencrypted. The
client resolves the server's name every 10 ms, and gives each connection 200 ms. Memory and idle CPU are those of h3's
dockerd and weave's processes, minus those of a dockerd with one container on a bridge network. PSS is the anonymous
memory of these processes, plus each mapped file once.

`kill -9` hits the daemon that runs the overlay. For Swarm that is dockerd, whose next start restarts the containers;
weave's containers keep running.
"""

import argparse
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path

from bench.containers.docker_clusters import (
    CLIENT_HOST,
    HOSTS,
    NETWORK,
    SERVER_HOST,
    Cluster,
    DockerHost,
    SwarmCluster,
    WeaveCluster,
    add_docker_options,
    check_docker_options,
    docker_hosts,
    in_parallel,
)
from bench.containers.polling_client import DEADLINE_S, POLL_INTERVAL_S, NoResponse, PollingClient
from bench.framework.harness import CannotMeasure, run
from bench.framework.report import AT_LEAST, AT_MOST, NO_GOAL, Result, Row, Verdict
from bench.framework.stats import median
from bench.testbed import iperf
from bench.testbed.processes import combined_pss_mib, precise_cpu_seconds
from bench.testbed.round_trips import echo_servers
from weave.errors import WeaveError
from weave.lab import kernel
from weave.net.crypt.capability import probe_kernel
from weave.ticks import TICK_S

NAME = "docker-peers"
GOAL = "÷ Swarm: first stream ≥ 1.1, stream and round trips ≥ 1, new container ≤ 0.6, server outage ≤ 1"
PUBLISHES_ROWS = True
IN_SUITE = ("--rounds", "1")
HAS_PYTHON_OPTION = True

ENCRYPTED, UNENCRYPTED = "encrypted", "unencrypted"
WEAVE = {ENCRYPTED: "weave, default installation", UNENCRYPTED: "weave, unencrypted"}
SWARM = {ENCRYPTED: "Swarm, encrypted", UNENCRYPTED: "Swarm, unencrypted"}
NO_OVERLAY = ""
SIDES = (WEAVE[ENCRYPTED], SWARM[ENCRYPTED], WEAVE[UNENCRYPTED], SWARM[UNENCRYPTED], NO_OVERLAY)
STEP_FAILURES = (WeaveError, AssertionError, subprocess.SubprocessError)
"""`Dockerd` reports a failed command with an assertion."""
CLIENT, SERVER = "client", "server"
NEW_CONTAINERS = ("new1", "new2", "new3")
"""The containers per round; the round's sample is their median."""
FIRST_STREAM_S = 1
STREAM_S = 5
ROUND_TRIPS_S = 0.5
IDLE_S = 2 * TICK_S
DOWNTIME_S = 1.0
"""The time between SIGKILL and the next start of a daemon."""
AFTER_RESTART_S = 1.5
"""The client keeps polling this long after a restart, which covers the sync of a restarted router."""

FIRST_STREAM = (f"first TCP stream of {FIRST_STREAM_S} s to a new container", "Gbit/s")
STREAM = (f"TCP stream of {STREAM_S} s", "Gbit/s")
ROUND_TRIPS = ("TCP round trips", "thousand/s")
NEW_CONTAINER = ("`docker run` until another host reaches the container by name", "ms")
DOCKER_RUN = ("  `docker run` itself, timed concurrently", "ms")
BRIDGE_RUN = ("`docker run` with Docker's bridge driver", "ms")
START = ("starting the daemons until the first request", "s")
START_STEPS = tuple(
    (f"  of which {step}", "s")
    for step in ("the daemons", "`docker network create`", "the two containers", "the request")
)
OUTAGES = {
    SERVER_HOST: ("`kill -9` of the daemon on the server's host: no new connection by name", "s"),
    CLIENT_HOST: ("`kill -9` of the daemon on the client's host: no new connection by name", "s"),
}
MEMORY = ("PSS of a host after `weave check`, above plain Docker", "MiB")
MEMORY_WITHOUT_SLEEVE = ("  without the sleeve process, as with encryption in the kernel", "MiB")
IDLE_CPU = ("idle CPU of a host, above plain Docker", "% of a core")
ROWS = (
    STREAM,
    FIRST_STREAM,
    ROUND_TRIPS,
    NEW_CONTAINER,
    DOCKER_RUN,
    BRIDGE_RUN,
    START,
    *START_STEPS,
    *OUTAGES.values(),
    MEMORY,
    MEMORY_WITHOUT_SLEEVE,
    IDLE_CPU,
)
RATIO_GOALS = (
    ("stream", STREAM, 1.0, AT_LEAST),
    ("first-stream", FIRST_STREAM, 1.1, AT_LEAST),
    ("round-trips", ROUND_TRIPS, 1.0, AT_LEAST),
    ("new-container", NEW_CONTAINER, 0.6, AT_MOST),
    ("start", START, NO_GOAL, AT_MOST),
    ("kill-server-host", OUTAGES[SERVER_HOST], 1.0, AT_MOST),
    ("kill-client-host", OUTAGES[CLIENT_HOST], NO_GOAL, AT_MOST),
)

Metric = tuple[str, str]
"""The description and the unit of a row."""
Sample = Mapping[Metric, float]


@dataclass(slots=True)
class Round:
    """The measurements of one round. A failure of Swarm ends only the measurements of that cluster."""

    samples: dict[str, dict[Metric, float]] = field(default_factory=lambda: defaultdict(dict))
    """The values by side."""
    notes: list[str] = field(default_factory=list)
    failed_sides: set[str] = field(default_factory=set)

    def record(self, side: str, step: str, measure_step: Callable[[], Sample]) -> None:
        """Add the values of one step, unless an earlier step of this side has failed."""
        if side in self.failed_sides:
            return
        try:
            self.samples[side].update(measure_step())
        except STEP_FAILURES as exc:
            failure = f"{side}: the measurement of {step} failed"
            if side not in SWARM.values():
                raise CannotMeasure(f"{failure}: {exc}") from exc
            print(f"{failure}: {exc}", file=sys.stderr)
            self.failed_sides.add(side)
            self.notes.append(failure)


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=5, help="times that each overlay is started and measured")
    parser.add_argument("--start-only", action="store_true", help="measure only the start")
    parser.add_argument("--only", choices=list(WEAVE), help="measure only these overlays")
    add_docker_options(parser)


def measure(args: argparse.Namespace) -> Result:
    """Build the hosts, and measure the rounds."""
    check_docker_options(args, "iperf3", "cc")
    rounds = [Round() for _ in range(args.rounds)]
    for number, current in enumerate(rounds):
        for variant in [args.only] if args.only else WEAVE:
            _measure_variant(current, variant, args, is_swarm_first=bool(number % 2))
    return summarize(rounds)


def _measure_variant(current: Round, variant: str, args: argparse.Namespace, *, is_swarm_first: bool) -> None:
    is_encrypted = variant == ENCRYPTED
    with ExitStack() as stack:
        hosts = stack.enter_context(docker_hosts("benchweave", HOSTS, args.docker))
        current.notes.append("Docker " + hosts[SERVER_HOST].docker.run("version", "--format={{.Server.Version}}"))
        weave = WeaveCluster(hosts, args.python, has_password=is_encrypted, has_policy=is_encrypted)
        stack.callback(weave.close)
        clusters: dict[str, Cluster] = {WEAVE[variant]: weave}
        if is_encrypted and probe_kernel().esp4:
            current.notes.append("Swarm's encrypted overlay cannot run, because this kernel has no ESP")
        else:
            swarm_hosts = stack.enter_context(docker_hosts("benchswarm", HOSTS, args.docker))
            clusters[SWARM[variant]] = SwarmCluster(swarm_hosts, is_encrypted=is_encrypted)

        def take_turns(step: str, measure_step: Callable[[Cluster], Sample]) -> None:
            for side in reversed(clusters) if is_swarm_first else clusters:
                current.record(side, step, partial(measure_step, clusters[side]))

        take_turns("the start", _measure_start)
        if args.start_only:
            return
        plain = stack.enter_context(_plain_docker_host(args.docker))
        weave.run_check(SERVER_HOST)
        current.samples[NO_OVERLAY].update(_measure_plain_docker_run(plain))
        take_turns("new containers", _measure_new_containers)
        take_turns("the traffic", _measure_traffic)
        if is_encrypted:
            current.notes.append(_describe_installation(weave))
        take_turns("the idle host", partial(_measure_idle, plain))
        take_turns("the outages", _measure_outages)


def _describe_installation(weave: WeaveCluster) -> str:
    return (
        f"the default installation has a password and the link mode `{'`, `'.join(weave.link_modes(SERVER_HOST))}`; "
        f"with a policy label on the servers, their host runs {len(weave.weave_pids(SERVER_HOST))} weave processes"
    )


@contextmanager
def _plain_docker_host(version: str) -> Iterator[DockerHost]:
    with docker_hosts("benchplain", (SERVER_HOST,), version) as hosts:
        hosts[SERVER_HOST].docker.run("network", "create", NETWORK)
        hosts[SERVER_HOST].run_server(SERVER)
        yield hosts[SERVER_HOST]


def _client(cluster: Cluster) -> PollingClient:
    return PollingClient(partial(cluster.hosts[CLIENT_HOST].container_pid, CLIENT))


def _measure_start(cluster: Cluster) -> Sample:
    containers = {CLIENT_HOST: (CLIENT,), SERVER_HOST: (SERVER, *cluster.server_labels)}
    steps = (
        cluster.start_daemons,
        cluster.create_network,
        partial(in_parallel, lambda host: cluster.hosts[host].run_server(*containers[host]), containers),
        lambda: _client(cluster).wait_for_response(SERVER),
    )
    times = [time.monotonic()]
    for step in steps:
        step()
        times.append(time.monotonic())
    durations = [end - start for start, end in pairwise(times)]
    return {START: sum(durations), **dict(zip(START_STEPS, durations, strict=True))}


def _measure_new_containers(cluster: Cluster) -> Sample:
    client, host = _client(cluster), cluster.hosts[SERVER_HOST]
    started_ms, reached_ms, rates = [], [], []
    with ThreadPoolExecutor(1) as pool:
        for name in NEW_CONTAINERS:
            reached_at = pool.submit(client.wait_for_response, name)
            began_at = time.monotonic()
            started_ms.append(_time_docker_run_ms(host, name, *cluster.server_labels))
            reached_ms.append((reached_at.result() - began_at) * 1e3)
            with _iperf_path(cluster, name) as (path, _):
                rates.append(path.bits_per_second(FIRST_STREAM_S) / 1e9)
    host.docker.run("rm", "--force", *NEW_CONTAINERS)
    return {NEW_CONTAINER: median(reached_ms), DOCKER_RUN: median(started_ms), FIRST_STREAM: median(rates)}


def _measure_plain_docker_run(host: DockerHost) -> Sample:
    """Measure `docker run` on a bridge network, which is the lower bound for every overlay."""
    started_ms = [_time_docker_run_ms(host, name) for name in NEW_CONTAINERS]
    host.docker.run("rm", "--force", *NEW_CONTAINERS)
    return {BRIDGE_RUN: median(started_ms)}


def _time_docker_run_ms(host: DockerHost, name: str, *labels: str) -> float:
    began_at = time.monotonic()
    host.run_server(name, *labels)
    return (time.monotonic() - began_at) * 1e3


def _measure_traffic(cluster: Cluster) -> Sample:
    with _iperf_path(cluster, SERVER) as (path, server), echo_servers([server], cpu_time=False) as round_trip_rate:
        return {STREAM: path.bits_per_second(STREAM_S) / 1e9, ROUND_TRIPS: round_trip_rate(path, ROUND_TRIPS_S) / 1e3}


@contextmanager
def _iperf_path(cluster: Cluster, container: str) -> Iterator[tuple[iperf.Path, str]]:
    """Run an iperf3 server in a container of the server's host; yield the client's path, and the server's namespace."""
    host = cluster.hosts[SERVER_HOST]
    address = host.docker.run("inspect", f"--format={{{{.NetworkSettings.Networks.{NETWORK}.IPAddress}}}}", container)
    with (
        _named_netns(cluster.hosts[CLIENT_HOST], CLIENT) as client,
        _named_netns(host, container) as server,
        iperf.servers([server]),
    ):
        yield iperf.Path(client, address), server


@contextmanager
def _named_netns(host: DockerHost, container: str) -> Iterator[str]:
    """Give a container's network namespace a name for `ip netns exec`."""
    name = f"{host.netns}.{container}"
    kernel.run("ip", "netns", "attach", name, str(host.container_pid(container)))
    try:
        yield name
    finally:
        kernel.delete_namespace(name)


def _measure_idle(plain: DockerHost, cluster: Cluster) -> Sample:
    pids = cluster.daemon_pids(SERVER_HOST)
    before = {pid: precise_cpu_seconds(pid) for pid in (plain.docker.pid, *pids)}
    time.sleep(IDLE_S)
    cpu_percent = {pid: (precise_cpu_seconds(pid) - cpu_s) / IDLE_S * 100 for pid, cpu_s in before.items()}
    plain_mib = combined_pss_mib([plain.docker.pid])
    sample = {
        IDLE_CPU: sum(cpu_percent[pid] for pid in pids) - cpu_percent[plain.docker.pid],
        MEMORY: combined_pss_mib(pids) - plain_mib,
    }
    without_sleeve = [pid for pid in pids if b"weave.net.sleeve" not in Path(f"/proc/{pid}/cmdline").read_bytes()]
    if without_sleeve != pids:
        sample[MEMORY_WITHOUT_SLEEVE] = combined_pss_mib(without_sleeve) - plain_mib
    return sample


def _measure_outages(cluster: Cluster) -> Sample:
    """Kill one host's daemon after the other. If a cluster does not recover, its round ends."""
    outages_s = {}
    for host, metric in OUTAGES.items():
        try:
            outages_s[metric] = _measure_outage(cluster, host)
        except NoResponse:
            return {**outages_s, metric: DEADLINE_S}
    return outages_s


def _measure_outage(cluster: Cluster, host: int) -> float:
    """Kill and restart the daemon of a host; return the longest time between two responses to the client."""
    client = _client(cluster)
    responses = [client.wait_for_response(SERVER)]
    finished = threading.Event()

    def poll() -> None:
        while not finished.wait(POLL_INTERVAL_S):
            responses.append(client.wait_for_response(SERVER))

    with ThreadPoolExecutor(1) as pool:
        polling = pool.submit(poll)
        try:
            cluster.kill_daemon(host)
            time.sleep(DOWNTIME_S)
            cluster.restart_daemon(host)
            time.sleep(AFTER_RESTART_S)
        finally:
            finished.set()
        polling.result()
    return max(later - earlier for earlier, later in pairwise(responses))


def summarize(rounds: Sequence[Round]) -> Result:
    """Return all measured values, and the ratios from the rounds in which both weave and Swarm were measured."""
    samples = [current.samples for current in rounds]
    rows = [
        Row.of(metric[0], values, metric[1], side=side)
        for metric in ROWS
        for side in SIDES
        if (values := [by_side[side][metric] for by_side in samples if metric in by_side[side]])
    ]
    verdicts = [
        Verdict.of(f"{variant}-{label}", ratios, bound, sense, what=f"{metric[0]}, {variant}, weave ÷ Swarm")
        for variant in WEAVE
        for label, metric, bound, sense in RATIO_GOALS
        if (ratios := _ratios(rounds, variant, metric))
    ]
    notes = [note for current in rounds for note in current.notes]
    notes += [
        f"{side}: no recovery from a `kill -9`, counted as {DEADLINE_S:g} s"
        for by_side in samples
        for side in SIDES
        if DEADLINE_S in map(by_side[side].get, OUTAGES.values())
    ]
    return Result(NAME, rows, verdicts, list(dict.fromkeys(notes)))


def _ratios(rounds: Sequence[Round], variant: str, metric: Metric) -> list[float]:
    pairs = ((current.samples[WEAVE[variant]], current.samples[SWARM[variant]]) for current in rounds)
    return [weave[metric] / swarm[metric] for weave, swarm in pairs if metric in weave and metric in swarm]

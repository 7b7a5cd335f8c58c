"""Weave beside Swarm's attachable overlay, with Docker containers on three hosts each.

The client runs on h2 and the server on h3; h1 is Swarm's manager. The hosts and their Docker daemons are built once.
Each round starts both overlays from nothing, and measures them in turns. The client resolves the server's name every
10 ms, and gives each connection 200 ms. Memory and idle CPU are those of h3's dockerd and router, minus those of a
dockerd with one container on a bridge network.

`kill -9` hits the daemon that runs the overlay. For Swarm that is dockerd, whose next start restarts the containers;
weave's containers keep running.
"""

import argparse
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import chain, islice, pairwise

from bench import iperf
from bench.docker_clusters import (
    CLIENT_HOST,
    HOSTS,
    NETWORK,
    SERVER_HOST,
    Cluster,
    DockerHost,
    SwarmCluster,
    WeaveCluster,
    docker_hosts,
    in_parallel,
)
from bench.harness import CannotMeasure, need_root, run
from bench.polling_client import DEADLINE_S, POLL_INTERVAL_S, NoResponse, PollingClient
from bench.processes import precise_cpu_seconds, usage
from bench.report import AT_LEAST, AT_MOST, Result, Row, Verdict
from bench.round_trips import echo_servers
from bench.stats import median, paired_ratio, turns
from tests.lab.dockerd import INSTALLED, SUITES
from tests.programs import describe_missing
from weave.lab import kernel
from weave.ticks import TICK_S

NAME = "docker-peers"
GOAL = "÷ Swarm: new container ≤ 0.6, outage after kill -9 ≤ 1, stream and round trips ≥ 1; start ≤ 2.6 s"
IN_SUITE = ("--rounds", "1")
HAS_PYTHON_OPTION = True

WEAVE, SWARM, PLAIN = "weave", "Swarm", "plain Docker"
CLIENT, SERVER = "client", "server"
START_GOAL_S = 2.6
"""Half of the 5.3 s that 66ec85b took in one run on two cores. `--against 66ec85b` gives the ratio on this machine."""
NEW_CONTAINERS = ("new1", "new2", "new3")
"""The containers per round; the round's sample is their median."""
STREAM_S = 1
ROUND_TRIPS_S = 0.5
IDLE_S = 2 * TICK_S
DOWNTIME_S = 1.0
"""The time between SIGKILL and the next start of a daemon."""
AFTER_RESTART_S = 1.5
"""The client keeps polling this long after a restart, which covers the sync of a restarted router."""

STREAM = ("TCP stream", "Gbit/s")
ROUND_TRIPS = ("round trips", "1,000/s")
NEW_CONTAINER = ("docker run until another host reaches the container by name", "ms")
DOCKER_RUN = ("  of which docker run", "ms")
START = ("starting the daemons until the first request", "s")
START_STEPS = tuple(
    (f"  of which {step}", "s") for step in ("the daemons", "docker network create", "docker run", "the request")
)
OUTAGES = {
    SERVER_HOST: ("kill -9 on the server's host: no new connection by name", "s"),
    CLIENT_HOST: ("kill -9 on the client's host: no new connection by name", "s"),
}
MEMORY = ("resident memory above plain Docker", "MiB")
IDLE_CPU = ("idle CPU above plain Docker", "% of a core")
ROWS = (STREAM, ROUND_TRIPS, NEW_CONTAINER, DOCKER_RUN, START, *START_STEPS, *OUTAGES.values(), MEMORY, IDLE_CPU)
RATIO_GOALS = (
    ("stream", STREAM, 1.0, AT_LEAST),
    ("round-trips", ROUND_TRIPS, 1.0, AT_LEAST),
    ("new-container", NEW_CONTAINER, 0.6, AT_MOST),
    ("kill-server-host", OUTAGES[SERVER_HOST], 1.0, AT_MOST),
    ("kill-client-host", OUTAGES[CLIENT_HOST], 1.0, AT_MOST),
)

Metric = tuple[str, str]
"""The description and the unit of a row."""
Sample = Mapping[Metric, float]
Samples = Mapping[tuple[Metric, str], Mapping[int, float]]
"""The values by metric and cluster, and then by round."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=5, help="times that each overlay is started and measured")
    parser.add_argument("--start-only", action="store_true", help="measure only the start of weave, for --against")
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose installation of weave runs")
    parser.add_argument("--docker", choices=(INSTALLED, *SUITES), default=INSTALLED, help="the version of Docker")


def measure(args: argparse.Namespace) -> Result:
    """Build the hosts, and measure the rounds."""
    need_root()
    if missing := describe_missing(["dockerd", "docker", "iperf3", "cc"]):
        raise CannotMeasure(missing)
    if args.rounds < 1:
        raise CannotMeasure("--rounds must be at least 1")
    samples: dict[tuple[Metric, str], dict[int, float]] = defaultdict(dict)
    with ExitStack() as stack:
        hosts = stack.enter_context(docker_hosts("benchweave", HOSTS, args.docker))
        clusters: dict[str, Cluster] = {WEAVE: stack.enter_context(closing(WeaveCluster(hosts, args.python)))}
        plain = None
        if not args.start_only:
            clusters[SWARM] = SwarmCluster(stack.enter_context(docker_hosts("benchswarm", HOSTS, args.docker)))
            plain = stack.enter_context(_plain_docker_host(args.docker))
        order = turns(list(clusters), args.rounds)
        for number in range(args.rounds):
            if number:
                in_parallel(lambda cluster: cluster.reset(), clusters.values())
            for name, sample in _measure_round({name: clusters[name] for name in islice(order, len(clusters))}, plain):
                for metric, value in sample.items():
                    samples[metric, name][number] = value
        version = hosts[SERVER_HOST].docker.run("version", "--format={{.Server.Version}}")
    return _result(samples, f"Docker {version}, {args.rounds} rounds")


@contextmanager
def _plain_docker_host(version: str) -> Iterator[DockerHost]:
    with docker_hosts("benchplain", (SERVER_HOST,), version) as hosts:
        hosts[SERVER_HOST].docker.run("network", "create", NETWORK)
        hosts[SERVER_HOST].run_server(SERVER)
        yield hosts[SERVER_HOST]


def _measure_round(clusters: Mapping[str, Cluster], plain: DockerHost | None) -> Iterator[tuple[str, Sample]]:
    """Yield the samples of one round, by cluster. Without the `plain` host, measure only the start."""
    yield from ((name, _measure_start(cluster)) for name, cluster in clusters.items())
    if plain is None:
        return
    yield from ((name, _measure_new_containers(cluster)) for name, cluster in clusters.items())
    yield PLAIN, _measure_plain_docker_run(plain)
    yield from ((name, _measure_traffic(cluster)) for name, cluster in clusters.items())
    yield from _measure_idle(clusters, plain)
    yield from ((name, _measure_outages(cluster)) for name, cluster in clusters.items())


def _client(cluster: Cluster) -> PollingClient:
    return PollingClient(partial(cluster.hosts[CLIENT_HOST].container_pid, CLIENT))


def _measure_start(cluster: Cluster) -> Sample:
    containers = {CLIENT_HOST: CLIENT, SERVER_HOST: SERVER}
    steps = (
        cluster.start_daemons,
        cluster.create_network,
        partial(in_parallel, lambda host: cluster.hosts[host].run_server(containers[host]), containers),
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
    started_ms, reached_ms = [], []
    with ThreadPoolExecutor(1) as pool:
        for name in NEW_CONTAINERS:
            reached_at = pool.submit(client.wait_for_response, name)
            began_at = time.monotonic()
            started_ms.append(_time_docker_run_ms(host, name))
            reached_ms.append((reached_at.result() - began_at) * 1e3)
    host.docker.run("rm", "--force", *NEW_CONTAINERS)
    return {NEW_CONTAINER: median(reached_ms), DOCKER_RUN: median(started_ms)}


def _measure_plain_docker_run(host: DockerHost) -> Sample:
    """Measure `docker run` on a bridge network, which is the lower bound for every overlay."""
    started_ms = [_time_docker_run_ms(host, name) for name in NEW_CONTAINERS]
    host.docker.run("rm", "--force", *NEW_CONTAINERS)
    return {DOCKER_RUN: median(started_ms)}


def _time_docker_run_ms(host: DockerHost, name: str) -> float:
    began_at = time.monotonic()
    host.run_server(name)
    return (time.monotonic() - began_at) * 1e3


def _measure_traffic(cluster: Cluster) -> Sample:
    server_host = cluster.hosts[SERVER_HOST]
    address = server_host.docker.run(
        "inspect", f"--format={{{{.NetworkSettings.Networks.{NETWORK}.IPAddress}}}}", SERVER
    )
    with (
        _named_netns(cluster.hosts[CLIENT_HOST], CLIENT) as client,
        _named_netns(server_host, SERVER) as server,
        iperf.servers([server]),
        echo_servers([server], cpu_time=False) as round_trips_per_second,
    ):
        path = iperf.Path(client, address)
        return {
            STREAM: path.bits_per_second(STREAM_S) / 1e9,
            ROUND_TRIPS: round_trips_per_second(path, ROUND_TRIPS_S) / 1e3,
        }


@contextmanager
def _named_netns(host: DockerHost, container: str) -> Iterator[str]:
    """Give a container's network namespace a name for `ip netns exec`."""
    name = f"{host.netns}.{container}"
    kernel.run("ip", "netns", "attach", name, str(host.container_pid(container)))
    try:
        yield name
    finally:
        kernel.delete_namespace(name)


def _measure_idle(clusters: Mapping[str, Cluster], plain: DockerHost) -> Iterator[tuple[str, Sample]]:
    """Measure all clusters in the same period."""
    pids = {name: cluster.daemon_pids(SERVER_HOST) for name, cluster in clusters.items()}
    before = {pid: precise_cpu_seconds(pid) for pid in chain([plain.docker.pid], *pids.values())}
    time.sleep(IDLE_S)
    cpu_percent = {pid: (precise_cpu_seconds(pid) - cpu_s) / IDLE_S * 100 for pid, cpu_s in before.items()}
    rss_mib = {pid: usage(pid).rss_mib for pid in before}
    for name, daemons in pids.items():
        for metric, by_pid in ((MEMORY, rss_mib), (IDLE_CPU, cpu_percent)):
            yield name, {metric: sum(by_pid[pid] for pid in daemons) - by_pid[plain.docker.pid]}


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


def _result(samples: Samples, note: str) -> Result:
    rows = [
        Row.of(f"{metric[0]}, {name}", list(samples[metric, name].values()), metric[1])
        for metric in ROWS
        for name in (WEAVE, SWARM, PLAIN)
        if (metric, name) in samples
    ]
    verdicts = [
        Verdict(label, paired_ratio(*zip(*pairs, strict=True)), bound, sense, what=f"{metric[0]}, {WEAVE} ÷ {SWARM}")
        for label, metric, bound, sense in RATIO_GOALS
        if (pairs := _pair_by_round(samples, metric))
    ]
    start = Verdict(
        "start", median(samples[START, WEAVE].values()), START_GOAL_S, AT_MOST, "s", what=f"{START[0]}, {WEAVE}"
    )
    unrecovered = [
        f"{metric[0]}: {name} did not recover in {count} of {len(values)} rounds, counted as {DEADLINE_S:g} s"
        for (metric, name), values in samples.items()
        if metric in OUTAGES.values() and (count := list(values.values()).count(DEADLINE_S))
    ]
    return Result(NAME, rows, [*verdicts, start], [note, *unrecovered])


def _pair_by_round(samples: Samples, metric: Metric) -> list[tuple[float, float]]:
    """Return the values of weave and Swarm from each round in which both were measured."""
    weave, swarm = (samples.get((metric, name), {}) for name in (WEAVE, SWARM))
    return [(weave[number], swarm[number]) for number in weave if number in swarm]

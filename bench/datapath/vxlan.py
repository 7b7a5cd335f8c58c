"""TCP between containers with and without the flow cache, compared with a manually configured bridge and VXLAN device.

weave's hosts have the ruleset of the default installation: they run Docker, and a policy selects every container. Their
underlay is trusted, so the VXLAN is not encrypted. The hand-made hosts have no rules.

All paths take turns, with the same MTU and offloads. The underlay itself, host to host, is shown for orientation: no
overlay can be faster. Before Linux 7.3, the cache cannot decapsulate GSO frames; one path simulates such a kernel.
"""

import argparse
import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial

from bench.datapath.without_decap_flag import without_decap_flag
from bench.framework.harness import CannotMeasure, need_program, need_root, run
from bench.framework.report import Result, Row, Verdict
from bench.framework.stats import interleaved, ratios
from bench.testbed import handmade
from bench.testbed.iperf import CPU_TIME_HELP, Path, servers
from bench.testbed.round_trips import echo_servers
from tests.lab.dockerd import IMAGE, DockerHosts, docker_hosts
from tests.lab.world import SECRET, TRUSTED
from tests.programs import describe_missing
from weave.api.report import MODE_VXLAN
from weave.lab import kernel, probes
from weave.lab.lab import Lab
from weave.lab.names import namespace

NAME = "vxlan"
MEASURED = "TCP stream and round trips: two hosts ÷ a hand-made bridge + VXLAN; one host ÷ no flow cache"
GOAL = "≥ 1.10, 1.20 (before Linux 7.3: ≥ 1.03, 1.20); ≥ 1.15, 1.25"

LAB = "benchvxlan"
CACHED, UNCACHED, HAND, UNDERLAY = "two hosts", "two hosts, no flow cache", "two hosts, hand-made", "underlay"
NO_FLAG = "two hosts, kernel before 7.3"
LOCAL, LOCAL_UNCACHED = "one host", "one host, no flow cache"
STREAM, TRIPS = "stream", "round trips"
UNITS = {STREAM: (1e9, "Gb/s"), TRIPS: (1e3, "k/s")}
RATIOS = ((CACHED, HAND), (NO_FLAG, HAND), (UNCACHED, HAND), (UNDERLAY, HAND), (LOCAL, LOCAL_UNCACHED))
GOALS = (
    ("stream", STREAM, CACHED, HAND, 1.10),
    ("trips", TRIPS, CACHED, HAND, 1.20),
    ("no-flag-stream", STREAM, NO_FLAG, HAND, 1.03),
    ("no-flag-trips", TRIPS, NO_FLAG, HAND, 1.20),
    ("local-stream", STREAM, LOCAL, LOCAL_UNCACHED, 1.15),
    ("local-trips", TRIPS, LOCAL, LOCAL_UNCACHED, 1.25),
)
SETTLE_DEADLINE_S = 20.0
NETWORK = "mesh"
POLICY = "weave.allow=10.32.0.0/12"


@dataclass(frozen=True, slots=True)
class Installation:
    """Two hosts with a client on the first, and a server on each."""

    lab: Lab
    remote: Path
    local: Path
    servers: Sequence[str]
    """The network namespaces of the servers."""
    mtu: int


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=15, help="times that every side is measured")
    parser.add_argument("--seconds", type=int, default=1, help="length of one stream")
    parser.add_argument("--congestion", default="cubic", help="TCP congestion control of every side")
    parser.add_argument("--cpu-time", action="store_true", help=CPU_TIME_HELP)


def measure(args: argparse.Namespace) -> Result:
    """Build the four networks, and measure their paths in turns."""
    need_root()
    need_program("iperf3", "iperf3")
    need_program("cc", "gcc")
    if missing := describe_missing(["dockerd", "docker"]):
        raise CannotMeasure(missing)
    with ExitStack() as stack:
        cached = stack.enter_context(default_installation(LAB, "--flow-cache", args.congestion))
        if not (cache := probes.report_section(cached.lab.report("h1"), "FlowCache"))["Enabled"]:
            raise CannotMeasure(f"the flow cache is off: {cache['Reason']}")
        uncached = stack.enter_context(default_installation(f"{LAB}off", "--no-flow-cache", args.congestion))
        stack.enter_context(without_decap_flag())
        no_flag = stack.enter_context(default_installation(f"{LAB}old", "--flow-cache", args.congestion))
        mtu = cached.mtu
        a, b = handmade.build(cached.lab.name, mtu)
        paths = {
            CACHED: cached.remote,
            NO_FLAG: no_flag.remote,
            HAND: Path(a.namespace, b.address, args.congestion),
            UNCACHED: uncached.remote,
            UNDERLAY: Path(a.host, b.underlay, args.congestion),
            LOCAL: cached.local,
            LOCAL_UNCACHED: uncached.local,
        }
        ends = [b.namespace, b.host, *cached.servers, *uncached.servers, *no_flag.servers]
        with servers(ends), echo_servers(ends, cpu_time=args.cpu_time) as trips:
            for path in paths.values():  # the cache attaches to a port within a second of its first traffic
                path.bits_per_second(1)
            rates = {
                STREAM: interleaved(
                    {
                        name: partial(path.bits_per_second, args.seconds, cpu_time=args.cpu_time)
                        for name, path in paths.items()
                    },
                    args.rounds,
                ),
                TRIPS: interleaved(
                    {name: partial(trips, path, args.seconds / 2) for name, path in paths.items()}, args.rounds
                ),
            }
    rows = [row for what, samples in rates.items() for row in _rows(what, samples)]
    verdicts = [
        Verdict.of(label, ratios(rates[what][side], rates[what][base]), goal, what=f"{what}: {side} ÷ {base}")
        for label, what, side, base, goal in GOALS
    ]
    return Result(
        NAME,
        rows,
        verdicts,
        [
            f"one stream of {args.seconds} s, {args.congestion}, MTU {mtu}, {args.rounds} rounds in turns",
            "the hosts of weave run Docker, and a policy selects every container",
            *["rates are per second of CPU time"] * args.cpu_time,
        ],
    )


@contextmanager
def default_installation(name: str, option: str, congestion: str, mode: str = MODE_VXLAN) -> Iterator[Installation]:
    """Start two hosts with Docker, and a router with this option. Every container has a policy label."""
    with docker_hosts(name, router_options=(option,), security=TRUSTED if mode == MODE_VXLAN else SECRET) as hosts:
        lab = hosts.net.lab
        for docker in hosts.docker.values():
            docker.run("network", "create", "--driver=weave", "--ipam-driver=weave", "--opt=subnet=common", NETWORK)
        client, _ = _run_container(hosts, "h1", "client")
        near, near_ip = _run_container(hosts, "h1", "near")
        far, far_ip = _run_container(hosts, "h2", "far")
        for host in hosts.docker:
            hosts.net.until(
                partial(hosts.net.inside, host, "nft", "list", "chains"),
                lambda chains: "stage-ingress" in chains,
                f"{host} enforces no policy",
            )
        remote, local = Path(client, far_ip, congestion), Path(client, near_ip, congestion)
        yield Installation(lab, remote, local, (near, far), wait_for_mode(lab, remote, mode))


def _run_container(hosts: DockerHosts, host: str, name: str) -> tuple[str, str]:
    """Start a Docker container; return a name for its network namespace, and its IP."""
    docker, netns = hosts.docker[host], namespace(hosts.net.lab.name, host, name)
    docker.run(
        "run", "--detach", f"--name={name}", f"--network={NETWORK}", f"--label={POLICY}", IMAGE, "sleep", "infinity"
    )
    [container] = json.loads(docker.run("inspect", name))
    kernel.run("ip", "netns", "attach", netns, str(container["State"]["Pid"]))
    return netns, container["NetworkSettings"]["Networks"][NETWORK]["IPAddress"]


def _rows(what: str, rates: Mapping[str, Sequence[float]]) -> list[Row]:
    scale, unit = UNITS[what]
    return [
        *(Row.of(f"{what}: {name}", [rate / scale for rate in samples], unit) for name, samples in rates.items()),
        *(
            Row.of(f"{what}: {side} ÷ {base}", [a / b for a, b in zip(rates[side], rates[base], strict=True)])
            for side, base in RATIOS
        ),
    ]


def attach_pods(lab: Lab, congestion: str) -> Path:
    """Attach a pod on each of two hosts and return the path from the first to the second."""
    lab.run("h1", "p1")
    return Path(namespace(lab.name, "h1", "p1"), lab.run("h2", "p2")[0].partition("/")[0], congestion)


def wait_for_mode(lab: Lab, path: Path, mode: str, deadline_s: float = SETTLE_DEADLINE_S) -> int:
    """Wait until large packets travel from pod to pod in this mode; return the MTU."""
    report = probes.wait_for(
        lambda: lab.report("h1"),
        lambda seen: any(link.get("Mode") == mode for link in probes.report_table_rows(seen, "Links")),
        f"no link of mode {mode} between the hosts",
        deadline_s,
    )
    mtu = probes.report_section(report, "Bridge").get("MTU")
    if not isinstance(mtu, int):
        raise CannotMeasure("the router does not say the MTU of its bridge")
    ping = ("ping", "-c1", "-W1", "-s", str(mtu - 28), "-Mdo", path.address)
    probes.wait_for(
        lambda: subprocess.run(kernel.inside(path.client, *ping), capture_output=True, check=False).returncode,
        lambda status: status == 0,
        f"no ping of {mtu} bytes from {path.client} to {path.address}",
        deadline_s,
    )
    return mtu

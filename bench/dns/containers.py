"""The part of `bench dns` that measures `getaddrinfo` in a Docker container: weave's driver beside the bridge driver.

One host has a network of each driver, with a client and a container with the alias `db`. Docker forwards the public
name to dnsmasq on another host. Nothing is pinned to a core.
"""

import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from bench.containers.docker_clusters import DockerHost, WeaveCluster, docker_hosts
from bench.framework.harness import CannotMeasure, need_program, need_root
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import interleaved, median, ratios
from bench.testbed import handmade
from tests.lab.busybox import rootfs_with
from tests.programs import describe_missing
from weave.lab import kernel, probes
from weave.lab.names import underlay_address

LAB = "benchdns"
DOCKER_VERSION = "28"
DOCKER_HOST, UPSTREAM_HOST = 1, 2
WEAVE, BRIDGE = DRIVERS = ("weave", "bridge")
IMAGE = "dns_lookups"
PROJECT, PUBLIC = "project", "public"
DESCRIPTIONS = {PROJECT: "`getaddrinfo` of a container's name", PUBLIC: "`getaddrinfo` of a public name"}
GOALS = {PROJECT: 1.0, PUBLIC: 1.15}
ALIAS = "db"
PUBLIC_NAME, PUBLIC_ADDRESS = "www.example.org", "192.0.2.80"
CALLS = 400
READY_DEADLINE_S = 30.0

Samples = Mapping[str, Mapping[str, Sequence[float]]]
"""The median duration in µs of each round, by kind of name and by driver."""


def measure_containers(name: str, python: str, rounds: int) -> Result:
    """Measure both drivers in turns. `python` is the interpreter whose installation of weave runs."""
    need_root()
    if missing := describe_missing(["dockerd", "docker", "cc"]):
        raise CannotMeasure(missing)
    with (
        docker_hosts(LAB, [DOCKER_HOST], DOCKER_VERSION) as hosts,
        closing(WeaveCluster(hosts, python, has_password=False)) as cluster,
        _upstream_server(),
    ):
        host = hosts[DOCKER_HOST]
        cluster.start_daemons()
        _import_image(host)
        addresses = {driver: _start_containers(host, driver) for driver in DRIVERS}
        samples = {
            PROJECT: _measure_name(host, ALIAS, addresses, rounds),
            PUBLIC: _measure_name(host, PUBLIC_NAME, dict.fromkeys(DRIVERS, PUBLIC_ADDRESS), rounds),
        }
        version = host.docker.run("version", "--format={{.Server.Version}}")
    return compare_drivers(name, samples, f"`getaddrinfo`: {rounds} rounds of {CALLS} calls in turns, Docker {version}")


def compare_drivers(name: str, samples: Samples, note: str) -> Result:
    """Return the durations, and the median of the rounds' ratios for each kind of name."""
    rows = [
        Row.of(f"{DESCRIPTIONS[kind]}, {driver} driver", by_driver[driver], "µs")
        for kind, by_driver in samples.items()
        for driver in DRIVERS
    ]
    verdicts = [
        Verdict.of(
            kind,
            ratios(by_driver[WEAVE], by_driver[BRIDGE]),
            GOALS[kind],
            AT_MOST,
            what=f"{DESCRIPTIONS[kind]}, weave ÷ bridge",
        )
        for kind, by_driver in samples.items()
    ]
    return Result(name, rows, verdicts, [note])


@contextmanager
def _upstream_server() -> Iterator[None]:
    command = kernel.inside(
        handmade.bare_host(LAB, UPSTREAM_HOST),
        need_program("dnsmasq", "dnsmasq-base"),
        "--keep-in-foreground",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--pid-file=",
        "--log-facility=/dev/null",
        f"--local=/{PUBLIC_NAME}/",
        f"--host-record={PUBLIC_NAME},{PUBLIC_ADDRESS}",
    )
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def _import_image(host: DockerHost) -> None:
    program, archive = host.docker.place / IMAGE, host.docker.place / f"{IMAGE}.tar"
    kernel.run("cc", "-O2", "-o", str(program), str(Path(__file__).with_name(f"{IMAGE}.c")))
    archive.write_bytes(rootfs_with(program))
    host.docker.run("import", str(archive), IMAGE)


def _start_containers(host: DockerHost, driver: str) -> str:
    """Create a driver's network with the client and the container `ALIAS`; return that container's IP."""
    network = f"{driver}_default"
    ipam = ["--ipam-driver=weave", "--opt=subnet=common"] if driver == WEAVE else []
    host.docker.run("network", "create", f"--driver={driver}", *ipam, network)
    run = ("run", "--detach", f"--network={network}", f"--dns={underlay_address(UPSTREAM_HOST)}", "--dns-search=.")
    server = host.docker.run(*run, f"--network-alias={ALIAS}", IMAGE, "httpd", "-f")
    host.docker.run(*run, f"--name={driver}-client", IMAGE, "httpd", "-f")
    return host.docker.run("inspect", f"--format={{{{.NetworkSettings.Networks.{network}.IPAddress}}}}", server)


def _measure_name(host: DockerHost, name: str, addresses: Mapping[str, str], rounds: int) -> dict[str, list[float]]:
    """Wait until the name resolves to its address with each driver, and then measure the rounds."""
    sides = {}
    for driver, address in addresses.items():
        command = ("exec", f"{driver}-client", IMAGE, name, address, str(CALLS))
        probes.wait_for(
            partial(host.docker.call, *command),
            lambda process: process.returncode == 0,
            f"{name} does not resolve with the {driver} driver",
            READY_DEADLINE_S,
        )
        sides[driver] = partial(_median_duration_us, host, command)
    return interleaved(sides, rounds)


def _median_duration_us(host: DockerHost, command: Sequence[str]) -> float:
    return median(map(float, host.docker.run(*command).split()))

"""How much longer `docker run` takes on a weave network than on a network of Docker's driver `bridge`.

One container after the other is run to its end, on each network in turns: the difference is what the driver costs. The
host is exposed, so that its bridge is the gateway of the containers; Docker gives them a second interface otherwise.
"""

import argparse
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness import CannotMeasure, need_root, run
from bench.report import AT_MOST, Result, Row, Verdict
from bench.stats import interleaved, median
from tests.lab.dockerd import IMAGE, Dockerd
from tests.programs import describe_missing
from weave.lab.lab import temporary_lab

NAME = "docker-run"
GOAL = "≤ 20 ms"
IN_SUITE = ("--rounds", "7")
NETWORKS = ("bridged", "weave")
"""Both are networks that people create: on the one named `bridge` containers have no names."""
MILLI = 1e3


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=15, help="containers on each network")


def measure(args: argparse.Namespace) -> Result:
    """Run containers on both networks in turns."""
    need_root()
    if missing := describe_missing(["dockerd", "docker"]):
        raise CannotMeasure(missing)
    with _daemon() as daemon:
        sides = {network: lambda network=network: _time(daemon, network) for network in NETWORKS}
        for side in sides.values():
            side()
        samples = interleaved(sides, args.rounds)
    extra = median(measured - baseline for measured, baseline in zip(samples["weave"], samples["bridged"], strict=True))
    rows = [Row.of(f"docker run, {name}", taken, "ms") for name, taken in samples.items()]
    verdict = Verdict("extra", extra, 20, AT_MOST, "ms")
    return Result(NAME, rows, [verdict], [f"{args.rounds} containers on each network"])


@contextmanager
def _daemon() -> Iterator[Dockerd]:
    """Give a daemon on a lab host, with a network of each driver."""
    with (
        TemporaryDirectory(prefix="weave-bench-docker", ignore_cleanup_errors=True) as place,
        temporary_lab(NAME) as lab,
    ):
        lab.up(1, options=[f"--docker={place}/docker.sock"])
        daemon = Dockerd(lab.name, "h1", Path(place))
        try:
            daemon.start()
            daemon.add_image()
            daemon.run("network", "create", "-d", "bridge", "bridged")
            daemon.run("network", "create", "-d", "weave", "--ipam-driver=weave", "weave")
            lab.execute("h1", "weave", "expose")
            yield daemon
        finally:
            daemon.close()


def _time(daemon: Dockerd, network: str) -> float:
    began = time.perf_counter()
    daemon.run("run", "--rm", f"--network={network}", IMAGE, "cat", "/dev/null")
    return (time.perf_counter() - began) * MILLI

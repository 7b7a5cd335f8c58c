"""What `weave compose up` sends for a changed build, against `docker save | ssh docker load`.

The operator's uplink is shaped. h1 has the classic image store, and h2 that of containerd. The image is built before
either side is timed. weave's time runs from the start of `up` until both hosts have the image; the baseline serves
only h1. The bytes are all that a host's interface has received during the whole command.
"""

import argparse
import os
import re
import time
from dataclasses import dataclass

from bench.framework.harness import CannotMeasure
from bench.framework.report import AT_MOST, Result, Row, Verdict
from tests.deploy.ssh_operator import CLASSIC, CONTAINERD, SshOperator, operated_hosts
from tests.lab.dockerd import IMAGE

MB = 1_000_000
UPLINK_MBIT = 40
SERVICE = {"build": ".", "command": "sleep 1d", "stop_signal": "SIGKILL", "network_mode": "none"}


@dataclass(frozen=True, slots=True)
class Sample:
    """The cost of one command."""

    seconds: float
    until_sent_s: float
    host_bytes: int
    """The maximum of the hosts."""
    layers: int
    recreated: int


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add this part's options."""
    parser.add_argument("--image-mb", type=int, default=200, help="the size of the image of which 1 MB changes")


def measure(args: argparse.Namespace) -> Result:
    """Deploy an image, and then measure a change, an unchanged rebuild, a rollback and the baseline."""
    with operated_hosts("benchimages", "28", {"h1": CLASSIC, "h2": CONTAINERD, "h3": CLASSIC}) as operator:
        (operator.directory / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY base /base\nCOPY change /change\n")
        (operator.directory / "base").write_bytes(os.urandom((args.image_mb - 1) * MB))
        (operator.directory / "change").write_bytes(os.urandom(MB))
        operator.write_project({"web": SERVICE})
        operator.succeed("weave compose up")
        (operator.directory / "change").write_bytes(os.urandom(MB))
        operator.succeed("docker compose build")
        shaping = f"tc qdisc add dev eth0 root tbf rate {UPLINK_MBIT}mbit burst 128kb latency 100ms"
        operator.succeed(shaping)
        change, rebuild, rollback = (_sample(operator, f"weave compose {verb}") for verb in ("up", "up", "rollback"))
        baseline = _sample(operator, "docker save shop-web | ssh h1 docker load")
    what = f"a 1 MB change of a {args.image_mb} MB image at {UPLINK_MBIT} Mbit/s"
    rows = [
        Row(f"{what}: bytes for each host", change.host_bytes, "B", side="weave"),
        Row(f"{what}: bytes for each host", baseline.host_bytes, "B", side="Docker"),
        Row(f"{what}: until the hosts have it", change.until_sent_s, "s", side="weave"),
        Row(f"{what}: until the hosts have it", baseline.seconds, "s", side="Docker"),
        Row(f"{what}: all of `up`", change.seconds, "s", side="weave"),
        Row("an unchanged rebuild: bytes for each host", rebuild.host_bytes, "B", side="weave"),
        Row("a rollback: bytes for each host", rollback.host_bytes, "B", side="weave"),
    ]
    ratio = change.until_sent_s / baseline.seconds
    verdicts = [
        Verdict("image-bytes", change.host_bytes / MB, 1.2, AT_MOST, "MB", what=f"{what}: for each host"),
        Verdict("image-time", ratio, 0.2, AT_MOST, what="its time ÷ `docker save` and `docker load`"),
        Verdict("rebuild-layers", rebuild.layers, 0, AT_MOST, what="layers that an unchanged rebuild sends"),
        Verdict("rebuild-recreated", rebuild.recreated, 0, AT_MOST, what="containers that it recreates"),
        Verdict("rollback-layers", rollback.layers, 0, AT_MOST, what="layers that a rollback sends"),
    ]
    return Result("images", rows, verdicts)


def _sample(operator: SshOperator, script: str) -> Sample:
    def read_received_bytes() -> list[int]:
        counter = "/sys/class/net/eth0/statistics/rx_bytes"
        return [int(operator.hosts.net.inside(host, "cat", counter)) for host in operator.targets]

    def list_containers() -> set[str]:
        return {row for host in operator.targets for row in operator.hosts.docker[host].run("ps", "-aq").split()}

    containers, received = list_containers(), read_received_bytes()
    started_at, until_sent_s, layers, output = time.monotonic(), 0.0, 0, ""
    with operator.start(script) as process:
        assert process.stdout is not None
        for line in process.stdout:
            output += line
            if sent := re.search(r": sent (\d+) of \d+ layers", line):
                until_sent_s, layers = time.monotonic() - started_at, layers + int(sent[1])
    seconds = time.monotonic() - started_at
    if process.returncode:
        raise CannotMeasure(f"`{script}` failed: {output}")
    host_bytes = max(after - before for before, after in zip(received, read_received_bytes(), strict=True))
    return Sample(seconds, until_sent_s, host_bytes, layers, len(list_containers() - containers))

"""A service moves with its volume, beside a bare tar pipe between the same hosts. Both use a real sshd.

The move counts from the stop of the old container to the start of the new one. So it includes the sync and the
verification, of which the bare pipe has neither.
"""

import argparse
import json
import os
import time
from pathlib import Path
from typing import NamedTuple

from bench.framework.harness import CannotMeasure
from bench.framework.report import AT_MOST, Result, Row, Verdict
from tests.deploy.ssh_operator import CLASSIC, SshOperator, operated_hosts
from tests.lab.dockerd import IMAGE

FILE_BYTES = 1_000_000
SERVICE = {
    "image": IMAGE,
    "command": "sleep 1d",
    "stop_signal": "SIGKILL",
    "volumes": ["rows:/data"],
    "healthcheck": {"test": "true", "interval": "1m", "start_period": "1m", "start_interval": "100ms"},
}


class Round(NamedTuple):
    """The seconds of one move and of its baseline."""

    pipe_s: float
    move_s: float
    command_s: float


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this part."""
    parser.add_argument("--moves", type=int, default=3, help="times that the service moves")
    parser.add_argument("--move-mb", type=int, default=1000, help="size of the moved volume, in files of 1 MB")


def measure(args: argparse.Namespace) -> Result:
    """Move a service back and forth."""
    with operated_hosts("benchmoves", "28", dict.fromkeys(("h1", "h2", "h3"), CLASSIC)) as operator:
        old, new = operator.targets
        _place(operator, old)
        operator.succeed("weave compose up")
        for number in range(args.move_mb):
            Path(_locate_volume(operator, old), str(number)).write_bytes(os.urandom(FILE_BYTES))
        rounds = []
        for _ in range(args.moves):
            rounds.append(_measure_round(operator, old, new))
            old, new = new, old
    what = f"moving {args.move_mb} MB"
    rows = [
        Row.of(what, [run.move_s for run in rounds], "s", side="weave compose up"),
        Row.of(what, [run.pipe_s for run in rounds], "s", side="a bare tar pipe"),
        Row.of(f"{what}, the whole command", [run.command_s for run in rounds], "s", side="weave compose up"),
    ]
    ratios = [run.move_s / run.pipe_s for run in rounds]
    return Result("moves", rows, [Verdict.of("move", ratios, 3, AT_MOST, what=f"{what} ÷ a bare tar pipe")])


def _place(operator: SshOperator, host: str) -> None:
    placement = {name: ["db"] if name == host else [] for name in operator.targets}
    project = {"services": {"db": SERVICE}, "volumes": {"rows": {}}, "x-weave": {"hosts": placement}}
    (operator.directory / "compose.yaml").write_text(json.dumps(project))


def _locate_volume(operator: SshOperator, host: str, name: str = "shop_rows") -> str:
    return operator.hosts.docker[host].run("volume", "inspect", "--format={{.Mountpoint}}", name)


def _measure_round(operator: SshOperator, old: str, new: str) -> Round:
    docker = operator.hosts.docker
    docker[new].run("volume", "create", "baseline")
    source, target = _locate_volume(operator, old), _locate_volume(operator, new, "baseline")
    os.sync()
    started_at = time.monotonic()
    operator.succeed(f"ssh {old} tar -cC {source} . | ssh {new} tar -xC {target}")
    pipe_s = time.monotonic() - started_at
    docker[new].run("volume", "rm", "baseline")
    _place(operator, new)
    os.sync()
    started_at = time.monotonic()
    with operator.start("weave compose up --move-data db") as command:
        assert command.stdout is not None
        lines = [(line.strip(), time.monotonic()) for line in command.stdout]
    if command.returncode:
        raise CannotMeasure(f"the move has failed: {lines[-1][0]}")
    command_s = time.monotonic() - started_at
    docker[old].run("volume", "rm", "shop_rows")
    stopped_at = next(seconds for line, seconds in lines if line == f"{old}: stop db")
    return Round(pipe_s, dict(lines)[f"{new}: start db"] - stopped_at, command_s)

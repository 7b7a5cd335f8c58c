"""The everyday commands on three hosts through a real ssh, beside plain Compose on one machine.

Three services share one build, with a base layer of 60 MB. One service has two replicas behind a service IP.
`weave provision` installs dist/ on three hosts that have booted Debian, two of them behind NAT.
"""

import argparse
import os
import time
from collections.abc import Callable
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.framework.harness import REPOSITORY, CannotMeasure
from bench.framework.report import Result, Row
from tests.deploy.ssh_operator import CLASSIC, SshOperator, operated_hosts
from tests.home_lab.host import BASE
from tests.home_lab.remote import RemoteLab
from tests.lab.dockerd import IMAGE

BASE_LAYER_BYTES = 60_000_000
ROUNDS = 2
DOCKERFILE = f'FROM {IMAGE}\nCOPY base /base\nCOPY version /www/index.html\nCMD ["httpd", "-f", "-h", "/www"]\n'
SERVICES = {
    "web": {"build": ".", "labels": {"weave.service": "front 80"}},
    "api": {"build": "."},
    "worker": {"build": ".", "command": "sleep 1d"},
}
PLACEMENT = {"h1": ["web"], "h2": ["web", "api"], "h3": ["worker"]}
CHANGE = "date +%N > version"
WEAVE, COMPOSE = "weave", "Docker"


def add_options(_parser: argparse.ArgumentParser) -> None:
    """Add no option."""


def measure(_args: argparse.Namespace) -> Result:
    """Time each command."""
    if not (BASE.exists() and (REPOSITORY / "dist/install.sh").exists()):
        raise CannotMeasure("there is no release or no disk for the hosts; run `make release build/home-lab`")
    with operated_hosts("benchcommands", "28", dict.fromkeys((*PLACEMENT, "h4"), CLASSIC)) as operator:
        rows = _measure_compose(operator)
    return Result("commands", [*rows, Row("`provision` of three new hosts", _measure_provision(), "s", side=WEAVE)])


def _time(run: Callable[[str], object], script: str) -> float:
    started_at = time.monotonic()
    run(script)
    return time.monotonic() - started_at


def _measure_compose(operator: SshOperator) -> list[Row]:
    (operator.directory / "Dockerfile").write_text(DOCKERFILE)
    (operator.directory / "base").write_bytes(os.urandom(BASE_LAYER_BYTES))
    operator.write_project(SERVICES, hosts=PLACEMENT)
    plain_up = "docker compose --project-name plain up --detach --build"
    operator.succeed(f"{CHANGE}; weave compose up; {plain_up}")
    scripts = {
        ("`up` after a small change of three services", WEAVE): f"{CHANGE}; weave compose up",
        ("`up` without a change", WEAVE): "weave compose up",
        ("`ps`", WEAVE): "weave compose ps",
        ("`rollback`", WEAVE): "weave compose rollback",
        ("`up` after a small change of three services", COMPOSE): f"{CHANGE}; {plain_up}",
        ("`up` without a change", COMPOSE): plain_up,
        ("`ps`", COMPOSE): "docker compose --project-name plain ps",
    }
    rounds = [{key: _time(operator.succeed, script) for key, script in scripts.items()} for _ in range(ROUNDS)]
    return [Row.of(what, [times[what, side] for times in rounds], "s", side=side) for what, side in scripts]


def _measure_provision() -> float:
    with TemporaryDirectory(prefix="provision") as directory, ExitStack() as stack, redirect_stdout(None):
        lab = RemoteLab(Path(directory), stack)
        lab.download(REPOSITORY / "dist")
        return _time(lab.operate, "weave provision --release ~/dist --ipalloc-range 10.32.0.0/12 vps home1 home2")

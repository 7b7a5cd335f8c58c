"""Time `weave compose up --dry-run` for a project that grows with the network.

Each service has a writable mount and a copied file. The operator's machine is the host itself: its `ssh` runs the
remote command in place, so the time includes the host's work, but no login.
"""

import json
import shlex
from functools import partial
from pathlib import Path

from bench.interfaces.network import Network, Sample
from tests.lab.dockerd import IMAGE
from tests.programs import program

SERVICES_PER_CONTAINER = 2.5
"""Gives 100 and 1,000 services at the default sizes."""
SSH = 'until [ "$1" = -- ]; do shift; done; exec sh -c "$3"'


def time_dry_run(network: Network, _is_broken: bool) -> Sample:
    """Plan the first deployment of a generated project."""
    compose, docker = shlex.quote(network.host.docker.compose_program()), shlex.quote(program("docker"))
    _write_script(network.programs / "ssh", SSH)
    _write_script(network.programs / "docker", f'[ "$1" = compose ] || exec {docker} "$@"; shift; exec {compose} "$@"')
    file = _write_project(network.host.docker.place / "project", int(network.size * SERVICES_PER_CONTAINER))
    return network.time(partial(network.weave, "compose", f"--file={file}", "up", "--dry-run"))


def _write_script(path: Path, script: str) -> None:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def _write_project(directory: Path, service_count: int) -> Path:
    directory.mkdir(exist_ok=True)
    services = {}
    for name in (f"s{number}" for number in range(service_count)):
        (directory / f"{name}.conf").write_text(name)
        services[name] = {"image": IMAGE, "volumes": [f"./data/{name}:/data", f"./{name}.conf:/etc/app.conf:ro"]}
    project = {"name": "weave-bench", "x-weave": {"hosts": {"host": list(services)}}, "services": services}
    file = directory / "compose.yaml"
    file.write_text(json.dumps(project))
    return file

"""An operator who runs `weave compose` against two lab hosts. The operator's `ssh` enters a host's namespaces."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.lab.dockerd import DockerHosts, docker_hosts
from tests.programs import program
from weave.lab import kernel

PROJECT = "shop"
COMMAND_TIMEOUT_S = 300.0
SSH = 'until [ "$1" = -- ]; do shift; done; exec "$HOME/../$2/login" "$3"'
DOCKER = 'if [ "$1" = compose ]; then shift; exec {compose} "$@"; fi; exec {docker} "$@"'


def write_script(path: Path, script: str) -> None:
    """Create an executable shell script."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


class Operator:
    """The operator's machine, with the directory of one project."""

    def __init__(self, hosts: DockerHosts) -> None:
        self.hosts = hosts
        self.home = hosts.docker["h1"].place.with_name("operator")
        self.directory = self.home / PROJECT
        self.directory.mkdir(parents=True)
        self._path = f"{self.home}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
        write_script(self.home / "bin/ssh", SSH)
        programs = {"compose": hosts.docker["h1"].compose_program(), "docker": program("docker")}
        write_script(self.home / "bin/docker", DOCKER.format(**programs))
        for host in hosts.docker:
            self._add_login(host)

    def _add_login(self, host: str) -> None:
        """Give a host its own /srv, and the script by which `ssh` runs a command there."""
        daemon = self.hosts.docker[host]
        (daemon.place / "srv").mkdir()
        kernel.run(*daemon.inside(), "mount", "--bind", str(daemon.place / "srv"), "/srv")
        environment = self.hosts.net.lab.command(host, [])[1]
        variables = [f"{name}={value}" for name, value in environment.items() if name.startswith("WEAVE_")]
        variables += [f"PATH={self._path}", f"HOME={daemon.place}", f"DOCKER_HOST=unix://{daemon.socket}"]
        write_script(daemon.place / "login", f'exec {shlex.join([*daemon.inside(), "env", *variables])} sh -c "$1"')

    def state_directory(self, host: str) -> Path:
        """Return the project's `.weave` on a host."""
        return self.hosts.docker[host].place / "srv/weave" / PROJECT / ".weave"

    def write_project(
        self, placement: Mapping[str, list[str]], services: Mapping[str, object], volumes: Collection[str] = ()
    ) -> None:
        """Write the project's Compose file."""
        project = {"name": PROJECT, "x-weave": {"hosts": placement}, "services": services}
        project |= {"volumes": {name: {} for name in volumes}} if volumes else {}
        (self.directory / "compose.yaml").write_text(json.dumps(project))

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start `weave compose` in a process group of its own. Its standard output includes its errors."""
        return self._start([sys.executable, "-m", "weave", "compose", *arguments])

    def _start(self, argv: list[str]) -> subprocess.Popen[str]:
        variables = {"PATH": self._path, "HOME": str(self.home), "XDG_STATE_HOME": str(self.home)}
        return subprocess.Popen(
            argv,
            cwd=self.directory,
            env={**os.environ, **variables, "DOCKER_HOST": f"unix://{self.home}/docker.sock"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
        )

    def run(self, *arguments: str, status: int = 0) -> str:
        """Run `weave compose`, which must exit with `status`, and return its output."""
        return self._finish(self.start(*arguments), status)

    def run_script(self, script: str) -> str:
        """Run a shell script that must succeed in the project's directory, and return its output."""
        return self._finish(self._start(["sh", "-ec", script]), 0)

    def _finish(self, command: subprocess.Popen[str], status: int) -> str:
        with command:
            try:
                output = command.communicate(timeout=COMMAND_TIMEOUT_S)[0]
            finally:
                command.kill()
        assert command.returncode == status, output
        return output


@contextmanager
def operator_with_hosts(name: str, docker_version: str = "28") -> Iterator[Operator]:
    """Build the hosts `h1` and `h2`, and their operator."""
    with docker_hosts(name, docker_version) as hosts:
        yield Operator(hosts)

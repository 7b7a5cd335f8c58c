"""Lab hosts with Docker and a real sshd, and an operator who runs `weave compose` with a Docker of their own."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.lab.dockerd import SUITES, DockerHosts, docker_hosts
from tests.lab.releases import release
from tests.programs import UNPACKED, package_file, program
from weave.lab import probes
from weave.lab.names import underlay_address

PROGRAMS = ("dockerd", "docker", "ssh", "ssh-keygen", "/usr/sbin/sshd")
CLASSIC, CONTAINERD = STORES = ("classic", "containerd")
_SERVE = """
mount -t tmpfs tmpfs /srv; mount --bind "$1/passwd" /etc/passwd; mount --bind "$1/shadow" /etc/shadow
mkdir /srv/run; mount --rbind /run /srv/run; mount -t tmpfs tmpfs /run; ln -s /srv/run/* /run; mkdir -p /run/sshd
shift; exec "$@"
"""


class SshOperator:
    """Works in `directory` on the last of the lab's machines. The other machines are the project's hosts."""

    def __init__(self, hosts: DockerHosts, directory: Path, version: str) -> None:
        self.hosts = hosts
        self.directory = directory / "shop"
        *self.targets, self.machine = hosts.docker
        self.docker = hosts.docker[self.machine]
        self.address = str(underlay_address(len(hosts.docker)))
        self._home = directory
        plugins = directory / ".docker/cli-plugins"
        for created in (self.directory, directory / "bin", plugins):
            created.mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(
            UNPACKED / SUITES[version] / "usr/libexec/docker/cli-plugins/docker-compose"
        )
        buildx = release("sid+buildx", "make test-docker").root / "usr/libexec/docker/cli-plugins/docker-buildx"
        (plugins / "docker-buildx").symlink_to(buildx)
        (directory / "bin/docker").symlink_to(program("docker"))
        subprocess.run([program("ssh-keygen"), "-qt", "ed25519", "-N", "", "-f", directory / "key"], check=True)
        aliases = (f"Host {name}\n HostName {underlay_address(n)}\n" for n, name in enumerate(self.targets, 1))
        files = {
            "passwd": f"root:x:0:0::{directory}:/bin/sh\nsshd:x:900:900::/:/bin/false\n",
            "shadow": "root:*:::::::\n",
            "ssh_config": f"{''.join(aliases)}Host *\n User root\n IdentityFile {directory}/key\n"
            " StrictHostKeyChecking no\n UserKnownHostsFile /dev/null\n LogLevel ERROR\n",
            "bin/ssh": f'#!/bin/sh\nexec {program("ssh")} -F {directory}/ssh_config "$@"\n',
        }
        for name, text in files.items():
            (directory / name).write_text(text)
        (directory / "bin/ssh").chmod(0o755)

    @contextmanager
    def serving(self, host: str) -> Iterator[None]:
        """Run a host's sshd, whose sessions have the host's router, Docker and /srv."""
        docker = self.hosts.docker[host]
        variables = {
            key: value
            for key, value in self._make_environment(host).items()
            if key.startswith("WEAVE_") or key in ("PATH", "DOCKER_HOST")
        }
        options = (
            f"HostKey {self._home}/key",
            f"AuthorizedKeysFile {self._home}/key.pub",
            f"SetEnv {' '.join(f'{key}={value}' for key, value in variables.items())}",
            *("StrictModes no", "PidFile none", "LogLevel ERROR"),
        )
        libraries = ":".join(map(str, UNPACKED.glob("root/usr/lib/*-linux-gnu*")))
        sshd = ["env", f"LD_LIBRARY_PATH={libraries}", package_file("/usr/sbin/sshd"), "-De", "-f/dev/null"]
        argv = [*docker.inside(), "unshare", "--mount", "sh", "-ec", _SERVE, "sh", self._home, *sshd]
        with subprocess.Popen([*argv, *(f"-o{option}" for option in options)], stdin=subprocess.DEVNULL) as server:
            try:
                probes.wait_for(lambda: not self.run(f"ssh {host} :").returncode, bool, "sshd does not answer", 30)
                yield
            finally:
                server.terminate()

    def start(self, script: str) -> subprocess.Popen[str]:
        """Start a script in the project's directory. Its output includes its errors."""
        argv, _ = self.hosts.net.lab.command(self.machine, ["sh", "-ec", script])
        return subprocess.Popen(
            argv,
            env=self._make_environment(self.machine),
            cwd=self.directory,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script in the project's directory."""
        with self.start(script) as process:
            output = process.communicate()[0]
        return subprocess.CompletedProcess(script, process.returncode, output)

    def succeed(self, script: str) -> str:
        """Run a script that must succeed, and return its output."""
        done = self.run(script)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def write_project(self, services: Mapping[str, object], **extension: object) -> None:
        """Write the Compose file. By default, each host runs all services."""
        placement = {"hosts": {host: list(services) for host in self.targets}}
        (self.directory / "compose.yaml").write_text(
            json.dumps({"services": services, "x-weave": placement | extension})
        )

    def _make_environment(self, machine: str) -> dict[str, str]:
        _, environment = self.hosts.net.lab.command(machine, [])
        return environment | {
            "PATH": os.pathsep.join((f"{self._home}/bin", str(Path(sys.executable).parent), environment["PATH"])),
            "DOCKER_HOST": f"unix://{self.hosts.docker[machine].socket}",
            "HOME": str(self._home),
            "XDG_STATE_HOME": str(self._home / "state"),
        }


@contextmanager
def operated_hosts(name: str, version: str, stores: Mapping[str, str]) -> Iterator[SshOperator]:
    """Start machines with these image stores. The last machine is the operator's, and may have a plain registry."""
    with TemporaryDirectory(prefix=name) as place, ExitStack() as stack:
        configuration = Path(place, "containerd.json")
        configuration.write_text(json.dumps({"features": {"containerd-snapshotter": True}}))
        options = {
            CLASSIC: ("--storage-driver=overlay2",),
            CONTAINERD: ("--storage-driver=overlayfs", f"--config-file={configuration}"),
        }
        hosts = docker_hosts(
            name,
            version,
            hosts=tuple(stores),
            daemon_options=(f"--insecure-registry={underlay_address(len(stores))}/32",),
            options_by_host={host: options[store] for host, store in stores.items()},
        )
        operator = SshOperator(stack.enter_context(hosts), Path(place), version)
        for host in operator.targets:
            stack.enter_context(operator.serving(host))
        yield operator

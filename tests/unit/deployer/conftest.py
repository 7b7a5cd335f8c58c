"""Simulated hosts with a real sshd and sudo, and an operator's machine with the real ssh and Compose.

ssh starts each sshd through a ProxyCommand, so no port is opened. `programs.py` stands in for weave and Docker.
"""

import json
import os
import shlex
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.programs import PROJECT, UNPACKED, package_file, program
from weave.lab.userns import is_privileged

COMPOSE = UNPACKED / "trixie+compose/usr/libexec/docker/cli-plugins/docker-compose"
COMPOSE_5 = PROJECT / "build/compose/bin/docker-compose"
NEEDS_COMPOSE = [pytest.mark.slow, pytest.mark.needs("ssh")]
"""`make setup` provides Compose 2 and 5 together with ssh."""
NEEDS_HOSTS = [
    pytest.mark.slow,
    pytest.mark.needs("ssh", "ssh-keygen", "/usr/sbin/sshd", "sudo", "openssl", "mount"),
    pytest.mark.skipif(not is_privileged(), reason="only root can run sshd in a mount namespace"),
]
PASSWORD = "it's a $ecret"
"""The password of anna, who needs it for sudo. bob needs none, and eve may not use sudo."""
PROGRAMS = "#!/usr/bin/python3 -IS\n" + Path(__file__).with_name("programs.py").read_text()
USERS = {"root": 0, "sshd": 900, "anna": 1001, "bob": 1002, "eve": 1003}
INITIAL_STATE = {
    **dict.fromkeys(("version", "network", "install_error", "up_error", "has_router_container"), ""),
    **dict.fromkeys(("failing_versions", "containers", "networks", "weave_networks", "findings"), ()),
    **dict.fromkeys(("volumes", "missing_images", "pins"), ()),
}


def write(path: Path, text: str, mode: int = 0o644) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
    return path


def install_compose(tmp_path: Path, compose: Path) -> None:
    """Choose the operator's Compose."""
    write(tmp_path / "bin/docker", f'#!/bin/sh\nshift; exec {compose} "$@"\n', 0o755)


def path_on_host(path: Path) -> str:
    """Return the path at which a host sees an installed or unpacked file."""
    return f"/run/programs/{path.relative_to(UNPACKED)}" if path.is_relative_to(UNPACKED) else str(path)


@cache
def hash_password() -> str:
    return subprocess.check_output(["openssl", "passwd", "-6", PASSWORD], text=True).strip()


class World:
    """The hosts, whose files are below `directory`, and the operator, who works in `project`."""

    def __init__(self, directory: Path, project: Path) -> None:
        self.directory = directory / "hosts"
        self.project = project
        self._key = directory / "key"
        subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", self._key], check=True)
        self.ssh_config = write(directory / "ssh_config", "")
        write(directory / "bin/ssh", f'#!/bin/sh\nexec {program("ssh")} -F {self.ssh_config} "$@"\n', 0o755)
        write(self.directory / "events", "")

    def add_host(self, name: str, user: str = "root", version: str = "", network: str = "first") -> Path:
        """Add a host, which has weave if it has a version. Return the directory of its files."""
        root = self.directory / name
        for place in ("home", "opt", "srv", "var/tmp"):
            (root / place).mkdir(parents=True)
        for place in ("sshd", "world", "programs", "systemd/system", "etc-weave"):
            (root / "run" / place).mkdir(parents=True)
        self._configure_logins(root)
        for command in ("docker", "systemctl"):
            write(root / "usr/local/bin" / command, PROGRAMS, 0o755)
        write(root / "usr/local/bin/podman", "#!/bin/sh\nexit 1\n", 0o755)
        (root / "usr/local/compose").symlink_to(path_on_host(COMPOSE))
        (root / "etc/weave").symlink_to("/run/etc-weave")
        write(root / "state.json", json.dumps(INITIAL_STATE))
        if version:
            write(root / "opt/weave/bin/weave", "", 0o755)
            write(root / "opt/weave/lib/python3.11/site-packages/weave/__init__.py", f'__version__ = "{version}"\n')
            write(root / "run/etc-weave/weave.env", "")
            (root / "usr/local/bin/weave").symlink_to("docker")
            self.update(name, version=version, network=network)
        libraries = ":".join(map(path_on_host, UNPACKED.glob("root/usr/lib/*-linux-gnu*")))
        sshd = ("env", f"LD_LIBRARY_PATH={libraries}", path_on_host(package_file("/usr/sbin/sshd")))
        proxy = ("unshare", "--mount", "--net", "sh", Path(__file__).with_name("host.sh"), root, UNPACKED, *sshd)
        with self.ssh_config.open("a") as config:
            config.write(
                f"Host {name}\n HostName {name}.example\n User {user}\n ProxyCommand {shlex.join(map(str, proxy))}\n"
                f" IdentityFile {self._key}\n StrictHostKeyChecking no\n UserKnownHostsFile /dev/null\n"
                " LogLevel ERROR\n"
            )
        return root

    def _configure_logins(self, root: Path) -> None:
        files = {
            "hostname": root.name,
            "passwd": "".join(f"{user}:x:{uid}:{uid}::/home:/bin/sh\n" for user, uid in USERS.items()),
            "shadow": "".join(f"{user}:{hash_password()}:::::::\n" for user in USERS),
            "authorized_keys": self._key.with_suffix(".pub").read_text(),
            "sshd_config": f"HostKey {self._key}\nAuthorizedKeysFile /etc/authorized_keys\nStrictModes no\n"
            "KexAlgorithms curve25519-sha256\n",
        }
        for name, text in files.items():
            write(root / "etc" / name, text)
        write(root / "etc/sudoers", "Defaults !fqdn\nanna ALL=(ALL) ALL\nbob ALL=(ALL) NOPASSWD: ALL\n", 0o440)

    def state(self, host: str) -> dict[str, Any]:
        return json.loads((self.directory / host / "state.json").read_text())

    def update(self, host: str, **changes: object) -> None:
        write(self.directory / host / "state.json", json.dumps(self.state(host) | changes))

    def take_events(self) -> list[str]:
        """Return what has changed the hosts since the last call."""
        events = (self.directory / "events").read_text().splitlines()
        write(self.directory / "events", "")
        return events

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start weave without a terminal. A router has one second to reach its peers."""
        script = (
            "import sys\n"
            "if 'provision' in sys.argv: import weave.deployer.provision.installation as c; c.REACH_PEERS_S = 1\n"
            "from weave.cli.app import weave; weave(prog_name='weave')"
        )
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        argv = [sys.executable, "-c", script, *arguments]
        return subprocess.Popen(argv, cwd=self.project, text=True, start_new_session=True, **pipes)

    def weave(self, *arguments: str, stdin: str = "", status: int = 0) -> str:
        """Run weave, which must end with `status`, and return its output."""
        with self.start(*arguments) as process:
            output = process.communicate(stdin)[0]
        assert process.returncode == status, output
        return output


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the operator's working directory. `docker compose` is the real Compose."""
    install_compose(tmp_path, COMPOSE)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (directory := tmp_path / "the operator's $hop").mkdir()
    monkeypatch.chdir(directory)
    return directory


@pytest.fixture
def world(tmp_path: Path, project: Path) -> World:
    return World(tmp_path, project)

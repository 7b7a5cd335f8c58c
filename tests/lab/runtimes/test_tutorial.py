"""The commands of docs/tutorial.md, from its third step on, on three lab hosts with Docker, Caddy and Redis.

The first two steps need systemd. They are the README's commands, which tests/install/readme.sh runs, as it does the
final `apt-get purge`. Here, `poweroff` cuts the host's links. The images are built from Debian's packages.
"""

import os
import pty
import re
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.lab.busybox import rootfs
from tests.lab.dockerd import Dockerd, DockerHosts, docker_hosts
from tests.lab.world import LAB
from tests.programs import UNPACKED, package_file, program
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker-compose", "caddy", "redis-server")]
PAGE = Path(__file__).resolve().parents[3] / "docs" / "tutorial.md"
HOSTS = ("h1", "h2", "h3")
BLOCK = re.compile(r"```sh\n# on ([^\n]+)\n(.*?)```\n(?:\n```text\n(.*?)```)?", re.DOTALL)
PURGE = " && apt-get purge weave"
PRELUDE = 'docker() { test "$1" = compose && shift && docker-compose "$@"; }\n'
"""Debian 12 has Compose only as a separate program."""
SETTLE_S = 60.0


class Step(NamedTuple):
    hosts: tuple[str, ...]
    script: str
    expected: list[str]


def read_steps() -> Iterator[Step]:
    text = re.sub(r"\bhost(\d)", r"h\1", PAGE.read_text(encoding="utf-8").partition("\n## 3. ")[2])
    for place, script, output in BLOCK.findall(text):
        yield Step(HOSTS if place.startswith("all hosts") else (place,), script, output.splitlines())


def has_lines(output: str, expected: list[str]) -> bool:
    """Return whether the output has each expected line. `...` matches any text, and column widths do not matter."""
    patterns = (" ?.* ?".join(re.escape(" ".join(part.split())) for part in line.split("...")) for line in expected)
    lines = [" ".join(line.split()) for line in output.splitlines()]
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def add_image(daemon: Dockerd, name: str, executable: str, command: str = "sh") -> None:
    """Import an image with busybox, one program of this machine, and the program's libraries."""
    path = package_file(f"/usr/bin/{executable}").resolve()
    search_path = ":".join(map(str, (UNPACKED / "root").glob("usr/lib/*-linux-gnu*")))
    listing = subprocess.run(
        [program("ldd"), path], env={"LD_LIBRARY_PATH": search_path}, capture_output=True, text=True, check=False
    )
    archive = daemon.place / "image.tar"
    archive.write_bytes(rootfs())
    with tarfile.open(archive, "a", dereference=True) as files:
        files.add(path, f"bin/{executable}")
        for library in re.findall(r"(/\S+) \(0x", listing.stdout):
            files.add(library, library.removeprefix(str(UNPACKED / "root")).lstrip("/"))
    daemon.run("import", "--change", f"CMD {command}", str(archive), name)


def run_in_terminal(hosts: DockerHosts, host: str, script: str) -> tuple[int, str]:
    daemon = hosts.docker[host]
    command, environment = hosts.net.lab.command(host, ["bash", "-c", PRELUDE + script])
    environment |= {"HOME": str(daemon.place), "DOCKER_HOST": f"unix://{daemon.socket}"}
    environment |= {"NO_COLOR": "1", "COLUMNS": "200", "no_proxy": "*"}
    reader, writer = pty.openpty()
    output = b""
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=writer, stderr=writer) as shell:
        os.close(writer)
        with suppress(OSError):  # a pseudo-terminal ends with EIO
            while data := os.read(reader, 4096):
                output += data
    os.close(reader)
    print(f"{host}# {script}{output.decode()}")
    return shell.returncode, output.decode()


def reconnect(hosts: DockerHosts) -> None:
    hosts.net.lab.heal()
    probes.wait_for(
        lambda: [peer["Reachable"] for host in HOSTS for peer in hosts.net.lab.report(host)["Router"]["Peers"]],
        all,
        "the hosts do not reconnect",
        SETTLE_S,
    )


def run_step(hosts: DockerHosts, host: str, step: Step) -> None:
    script = step.script
    if script == "poweroff\n":
        for other in set(HOSTS) - {host}:
            hosts.net.lab.cut(host, other)
    elif PURGE in script:
        if host == HOSTS[0]:  # the reader has powered host3 on again
            reconnect(hosts)
        assert run_in_terminal(hosts, host, f"set -e\n{script.replace(PURGE, '')}")[0] == 0
        assert run_in_terminal(hosts, host, "! ip link show weave")[0] == 0
    elif step.expected:
        probes.wait_for(
            lambda: run_in_terminal(hosts, host, script)[1],
            lambda output: has_lines(output, step.expected),
            f"`{script}` does not print {step.expected}",
            SETTLE_S,
        )
    else:
        assert run_in_terminal(hosts, host, f"set -e\n{script}")[0] == 0


def test_the_tutorial_works() -> None:
    steps = list(read_steps())
    assert sum(bool(step.expected) for step in steps) >= 6
    assert PURGE in steps[-1].script
    with docker_hosts("tutorial", hosts=HOSTS) as hosts:
        add_image(hosts.docker["h1"], "caddy:2", "caddy")
        add_image(hosts.docker["h2"], "redis:7", "redis-server", "redis-server --protected-mode no")
        for step in steps:
            for host in step.hosts:
                run_step(hosts, host, step)

"""The commands of the README and of docs/tutorial.md, on lab hosts with Docker, Traefik and Redis.

The installation needs systemd, so the lab connects the hosts instead. The tutorial installs with the README's
commands, which tests/install/readme.sh runs, as it does the final `apt-get purge`. Here, `poweroff` cuts the host's
links, and `scp` copies between the hosts' directories. The images are built from this machine's programs.
"""

import os
import pty
import re
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import pytest

from tests.lab.dockerd import Dockerd, DockerHosts, docker_hosts
from tests.lab.documented_commands import wait_for_recreations
from tests.lab.world import LAB, TRUSTED
from tests.programs import PROJECT, program
from tests.sites import readme
from tests.sites.proxies import DOCKER_VERSION, SETTLE_S
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "redis-server", "curl"), pytest.mark.timeout(600)]
TUTORIAL = (PROJECT / "docs" / "tutorial.md").read_text(encoding="utf-8")
HOSTS = ("h1", "h2", "h3")
BLOCK = re.compile(r"```sh\n# on ([^\n]+)\n(.*?)```\n(?:\n```text\n(.*?)```)?", re.DOTALL)
VARYING = re.compile(
    r"""\d+(\.\d+){3}(:\d+)?               # an IP, and the port of a tunnel
      | \b[0-9a-f]{12}\b                   # a container's ID
      | (sleeve|vxlan)\ \S+\ ms\ \S+       # the path, RTT and loss of a link
      | (?<=visit\ )\d+
      | (?<=,\ weave\ )\S+                 # the version
      | (?<=Exited\ \(0\)\ ).*\ ago""",
    re.VERBOSE,
)
INSTALL = "sh dist/install.sh"
PURGE = " && apt-get purge weave"
PRELUDE = """
docker() { if [ "$1" = compose ]; then shift; "$COMPOSE" "$@"; else "$DOCKER" "$@"; fi; }
scp() { source=${2#root@}; cp "$1" "$HOME/../${source/://}" "$3"; }
"""


class Step(NamedTuple):
    hosts: tuple[str, ...]
    script: str
    expected: list[str]


def read_steps(text: str) -> list[Step]:
    blocks = BLOCK.findall(re.sub(r"\bhost(\d)", r"h\1", text))
    return [Step(tuple(hosts.split(", ")), script, output.splitlines()) for hosts, script, output in blocks]


def normalize(line: str) -> str:
    return VARYING.sub("*", " ".join(line.split()))


def has_lines(output: str, expected: list[str]) -> bool:
    """Return whether each expected line matches another line of the output.

    Column widths and the values of `VARYING` do not matter.
    """
    lines = [normalize(line) for line in output.splitlines()]
    for expected_line in filter(None, expected):
        if normalize(expected_line) not in lines:
            return False
        lines.remove(normalize(expected_line))
    return True


@pytest.fixture(scope="module")
def hosts() -> Iterator[DockerHosts]:
    with docker_hosts("tutorial", DOCKER_VERSION, hosts=HOSTS[:2]) as made:
        readme.add_images(traefik=made.docker["h1"], web=made.docker["h1"], db=made.docker["h2"])
        yield made


def add_third_host(hosts: DockerHosts) -> None:
    place = hosts.docker["h1"].place.with_name("h3")
    place.mkdir()
    hosts.net.lab.up(3, options=[*TRUSTED, f"--docker={place}/docker.sock"])
    daemon = hosts.docker["h3"] = Dockerd(hosts.net.lab.name, "h3", place, version=DOCKER_VERSION)
    daemon.start()
    daemon.add_image()
    hosts.net.agreed(*HOSTS)


def run_in_terminal(hosts: DockerHosts, host: str, script: str) -> tuple[int, str]:
    daemon = hosts.docker[host]
    command, environment = hosts.net.lab.command(host, ["bash", "-c", PRELUDE + wait_for_recreations(script)])
    environment |= {"HOME": str(daemon.place), "DOCKER_HOST": f"unix://{daemon.socket}"}
    environment |= {"DOCKER": program("docker"), "COMPOSE": daemon.compose_program(), "COMPOSE_PROGRESS": "plain"}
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


def succeed(hosts: DockerHosts, host: str, script: str) -> None:
    assert run_in_terminal(hosts, host, f"set -e\n{script}\n")[0] == 0


def wait_for_lines(hosts: DockerHosts, host: str, script: str, expected: list[str]) -> None:
    probes.wait_for(
        lambda: run_in_terminal(hosts, host, script)[1],
        lambda output: has_lines(output, expected),
        f"`{script}` does not print {expected}",
        SETTLE_S,
    )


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
    if script.startswith(INSTALL):
        if host not in hosts.docker:
            add_third_host(hosts)
    elif script == "poweroff\n":
        for other in set(HOSTS) - {host}:
            hosts.net.lab.cut(host, other)
    elif PURGE in script:
        if host == step.hosts[0]:  # the reader has powered host3 on again
            reconnect(hosts)
        succeed(hosts, host, script.replace(PURGE, ""))
        succeed(hosts, host, "! ip link show weave")
    elif step.expected:
        wait_for_lines(hosts, host, script, step.expected)
    else:
        succeed(hosts, host, script)


def test_the_tutorial_installs_with_the_commands_of_the_readme() -> None:
    commands = re.findall(f"^(?:{INSTALL}|sudo make).*", TUTORIAL, re.MULTILINE)
    assert commands
    assert [command for command in commands if command not in readme.TEXT] == []


def test_the_readme_works(hosts: DockerHosts) -> None:
    steps = read_steps(readme.TEXT)
    assert sum(bool(step.expected) for step in steps) >= 2
    for daemon in hosts.docker.values():
        (daemon.place / "compose.yaml").write_text(readme.COMPOSE_FILE)
    try:
        for step in steps:
            run_step(hosts, step.hosts[0], step._replace(script=f"cd && {step.script}"))
    finally:
        for host in hosts.docker:
            succeed(hosts, host, "cd && docker compose down --timeout 0 && rm -f compose.yaml .env")


def test_the_tutorial_works(hosts: DockerHosts) -> None:
    """This test removes weave from the hosts, so it comes last."""
    steps = read_steps(TUTORIAL.partition("\n## 2. ")[2])
    assert sum(bool(step.expected) for step in steps) >= 6
    assert PURGE in steps[-1].script
    for step in steps:
        for host in step.hosts:
            run_step(hosts, host, step)

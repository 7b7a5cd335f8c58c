"""The commands of the README and of docs/tutorial.md, on lab hosts with Docker, Traefik and Redis.

`weave provision` needs systemd, so the lab connects the hosts instead. The tutorial installs with the README's
commands, which tests/install/readme.sh runs, as it does the final `apt-get purge`. Here, `poweroff` cuts the host's
links, and `ssh` enters the host's namespaces. The images are built from this machine's programs. The operator's
machine is the lab's switch, on which Pebble stands in for Let's Encrypt.
"""

import os
import pty
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.lab.dockerd import Dockerd, DockerHosts, docker_hosts
from tests.lab.documented_commands import wait_for_recreations
from tests.lab.wan import acme
from tests.lab.wan.underlay import INTERNET_IP
from tests.lab.world import LAB, TRUSTED
from tests.programs import PROJECT, program
from tests.sites import readme
from tests.sites.proxies import DOCKER_VERSION, SETTLE_S
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, UNDERLAY, namespace, underlay_address

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "redis-server", *acme.PROGRAMS), pytest.mark.timeout(600)]
TUTORIAL = (PROJECT / "docs" / "tutorial.md").read_text(encoding="utf-8")
HOSTS = ("h1", "h2", "h3")
BLOCK = re.compile(r"```sh\n# [io]n ([^\n]+)\n(.*?)```\n(?:\n```text\n(.*?)```)?", re.DOTALL)
VARYING = re.compile(
    r"""\d+(\.\d+){3}(:\d+)?               # an IP, and the port of a tunnel
      | \b[0-9a-f]{12}\b                   # a container's ID
      | (sleeve|vxlan)\ \S+\ ms\ \S+       # the path, RTT and loss of a link
      | (?<=visit\ )\d+ | (?<=visitor\ )\d+
      | ^\d+(?=\ v)                        # the count of `uniq -c`
      | (?<=,\ weave\ )\S+                 # the version
      | (?<=Exited\ \(0\)\ ).*\ ago""",
    re.VERBOSE,
)
CONTROL_SEQUENCE = re.compile(r"\x1b\[[?\d;]*[A-Za-z]")
"""A command erases its progress line before it prints a result."""
OPERATOR, CHECKOUT = "your machine", "the checkout"
PURGE = " && apt-get purge weave"
SSH = 'until [ "$1" = -- ]; do shift; done; exec "$HOME/../$2/login" "$3"'
DOCKER = 'if [ "$1" = compose ]; then shift; exec "$COMPOSE" "$@"; fi; exec "$DOCKER" "$@"'
WITHOUT_NETWORK = ("--bridge=none", "--iptables=false", "--ip6tables=false", "--ip-forward=false")
NGINX = '"httpd", "-f", "-h", "/usr/share/nginx/html"'


class Step(NamedTuple):
    hosts: tuple[str, ...]
    script: str
    expected: list[str]


def rename_hosts(text: str) -> str:
    return re.sub(r"\bhost(\d)", r"h\1", text)


def read_steps(text: str) -> list[Step]:
    blocks = BLOCK.findall(rename_hosts(text))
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


def write_script(path: Path, script: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def operator_home(hosts: DockerHosts) -> Path:
    return hosts.docker["h1"].place.with_name("operator")


def shell_variables(hosts: DockerHosts, host: str) -> dict[str, str]:
    """Return the variables that a shell on a host, or on the operator's machine, has in addition to the test's."""
    environment = hosts.net.lab.command(SWITCH if host == OPERATOR else host, [])[1]
    home = operator_home(hosts) if host == OPERATOR else hosts.docker[host].place
    return {
        **{name: value for name, value in environment.items() if name.startswith("WEAVE_")},
        "PATH": f"{operator_home(hosts)}/bin:{environment['PATH']}",
        "HOME": str(home),
        "XDG_STATE_HOME": str(home),
        "DOCKER_HOST": f"unix://{home}/docker.sock",
        "CURL_CA_BUNDLE": str(operator_home(hosts) / "root.pem"),
    }


def add_login(hosts: DockerHosts, host: str) -> None:
    """Give a host its own /srv, and the script by which `ssh` runs a command there."""
    daemon = hosts.docker[host]
    (daemon.place / "srv").mkdir()
    kernel.run(*daemon.inside(), "mount", "--bind", str(daemon.place / "srv"), "/srv")
    variables = [f"{name}={value}" for name, value in shell_variables(hosts, host).items()]
    write_script(daemon.place / "login", f'exec {shlex.join([*daemon.inside(), "env", *variables])} sh -c "$1"')


def prepare_command(hosts: DockerHosts, host: str, script: str) -> tuple[list[str], dict[str, str]]:
    """Return the command and the environment of a shell. Its /etc/hosts has the site's name."""
    script = f"mount --bind {operator_home(hosts)}/hosts /etc/hosts\ncd\n{wait_for_recreations(script)}"
    argv = ["unshare", "--mount", "bash", "-c", script]
    command, environment = hosts.net.lab.command(SWITCH if host == OPERATOR else host, argv)
    environment |= shell_variables(hosts, host)
    environment |= {"DOCKER": program("docker"), "COMPOSE": hosts.docker["h1"].compose_program()}
    return command, environment | {"NO_COLOR": "1", "COLUMNS": "200", "COMPOSE_PROGRESS": "plain", "no_proxy": "*"}


@contextmanager
def running_pebble(hosts: DockerHosts) -> Iterator[Path]:
    """Run Pebble on the operator's machine, whose curl trusts it; return the certificate of its API."""
    succeed(hosts, OPERATOR, acme.prepare_directory(operator_home(hosts) / "pebble"))
    command, environment = prepare_command(hosts, OPERATOR, f"cd pebble && {acme.SERVE}")
    with subprocess.Popen(command, env=environment, start_new_session=True) as server:
        try:
            fetch = f"cd pebble && {acme.FETCH_ROOT} -o ../root.pem"
            probes.wait_for(lambda: not run_in_terminal(hosts, OPERATOR, fetch)[0], bool, "Pebble is down", SETTLE_S)
            yield operator_home(hosts) / "pebble/api.pem"
        finally:
            os.killpg(server.pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def hosts() -> Iterator[DockerHosts]:
    with docker_hosts("tutorial", DOCKER_VERSION, hosts=HOSTS[:2]) as made:
        home, lab = operator_home(made), made.net.lab.name
        write_script(home / "bin/ssh", SSH)
        write_script(home / "bin/docker", DOCKER)
        (home / "hosts").write_text(f"127.0.0.1 localhost\n{underlay_address(1)} notes.example.com\n")
        kernel.add_address(namespace(lab, SWITCH), kernel.BRIDGE, f"{INTERNET_IP}/{UNDERLAY.prefixlen}")
        for host in made.docker:
            add_login(made, host)
        builder = Dockerd(lab, SWITCH, home, daemon_options=WITHOUT_NETWORK, version=DOCKER_VERSION)
        with closing(builder), running_pebble(made) as certificate:
            builder.start()
            builder.add_image()
            readme.add_images(
                traefik=made.docker["h1"], web=builder, db=made.docker["h2"], acme_certificate=certificate, nginx=NGINX
            )
            yield made


def add_third_host(hosts: DockerHosts) -> None:
    place = hosts.docker["h1"].place.with_name("h3")
    place.mkdir()
    hosts.net.lab.up(3, options=[*TRUSTED, f"--docker={place}/docker.sock"])
    daemon = hosts.docker["h3"] = Dockerd(hosts.net.lab.name, "h3", place, version=DOCKER_VERSION)
    daemon.start()
    daemon.add_image()
    add_login(hosts, "h3")
    wait_for_mesh(hosts)


def run_in_terminal(hosts: DockerHosts, host: str, script: str) -> tuple[int, str]:
    command, environment = prepare_command(hosts, host, script)
    reader, writer = pty.openpty()
    output = b""
    with subprocess.Popen(command, env=environment, stdin=writer, stdout=writer, stderr=writer) as shell:
        os.close(writer)
        with suppress(OSError):  # a pseudo-terminal ends with EIO
            while data := os.read(reader, 4096):
                output += data
    os.close(reader)
    text = CONTROL_SEQUENCE.sub("", output.decode())
    print(f"{host}# {script}{text}")
    return shell.returncode, text


def succeed(hosts: DockerHosts, host: str, script: str) -> None:
    assert run_in_terminal(hosts, host, f"set -e\n{script}\n")[0] == 0


def wait_for_lines(hosts: DockerHosts, host: str, script: str, expected: list[str]) -> None:
    probes.wait_for(
        lambda: run_in_terminal(hosts, host, script)[1],
        lambda output: has_lines(output, expected),
        f"`{script}` does not print {expected}",
        SETTLE_S,
    )


def wait_for_mesh(hosts: DockerHosts) -> None:
    probes.wait_for(
        lambda: [peer["Reachable"] for host in HOSTS for peer in hosts.net.lab.report(host)["Router"]["Peers"]],
        lambda reachable: sum(reachable) == len(HOSTS) ** 2,
        "the hosts do not connect",
        SETTLE_S,
    )


def run_step(hosts: DockerHosts, host: str, step: Step) -> None:
    script = step.script
    if host == CHECKOUT:
        if "h3" in script:
            add_third_host(hosts)
        elif "examples/" in script:
            hosts.net.lab.heal()  # the reader has powered host3 on again
            wait_for_mesh(hosts)
            succeed(hosts, OPERATOR, f"cd {PROJECT}\n{script}")
    elif script == "poweroff\n":
        for other in set(HOSTS) - {host}:
            hosts.net.lab.cut(host, other)
        is_lost = re.compile(rf"^{host} .* unreachable", re.MULTILINE).search
        probes.wait_for(lambda: run_in_terminal(hosts, "h1", "weave peers")[1], is_lost, f"{host} is up", SETTLE_S)
    elif PURGE in script:
        succeed(hosts, host, script.replace(PURGE, ""))
        succeed(hosts, host, "! ip link show weave")
    elif step.expected and ("weave compose" in script or "docker logs" in script):  # these must work at once
        status, output = run_in_terminal(hosts, host, f"set -e\n{script}")
        assert status == 0
        assert has_lines(output, step.expected)
        assert not re.search(r"\d lost", output)
    elif step.expected:
        wait_for_lines(hosts, host, script, step.expected)
    else:
        succeed(hosts, host, script)


def test_the_tutorial_installs_with_the_commands_of_the_readme() -> None:
    commands = re.findall(r"^(?:sudo make|sudo apt install \./|weave provision --).*", TUTORIAL, re.MULTILINE)
    assert len(commands) == 3
    assert [command for command in commands if command not in readme.TEXT] == []


def test_the_readme_works(hosts: DockerHosts) -> None:
    steps = read_steps(readme.TEXT)
    assert sum(bool(step.expected) for step in steps) >= 2
    (operator_home(hosts) / "shop").mkdir()
    (operator_home(hosts) / "shop/compose.yaml").write_text(rename_hosts(readme.COMPOSE_FILE))
    try:
        for step in steps:
            directory = "cd shop\n" if step.hosts == (OPERATOR,) else ""
            for host in step.hosts:
                run_step(hosts, host, step._replace(script=directory + step.script))
    finally:
        succeed(hosts, OPERATOR, "cd shop && weave compose down")
        succeed(hosts, "h2", "docker rm -f db")


def test_the_tutorial_works(hosts: DockerHosts) -> None:
    """This test removes weave from the hosts, so it comes last."""
    steps = read_steps(TUTORIAL.partition("\n## 2. ")[2])
    assert sum(bool(step.expected) for step in steps) >= 6
    assert PURGE in steps[-1].script
    for step in steps:
        for host in step.hosts:
            run_step(hosts, host, step)

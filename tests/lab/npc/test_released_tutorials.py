"""The policy steps of each released tutorial have the same effect on that release and on this checkout.

    h1: every other container        h2: db

The Compose file, the policy files and the `weave check` commands come from the release's docs/tutorial.md. Busybox
replaces each image, and listens on all `PORTS`.
"""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path

import pytest
import yaml

from tests.lab.dockerd import HOSTS, IMAGE, DockerHosts, docker_hosts
from tests.lab.policy import Controllers
from tests.lab.releases import weave_release
from tests.lab.world import LAB, view_of
from weave.api.client import Client

pytestmark = [
    *LAB,
    pytest.mark.exhaustive,
    pytest.mark.variant,
    pytest.mark.timeout(1800),
    pytest.mark.needs("dockerd", "docker-compose"),
]
CHECKOUT = Path(__file__).parents[3]
PORTS = (6379, 8080)
SERVER = ["sh", "-c", f"echo >/tmp/index.html; httpd -p {PORTS[0]} -h /tmp; exec httpd -f -p {PORTS[1]} -h /tmp"]
SETTLE_S = 120

Connection = tuple[str, str, int]


@dataclass(frozen=True)
class Tutorial:
    """The steps of a tutorial that concern policy."""

    project: str
    text: str

    def files(self, pattern: str) -> list[tuple[str, str]]:
        return re.findall(rf"(?s)cat > ({pattern}) <<'END'\n(.*?)\nEND", self.text)

    def commands(self, prefix: str) -> list[list[str]]:
        return [line.split()[1:] for line in dict.fromkeys(self.text.splitlines()) if line.startswith(prefix)]

    def compose_file(self) -> dict:
        """Return the last version of the project, with its labels and networks."""
        project = yaml.safe_load([text for _, text in self.files("compose.yaml") if "  db:" in text][-1])
        stand_in = {"image": IMAGE, "command": SERVER, "stop_signal": "SIGKILL"}
        services = {
            name: stand_in | {key: service[key] for key in ("labels", "networks", "ports") if key in service}
            for name, service in project["services"].items()
        }
        return {"services": services, "networks": project["networks"]}


class Deployment:
    """Two hosts on which the operator follows a tutorial."""

    def __init__(self, tutorial: Tutorial, hosts: DockerHosts, policies: Controllers) -> None:
        self.tutorial, self.hosts, self.policies = tutorial, hosts, policies
        self.network = f"{tutorial.project}_default"
        self.containers: dict[str, str] = {}

    def docker(self, name: str):
        return self.hosts.docker["h2" if name == "db" else "h1"]

    def follow_tutorial(self, compose_path: Path) -> None:
        project = self.tutorial.compose_file()
        compose_path.write_text(json.dumps(project))
        for command in self.tutorial.commands("docker network create"):
            for docker in self.hosts.docker.values():
                docker.run(*command)
        for name in project["services"]:
            self.docker(name).compose(self.tutorial.project, compose_path, "up", "-d", name)
            self.containers[name] = self.docker(name).service(self.tutorial.project, name)
        guest = ("--name=guest", f"--network={self.network}", "--stop-signal=KILL", IMAGE, *SERVER)
        self.containers["guest"] = self.docker("guest").run("run", "-d", *guest)
        for path, text in self.tutorial.files(r"/etc/weave/policy/\S+"):
            (self.policies.directory / Path(path).name).write_text(text)
        self.start_enabled_controller()

    def start_enabled_controller(self) -> None:
        if self.tutorial.commands("systemctl enable --now weave-npc"):
            self.policies.start("h2")

    def restart_weave(self) -> None:
        lab = self.hosts.net.lab
        for host in HOSTS:
            lab.kill(host, signal.SIGTERM)
            if host in self.policies.processes:
                self.policies.kill(host)
            elif self.policies.socket(host).exists():  # the router's controller exits after a real upgrade
                os.kill(Client(self.policies.socket(host)).server_pid(), signal.SIGKILL)
            lab.start(host)
        self.start_enabled_controller()
        self.hosts.net.connected(*HOSTS)

    def reaches(self, client: str, server: str, port: int) -> bool:
        template = f"{{{{.NetworkSettings.Networks.{self.network}.IPAddress}}}}"
        url = f"http://{self.docker(server).run('inspect', '-f', template, self.containers[server])}:{port}/"
        fetch = ("busybox", "timeout", "3", "wget", "-qO-", url)
        return self.docker(client).call("exec", self.containers[client], *fetch).returncode == 0

    def observe(self) -> tuple[set[Connection], list[int]]:
        """Return the denied connections, and the exit statuses of the tutorial's checks of the database."""
        net = self.hosts.net
        net.until(
            lambda: [view_of(net.report(host))["endpoints"] for host in HOSTS],
            lambda views: views[0] == views[1],
            "the hosts have different endpoints",
        )
        self.policies.until("h2", lambda status: status["ready"], "does not enforce policy")
        net.until(lambda: self.reaches("web", "db", PORTS[0]), bool, "web does not reach db", SETTLE_S)
        connections = [(*pair, port) for pair in permutations(self.containers, 2) for port in PORTS]
        checks = [command for command in self.tutorial.commands("weave check") if "6379/tcp" in command]
        return (
            {connection for connection in connections if not self.reaches(*connection)},
            [net.lab.execute("h1", sys.executable, "-m", "weave", *check, timeout=60).returncode for check in checks],
        )

    def observe_around_restart(self) -> list[tuple[set[Connection], list[int]]]:
        before = self.observe()
        for name, container in self.containers.items():
            self.docker(name).run("restart", container)
        return [before, self.observe()]


@contextmanager
def running_from(source: Path) -> Iterator[None]:
    with chdir(source), pytest.MonkeyPatch.context() as environment:
        environment.setenv("PYTHONPATH", str(source))
        yield


@contextmanager
def deployed(tutorial: Tutorial, directory: Path) -> Iterator[Deployment]:
    (directory / "policy").mkdir()
    with docker_hosts("tutorials") as hosts, ExitStack() as stack:
        deployment = Deployment(tutorial, hosts, Controllers(hosts.net, directory / "policy"))
        stack.callback(deployment.policies.stop)
        deployment.follow_tutorial(directory / "compose.json")
        yield deployment


@pytest.mark.parametrize(("release", "project"), [("66ec85b", "shop"), ("da07c15", "notes")])
def test_the_same_containers_reach_each_other(release: str, project: str, tmp_path_factory) -> None:
    source = weave_release(release, tmp_path_factory.mktemp("release"))
    text = subprocess.check_output(["git", "-C", CHECKOUT, "show", f"{release}:docs/tutorial.md"], text=True)
    tutorial = Tutorial(project, text)
    with running_from(source), deployed(tutorial, tmp_path_factory.mktemp("upgraded")) as deployment:
        released = deployment.observe_around_restart()
        assert "starting" not in deployment.policies.status("h2"), "weave-npc is not the release's"
        with running_from(CHECKOUT):
            deployment.restart_weave()
            upgraded = deployment.observe_around_restart()
            assert "starting" in deployment.policies.status("h2"), "weave-npc was not upgraded"
    with deployed(tutorial, tmp_path_factory.mktemp("fresh")) as deployment:
        fresh = deployment.observe_around_restart()
    to_db = {(client, "db", port) for client in deployment.containers.keys() - {"db"} for port in PORTS}
    print(f"{release}: denied {sorted(released[0][0])}, checks exit with {released[0][1]}")
    assert [denied for denied, _ in released] == [to_db - {("web", "db", PORTS[0])}] * 2
    assert (upgraded, fresh) == (released, released)

"""Docker containers of an imitated Weave Net go through the steps of docs/from-weave-net.md.

db    attached by `weave attach`, with 10.32.0.1
web   attached by the proxy, with 10.32.0.2, and with Docker's bridge IP as its name server
app   in the network of the Docker plugin, with 10.32.0.3, and with the same name server
"""

import json
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.lab.dockerd import IMAGE, Dockerd
from tests.lab.world import LAB, TRUSTED, World, fresh
from tests.testbed.weave_net import kernel_state_command
from tests.testbed.weave_net.docker_plugin import SUBNET, docker_plugin

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.needs("dockerd", "docker", "ipset"), pytest.mark.timeout(600)]
NAME_SERVER = "172.17.0.1"
DNS_ARGS = (f"--dns={NAME_SERVER}", "--dns-search=weave.local.")
OLD_IPS = {"db": "10.32.0.1", "web": "10.32.0.2"}


@dataclass(frozen=True, slots=True)
class Host:
    """A host with Docker, and the options of its router."""

    net: World
    docker: Dockerd
    options: tuple[str, ...]

    def wait_for_findings(self, *expected: str) -> None:
        def read() -> list[str]:
            findings = json.loads(self.net.lab.execute("h1", "weave", "check", "--json").stdout)["Findings"]
            return sorted(row["Code"] for row in findings if row["Code"].startswith(("runtime-", "weave-net-")))

        self.net.until(read, list(expected).__eq__, f"the findings are not {expected}")

    def resolves_db(self, container: str) -> bool:
        lookup = ("timeout", "1", "nslookup", "-type=a", "db.weave.local", NAME_SERVER)
        return f"Address: {OLD_IPS['db']}\n" in self.docker.call("exec", container, *lookup).stdout


@pytest.fixture
def host() -> Iterator[Host]:
    """Give a host on which Weave Net has just stopped."""
    with TemporaryDirectory(prefix="weavenet", ignore_cleanup_errors=True) as directory, fresh("weavenet") as net:
        options = (*TRUSTED, f"--docker={directory}/docker.sock")
        net.lab.up(1, options=options)
        net.weave("h1", "reset", "--force")
        docker = Dockerd(net.lab.name, "h1", Path(directory))
        try:
            docker.start()
            docker.add_image()
            start_weave_net_containers(net, docker)
            yield Host(net, docker, options)
        finally:
            docker.close()


def start_weave_net_containers(net: World, docker: Dockerd) -> None:
    net.inside("h1", *kernel_state_command("iptables", "10.40.0.1/12", "192.0.2.1", "192.0.2.2"), timeout=60)
    for name, options in (("db", ()), ("web", DNS_ARGS)):
        docker.run("run", "-d", "--restart=always", f"--name={name}", *options, IMAGE, "serve", name)
        pid = docker.run("inspect", "-f", "{{.State.Pid}}", name)
        net.inside("h1", *f"ip link add vethwepl{pid} master weave type veth peer name ethwe netns {pid}".split())
    with docker_plugin(docker.place / "plugins", "10.32.0.3/12", lambda *argv: net.inside("h1", *argv)):
        docker.run("network", "create", "--driver=weavemesh", "--ipam-driver=weavemesh", f"--subnet={SUBNET}", "weave")
        docker.run("run", "-d", "--name=app", "--network=weave", *DNS_ARGS, IMAGE, "serve", "app")


def test_containers_keep_their_ips_and_their_name_server(host: Host) -> None:
    net, docker = host.net, host.docker
    net.lab.start("h1")
    host.wait_for_findings(*["runtime-interface-lost"] * 3)

    net.weave("h1", "expose", "10.47.255.1/12")
    for name, address in OLD_IPS.items():
        docker_host = f"DOCKER_HOST=unix://{docker.socket}"
        attached = net.lab.execute("h1", "env", docker_host, "weave", "attach", f"{address}/12", name)
        assert attached.stdout.strip() == address, attached.stderr
        assert name == "db" or not attached.stderr, "there is no warning about the name server of web"
    docker.run("network", "disconnect", "weave", "app")
    docker.run("network", "connect", "--ip=10.32.0.3", "weave", "app")
    net.weave("h1", "hide")
    assert docker.run("exec", "web", "wget", "-qO-", "10.32.0.3") == "app"
    assert host.resolves_db("web")
    assert not host.resolves_db("app"), "its queries arrive on docker_gwbridge"
    host.wait_for_findings("weave-net-dns-unreachable")
    docker.run("network", "connect", "bridge", "app")
    assert host.resolves_db("app")
    host.wait_for_findings()

    net.lab.kill("h1", signal.SIGKILL)
    docker.cut_power()
    net.inside("h1", "iptables", "-P", "INPUT", "DROP")
    net.lab.start("h1")
    docker.start()
    net.until(lambda: host.resolves_db("web"), bool, "web has no DNS after a reboot")

    net.lab.kill("h1", signal.SIGTERM)
    net.lab.start("h1", options=[*host.options, "--no-weave-net-dns"])
    assert NAME_SERVER not in net.inside("h1", "sh", "-c", "ss -lntu; iptables -S WEAVE-INPUT")

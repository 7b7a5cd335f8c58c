"""A Docker host with policies, a LAN and published ports."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.lab.dockerd import IMAGE, Dockerd, docker_hosts
from tests.lab.policy import Controllers, from_app, policy
from tests.lab.web import SERVE
from tests.lab.world import World
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import SWITCH, UNDERLAY, namespace, underlay_address

HOST = str(underlay_address(1))
LAN = str(UNDERLAY.network_address + 250)
INTERNET = "198.18.0.0/15"
NAMES = {
    "api.example": "198.18.0.1",
    "cdn.example": "198.18.0.2",
    "files.example": "198.18.0.3",
    "mirror.example": "198.18.0.4",
    "evil.example": "198.18.0.9",
}
RESOLVE = read_script("dns/static_server")
DNS = {"toCIDR": ["10.32.0.0/12"], "toPorts": [{"ports": [{"port": "53"}]}]}
ONLY_GET = [{"ports": [{"port": "80"}], "rules": {"http": [{"method": "GET"}]}}]
PUBLISHED = {"db": 8001, "orders": 8002, "web": 8003, "office": 8004}


def cilium_policy(app: str, **rules: object) -> dict[str, object]:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": app},
        "spec": {"endpointSelector": {"matchLabels": {"app": app}}, **rules},
    }


POLICIES = (
    policy("db", "db", ingress=[from_app("web")]),
    policy(
        "office", "office", ingress=[{"from": [{"ipBlock": {"cidr": cidr}} for cidr in (LAN + "/32", "172.16.0.0/12")]}]
    ),
    policy("offline", "offline", egress=[]),
    cilium_policy("orders", ingress=[{"fromEntities": ["all"], "toPorts": ONLY_GET}]),
    cilium_policy(
        "agent", egress=[DNS, {"toFQDNs": [{"matchName": f"{name}.example"} for name in ("api", "cdn", "mirror")]}]
    ),
    cilium_policy("reader", egress=[DNS, {"toFQDNs": [{"matchName": "files.example"}], "toPorts": ONLY_GET}]),
)


@dataclass(frozen=True)
class Site:
    net: World
    docker: Dockerd
    controllers: Controllers
    lan: str
    requests: Path
    """The log of the internet's web server."""

    def start(self, name: str, *options: str, app: str = "", network: str = "shop") -> None:
        labels = (f"--name={name}", f"--label=app={app or name}", f"--network={network}")
        self.docker.run("run", "-d", *labels, *options, IMAGE, "serve", name)

    @contextmanager
    def running(self, name: str, *options: str, app: str = "", network: str = "shop") -> Iterator[None]:
        self.start(name, *options, app=app, network=network)
        try:
            yield
        finally:
            self.docker.run("rm", "-f", name)

    def status(self, client: str, url: str, *options: str, timeout_s: int = 20) -> str:
        """Return the HTTP status that a container, `lan` or `h1` gets; 000 without a response."""
        netns = {"lan": self.lan, "h1": namespace(self.net.lab.name, "h1")}.get(client)
        curl = ["curl", "-sSo/dev/null", "--noproxy", "*", "-w%{http_code}", f"-m{timeout_s}", *options, url]
        if netns is None:
            pid = self.docker.run("inspect", "-f", "{{.State.Pid}}", client)
            command = ["nsenter", f"--net=/proc/{pid}/ns/net", *curl]
        else:
            command = kernel.inside(netns, *curl)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def is_blocked(self, client: str, url: str, *options: str) -> bool:
        return self.status(client, url, *options, timeout_s=1) == "000"

    def wget(self, container: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Send a request that resolves its name through Docker's resolver."""
        return self.docker.call("exec", container, "busybox", "timeout", "20", "wget", "-qO-", *arguments)

    def address(self, container: str, network: str) -> str:
        return self.docker.run("inspect", "-f", f"{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}", container)


@contextmanager
def serving(netns: str, script: str, *arguments: str, ready: str = "ready") -> Iterator[None]:
    command = kernel.inside(netns, sys.executable, "-c", script, *arguments)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline() == f"{ready}\n"
            yield
        finally:
            process.kill()


def add_lan(net: World) -> str:
    lan = namespace(net.lab.name, SWITCH, "lan")
    kernel.add_namespace(lan)
    switch = namespace(net.lab.name, SWITCH)
    kernel.plug(switch, lan, port="lan", mac="02:1a:b0:01:00:02", address=f"{LAN}/{UNDERLAY.prefixlen}")
    kernel.run("ip", "-n", lan, "route", "add", "local", INTERNET, "dev", "lo")
    net.inside("h1", "ip", "route", "add", INTERNET, "via", LAN)
    return lan


@contextmanager
def open_site(lab: str, version: str, directory: Path) -> Iterator[Site]:
    (directory / "policies").mkdir()
    (directory / "resolv.conf").write_text(f"nameserver 127.0.0.53\nnameserver {LAN}\n")
    options = (f"--resolv-conf={directory / 'resolv.conf'}",)
    with ExitStack() as stack:
        hosts = stack.enter_context(
            docker_hosts(lab, version, real_name_server=LAN, router_options=options, hosts=("h1",))
        )
        controllers = Controllers(hosts.net, directory / "policies")
        made = Site(hosts.net, hosts.docker["h1"], controllers, add_lan(hosts.net), directory / "requests")
        stack.enter_context(serving(made.lan, SERVE, str(made.requests)))
        stack.enter_context(serving(made.lan, RESOLVE, json.dumps(NAMES), LAN))
        stack.enter_context(serving(namespace(hosts.net.lab.name, "h1"), RESOLVE, json.dumps(NAMES), "127.0.0.53"))
        stack.callback(controllers.stop)
        made.docker.run("network", "create", "-d", "weave", "--ipam-driver=weave", "--subnet=10.42.7.0/24", "shop")
        made.docker.run("network", "create", "backend")
        made.start("db", "-p", f"{PUBLISHED['db']}:80")  # it runs before the first policy
        controllers.start("h1")
        controllers.set(*POLICIES)
        for name in ("orders", "web", "office"):
            made.start(name, "-p", f"{PUBLISHED[name]}:80")
        for name in ("agent", "reader", "job"):
            made.start(name)
        yield made


def published(name: str, host: str = HOST) -> str:
    return f"http://{host}:{PUBLISHED[name]}/"

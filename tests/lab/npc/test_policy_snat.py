"""A client that another host has SNATed is an unknown client. That host's own connections are not.

lan ---> h1 (owns the external IP; routes the LAN to the containers) ---> db on h2, without a default route
         web
"""

import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from tests.lab.policy import Controllers, controllers, policy
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace
from weave.lab.probes import run_in_background
from weave.nft.hooks import SNAT_TTL

pytestmark = LAB

PYTHON = ("/usr/bin/env", "python3", "-ISuc")
CONNECT = read_script("tcp/connect_with_ttl")
LISTEN = read_script("tcp/accept_and_close")
RANGES = ("10.32.0.0/12", "fd00:77::/64")
EXTERNAL_IP = "198.51.100.80"
ALL = {"lan to the external IP", "lan by a route", "lan by an IPv6 route", "h1", "h1 to the external IP", "h2", "web"}
SNATED = {path for path in ALL if path.startswith("lan")}


@dataclass(frozen=True)
class Site:
    running: Controllers
    db: list[str]

    def connect(self, place: str, address: str, ttl: int = 64) -> subprocess.Popen[bytes]:
        argv = kernel.inside(namespace(self.running.world.lab.name, place), *PYTHON, CONNECT, address, str(ttl))
        return subprocess.Popen(argv, stderr=subprocess.DEVNULL)

    def list_open_paths(self, ttl: int = 64) -> set[str]:
        clients = {
            "lan to the external IP": self.connect("net.lan", EXTERNAL_IP, ttl),
            "lan by a route": self.connect("net.lan", self.db[0], ttl),
            "lan by an IPv6 route": self.connect("net.lan", self.db[1], ttl),
            "h1": self.connect("h1", self.db[0], ttl),
            "h1 to the external IP": self.connect("h1", EXTERNAL_IP, ttl),
            "h2": self.connect("h2", self.db[0], ttl),
            "web": self.connect("h1.web", self.db[0], ttl),
        }
        return {path for path, client in clients.items() if client.wait() == 0}


def add_lan_client(running: Controllers) -> None:
    lan, switch = (namespace(running.world.lab.name, name) for name in ("net.lan", "net"))
    kernel.run("ip", "netns", "add", lan)
    kernel.run("ip", "-n", switch, *f"link add lan master br0 up type veth peer name eth0 netns {lan}".split())
    running.world.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    running.world.inside("h1", *["ip", "address", "add", "2001:db8:5::1/64", "dev", "eth0", "nodad"])
    for command in (
        "link set eth0 up",
        "address add 198.51.100.50/24 dev eth0",
        "address add 2001:db8:5::50/64 dev eth0 nodad",
        f"route add {RANGES[0]} via 198.51.100.1",
        f"route add {RANGES[1]} via 2001:db8:5::1",
    ):
        kernel.run("ip", "-n", lan, *command.split())


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with controllers("npcs", 2, tmp_path_factory.mktemp("policies")) as running:
        world = running.world
        subnets = [f"net:{subnet}" for subnet in RANGES]
        add_lan_client(running)
        for host in ("h1", "h2"):
            world.weave(host, "expose", *subnets)
        world.container("h1", "web", "--label=app=web")
        world.container("h2", "db", *subnets, "--label=app=db")
        [addresses] = (row["Addresses"] for row in world.report("h2")["Endpoints"] if row["Labels"].get("app") == "db")
        site = Site(running, [address.partition("/")[0] for address in addresses])
        with run_in_background(world.lab, "db", *PYTHON, LISTEN, "80"):
            service = ("store", "80", "--of=label:app=db", f"--external-ip={EXTERNAL_IP}", "--prefer-host=h1")
            world.weave("h1", "service", "add", *service)
            world.until(site.list_open_paths, lambda paths: paths == ALL, "a path is closed without a policy")
            yield site


def from_blocks(*cidrs: str) -> dict[str, Any]:
    return policy("db", "db", ingress=[{"from": [{"ipBlock": {"cidr": cidr}} for cidr in cidrs]}])


def cilium(**rules: object) -> dict[str, Any]:
    spec = {"endpointSelector": {"matchLabels": {"app": "db"}}, **rules}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "db"}, "spec": spec}


ALLOW_ALL = [{"fromEntities": ["all"]}]


@pytest.mark.parametrize(
    ("rules", "closed"),
    [
        pytest.param(from_blocks(*RANGES), SNATED, id="container range"),
        pytest.param(cilium(ingress=[{"fromEntities": ["remote-node"]}]), {*SNATED, "web"}, id="remote-node"),
        pytest.param(from_blocks("0.0.0.0/0", "::/0"), set(), id="every address"),
        pytest.param(cilium(ingress=ALLOW_ALL, ingressDeny=[{"fromCIDR": ["192.0.2.0/24"]}]), SNATED, id="deny"),
    ],
)
def test_only_snated_clients_are_unknown(site: Site, rules: dict[str, Any], closed: set[str]) -> None:
    site.running.set(rules)
    assert site.list_open_paths() == ALL - closed


def test_a_client_cannot_become_unknown_by_its_ttl(site: Site) -> None:
    denied = [{"fromEntities": ["remote-node"]}, {"fromEndpoints": [{"matchLabels": {"app": "web"}}]}]
    site.running.set(cilium(ingress=ALLOW_ALL, ingressDeny=denied))
    assert site.list_open_paths(SNAT_TTL) == {*SNATED, "h2"}

"""The site of docs/home-and-vps.md on the default installation: a password, WireGuard, and hosts behind NAT.

internet ── vps: traefik ══ WireGuard ══ home1: web ── sleeve, through both NATs ── office1: db
               ╚════════════ WireGuard ══════════════════════════════════════════════╝

Traefik is examples/proxy. The test starts each service by hand, and adds `guest` on the VPS, which
the policy denies.
"""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.lab.wan import acme
from tests.lab.wan.network import DOCKER_HOSTS, Wan, script
from tests.lab.wan.underlay import INTERNET_IP, SITE_PUBLIC_IPS, VPS_PUBLIC_IP
from tests.lab.world import LAB
from tests.sites import readme

pytestmark = [
    *LAB,
    pytest.mark.compat,
    pytest.mark.needs("dockerd", "redis-server", *acme.PROGRAMS),
    pytest.mark.timeout(600),
]
SERVICE_HOSTS = {"traefik": "vps", "db": "office1", "web": "home1", "guest": "vps"}
PROJECTS = {"traefik": "edge", "db": "shop", "web": "shop", "guest": "shop"}
PROXY_HOSTS = ("vps", "home1")
FETCH_SITE = f"{acme.CURL} -m 10 --location -w ' from %{{url_effective}}' http://shop.example.com/ 2>&1"
ECHO_PORT = 7001
ADMIT_ONLY_SITES = f"""table inet operator {{ chain input {{ type filter hook input priority 0
    ct state established accept
    ip saddr {{ {", ".join(SITE_PUBLIC_IPS.values())} }} udp dport 6783-6785 accept
    udp dport 6783-6785 drop
}}; }}"""


@dataclass(frozen=True, slots=True)
class Shop:
    """The running project."""

    wan: Wan
    containers: dict[str, Any]
    """The output of `docker inspect`, by service."""

    def inside(self, service: str, command: str) -> tuple[str, str]:
        """Return the host and the command that run a command in the network namespace of a service."""
        return SERVICE_HOSTS[service], f"nsenter -n -t {self.containers[service]['State']['Pid']} {command}"

    def address(self, service: str) -> str:
        return self.containers[service]["NetworkSettings"]["Networks"]["shop_default"]["IPAddress"]

    def expect(self, host: str, command: str, text: str) -> str:
        """Repeat a command until its output contains a text, and return that output."""
        return self.wan.until(lambda: self.wan.run(host, command).stdout, lambda seen: text in seen, f"no {text!r}")

    def expect_all_paths(self) -> None:
        """Wait for the site, the published port, the egress rule and the allowed client of the database."""
        self.expect("internet", FETCH_SITE, "page from https://")
        self.expect("internet", script("tcp/read_once", VPS_PUBLIC_IP, 7000), INTERNET_IP)
        self.expect(*self.inside("web", script("tcp/read_once", INTERNET_IP, 7000)), VPS_PUBLIC_IP)
        query = r"printf 'PING\r\nQUIT\r\n' | busybox nc -w 5 db 6379"
        docker = self.wan.docker["home1"]
        self.wan.until(
            lambda: docker.call("exec", "shop-web-1", "sh", "-c", query).stdout,
            lambda reply: "PONG" in reply,
            "web does not reach db",
        )


def write_compose_files(directory: Path) -> dict[str, Path]:
    """Write the documented projects; return each project's file."""
    edge = yaml.safe_load(readme.TRAEFIK_FILE)
    [shop] = map(yaml.safe_load, readme.read_yaml_blocks("home-and-vps.md", "Serve a site from home"))
    shop["services"]["guest"] = {"image": "busybox", "command": "sleep 1d"}
    files = {"edge": directory / "edge.yaml", "shop": directory / "shop.yaml"}
    for project in (edge, shop):
        files[project["name"]].write_text(yaml.safe_dump(project))
    return files


@pytest.fixture(scope="module")
def authority(wan: Wan, tmp_path_factory: pytest.TempPathFactory) -> Iterator[acme.CertificateAuthority]:
    wan.succeed("internet", f"echo {VPS_PUBLIC_IP} shop.example.com >> /etc/hosts")
    pebble = acme.CertificateAuthority(wan, tmp_path_factory.mktemp("acme") / "pebble")
    with pebble.running("internet"):
        yield pebble
    print(pebble.read_log())


@pytest.fixture(scope="module")
def shop(wan: Wan, authority: acme.CertificateAuthority) -> Iterator[Shop]:
    daemons = {service: wan.docker[host] for service, host in SERVICE_HOSTS.items()}
    readme.add_images(
        traefik=daemons["traefik"], web=daemons["web"], db=daemons["db"], acme_certificate=authority.api_certificate
    )
    files = write_compose_files(wan.docker["vps"].place)
    for host in PROXY_HOSTS:
        wan.docker[host].create_network("proxy", "--opt", "subnet=own")
    wan.succeed("vps", "weave sites proxy add edge/traefik")
    containers = {}
    for service, project in PROJECTS.items():
        daemons[service].start_project(project, files[project], service)
        [containers[service]] = json.loads(daemons[service].run("inspect", f"{project}-{service}-1"))
    wan.succeed("home1", f"weave service add raw 7000 {ECHO_PORT} --check none --of shop/web --publish vps")
    wan.succeed("home1", "weave egress add --via vps --from label:com.docker.compose.service=web")
    made = Shop(wan, containers)
    with ExitStack() as stack:
        for server in (script("tcp/client_address_server"), script("tcp/threaded_echo_server", ECHO_PORT)):
            for host, command in (("internet", server), made.inside("web", server)):
                assert stack.enter_context(wan.running(host, command)).stdout.readline() == "up\n"
        wan.wait_for_link_modes()
        made.expect_all_paths()
        yield made
    wan.succeed("vps", "weave service rm raw && weave egress rm --via vps && weave sites proxy rm edge/traefik")
    for service, project in PROJECTS.items():
        daemons[service].compose(project, files[project], "down", "--timeout=0")
    for host in PROXY_HOSTS:
        wan.docker[host].run("network", "rm", "proxy")
    for host in DOCKER_HOSTS:  # later tests compare the kernel's state
        list_tables = partial(wan.succeed, host, "nft list tables")
        wan.until(list_tables, lambda tables: "weave-npc" not in tables, f"{host} keeps its policy tables")


def test_check_and_trace_agree_with_the_policy(shop: Shop) -> None:
    shop.wan.until(
        lambda: shop.wan.run("home1", "weave check shop/web shop/db 6379/tcp").stdout,
        lambda output: output.startswith("ok"),
        "the allowed connection is not ok",
    )
    shop.expect("vps", "weave check shop/guest shop/db 6379/tcp", "BROKEN policy on office1")
    trace = shop.wan.succeed("vps", "weave trace edge/traefik shop/web 80/tcp")
    assert set(re.findall(r"(?m)^ *(\S+) +forwarding ", trace)) == {"ok"}, trace


def test_a_restart_of_each_router_breaks_nothing_and_opens_nothing(wan: Wan, shop: Shop) -> None:
    def echo_client(address: str) -> str:
        return script("tcp/echo_client_with_checkpoints", address, ECHO_PORT)

    clients = {
        "the published port": ("internet", echo_client(VPS_PUBLIC_IP)),
        "egress": shop.inside("web", echo_client(INTERNET_IP)),
        "WireGuard": shop.inside("guest", echo_client(shop.address("web"))),
        "the sleeve": shop.inside("db", echo_client(shop.address("web"))),
    }
    with ExitStack() as stack:
        connections = {path: stack.enter_context(wan.running(*client)) for path, client in clients.items()}
        knock = shop.inside("guest", script("tcp/count_connections", shop.address("db"), 6379))
        denied = stack.enter_context(wan.running(*knock))
        for host in DOCKER_HOSTS:
            modes = wan.link_modes(host)
            wan.restart_router(host)
            shop.expect_all_paths()
            wan.wait_for_link_modes()
            for peer in (peer for peer, mode in modes.items() if mode == "sleeve"):
                assert f"nickname={peer} mode=vxlan+" not in wan.log(host), "a tunnel without a handshake was adopted"
            for path, connection in connections.items():
                print(file=connection.stdin, flush=True)
                assert connection.stdout.readline() == "ok\n", f"the restart of {host} broke {path}"
        blocked, passed = map(int, denied.communicate("\n", timeout=30)[0].split())
    print(f"denied probes: {blocked} blocked, {passed} passed")
    assert blocked > 0
    assert passed == 0


def test_a_firewall_rule_inside_the_tunnel_causes_a_fallback_and_a_finding(wan: Wan, shop: Shop) -> None:
    wan.succeed("vps", "nft -f -", ADMIT_ONLY_SITES)
    wan.until(lambda: set(wan.link_modes("vps").values()), {"sleeve"}.__eq__, "the links do not fall back")
    shop.expect_all_paths()
    with wan.prioritized("vps"):  # `nft list ruleset` has 3 s
        findings = shop.expect("vps", "weave check", "VXLAN inside WireGuard")
    wan.succeed("vps", re.search(r"nft .*weave-wg.*accept'?", findings)[0])
    wan.wait_for_link_modes()
    shop.expect_all_paths()
    wan.succeed("vps", "nft delete table inet operator")

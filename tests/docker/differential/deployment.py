"""Run the files of `projects/` with one network driver, and with a probe agent in place of each image.

h1, h2   198.51.100.1, .2    2001:db8::1, ::2    Docker; the bridge driver has only h1, without a router
lan      198.51.100.200      2001:db8::200       the hosts' gateway and name server; it has no route to containers
"""

import json
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import yaml

from tests.lab.dockerd import HOSTS, IMAGE, INSTALLED, READY_S, VERSIONS, DockerHosts, docker_hosts
from tests.runtimes.hosts import LAN, serve_lan
from tests.scripts import read_script
from weave.lab import probes
from weave.lab.names import SWITCH

DOCKER_VERSIONS = [version for version in VERSIONS if version != INSTALLED] or ["28"]
"""The files need Compose 2, which Debian 12 lacks."""
PROJECTS = {path.stem: yaml.safe_load(path.read_text()) for path in sorted(Path(__file__).parent.glob("projects/*"))}
SERVICES = {f"{project}/{name}": spec for project, file in PROJECTS.items() for name, spec in file["services"].items()}
LAN_IPS = {"IPv4": LAN, "IPv6": "2001:db8::200"}
HOST_IPS = {host: {"IPv4": f"198.51.100.{host[1:]}", "IPv6": f"2001:db8::{host[1:]}"} for host in HOSTS}
RESOLVER_SETTINGS = {"RES_OPTIONS": "timeout:2 attempts:1", "RESOLV_MULTI": "on"}
"""Without `RESOLV_MULTI`, glibc reads only the first matching line of `/etc/hosts`, whose order varies."""
PYTHON = str(Path(sys.executable).resolve())
PYTHON_PREFIX = str(Path(sys.base_prefix).resolve())
PYTHON_DIRECTORIES = sorted(path for path in {"/usr", "/lib", "/lib64", PYTHON_PREFIX} if Path(path).exists())


@dataclass(frozen=True, slots=True, eq=False)
class Deployment:
    """The hosts of one driver. An agent is `lan`, a host, or a service such as `shop/db`."""

    hosts: DockerHosts
    directory: Path
    host_by_service: dict[str, str] = field(default_factory=dict)

    def start(self, *, is_split: bool = False) -> None:
        """Start the services, or move them to their hosts."""
        for project in PROJECTS:
            for host, docker in self.hosts.docker.items():
                specs = PROJECTS[project]["services"]
                names = [
                    name for name, spec in specs.items() if host == (spec.get("x-host", "h1") if is_split else "h1")
                ]
                running = self._list_services(project, host)
                if moved := [name for name in running if name not in names]:
                    docker.compose(project, self.directory / project, "rm", "--stop", "--force", *moved)
                if missing := [name for name in names if name not in running]:
                    docker.start_project(project, self.directory / project, "--no-deps", *missing)
                    self.host_by_service.update({f"{project}/{name}": host for name in missing})

    def restart(self, *projects: str) -> None:
        """Run `compose restart` on every host, by default for every project."""
        for project in projects or PROJECTS:
            for host, docker in self.hosts.docker.items():
                if names := self._list_services(project, host):
                    docker.compose(project, self.directory / project, "restart", "--no-deps", *names)

    def remove(self, project: str) -> None:
        """Run `compose down` on every host."""
        for docker in self.hosts.docker.values():
            docker.compose(project, self.directory / project, "down")
        for name in PROJECTS[project]["services"]:
            del self.host_by_service[f"{project}/{name}"]

    def _list_services(self, project: str, host: str) -> list[str]:
        return [name for name in PROJECTS[project]["services"] if self.host_by_service.get(f"{project}/{name}") == host]

    def inspect(self) -> dict[str, Any]:
        """Return the `NetworkSettings` of each service."""
        return {
            container["Config"]["Labels"]["agent"]: container["NetworkSettings"]
            for docker in self.hosts.docker.values()
            if (ids := docker.run("ps", "-aq").split())
            for container in json.loads(docker.run("inspect", *ids))
        }

    def run_probes(self, requests: Mapping[str, Sequence[object]]) -> dict[str, list[str]]:
        """Send each agent its requests, all at once, and return the results. The result of a failed probe is empty."""
        with ThreadPoolExecutor(len(requests) or 1) as pool:
            return dict(zip(requests, pool.map(self._call_agent, requests, requests.values()), strict=True))

    def _call_agent(self, agent: str, requests: Sequence[object]) -> list[str]:
        path = _socket_path(self.directory, agent)
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile() as replies:
            probes.wait_for(lambda: connection.connect_ex(path) == 0, bool, f"{agent} does not run", READY_S)
            connection.sendall(json.dumps(requests).encode() + b"\n")
            return list(json.load(replies))


def _socket_path(directory: Path, agent: str) -> str:
    return f"{directory}/{agent.replace('/', '-')}.sock"


def _agent_command(directory: Path, agent: str, *servers: str) -> list[str]:
    return [PYTHON, "-IS", f"{directory}/agent.py", agent, _socket_path(directory, agent), *servers]


def _write_project(directory: Path, project: str, driver: str) -> None:
    services = {}
    for name, spec in PROJECTS[project]["services"].items():
        agent = f"{project}/{name}"
        servers = () if "network_mode" in spec else ("any", "ipv4", "hostname")
        services[name] = spec | {
            "image": IMAGE,
            "command": _agent_command(directory, agent, *servers),
            "labels": {"agent": agent},
            "environment": {"LD_LIBRARY_PATH": f"{PYTHON_PREFIX}/lib", **RESOLVER_SETTINGS},
            "volumes": [f"{directory}:{directory}", *(f"{path}:{path}:ro" for path in PYTHON_DIRECTORIES)],
        }
    networks = {name: spec | {"driver": driver} for name, spec in PROJECTS[project]["networks"].items()}
    (directory / project).write_text(json.dumps({"services": services, "networks": networks}))


@contextmanager
def deployment(lab: str, driver: str, version: str) -> Iterator[Deployment]:
    """Run the hosts and the LAN, without containers."""
    is_bridge = driver == "bridge"
    ipv6_nat = ("--experimental", "--ip6tables") if is_bridge and version == "26" else ()  # the default since Docker 27
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix=lab)))
        (directory / "agent.py").write_text(read_script("processes/probe_agent"))
        (directory / "resolv.conf").write_text(f"nameserver {LAN}\n")
        for project in PROJECTS:
            _write_project(directory, project, driver)
        hosts = stack.enter_context(
            docker_hosts(
                lab,
                version,
                daemon_options=(f"--dns={LAN}", "--dns-search=.", *ipv6_nat),
                router_options=("--ipalloc-range=10.32.0.0/12,fd00:32::/64", f"--resolv-conf={directory}/resolv.conf"),
                hosts=HOSTS[:1] if is_bridge else HOSTS,
            )
        )
        net = hosts.net
        if is_bridge:
            net.weave("h1", "reset", "--force")
        serve_lan(net, directory, stack)
        for agent, netns, device, ips in (
            ("lan", SWITCH, "br0", LAN_IPS),
            *((h, h, "eth0", HOST_IPS[h]) for h in hosts.docker),
        ):
            net.inside(netns, "sysctl", "-qw", f"net.ipv6.conf.{device}.disable_ipv6=0")
            net.inside(netns, "ip", "address", "add", f"{ips['IPv6']}/64", "dev", device, "nodad")
            stack.enter_context(probes.run_in_background(net.lab, netns, *_agent_command(directory, agent, "any")))
        for host in hosts.docker:
            for gateway in LAN_IPS.values():
                net.inside(host, "ip", "route", "replace", "default", "via", gateway)
        yield Deployment(hosts, directory)

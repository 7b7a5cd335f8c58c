"""One running lab with Docker or Podman, with an agent in the network namespace of every container and machine."""

import json
import pathlib
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address, ip_network
from tempfile import TemporaryDirectory
from typing import Any

from dnslib import DNSRecord

from tests.lab.dockerd import IMAGE, INSTALLED, Dockerd
from tests.lab.world import World
from tests.runtimes.podman import Podman
from tests.system import matrix as features
from tests.system.containers.matrix import (
    CONTAINERS,
    HOSTS,
    LOCAL_HOST,
    MACHINES,
    OTHER_HOST,
    UNLISTED_SITE,
    Container,
    Kind,
    Network,
    Runtime,
    Setup,
    Traffic,
)
from tests.system.containers.policies import BRIDGE_GATEWAY, PORTS, policies
from tests.system.deployment import NEIGHBOUR_LIMIT_HOSTS, AgentProcess
from tests.system.policy_lab import PolicyLab
from tests.system.underlay import LAN, WAN, Underlay
from tests.system.underlay import MACHINES as MACHINE_NUMBERS
from weave.lab import kernel, probes
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace
from weave.net.host import namespace as namespaces
from weave.system.text_files import replace_file

CONTAINER_START_S = 30.0
"""After a reboot, the router starts the containers one at a time."""
SUBNETS = {
    Network.SHARED: "10.32.0.0/12",
    Network.COMPOSE: "10.42.7.0/24",
    Network.BRIDGE: f"{BRIDGE_GATEWAY.removesuffix('.1')}.0/24",
}
COMPOSE_LABELS = ("--label=com.docker.compose.project=shop", "--label=com.docker.compose.network=default")
FIRST_EXTERNAL_IP = 110
"""The last number of the first external IP."""
WITNESS = WAN.address(MACHINE_NUMBERS[UNLISTED_SITE.name], 4)
"""Each container sends a DNS query for its own name to this address, as its first packet."""
PROCESS = r"""
nslookup -type=a "$1." "$2" >/dev/null 2>&1 &
mkdir -p /www/cgi-bin
cat >/www/cgi-bin/index.cgi <<END
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s %s\n' $1 \$REMOTE_ADDR
END
busybox chmod +x /www/cgi-bin/index.cgi
exec httpd -f -p "0.0.0.0:$3" -h /www
"""
"""The process of a container. Its server answers as an agent does."""


@dataclass(frozen=True, slots=True)
class Attachment:
    """The network namespace of a running container, and its addresses."""

    netns: pathlib.Path
    addresses: dict[Network, str]


def published_port(container: Container, traffic: Traffic) -> int:
    """Return the host's port for a port of a container. The two differ, and are below the ephemeral ports."""
    return 10000 + PORTS[traffic] + CONTAINERS.index(container)


def external_ip(container: Container) -> str:
    """Return the external IP of a container's service."""
    return LAN.address(FIRST_EXTERNAL_IP + CONTAINERS.index(container), 4)


class Deployment:
    """Builds a lab, and records the addresses in it."""

    def __init__(self, lab: PolicyLab, setup: Setup, docker_version: str, directory: pathlib.Path) -> None:
        self.lab, self.setup = lab, setup
        self._docker_version, self._directory = docker_version, directory
        self.underlay = Underlay(lab.name, features.Setup())
        self.containers = CONTAINERS
        self.runtimes: dict[str, Dockerd | Podman] = {}
        self.agents: dict[str, AgentProcess] = {}
        self.attachments: dict[Container, Attachment] = {}
        self.service_ips: dict[tuple[Container, Network], str] = {}
        self._witness: socket.socket | None = None

    def build(self) -> None:
        """Start everything. The policies are in force before the first container starts."""
        kernel.raise_neighbour_limit(NEIGHBOUR_LIMIT_HOSTS)
        for number, host in enumerate(HOSTS, 1):
            (self._directory / host).mkdir()
            docker = [f"--docker={self._directory / host}/docker.sock"] * (not self._runs_podman(host))
            self.lab.up(number, options=docker)
        self.underlay.add_machines()
        self._start_witness()
        self.lab.policy_dir.mkdir()
        self.write_policies()
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._prepare_host, HOSTS))
        for container in self.containers:
            self.start(container)
        for host in HOSTS:
            self.inspect(host)
        for container in self.containers:
            if container.has_service:
                self._add_service(container)
        for machine in MACHINES:
            self.start_machine_agent(machine.name)

    def close(self) -> None:
        """End all processes but the routers, which the runtimes need to remove their containers."""
        for name in list(self.agents):
            self.stop_agent(name)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda runtime: runtime.close(), self.runtimes.values()))
        self.lab.kill_controllers()
        if self._witness is not None:
            self._witness.close()

    def containers_of(self, host: str) -> list[Container]:
        return [container for container in self.containers if container.host == host]

    def write_policies(self) -> None:
        replace_file(self.lab.policy_dir / "policies.json", map(json.dumps, policies()), 0o644)

    def remove_policies(self) -> None:
        (self.lab.policy_dir / "policies.json").unlink()

    def install_runtime(self, host: str) -> None:
        """Prepare the runtime of a host, which keeps its images and containers across a reboot."""
        place = self._directory / host
        if self._runs_podman(host):
            resolv_conf = place / "resolv.conf"
            resolv_conf.write_text(f"nameserver {WAN.address(MACHINE_NUMBERS['server'], 4)}\n")
            self.runtimes[host] = Podman(self.lab, host, place, resolv_conf)
        else:
            self.runtimes[host] = Dockerd(self.lab.name, host, place, version=self._docker_version)

    def start(self, container: Container) -> None:
        """Create a container, and start it."""
        labels = (f"--label=role={container.role}", f"--label=name={container.name}")
        if container.kind is Kind.ATTACHED:
            netns = self._attached_netns(container)
            kernel.add_namespace(netns)
            route = ["--default-route"] * self.setup.is_exposed
            [address] = self.lab.weave(container.host, "attach", *route, *labels, netns).split()
            self.attachments[container] = Attachment(kernel.NETNS_DIR / netns, {Network.SHARED: address})
            return
        runtime, (first, *others) = self.runtimes[container.host], container.networks
        ports = {
            f"--publish={published_port(container, traffic)}:{port}/{_protocol(traffic)}"
            for traffic, port in PORTS.items()
            if container.is_published
        }
        options = (f"--name={container.name}", f"--network={first}", "--restart=always", "--stop-signal=KILL")
        process = ("sh", "-c", PROCESS, "sh", container.name, WITNESS, str(PORTS[Traffic.CLOSED]))
        runtime.run("create", *options, *labels, *sorted(ports), IMAGE, *process)
        for network in others:
            runtime.run("network", "connect", network, container.name)
        runtime.run("start", container.name)

    def remove(self, container: Container) -> None:
        """Remove a container whose agent has stopped."""
        if container.kind is Kind.ATTACHED:
            self.lab.weave(container.host, "detach", self._attached_netns(container))
            kernel.delete_namespace(self._attached_netns(container))
        else:
            self.runtimes[container.host].run("rm", "--force", container.name)

    def inspect(self, host: str) -> None:
        """Wait until all containers of a host run, record their addresses, and start the agents that are missing."""
        local = self.containers_of(host)
        managed = [container for container in local if container.kind is not Kind.ATTACHED]
        descriptions = probes.wait_for(
            lambda: json.loads(self.runtimes[host].run("container", "inspect", *(entry.name for entry in managed))),
            lambda descriptions: all(description["State"]["Pid"] for description in descriptions),
            f"not all containers of {host} run",
            CONTAINER_START_S * len(managed),
        )
        for container, description in zip(managed, descriptions, strict=True):
            self.attachments[container] = _attachment(container, description)
        self._start_agents({entry.name: self.attachments[entry].netns for entry in local})

    def start_machine_agent(self, name: str) -> None:
        self._start_agents({name: kernel.NETNS_DIR / self.underlay.netns(name)})

    def stop_agent(self, name: str) -> None:
        self.agents.pop(name).close()

    def first_packets(self) -> set[str]:
        """Return the names of the containers whose first packet has reached the internet since the last call."""
        assert self._witness is not None
        names = set()
        with suppress(BlockingIOError):
            while True:
                names.add(str(DNSRecord.parse(self._witness.recv(512)).q.qname).rstrip("."))
        return names

    def _runs_podman(self, host: str) -> bool:
        return host == LOCAL_HOST and self.setup.runtime is Runtime.PODMAN

    def _attached_netns(self, container: Container) -> str:
        return namespace(self.lab.name, container.host, container.role)

    def _start_witness(self) -> None:
        with namespaces.namespace(kernel.NETNS_DIR / self.underlay.netns(UNLISTED_SITE.name)) as descriptor:
            kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
            self._witness = namespaces.run_in_netns(descriptor, partial(socket.socket, socket.AF_INET, kind))
        self._witness.bind((WITNESS, 53))

    def _prepare_host(self, host: str) -> None:
        self.underlay.configure_host(host)
        self.lab.start_npc(host)
        self.install_runtime(host)
        runtime = self.runtimes[host]
        runtime.start()
        runtime.add_image()
        ipam = [] if isinstance(runtime, Podman) else ["--ipam-driver=weave"]
        runtime.create_network(Network.SHARED, *ipam, f"--subnet={SUBNETS[Network.SHARED]}")
        runtime.create_network(Network.COMPOSE, *ipam, f"--subnet={SUBNETS[Network.COMPOSE]}", *COMPOSE_LABELS)
        if host == LOCAL_HOST:
            runtime.run("network", "create", f"--subnet={SUBNETS[Network.BRIDGE]}", Network.BRIDGE)
        if self.setup.is_exposed:
            self.lab.weave(host, "expose")
        self.lab.wait_for_npc(host)

    def _start_agents(self, namespaces_by_name: dict[str, pathlib.Path]) -> None:
        started = {
            name: AgentProcess(name, netns) for name, netns in namespaces_by_name.items() if name not in self.agents
        }
        self.agents.update(started)
        for process in started.values():
            process.call("serve")

    def _add_service(self, container: Container) -> None:
        ports = {f"{port}/{_protocol(traffic)}" for traffic, port in PORTS.items() if traffic is not Traffic.CLOSED}
        output = self.lab.weave(
            OTHER_HOST,
            *("service", "add", f"service-{container.name}", *sorted(ports), f"--of=label:name={container.name}"),
            *(f"--external-ip={external_ip(container)}", f"--prefer-host={OTHER_HOST}"),
        )
        for address in set(output.split()) - {external_ip(container)}:
            is_in_project = ip_address(address) in ip_network(SUBNETS[Network.COMPOSE])
            self.service_ips[container, Network.COMPOSE if is_in_project else Network.SHARED] = address


@contextmanager
def deployment(setup: Setup, docker_version: str = INSTALLED) -> Iterator[Deployment]:
    """Provide a running lab, and remove the lab afterwards."""
    with ExitStack() as stack:
        directory = stack.enter_context(TemporaryDirectory(prefix="kinds", ignore_cleanup_errors=True))
        lab = PolicyLab(stack.enter_context(temporary_lab("kinds")).name)
        site = Deployment(lab, setup, docker_version, pathlib.Path(directory))
        stack.callback(site.close)
        try:
            site.build()
            yield site
        except Exception as exc:
            exc.add_note(World(lab).logs())
            raise


def _protocol(traffic: Traffic) -> str:
    return "udp" if traffic is Traffic.UDP else "tcp"


def _attachment(container: Container, description: dict[str, Any]) -> Attachment:
    networks = description["NetworkSettings"]["Networks"]
    return Attachment(
        pathlib.Path(f"/proc/{description['State']['Pid']}/ns/net"),
        {network: networks[network]["IPAddress"] for network in container.networks},
    )

"""One running lab: routers, services and containers, with an agent in every client and server.

It drives the product only through `weave.lab`, the command line and the JSON report.
"""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

from tests.lab.dockerd import IMAGE, Dockerd
from tests.lab.forking import ForkingLab
from tests.lab.releases import release
from tests.lab.world import SECRET, World
from tests.system import agent
from tests.system.matrix import FORWARDING_HOST, HOSTS, JOINED_HOST, OWNER, PUBLISHING_HOSTS, Link, Nic, Setup
from tests.system.policies import policies
from tests.system.underlay import ANNOUNCED, GATEWAY, LAN, MACHINES, WAN, Underlay
from weave.lab import kernel, probes
from weave.lab.controllers import start_controllers
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace
from weave.lab.state import LabState

DEADLINE_S = 120.0
"""For anything that must happen. A busy machine takes many times longer than an idle one."""
NEIGHBOUR_LIMIT_HOSTS = 64
"""All namespaces share one neighbour table. Parallel labs need as many entries as one lab with this many hosts."""
MTU = 1430
"""Has room for VXLAN over IPv6. The hosts get their IPv6 addresses after the routers have started, so the automatic MTU
would fall from 1450 at the first restart, and later events would meet another network than earlier events."""
ENCRYPTED_MTU = 1350
"""Has room for VXLAN in WireGuard."""
RANGES = "10.32.0.0/12,fd00:32::/48"
DEFAULT_SUBNETS = ("10.32.0.0/16", "fd00:32::/64")
SECOND_SUBNETS = ("10.33.0.0/16", "fd00:32:0:1::/64")
WEST, EAST = "west", "east"
EAST_RANGES = ("10.48.0.0/16", "fd00:33::/64")
NETWORK_RANGES = "10.32.0.0/11,fd00:32::/31"
SERVICE_PORTS = {agent.HTTP_PORT: 80, agent.STREAM_PORT: 70, agent.UDP_PORT: 50}
"""The port of a service for each port of its backends. The hosts listen on the latter."""
PORT_ARGUMENTS = [
    f"{public}:{port}/{'udp' if port == agent.UDP_PORT else 'tcp'}" for port, public in SERVICE_PORTS.items()
]
ARP_VIP, BGP_VIP, EGRESS_IP = 50, 50, 60
"""The last number of each VIP; the number of the service is added to the first two."""
CONTAINERS = {
    "c1": "h1",
    "c2": "h2",
    "c3": "h3",
    "m2": "h2",
    "web1": "h1",
    "web2": "h2",
    "spare1": "h2",
    "spare2": "h2",
    "c4": JOINED_HOST,
    "web4": JOINED_HOST,
}
LINK_OPTIONS = {
    Link.VXLAN: [],
    Link.SLEEVE: ["--no-vxlan"],
    Link.DIRECT: [f"--direct-subnets={','.join(LAN.prefixes)}"],
    Link.WIREGUARD: SECRET,
    Link.ESP: SECRET,
}


class ClustersLab(ForkingLab):
    """A lab in which a router's peers are only the hosts of its own cluster."""

    def _start_router(self, state: LabState, name: str, *, initial_peers: int) -> None:
        own = {key: host for key, host in state.hosts.items() if (key == JOINED_HOST) == (name == JOINED_HOST)}
        super()._start_router(replace(state, hosts=own), name, initial_peers=initial_peers)


class AgentProcess:
    """The pipes to the agent of one namespace."""

    def __init__(self, name: str, netns: Path) -> None:
        self._name = name
        self._process = subprocess.Popen(
            ["nsenter", f"--net={netns}", sys.executable, "-IS", agent.__file__, name],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            # With autogroup scheduling, all of pytest's session gets the CPU share of one router. A backend that is
            # starved there fails its health check. The agent still exits with the test, when its input ends.
            start_new_session=True,
        )

    def send(self, *command: object) -> None:
        print(json.dumps(command), file=self._process.stdin, flush=True)

    def receive(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        assert line, f"the agent in {self._name} has exited"
        return json.loads(line)

    def call(self, *command: object) -> Any:
        self.send(*command)
        return self.receive()

    def close(self) -> None:
        self._process.kill()
        with suppress(BrokenPipeError):
            self._process.communicate()


class Deployment:
    """Builds a lab, and records the addresses in it."""

    def __init__(self, lab: Lab, setup: Setup, directory: Path, stack: ExitStack) -> None:
        self.lab, self.setup = lab, setup
        self._directory, self._stack = directory, stack
        self.underlay = Underlay(lab.name, setup)
        self.agents: dict[str, AgentProcess] = {}
        self.addresses: dict[str, list[str]] = {}
        """Of containers and services: IPv4, then IPv6."""
        self.bridge_addresses: dict[str, list[str]] = {}
        self.resolvers: dict[str, str] = {}
        self._has_arp_flux = False
        stack.callback(lambda: [self.stop_agent(name) for name in list(self.agents)])

    def build(self, source: Path = Path()) -> None:
        """Start everything. The other hosts are drained at first, so h1 wins the election for every VIP.

        The routers run the code in `source` until their first restart.
        """
        kernel.raise_neighbour_limit(NEIGHBOUR_LIMIT_HOSTS)
        with chdir(source):  # `python -m` imports from the working directory first
            self._start_routers()
        if self.setup.link is Link.ESP:
            self.underlay.block_wireguard()
        self.underlay.add_machines()
        for host in HOSTS:
            self.underlay.configure_host(host)
        bird = self._stack.enter_context(subprocess.Popen(self.underlay.bird_command(self._directory)))
        self._stack.callback(bird.kill)
        self._expose(OWNER)
        for host in HOSTS[1:]:
            self.weave(host, "drain")
        self._add_services()
        for host in HOSTS[1:]:
            self._expose(host)
            self.weave(host, "drain", "--undo")
        if self.setup.policy or self.setup.http_rules:
            self._start_policy()
        for machine in (*HOSTS, "lan", "remote", "server"):
            self.start_agent(machine, kernel.NETNS_DIR / self.underlay.netns(machine))
        self._add_via_services()
        for name in ("web1", "web2", "c1", "c2"):
            self.attach(name)
        if self.setup.egress:
            self.attach("m2")
        self._run_docker("c3") if self.setup.docker else self.attach("c3")
        if self.setup.second_cluster:
            self._join_second_cluster()
        self.wait_for_links()
        self.wait_for_backends("web1", "web2")
        for host in HOSTS:
            self.underlay.add_nic_on_same_lan(host)
        self._has_arp_flux = self.setup.nic is Nic.SAME_LAN

    def weave(self, host: str, *words: str, may_fail: bool = False) -> str:
        """Run a `weave` command, and return its output."""
        done = self.lab.execute(host, "weave", *words, timeout=DEADLINE_S)
        assert may_fail or done.returncode == 0, f"`weave {' '.join(words)}` on {host} failed: {done.stderr}"
        return done.stdout

    def wait(self, host: str, condition: Callable[[dict[str, Any]], bool], failure: str) -> None:
        """Wait until the report of a host meets a condition."""
        probes.wait_for(lambda: self.lab.report(host), condition, f"{host}: {failure}", DEADLINE_S)

    def wait_for_links(self) -> None:
        """Wait until every link has the mode of the setup. ARP flux can make a direct link fall back to VXLAN."""
        modes = {self.setup.link, *[Link.VXLAN] * (self.setup.link is Link.DIRECT and self._has_arp_flux)}
        to_east = {Link.VXLAN if self.setup.link is Link.DIRECT else self.setup.link}  # never direct
        expected = [True] * (len(HOSTS) - 1 + self.setup.second_cluster)
        for host in HOSTS:
            self.wait(
                host,
                lambda report: (
                    expected
                    == [
                        link["Mode"] in (to_east if link["NickName"] == JOINED_HOST else modes)
                        for link in report["Links"]
                    ]
                ),
                f"the links are not in the mode {self.setup.link}",
            )

    def wait_for_backends(self, *names: str) -> None:
        """Wait until every host lists exactly these containers as backends that are up."""
        desired = {address for name in names for address in self.addresses[name]}
        for host in HOSTS:
            self.wait(
                host,
                lambda report: (
                    desired
                    == {
                        backend["Address"]
                        for service in report["Services"]
                        for backend in service["Backends"]
                        if backend["State"] == "up" and "Via" not in service
                    }
                ),
                f"the backends that are up are not {', '.join(names)}",
            )

    def wait_for_routes(self, host: str, addresses: list[str]) -> None:
        """Wait until a host advertises these addresses by BGP."""
        self.wait(
            host, lambda report: {*addresses} <= _advertised(report), f"does not advertise {', '.join(addresses)}"
        )

    def wait_for_gateway(self, host: str, addresses: list[str]) -> None:
        """Wait until the gateway routes these addresses through this host alone."""
        for address in addresses:
            probes.wait_for(
                partial(self.underlay.next_hops, address),
                lambda hops: len(hops) == 1 and hops <= self.underlay.addresses[host],
                f"the gateway does not route {address} through {host} alone",
                DEADLINE_S,
            )

    def start_agent(self, name: str, netns: Path) -> None:
        self.agents[name] = AgentProcess(name, netns)
        self.agents[name].call("serve")

    def stop_agent(self, name: str) -> None:
        self.agents.pop(name).close()

    def attach(self, name: str) -> None:
        """Create a container with its agent, and attach it."""
        netns = self.container_netns(name)
        kernel.add_namespace(netns)
        if self.setup.http_rules:  # a socket in TIME-WAIT can hide a refusal (docs/reference/http-proxy.md)
            kernel.run(*kernel.inside(netns, "sysctl", "-qw", "net.ipv4.tcp_max_tw_buckets=0"))
        self.start_agent(name, kernel.NETNS_DIR / netns)
        self.addresses[name] = _by_family(
            self.weave(
                CONTAINERS[name],
                "attach",
                "--default-route",
                "-h",
                name,
                *self._labels(name),
                *self._subnets(int(name[-1])),
                netns,
            )
        )

    def detach(self, name: str) -> None:
        """Detach a container, and remove it."""
        self.weave(CONTAINERS[name], "detach", self.container_netns(name))
        self.stop_agent(name)
        kernel.delete_namespace(self.container_netns(name))

    def container_netns(self, name: str) -> str:
        return namespace(self.lab.name, CONTAINERS[name], name)

    def _labels(self, name: str) -> list[str]:
        if name in ("c1", "c3", "c4"):
            return ["--label=role=friend", "--label=app=bank"]
        if name == "m2":
            return ["--label=app=mail"]
        return ["--label=role=other"] if name == "c2" else ["--label=role=backend", f"--label=app=shop{name[-1]}"]

    def _subnets(self, number: int) -> list[str]:
        if f"h{number}" == JOINED_HOST:
            return [f"net:{subnet}" for subnet in EAST_RANGES]
        return [
            f"net:{subnet}"
            for subnet in (SECOND_SUBNETS if self.setup.second_subnet and number == 2 else DEFAULT_SUBNETS)
        ]

    def _start_routers(self) -> None:
        options = [
            f"--ipalloc-range={RANGES}",
            f"--ipalloc-default-subnet={','.join(DEFAULT_SUBNETS)}",
            f"--bgp={LAN.address(GATEWAY, 4)},as=64512",
            *self._common_options(WEST),
        ]
        if self.setup.docker:
            self.lab.up(len(HOSTS) - 1, options=options)
            options.append(f"--docker={self._directory}/docker.sock")
        self.lab.up(len(HOSTS), options=options)

    def _common_options(self, cluster: str) -> list[str]:
        return [
            f"--mtu={ENCRYPTED_MTU if self.setup.link.needs_stock_kernel else MTU}",
            *LINK_OPTIONS[self.setup.link],
            *["--no-flow-cache"] * self.setup.no_flow_cache,
            *[f"--cluster-name={cluster}", f"--network-range={NETWORK_RANGES}"] * self.setup.second_cluster,
        ]

    def _join_second_cluster(self) -> None:
        """Start h4 last, so that running containers must get their routes. Its --cluster-peer h3 never fails."""
        self.lab.up(
            len(HOSTS) + 1,
            options=[
                f"--ipalloc-range={','.join(EAST_RANGES)}",
                f"--cluster-peer={LAN.address(3, 4)}",
                *self._common_options(EAST),
            ],
        )
        self.underlay.configure_host(JOINED_HOST)
        self._expose(JOINED_HOST)
        for name in ("web4", "c4"):
            self.attach(name)

    def _expose(self, host: str) -> None:
        subnets = self._subnets(4) if host == JOINED_HOST else dict.fromkeys(self._subnets(1) + self._subnets(2))
        self.bridge_addresses[host] = self.weave(host, "expose", *subnets).split()
        self.resolvers[host] = self.lab.report(host)["DNS"]["Address"].rpartition(":")[0]

    def _add_via_services(self) -> None:
        for index, family in enumerate((4, 6)):
            subnets = dict.fromkeys(self._subnets(number)[index] for number in (1, 2))
            self.addresses[f"device{family}"] = self.weave(
                OWNER,
                "service",
                "add",
                f"device{family}",
                *PORT_ARGUMENTS,
                f"--to={WAN.address(MACHINES['server'], family)}",
                f"--via={FORWARDING_HOST}",
                f"--check=http:{agent.HEALTH_PORT}/health",
                *(f"--address={subnet}" for subnet in subnets),
            ).split()

    def _add_services(self) -> None:
        """Add the services and the egress rules."""
        may_fail = self.setup.oldest_nft  # the command stores the change, and the cells show what does not work
        owned = LAN.addresses(EGRESS_IP) if self.setup.egress else []
        if owned:
            self.weave(OWNER, "egress", "add", *owned, "--from=label:app=bank", may_fail=may_fail)
            self.weave(OWNER, "egress", "add", f"--via={OWNER}", "--from=label:app=mail", may_fail=may_fail)
        for number in (1, 2):
            by_arp, by_bgp = self.underlay.vip_subnet.addresses(ARP_VIP + number), ANNOUNCED.addresses(BGP_VIP + number)
            self.weave(
                OWNER,
                "service",
                "add",
                f"shop{number}",
                *PORT_ARGUMENTS,
                f"--of=label:app=shop{number}",
                f"--check=http:{agent.HEALTH_PORT}/health",
                *(f"--outside={vip}" for vip in by_arp + by_bgp),
                *(f"--address={subnet}" for subnet in self._subnets(number)),
                f"--publish={PUBLISHING_HOSTS[number]}",
                may_fail=may_fail,
            )
            owned += by_arp
        for service in self.lab.report(OWNER)["Services"]:
            self.addresses[service["Name"]] = _by_family(" ".join(service["Addresses"]))
        self.wait(
            OWNER,
            lambda report: all(
                row["State"] == "published" for service in report["Services"] for row in service.get("Published", ())
            ),
            "a host does not confirm its published ports",
        )
        self.wait(
            OWNER,
            lambda report: {*owned} <= {vip["Address"] for vip in report["Outside"] if vip["Holder"] == OWNER},
            "does not own every VIP",
        )

    def _start_policy(self) -> None:
        directory = self._directory / "policies"
        directory.mkdir()
        bridges = [address for addresses in self.bridge_addresses.values() for address in addresses]
        for index, policy in enumerate(policies(self.setup, bridges)):
            (directory / f"{index}.json").write_text(json.dumps(policy))
        start_controllers(self.lab, directory)

    def _run_docker(self, name: str) -> None:
        docker = Dockerd(self.lab.name, CONTAINERS[name], self._directory)
        self._stack.callback(docker.close)
        docker.start()
        docker.add_image()
        docker.run(
            "network",
            "create",
            "-d",
            "weave",
            "--ipam-driver=weave",
            f"--subnet={DEFAULT_SUBNETS[0]}",
            "--opt=subnet=common",
            "mesh",
        )
        docker.run("run", "-d", "--network=mesh", f"--name={name}", *self._labels(name), IMAGE, "sleep", "1000000")
        [container] = json.loads(docker.run("inspect", name))
        self.addresses[name] = [container["NetworkSettings"]["Networks"]["mesh"]["IPAddress"]]
        self.start_agent(name, Path(f"/proc/{container['State']['Pid']}/ns/net"))


@contextmanager
def deployment(setup: Setup, source: Path = Path()) -> Iterator[Deployment]:
    """Provide a running lab whose routers start from the code in `source`, and remove the lab afterwards."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="system", ignore_cleanup_errors=True)))
        if setup.oldest_nft:
            stack.enter_context(mock.patch.dict(os.environ, PATH=f"{_oldest_nft(directory)}:{os.environ['PATH']}"))
        made = Deployment(ClustersLab(stack.enter_context(temporary_lab("system")).name), setup, directory, stack)
        try:
            made.build(source)
            yield made
        except Exception as exc:
            exc.add_note(World(made.lab).logs())
            raise


def _oldest_nft(directory: Path) -> Path:
    """Return a directory in which `nft` is the oldest supported version."""
    program = directory / "oldest" / "nft"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec {shlex.join(release("bullseye").command("nft"))} "$@"\n')
    program.chmod(0o755)
    return program.parent


def _advertised(report: dict[str, Any]) -> set[str]:
    return {route.partition("/")[0] for session in report["BGP"] for route in session["Routes"]}


def _by_family(output: str) -> list[str]:
    return sorted(output.split(), key=lambda address: ":" in address)

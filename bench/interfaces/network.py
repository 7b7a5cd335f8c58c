"""Run one version of weave on two Docker hosts with a password, and measure what an action costs there.

The containers of the workloads are network namespaces, because 400 Docker containers take minutes to start. The client
`web` of the first host is `web-1`, and the server `db` of the second host is `db-2`.
"""

import json
import resource
import selectors
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import cast

from bench.containers.docker_clusters import CLIENT_HOST, IP_RANGE, SERVER_HOST, WeaveCluster, docker_hosts, in_parallel
from bench.framework.harness import CannotMeasure
from bench.interfaces.workloads import CLIENT, SERVER, SERVER_PORT, Workload, build_policy
from bench.policy.policy_set import apply_policies, wait_until_enforced
from bench.testbed.processes import children_cpu_seconds, precise_cpu_seconds
from weave.api.traffic.services import ServiceReport
from weave.lab import kernel, probes
from weave.net.host.namespace import run_in_netns

HOSTS = (CLIENT_HOST, SERVER_HOST)
DEADLINE_S = 120.0
COMMAND_TIMEOUT_S = 60.0
CONNECT_TIMEOUT_S = 1.0
ACCEPT_POLL_S = 0.2
QUIET_S = 0.1
QUIET_CPU_SHARE = 0.1
QUIET_DEADLINE_S = 10.0
MILLI = 1000


@dataclass(frozen=True, slots=True)
class Sample:
    """The cost of one action."""

    value: float
    """The wall-clock time in ms, unless the interface has another unit."""
    command_cpu_ms: float = 0
    daemons_cpu_ms: float = 0
    """The CPU time of weave's processes on both hosts, with their children."""


class Network:
    """Two hosts. All commands run on the first host."""

    def __init__(self, cluster: WeaveCluster, python: Path) -> None:
        self.cluster = cluster
        self.host = cluster.hosts[CLIENT_HOST]
        self.client = cluster.client(CLIENT_HOST)
        self.spare_netns = f"{self.host.netns}.spare"
        """A container that is not attached."""
        self.policy_file = self.host.docker.place / "policy.json"
        """The policy of `db`, with a further port."""
        self.programs = self.host.docker.place / "programs"
        """The first directory on the PATH of `weave`."""
        self._program = python.with_name("weave")
        self._workloads: list[Workload] = []
        self._ips: dict[tuple[str, int], str] = {}
        self._daemon_pids: list[int] = []

    @property
    def size(self) -> int:
        """Return the number of the workloads' containers."""
        return len(self._workloads) * len(HOSTS)

    def start(self) -> None:
        """Start the routers, and a Docker container with a policy label."""
        self.cluster.start_daemons()
        self.cluster.create_network()
        self.host.run_server("labelled", f"weave.allow={IP_RANGE}")
        kernel.add_namespace(self.spare_netns)
        self.programs.mkdir()
        policy = build_policy(Workload(SERVER, SERVER_PORT, CLIENT))
        policy["spec"]["ingress"][0]["ports"].append({"port": SERVER_PORT + 1})
        self.policy_file.write_text(json.dumps(policy))

    def grow(self, workloads: Sequence[Workload]) -> None:
        """Add the missing workloads with their policies and services."""
        added = workloads[len(self._workloads) :]
        self._workloads += added
        for number in HOSTS:
            in_parallel(partial(self._attach, number), [workload.name for workload in added])
        apply_policies(self.client, [build_policy(workload) for workload in added if workload.port])
        wait_until_enforced(self.client, len(HOSTS))
        for workload in added:
            if workload.has_service:
                body = {"ports": [str(workload.port)], "of": f"label:app={workload.name}"}
                self.client.request_json("PUT", "service", workload.name, body=body)

    @contextmanager
    def serve(self, *, is_broken: bool) -> Iterator[None]:
        """Run the servers, and connect each client once. In a broken network, no backend of a service listens."""
        servers = [server for server in self._workloads if server.port and not (is_broken and server.has_service)]
        with _accept_connections([(self._netns(s.name, number), s.port) for s in servers for number in HOSTS]):
            for server in servers:
                probes.wait_for(partial(self._connect, server), bool, f"{server.name} is unreachable", DEADLINE_S)
            expected = {"down" if is_broken else "up"}
            probes.wait_for(self._read_backend_states, expected.issuperset, f"not all are {expected}", DEADLINE_S)
            self._daemon_pids = [pid for number in HOSTS for pid in self.cluster.weave_pids(number)]
            yield

    def weave(self, *args: str, status: int = 0) -> str:
        """Run `weave`, and return its output; raise `CannotMeasure` if it has another exit status."""
        environment = self.cluster.host_environment(CLIENT_HOST)
        environment["PATH"] = f"{self.programs}:{self._program.parent}:{environment['PATH']}"
        run = partial(subprocess.run, env=environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)
        try:
            process = _call_in_netns(self.host.netns, partial(run, [self._program, *args], stdin=subprocess.DEVNULL))
        except subprocess.TimeoutExpired as exc:
            raise CannotMeasure(f"`weave {' '.join(args)}` has not exited after {COMMAND_TIMEOUT_S:g} s") from exc
        if process.returncode != status:
            output = (process.stderr or process.stdout).strip()[-600:]
            raise CannotMeasure(f"`weave {' '.join(args)}` has the exit status {process.returncode}: {output}")
        return process.stdout

    def time(self, action: Callable[[], object]) -> Sample:
        """Run an action, and return its cost."""
        command_cpu_s, daemons_cpu_s = _read_commands_cpu_s(), self._read_daemons_cpu_s()
        started_at = time.perf_counter()
        action()
        return Sample(
            value=(time.perf_counter() - started_at) * MILLI,
            command_cpu_ms=(_read_commands_cpu_s() - command_cpu_s) * MILLI,
            daemons_cpu_ms=(self._read_daemons_cpu_s() - daemons_cpu_s) * MILLI,
        )

    def wait_until_quiet(self) -> None:
        """Let the daemons finish the work of earlier actions. Daemons that stay busy are measured as they are."""
        deadline = time.monotonic() + QUIET_DEADLINE_S
        while time.monotonic() < deadline:
            sample = self.time(partial(time.sleep, QUIET_S))
            if sample.daemons_cpu_ms < QUIET_CPU_SHARE * sample.value:
                return

    def _read_daemons_cpu_s(self) -> float:
        return sum(precise_cpu_seconds(pid) + children_cpu_seconds(pid) for pid in self._daemon_pids)

    def _netns(self, workload: str, number: int) -> str:
        return f"{self.cluster.hosts[number].netns}.{workload}"

    def _attach(self, number: int, workload: str) -> None:
        netns = self._netns(workload, number)
        kernel.add_namespace(netns)
        body = {
            "netns": str(kernel.NETNS_DIR / netns),
            "fqdns": [f"{workload}-{HOSTS.index(number) + 1}.weave.local."],
            "labels": [f"app={workload}"],
        }
        response = self.cluster.client(number).request_json("PUT", "attachment", netns, body=body)
        self._ips[workload, number] = cast("dict[str, list[str]]", response)["addresses"][0].partition("/")[0]

    def _connect(self, server: Workload) -> bool:
        with _call_in_netns(self._netns(server.client, CLIENT_HOST), socket.socket) as connection:
            connection.settimeout(CONNECT_TIMEOUT_S)
            return connection.connect_ex((self._ips[server.name, SERVER_HOST], server.port)) == 0

    def _read_backend_states(self) -> set[str]:
        services = cast("list[ServiceReport]", self.client.request_json("GET", "service"))
        if any(len(service["Backends"]) < len(HOSTS) for service in services):
            return {"missing"}
        return {backend["State"] for service in services for backend in service["Backends"]}


@contextmanager
def open_network(name: str, python: Path, docker_version: str) -> Iterator[Network]:
    """Start a network without workloads. `python` is the interpreter whose installation of weave runs."""
    with (
        docker_hosts(name, HOSTS, docker_version) as hosts,
        closing(WeaveCluster(hosts, str(python), has_password=True)) as cluster,
    ):
        network = Network(cluster, python)
        network.start()
        yield network


def _read_commands_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _call_in_netns[T](netns: str, job: Callable[[], T]) -> T:
    with (kernel.NETNS_DIR / netns).open("rb") as file:
        return run_in_netns(file.fileno(), job)


@contextmanager
def _accept_connections(netns_ports: Sequence[tuple[str, int]]) -> Iterator[None]:
    """Listen on a port in each namespace, and close each connection at once."""
    is_stopped = threading.Event()

    def accept() -> None:
        while not is_stopped.is_set():
            for key, _ in selector.select(ACCEPT_POLL_S):
                key.data.accept()[0].close()

    with selectors.DefaultSelector() as selector, ExitStack() as stack:
        for netns, port in netns_ports:
            listener = stack.enter_context(_call_in_netns(netns, partial(socket.create_server, ("", port))))
            selector.register(listener, selectors.EVENT_READ, listener)
        thread = threading.Thread(target=accept)
        thread.start()
        stack.callback(thread.join)
        stack.callback(is_stopped.set)
        yield

"""Docker hosts with an overlay network of weave or of Swarm, behind one interface.

Each cluster has its own underlay. A cluster starts once, and is removed with its hosts.
"""

import argparse
import os
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bench.framework.harness import CannotMeasure, need_root, scratch
from bench.testbed import handmade
from tests.lab.dockerd import IMAGE, INSTALLED, SUITES, Dockerd
from tests.programs import UNPACKED, describe_missing
from weave.api.client import Client
from weave.defaults import NPC_SOCKET_NAME
from weave.errors import WeaveError
from weave.lab import kernel, probes
from weave.lab.lab import temporary_lab
from weave.lab.names import SWITCH, host_name, namespace, underlay_address

MANAGER, CLIENT_HOST, SERVER_HOST = HOSTS = (1, 2, 3)
NETWORK = "mesh"
READY_DEADLINE_S = 60.0
READY_POLL_S = 0.01
SWARM_PORT = 2377
PASSWORD = "bench bench bench"
IP_RANGE = "10.32.0.0/12"
CHECK_DEADLINE_S = 120.0
COMPILE = "import compileall, store, weave; [compileall.compile_dir(p.__path__[0], quiet=2) for p in (store, weave)]"


def add_docker_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that choose the versions of weave and Docker."""
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose installation of weave runs")
    parser.add_argument("--docker", choices=(INSTALLED, *SUITES), default="28", help="the version of Docker")


def check_docker_options(args: argparse.Namespace, *programs: str) -> None:
    """Raise `CannotMeasure` if `--rounds` is invalid, or if the machine lacks that Docker or further `programs`."""
    need_root()
    if missing := describe_missing(["dockerd", "docker", *programs]):
        raise CannotMeasure(missing)
    if args.rounds < 1:
        raise CannotMeasure("--rounds must be at least 1")
    if args.docker in SUITES and not (UNPACKED / SUITES[args.docker] / "packages").exists():
        raise CannotMeasure(f"Docker {args.docker} is not unpacked; run `scripts/programs.sh docker-{args.docker}`")


def in_parallel[T](job: Callable[[T], object], arguments: Iterable[T]) -> None:
    """Call `job` with each argument concurrently, as on separate hosts."""
    with ThreadPoolExecutor() as pool:
        list(pool.map(job, arguments))


@dataclass(frozen=True, slots=True)
class DockerHost:
    """A lab host with a Docker daemon and without an overlay."""

    netns: str
    address: str
    docker: Dockerd

    def run_server(self, name: str, *labels: str) -> None:
        """Start a container with an HTTP server. Queries for unknown names stay inside the container."""
        options = (f"--name={name}", f"--network={NETWORK}", "--restart=always", "--dns=127.0.0.1")
        self.docker.run("run", "--detach", *options, *(f"--label={label}" for label in labels), IMAGE, "httpd", "-f")

    def container_pid(self, name: str) -> int:
        """Return the PID of a container; 0 if the container or the daemon is not running."""
        return int(self.docker.call("inspect", "--format={{.State.Pid}}", name).stdout.strip() or 0)

    def remove_containers(self) -> None:
        """Remove all containers."""
        if containers := self.docker.call("ps", "--all", "--quiet").stdout.split():
            self.docker.run("rm", "--force", *containers)

    def close(self) -> None:
        """Stop the daemon. Kill the daemon if it hangs, so that the measurements are not lost."""
        try:
            self.docker.stop()
        except subprocess.TimeoutExpired:
            self.docker.kill()
        self.docker.close()


@contextmanager
def docker_hosts(name: str, numbers: Sequence[int], version: str) -> Iterator[Mapping[int, DockerHost]]:
    """Build hosts with running Docker daemons on one underlay, and remove them afterwards."""
    hosts: dict[int, DockerHost] = {}

    def start(host: DockerHost) -> None:
        host.docker.start()
        host.docker.add_image()

    with scratch(name) as directory, temporary_lab(name) as lab, ExitStack() as stack:
        stack.callback(in_parallel, DockerHost.close, hosts.values())
        kernel.add_underlay_switch(namespace(lab.name, SWITCH))
        for number in numbers:
            netns = handmade.bare_host(lab.name, number)
            (directory / host_name(number)).mkdir()
            docker = Dockerd(lab.name, host_name(number), directory / host_name(number), version=version)
            hosts[number] = DockerHost(netns, str(underlay_address(number)), docker)
        in_parallel(start, hosts.values())
        yield hosts


class Cluster(ABC):
    """Three Docker hosts, and the daemons that connect their containers."""

    def __init__(self, hosts: Mapping[int, DockerHost], *, is_encrypted: bool) -> None:
        self.hosts = hosts
        self.is_encrypted = is_encrypted
        self.server_labels: tuple[str, ...] = ()

    @abstractmethod
    def start_daemons(self) -> None:
        """Form the cluster from nothing; return when all hosts accept commands."""

    @abstractmethod
    def create_network(self) -> None:
        """Create the network `NETWORK` for the client's and the server's host."""

    @abstractmethod
    def kill_daemon(self, number: int) -> None:
        """Send SIGKILL to the daemon that runs the overlay on a host."""

    @abstractmethod
    def restart_daemon(self, number: int) -> None:
        """Start a killed daemon; return when it accepts commands."""

    @abstractmethod
    def daemon_pids(self, number: int) -> list[int]:
        """Return the PIDs of a host's Docker daemon and of the overlay's own processes."""


class SwarmCluster(Cluster):
    """Swarm with one manager, and an attachable overlay network. Its daemon is dockerd."""

    def start_daemons(self) -> None:
        manager = self.hosts[MANAGER]
        manager.docker.run("swarm", "init", f"--advertise-addr={manager.address}")
        token = manager.docker.run("swarm", "join-token", "--quiet", "worker")
        join = ("swarm", "join", f"--token={token}", f"{manager.address}:{SWARM_PORT}")
        in_parallel(lambda number: self.hosts[number].docker.run(*join), (CLIENT_HOST, SERVER_HOST))

    def create_network(self) -> None:
        options = ["--opt=encrypted"] if self.is_encrypted else []
        self.hosts[MANAGER].docker.run("network", "create", "--driver=overlay", "--attachable", *options, NETWORK)

    def kill_daemon(self, number: int) -> None:
        self.hosts[number].docker.kill()

    def restart_daemon(self, number: int) -> None:
        self.hosts[number].docker.start()

    def daemon_pids(self, number: int) -> list[int]:
        return [self.hosts[number].docker.pid]


class WeaveCluster(Cluster):
    """Routers with each other as peers."""

    def __init__(
        self,
        hosts: Mapping[int, DockerHost],
        python: str,
        *,
        has_password: bool,
        has_policy: bool = False,
        launcher: Sequence[str] = ("-m", "weave.router"),
    ) -> None:
        """`python` is the interpreter whose installation of weave runs, and `launcher` its arguments for a router."""
        super().__init__(hosts, is_encrypted=has_password)
        self.server_labels = (f"weave.allow={IP_RANGE}",) if has_policy else ()
        self._launcher = launcher
        self._python = python
        self._routers: dict[int, subprocess.Popen[bytes]] = {}
        # An installed package has bytecode. In a checkout, the first start would compile the modules.
        subprocess.run([python, "-P", "-c", COMPILE], check=True)

    def start_daemons(self) -> None:
        for number in self.hosts:
            self._spawn_router(number)
        for number in self.hosts:
            self._wait_until_ready(number)

    def create_network(self) -> None:
        create = ("network", "create", "--driver=weave", "--ipam-driver=weave", "--opt=subnet=common", NETWORK)
        in_parallel(lambda number: self.hosts[number].docker.run(*create), (CLIENT_HOST, SERVER_HOST))

    def kill_daemon(self, number: int) -> None:
        router = self._routers.pop(number)
        router.kill()
        router.wait()

    def restart_daemon(self, number: int) -> None:
        self._spawn_router(number)
        self._wait_until_ready(number)

    def daemon_pids(self, number: int) -> list[int]:
        return [self.hosts[number].docker.pid, *self.weave_pids(number)]

    def weave_pids(self, number: int) -> list[int]:
        """Return the PIDs of a host's router and of its other Python processes."""
        pids = []
        interpreter = Path(f"/proc/{self._routers[number].pid}/exe")
        for pid in kernel.pids_in(self.hosts[number].netns):
            with suppress(FileNotFoundError):  # the process has exited
                if interpreter.samefile(f"/proc/{pid}/exe"):
                    pids.append(pid)
        return pids

    def run_check(self, number: int) -> None:
        """Run `weave check`, which makes the routers import the diagnosis. Its findings do not matter here."""
        process = subprocess.run(
            kernel.inside(self.hosts[number].netns, self._python, "-P", "-m", "weave", "check"),
            env=self.host_environment(number),
            capture_output=True,
            text=True,
            check=False,
            timeout=CHECK_DEADLINE_S,
        )
        if not process.stdout:
            raise CannotMeasure(f"`weave check` failed: {process.stderr.strip()}")

    def link_modes(self, number: int) -> list[str]:
        """Return the modes of a host's links."""
        report = self.client(number).report()
        return sorted({str(link["Mode"]) for link in probes.report_table_rows(report, "Links")})

    def close(self) -> None:
        """Remove the containers while the routers run, because Docker waits for a missing driver. End the routers."""
        try:
            in_parallel(DockerHost.remove_containers, self.hosts.values())
        finally:
            for number in list(self._routers):
                self.kill_daemon(number)

    def client(self, number: int) -> Client:
        """Return a client of a host's router."""
        return Client(self._path(number, "run/weave.sock"))

    def host_environment(self, number: int) -> dict[str, str]:
        """Return the environment of a host's router and commands."""
        return {
            **{name: value for name, value in os.environ.items() if not name.startswith("WEAVE_")},
            **({"WEAVE_PASSWORD": PASSWORD} if self.is_encrypted else {}),
            "WEAVE_SOCKET": str(self._path(number, "run/weave.sock")),
            "WEAVE_NPC_SOCKET": str(self._path(number, f"run/{NPC_SOCKET_NAME}")),
            "WEAVE_STATE_DIR": str(self._path(number, "state")),
            "DOCKER_HOST": f"unix://{self.hosts[number].docker.socket}",
        }

    def _path(self, number: int, name: str) -> Path:
        return self.hosts[number].docker.place / name

    def _router_command(self, number: int) -> list[str]:
        host = self.hosts[number]
        options = (
            f"--nickname={host_name(number)}",
            f"--state-dir={self._path(number, 'state')}",
            f"--socket={self._path(number, 'run/weave.sock')}",
            f"--ipalloc-range={IP_RANGE}",
            f"--docker={host.docker.socket}",
            *([] if self.is_encrypted else ["--no-password"]),
        )
        peers = [other.address for other in self.hosts.values() if other is not host]
        return kernel.inside(host.netns, self._python, "-P", *self._launcher, *options, *peers)

    def _spawn_router(self, number: int) -> None:
        with self._path(number, "router.log").open("ab") as log:
            command = self._router_command(number)
            self._routers[number] = subprocess.Popen(
                command, env=self.host_environment(number), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def _wait_until_ready(self, number: int) -> None:
        client = self.client(number)
        deadline = time.monotonic() + READY_DEADLINE_S
        while time.monotonic() < deadline and self._routers[number].poll() is None:
            with suppress(WeaveError):  # the router does not listen yet
                if client.report()["Ready"]:
                    return
            time.sleep(READY_POLL_S)
        last_line = self._path(number, "router.log").read_text(errors="replace").strip().rpartition("\n")[2]
        raise CannotMeasure(f"the router of {host_name(number)} is not ready; its log ends with: {last_line}")

"""A Docker daemon on a host of the lab, with everything that it keeps in one directory."""

import json
import os
import shutil
import signal
import stat
import subprocess
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

from tests.lab.busybox import rootfs
from tests.lab.releases import release
from tests.lab.world import TRUSTED, World, fresh
from tests.programs import UNPACKED, program
from weave.lab import kernel, probes
from weave.lab.names import namespace
from weave.runtimes.docker.driver.aliases import NAMES

READY_S = 180.0
"""A starting daemon answers no command until it has restarted all its containers."""
EXPLAIN = """
echo "answers $(timeout 8 wget -qO- http://127.0.0.1/ 2>&1)"; grep -v '^#' /etc/resolv.conf
for name; do echo "$name is" $(timeout 2 nslookup "$name" 2>&1 | grep Address); done
"""
"""What a container answers, and the addresses of the names that it uses."""
IMAGE = "busybox"
HOSTS = ("h1", "h2")
INSTALLED = "installed"
"""The Docker of this machine's Debian release: 20.10 in Debian 12, 26 in Debian 13."""
SUITES = {"26": "trixie", "28": "sid"}
"""Where Debian has newer versions, which are unpacked beside it."""
VERSIONS = os.environ.get("DOCKER_VERSIONS", INSTALLED).split()
USERNS_REMAP = "--userns-remap=daemon"
"""Gives each container a user namespace of its own. Every Debian system has this user and its group."""
COMMON_OPTIONS = tuple(os.environ.get("DOCKER_OPTIONS", "").split())
"""Further options for every daemon, such as `USERNS_REMAP`."""


@cache
def daemon_program(version: str) -> str:
    """Return the daemon's program. Fail if Debian has moved on to another major version."""
    if version == INSTALLED:
        return program("dockerd")
    path = str(release(SUITES[version], "make test-docker").root / "usr/sbin/dockerd")
    banner = subprocess.check_output([path, "--version"], text=True).strip()
    assert banner.startswith(f"Docker version {version}."), (
        f"this test is for Docker {version}, but Debian {SUITES[version]} has {banner}; "
        "update the version in the tests, the Makefile, .ci/parts.toml and requirements/programs.txt"
    )
    return path


def clear_network_state(host_netns: str) -> None:
    """Remove a host's nftables rules and virtual devices, and turn off IP forwarding, as a reboot does."""
    kernel.run(*kernel.inside(host_netns, "nft", "flush", "ruleset"))
    kernel.run(*kernel.inside(host_netns, "sysctl", "-w", "net.ipv4.ip_forward=0"))
    for device in kernel.list_interfaces(host_netns):
        if device not in ("lo", "eth0"):  # no check of the result: a veth may vanish with its container
            subprocess.run(["ip", "-n", host_netns, "link", "delete", device], check=False, capture_output=True)
    assert set(kernel.list_interfaces(host_netns)) == {"lo", "eth0"}


def _prepare_userns_remap(place: Path) -> str:
    """Let the root of a container reach its files; return the command that gives Docker its subordinate IDs."""
    for directory in (place, *place.parents):
        if directory.parent.is_relative_to(gettempdir()):
            directory.chmod(directory.stat().st_mode | stat.S_IXGRP | stat.S_IXOTH)
    (place / "subid").write_text("daemon:100000:65536\n")
    return f"mount --bind {place}/subid /etc/subuid && mount --bind {place}/subid /etc/subgid"


class Dockerd:
    """Own one daemon; it sees the rest of the machine's files, but only its own driver sockets."""

    def __init__(
        self,
        lab: str,
        host: str,
        place: Path,
        *,
        daemon_options: tuple[str, ...] = (),
        back_end: str = "",
        version: str = INSTALLED,
        real_name_server: str = "",
    ) -> None:
        """Prepare a daemon of a version of Docker (`VERSIONS`).

        `back_end` is the kind of iptables that it uses (nft, legacy), the machine's by default. With `real_name_server`
        the host seems to run systemd-resolved, which asks that server.
        """
        self.place = place
        self._host = namespace(lab, host)
        self.socket = place / "docker.sock"
        self._program = daemon_program(version)
        self._options = (
            f"--userland-proxy-path={Path(self._program).with_name('docker-proxy')}",
            "--init",  # otherwise busybox does not end when it is asked to
            f"--init-path={program('tini-static')}",
            *COMMON_OPTIONS,
            *daemon_options,
        )
        self._process: subprocess.Popen[bytes] | None = None
        for directory in ("plugins", "bin"):
            (place / directory).mkdir(exist_ok=True)
        for name in ("iptables", "ip6tables") if back_end else ():  # Docker runs the one it finds first
            (place / "bin" / name).symlink_to(program(f"{name}-{back_end}"))
        # /run/docker is where Docker looks for drivers; on this machine it would be the same for all hosts of the lab.
        # The mounts outlive the daemon, as on a real host, for its containers may do so too.
        resolver = "true"
        if real_name_server:
            (place / "resolve").mkdir()
            (place / "resolve" / "resolv.conf").write_text(f"nameserver {real_name_server}\n")
            (place / "stub").write_text("nameserver 127.0.0.53\noptions edns0 trust-ad\n")
            resolver = (
                f"mount --bind {place}/stub /etc/resolv.conf && mkdir -p /run/systemd && "
                f"mount -t tmpfs tmpfs /run/systemd && ln -s {place}/resolve /run/systemd/resolve"
            )
        subordinate_ids = _prepare_userns_remap(place) if USERNS_REMAP in self._options else "true"
        private = (
            f"{resolver} && {subordinate_ids} && mkdir -p /run/docker && mount -t tmpfs tmpfs /run/docker && "
            f"ln -s {place}/plugins /run/docker/plugins && echo && exec sleep infinity"
        )
        netns = kernel.NETNS_DIR / self._host
        self._mounts = subprocess.Popen(
            ["nsenter", f"--net={netns}", "unshare", "--mount", "sh", "-c", private],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        )
        assert self._mounts.stdout is not None
        assert self._mounts.stdout.readline() == b"\n", "cannot mount for dockerd"

    def start(self) -> None:
        """Start the daemon and wait until it answers."""
        command = [
            *self.inside(),
            self._program,
            f"--data-root={self.place}/data",
            f"--exec-root={self.place}/exec",
            f"--pidfile={self.place}/pid",
            "--storage-driver=vfs",
            f"--host=unix://{self.socket}",
            *self._options,
        ]
        environment = {**os.environ, "PATH": f"{self.place}/bin:{UNPACKED}/bin:{os.environ['PATH']}"}
        with (self.place / "log").open("a") as log:
            self._process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        probes.wait_for(self._answers, bool, "dockerd does not answer", READY_S)

    def stop(self) -> None:
        """Stop the daemon as its service does; its rules stay."""
        if self._process is not None:
            self._process.terminate()
            self._process.wait(timeout=READY_S)
            self._process = None

    @property
    def pid(self) -> int:
        """Return the PID of the running daemon."""
        assert self._process is not None
        return self._process.pid

    def kill(self) -> None:
        """Send SIGKILL to the daemon. Its containers run until the next daemon stops them."""
        assert self._process is not None
        self._process.kill()
        self._process.wait(timeout=READY_S)
        self._process = None
        # Its containerd dies with it. The next daemon would wait for that process until init has reaped the zombie.
        (self.place / "exec/containerd/containerd.pid").unlink(missing_ok=True)

    def cut_power(self) -> None:
        """End the daemon and its containers as a power cut does: nothing in /run and in the kernel survives."""
        assert self._process is not None
        containers = self.run("ps", "-q").split()
        ended = [self._process.pid, *map(int, self.run("inspect", "-f", "{{.State.Pid}}", *containers).split())]
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has exited
                if os.fsencode(self.place / "exec" / "containerd") in (process / "cmdline").read_bytes():
                    ended.append(int(process.name))
        for pid in ended:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._process.wait(timeout=READY_S)
        self._process = None
        kernel.run(*self.inside(), "sh", "-c", "umount /run/docker/netns/*; rm -rf /run/docker/netns")
        shutil.rmtree(self.place / "exec")
        (self.place / "pid").unlink()
        clear_network_state(self._host)

    def inside(self) -> list[str]:
        """Return how to run a program where the daemon runs."""
        return ["nsenter", f"--target={self._mounts.pid}", "--net", "--mount"]

    def _answers(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self.place / "log").read_text()[-1000:]
        return self.call("version").returncode == 0

    def close(self) -> None:
        """Stop the daemon for good, with its mounts."""
        self.stop()
        self._mounts.kill()
        self._mounts.communicate()

    def add_image(self) -> None:
        """Make an image out of the machine's static busybox."""
        archive = self.place / "image.tar"
        archive.write_bytes(rootfs())
        self.run("import", str(archive), IMAGE)

    def call(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a `docker` command."""
        return subprocess.run(
            [program("docker"), *words],
            capture_output=True,
            text=True,
            check=False,
            timeout=READY_S,
            env={**os.environ, "DOCKER_HOST": f"unix://{self.socket}"},
        )

    def run(self, *words: str) -> str:
        """Run a `docker` command that must succeed, and return what it printed."""
        done = self.call(*words)
        assert done.returncode == 0, f"docker {' '.join(words)}: {done.stderr}"
        return done.stdout.strip()

    def create_network(self, name: str, *options: str) -> None:
        """Create a weave network, and wait until the router has recreated it with the weave IPAM driver."""
        self.run("network", "create", "-d", "weave", *options, name)
        self._wait_for_weave_ipam(name)

    def _wait_for_weave_ipam(self, name: str) -> None:
        probes.wait_for(
            lambda: self.call("network", "inspect", "-f", "{{.IPAM.Driver}}", name).stdout,
            "weave\n".__eq__,
            f"the network {name} does not get the weave IPAM driver",
            READY_S,
        )

    def create_project(self, project: str, file: Path, *arguments: str) -> None:
        """Create a Compose project's networks and containers, and wait until the router has recreated the networks.

        A plain `up` would start containers without waiting, and fail on a busy machine (see docs/compose.md).
        """
        started_at = time.time()
        self.compose(project, file, "up", "--no-start", *arguments)
        period = (f"--since={started_at:.6f}", f"--until={time.time():.6f}")
        for line in self.run("events", *period, "--filter=type=network", "--format={{json .}}").splitlines():
            event = json.loads(line)
            network = event["Actor"]["Attributes"]
            if event["Action"] == "create" and network["type"] in NAMES:
                self._wait_for_weave_ipam(network["name"])

    def start_project(self, project: str, file: Path, *arguments: str) -> None:
        """Create and start a Compose project. `arguments` are those of `up`."""
        self.create_project(project, file, *arguments)
        self.compose(project, file, "up", "-d", *arguments)

    def compose_program(self) -> str:
        """Return the Compose of the daemon's release, or else the machine's."""
        beside = Path(self._program).parents[1] / "bin" / "docker-compose"
        return str(beside) if beside.exists() else "docker-compose"

    def compose(self, project: str, file: Path, *words: str) -> str:
        """Run a Compose command that must succeed, and return what it printed."""
        environment = {**os.environ, "DOCKER_HOST": f"unix://{self.socket}", "IMAGE": IMAGE, "PROJECT": project}
        done = subprocess.run(
            [self.compose_program(), "-p", project, "-f", file, *words],
            env=environment,
            text=True,
            capture_output=True,
            check=False,
            timeout=100,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def explain(self) -> str:
        """Return what there is to know when containers do not find each other."""
        networks = self.call("network", "ls", "-q", "--filter=driver=weave").stdout.split()
        running = self.call("ps", "--format={{.Names}}").stdout.split()

        def ask(container: str) -> str:
            [found] = json.loads(self.run("inspect", container))
            addresses = {name: item["IPAddress"] for name, item in found["NetworkSettings"]["Networks"].items()}
            names = [word for word in found["Args"][1:] if not word.startswith("-")]
            output = self.call("exec", container, "sh", "-c", EXPLAIN, "sh", *names)
            return f"{container} {addresses}: {output.stdout}{output.stderr}"

        with ThreadPoolExecutor(4) as pool:
            return "\n".join(
                [
                    self.call("network", "inspect", "-f", "{{.Name}} {{json .IPAM}}", *networks).stdout,
                    self.call("ps", "-a", "--format={{.Names}}: {{.Status}}").stdout,
                    *pool.map(ask, running),
                ]
            )

    def service(self, project: str, name: str) -> str:
        """Return the id of the container that compose made for a service."""
        [found] = self.run(
            "ps",
            "-q",
            f"--filter=label=com.docker.compose.project={project}",
            f"--filter=label=com.docker.compose.service={name}",
        ).split()
        return found


@dataclass(frozen=True, slots=True, eq=False)
class DockerHosts:
    """Two hosts with a daemon each."""

    net: World
    docker: Mapping[str, Dockerd]

    def logs(self) -> str:
        """Return what may explain the failure of a test."""
        parts = [
            f"--- Docker on {host}\n{daemon.explain()}\n{self.net.lab.execute(host, 'weave', 'check').stdout}"
            for host, daemon in self.docker.items()
        ]
        return "\n".join([*parts, self.net.logs()])


@contextmanager
def docker_hosts(
    name: str,
    version: str = INSTALLED,
    *,
    real_name_server: str = "",
    daemon_options: tuple[str, ...] = (),
    options_by_host: Mapping[str, tuple[str, ...]] = frozendict(),
    router_options: tuple[str, ...] = (),
    security: tuple[str, ...] = TRUSTED,
    hosts: tuple[str, ...] = HOSTS,
) -> Iterator[DockerHosts]:
    """Have hosts with a daemon each; with a real name server they run systemd-resolved (see `Dockerd`)."""
    with (
        TemporaryDirectory(prefix=name, ignore_cleanup_errors=True) as place,
        fresh(name) as net,
        ThreadPoolExecutor() as pool,
    ):
        daemons: dict[str, Dockerd] = {}

        def start(daemon: Dockerd) -> None:
            daemon.start()
            daemon.add_image()

        def end(daemon: Dockerd) -> None:
            if "--live-restore" in daemon_options:  # otherwise containers end with it
                daemon.call("rm", "-f", *daemon.call("ps", "-aq").stdout.split())
            daemon.close()

        try:
            starting = []
            for number, host in enumerate(hosts, 1):
                its_place = Path(place) / host
                its_place.mkdir()
                net.lab.up(number, options=[*security, *router_options, f"--docker={its_place}/docker.sock"])
                daemons[host] = Dockerd(
                    net.lab.name,
                    host,
                    its_place,
                    version=version,
                    daemon_options=(*daemon_options, *options_by_host.get(host, ())),
                    real_name_server=real_name_server,
                )
                starting.append(pool.submit(start, daemons[host]))
            for started in starting:
                started.result()
            net.agreed(*hosts)
            yield DockerHosts(net, daemons)
        finally:
            list(pool.map(end, daemons.values()))

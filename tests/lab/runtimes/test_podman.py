"""Debian's Podman with the configuration of docs/reference/installation.md, on a lab host.

h1   router <- weave-net <- podman run --network weave      images are made here: no registry is asked
h2   router, and a container to talk to
"""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.conformance.cni.plugins import SHIM
from tests.lab.busybox import BUSYBOX, rootfs
from tests.lab.releases import release
from tests.lab.world import LAB, World, world
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY

DOCUMENT = Path(__file__).parents[3] / "docs" / "reference" / "installation.md"
pytestmark = [*LAB, pytest.mark.needs("podman", "runc", "/usr/lib/cni/portmap")]
IMAGE = "lab.local/busybox:1"
LIMITS = '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n'
"""Podman would raise them beyond ours, which a root without CAP_SYS_RESOURCE cannot."""
EXAMPLE = Path(__file__).parents[3] / "examples" / "podman" / "compose.yaml"


@dataclass(frozen=True, slots=True)
class Podman:
    """Podman on a host, with all that it keeps in one directory."""

    hosts: World
    place: Path
    program: Sequence[str] = ("podman",)

    def run(self, *words: str) -> str:
        """Run a command of podman and return what it printed; it must succeed."""
        done = self.attempt(*words)
        assert done.returncode == 0, f"podman {' '.join(words)}: {done.stderr}"
        return done.stdout.strip()

    def attempt(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command of podman."""
        return subprocess.run(
            [*self.command, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=60
        )

    @property
    def command(self) -> list[str]:
        """Return what runs podman on the host of the lab."""
        store = [
            f"--root={self.place}/root",
            f"--runroot={self.place}/run",
            f"--tmpdir={self.place}/tmp",
            "--storage-driver=vfs",
            "--cgroup-manager=cgroupfs",
            "--events-backend=file",
        ]
        variables = [f"CONTAINERS_CONF={self.place}/containers.conf", f"WEAVE_SOCKET={self.hosts.lab.socket('h1')}"]
        enter = ["nsenter", f"--net={kernel.NETNS_DIR / namespace(self.hosts.lab.name, 'h1')}"]  # mounts stay shared
        return [*enter, "env", *variables, *self.program, *store]

    @contextmanager
    def running(self, name: str, *options: str, command: Sequence[str] = ("sleep", "600")) -> Iterator[str]:
        """Have a container on the network of weave; give its address."""
        self.run("run", "--detach", "--network=weave", f"--name={name}", *options, IMAGE, *command)
        try:
            [seen] = json.loads(self.run("inspect", name))
            yield seen["NetworkSettings"]["Networks"]["weave"]["IPAddress"]
        finally:
            self.run("rm", "--force", "--time=0", name)


def podman_with_cni() -> list[str]:
    """Return the command that runs the machine's Podman, or Debian 12's if the machine has Podman 5, without CNI."""
    if kernel.run("podman", "--version").split()[-1].startswith(("3.", "4.")):
        return ["podman"]
    return release("bookworm+cni").command("podman", directory="usr/bin")


def documented(language: str) -> str:
    """Return the block that the manual has for Podman in a language."""
    chapter = DOCUMENT.read_text().partition("\n## Podman with CNI")[2]
    found = re.search(rf"```{language}\n(.*?)```", chapter, re.DOTALL)
    assert found is not None
    return found[1]


@pytest.fixture(scope="module")
def place() -> Iterator[Path]:
    """Give a directory with a short name: podman takes no more than 50 characters of it."""
    with TemporaryDirectory(prefix="podman", ignore_cleanup_errors=True) as made:
        yield Path(made)


@pytest.fixture(scope="module")
def podman(place: Path) -> Iterator[Podman]:
    (place / "net.d").mkdir()
    (place / "net.d" / "10-weave.conflist").write_text(documented("json"))
    (place / "bin").mkdir()
    (place / "bin" / "weave-net").symlink_to(SHIM)
    conf = documented("toml").replace('"/opt/cni/bin"', f'"{place}/bin"')
    # runc, because crun refuses a machine that mixes both versions of cgroups
    local = f'network_config_dir = "{place}/net.d"\n[engine]\nlock_type = "file"\nruntime = "runc"\n{LIMITS}'
    (place / "containers.conf").write_text(conf + local)
    (place / "rootfs.tar").write_bytes(rootfs())
    program = podman_with_cni()
    with world("podman", 2) as hosts:
        made = Podman(hosts, place, program)
        made.run("import", "--quiet", str(place / "rootfs.tar"), IMAGE)
        try:
            yield made
        finally:
            made.run("rm", "--all", "--force", "--time=0")


def test_a_container_gets_address_and_name_and_leaves_nothing(podman: Podman) -> None:
    hosts = podman.hosts
    with hosts.containers("h2", "there") as [there]:
        hosts.wait(
            "h1",
            lambda seen: "there.weave.local." in {row["Hostname"] for row in seen["DNS"]["Entries"]},
            "name of the other",
        )
        with podman.running("web") as address:
            hosts.wait(
                "h2", lambda seen: any(f"{address}/12" in row["Addresses"] for row in seen["Endpoints"]), "endpoint"
            )
            assert hosts.reaches("there", address)
            podman.run("exec", "web", "ping", "-c1", "-W3", there)
            assert there in podman.run("exec", "web", "nslookup", "there.weave.local")
            assert address in podman.run("exec", "web", "nslookup", "web.weave.local")
        hosts.wait(
            "h1",
            lambda seen: not any(f"{address}/12" in row["Addresses"] for row in seen["Endpoints"]),
            "endpoint of a container that is gone",
        )
        # the address is released after the veth is deleted
        hosts.until(
            lambda: json.dumps(hosts.lab.client("h1").request_json("GET", "ip")),
            lambda owned: f'"{address}/' not in owned,
            "address of a container that is gone",
        )


def test_containers_and_pods_have_their_labels(podman: Podman) -> None:
    def list_apps() -> set[str]:
        return {row["Labels"].get("app") for row in podman.hosts.report("h1")["Endpoints"]} - {None}

    with podman.running("labelled", "--label=app=db"):
        assert list_apps() == {"db"}
    infra = (f"--infra-image={IMAGE}", "--infra-command=sleep 600")
    # With cgroup v2 and without systemd, the cgroup that Podman 4.3 creates for a pod denies /dev/null.
    podman.run("pod", "create", "--share-parent=false", "--network=weave", "--name=shop", *infra)
    try:
        podman.run("pod", "start", "shop")
        podman.run("create", "--pod=shop", "--label=app=shop", IMAGE, "true")
        podman.hosts.until(list_apps, lambda apps: apps == {"shop"}, "the label of a container that joined a pod")
    finally:
        podman.run("pod", "rm", "--force", "--time=0", "shop")


def test_check_reports_a_container_that_has_lost_its_interface(podman: Podman) -> None:
    hosts = podman.hosts
    with hosts.containers("h2", "client"), podman.running("cut", "--cap-add=NET_ADMIN"):
        podman.run("exec", "cut", "ip", "link", "delete", "eth0")
        hosts.until(
            lambda: hosts.lab.execute("h2", "weave", "check", "client", "cut", timeout=60).stdout,
            lambda seen: "BROKEN container on h1: cut has lost its interface eth0" in seen,
            "is silent",
            90.0,
        )
    assert "lost its interface" not in hosts.lab.execute("h1", "weave", "check").stdout


def test_address_aliases_and_ports_are_as_requested(podman: Podman) -> None:
    hosts = podman.hosts
    options = ("--ip=10.40.9.9", "--mac-address=02:42:ac:11:00:09", "--network-alias=shop", "--publish=8080:80")
    serve = ("sh", "-c", "while :; do echo here | nc -l -p 80; done")
    with podman.running("asked", *options, command=serve) as address:
        assert address == "10.40.9.9"
        assert "02:42:ac:11:00:09" in podman.run("exec", "asked", "ip", "link", "show", "eth0")
        hosts.wait(
            "h2", lambda seen: "shop.weave.local." in {row["Hostname"] for row in seen["DNS"]["Entries"]}, "alias"
        )
        assert "here" in hosts.inside("h2", str(BUSYBOX), "nc", "-w", "3", "198.51.100.1", "8080")


def test_a_container_of_podman_can_be_attached_by_name_and_id(podman: Podman) -> None:
    podman.run("run", "--detach", "--network=none", "--name=alone", IMAGE, "sleep", "600")
    ident = podman.run("inspect", "--format={{.Id}}", "alone")
    try:
        address = podman.hosts.weave("h1", "attach", ident).strip()
        assert f"inet {address}/12" in podman.run("exec", "alone", "ip", "address", "show", "ethwe")
        assert podman.hosts.weave("h1", "attach", ident[:12]).strip() == address
        assert podman.hosts.weave("h1", "detach", ident).strip() == address
    finally:
        podman.run("rm", "--force", "--time=0", "alone")


@pytest.mark.needs("podman-compose")
@pytest.mark.compat
def test_the_example_works_with_compose(podman: Podman) -> None:
    program = podman.place / "podman"
    program.write_text(f'#!/bin/sh\nexec {shlex.join(podman.command)} "$@"\n')
    program.chmod(0o755)

    def compose(*words: str) -> None:
        done = subprocess.run(
            ["podman-compose", f"--podman-path={program}", f"--file={EXAMPLE}", *words],
            env={**os.environ, "IMAGE": IMAGE},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=90,
        )
        assert done.returncode == 0, done.stderr

    compose("up", "--detach")
    try:
        with podman.hosts.containers("h2", "asking"):
            podman.hosts.until(
                lambda: podman.hosts.inside("asking", "dig", "+short", "web.weave.local.").strip(),
                bool,
                "the service has no name",
            )
            assert podman.hosts.reaches("asking", "web.weave.local")
        podman.run("exec", "podman_client_1", "wget", "-qO-", "http://web/")
    finally:
        compose("down")


UDP_ECHO = read_script("udp/client_address_server")
UDP_QUERY = read_script("udp/query_from_fixed_port")


@contextmanager
def netavark_container(hosts: World, name: str) -> Iterator[None]:
    """Call the plugin as netavark does, for a UDP server on h1. `make test-runtimes` runs the real Podman 5."""
    netns = namespace(hosts.lab.name, "h1", name)
    request = json.dumps(
        {
            "container_id": name,
            "container_name": name,
            "network": {"name": "mesh"},
            "network_options": {"interface_name": "eth0"},
            "port_mappings": [{"host_ip": "", "host_port": 52, "container_port": 52, "protocol": "udp", "range": 2}],
        }
    )

    def call(verb: str) -> None:
        done = subprocess.run(
            [SHIM, verb, kernel.NETNS_DIR / netns],
            input=request,
            text=True,
            capture_output=True,
            env={"WEAVE_SOCKET": str(hosts.lab.socket("h1"))},
            check=False,
        )
        assert done.returncode == 0, done.stdout

    kernel.add_namespace(netns)
    try:
        call("setup")
        with subprocess.Popen(kernel.inside(netns, sys.executable, "-ISc", UDP_ECHO)) as server:
            try:
                yield
            finally:
                server.kill()
        call("teardown")
    finally:
        kernel.delete_namespace(netns)


def test_a_udp_flow_follows_a_port_that_netavark_publishes_again(podman: Podman) -> None:
    hosts = podman.hosts

    def seen_client(host: str, address: str) -> str:
        return hosts.until(lambda: hosts.python(host, UDP_QUERY, address).strip(), bool, f"no reply from {address}")

    for name in ("first", "second"):
        with netavark_container(hosts, name):
            assert seen_client("h2", "198.51.100.1") == "198.51.100.2"
            seen_client("h1", "127.0.0.1")
            with hosts.containers("h1", "client"):  # port 53 is published, and weave DNS still answers
                assert hosts.inside("client", "dig", "+short", f"{name}.weave.local.").startswith("10.")
    assert "weave_published" not in hosts.inside("h1", "nft", "list", "tables")
    assert hosts.inside("h1", "sysctl", "-n", "net.ipv4.conf.weave.route_localnet").strip() == "0"


def test_a_docker_container_reaches_only_the_published_port_through_its_gateway_bridge(podman: Podman) -> None:
    hosts = podman.hosts
    host, client = namespace(hosts.lab.name, "h1"), namespace(hosts.lab.name, "h1", "docker")

    def query(address: str) -> str:
        command = kernel.inside(client, sys.executable, "-ISc", UDP_QUERY, address)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    kernel.add_namespace(client)
    try:
        for netns, command in (
            (host, f"link add {DOCKER_GATEWAY} up type veth peer name eth0 netns {client}"),
            (host, f"address add 172.18.0.1/24 dev {DOCKER_GATEWAY}"),
            (client, "address add 172.18.0.2/24 dev eth0"),
            (client, "link set eth0 up"),
            (client, "route add default via 172.18.0.1"),
        ):
            kernel.run("ip", "-n", netns, *command.split())
        with netavark_container(hosts, "server"):
            assert DOCKER_GATEWAY in hosts.inside("h1", "nft", "list", "table", "inet", "weave_walls")
            hosts.until(lambda: query("198.51.100.1"), "172.18.0.2".__eq__, "no reply from the published port")
            assert not query(hosts.weave("h1", "dns", "lookup", "server").split()[0])
    finally:
        kernel.delete_namespace(client)

"""A NAS at home is a service for the VPS and for an office that has its own device at the same address.

The tests share the service, and the last one cuts the power of home2.
"""

import hashlib
import json
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.lab.dockerd import IMAGE
from tests.lab.wan.network import HOSTS, Wan, script
from tests.lab.wan.underlay import LAN_GATEWAY_IP, NAS_IP
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "conntrack")]
RECIPE = "Reach a device on another location's LAN"
PROJECT_FILE = Path(__file__).with_name("backup.yaml")
LARGE_FILE = Random(0).randbytes(10 << 20)
FAILOVER_S = 15.0
CONNECTIONS = 12
"""All of these connections miss one of two backends in 1 of 2,000 runs."""
CLOSED_PORT = 8000
COUNT_INTRUSIONS = f"""table ip watch {{ chain input {{ type filter hook prerouting priority -300
    th dport {CLOSED_PORT} counter
    ip saddr 10.32.0.0/12 counter
}}; }}"""


@dataclass(frozen=True, slots=True)
class Container:
    wan: Wan
    host: str
    name: str

    def shell(self, command: str) -> str:
        return self.wan.docker[self.host].call("exec", self.name, "sh", "-c", command).stdout.strip()

    def fetch(self, server: str) -> str:
        """Return the name of the device that answers."""
        return self.shell(f"busybox timeout 3 wget -qO- http://{server}:445/name")

    def wait_for(self, server: str, device: str = "home-nas") -> None:
        self.wan.until(lambda: self.fetch(server), device.__eq__, f"{self.name} does not reach {device} as {server}")

    def in_netns(self, command: str) -> str:
        """Return a command for the container's host that runs as root in the container's network namespace."""
        pid = self.wan.docker[self.host].run("inspect", "-f", "{{.State.Pid}}", self.name)
        return f"nsenter --target={pid} --net {command}"


@dataclass(frozen=True, slots=True)
class Clients:
    proxy: Container
    """On the VPS, in a shared network."""
    local: Container
    """On a `--via` host."""
    office: Container
    """In the network of a Compose project."""
    sealed: Container
    """In an internal network."""
    home1_before: set[str]


def service(wan: Wan, host: str, name: str = "nas") -> dict[str, Any]:
    return next((row for row in json.loads(wan.succeed(host, "weave service ls --json")) if row["Name"] == name), {})


def wait_for_via_hosts(wan: Wan, *via_hosts: str, observer: str = "office1") -> None:
    def hosts_that_are_up() -> set[str]:
        return {row["NickName"] for row in service(wan, observer).get("Backends", ()) if row["State"] == "up"}

    wan.until(hosts_that_are_up, set(via_hosts).__eq__, f"the backends that are up are not on {via_hosts}")


def add_documented_service(wan: Wan) -> None:
    [(host, add), *_] = wan.documented_commands(RECIPE)
    wan.succeed(host, add)
    wait_for_via_hosts(wan, "home1", "home2")


@pytest.fixture(scope="module")
def clients(wan: Wan, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clients]:
    with ExitStack() as stack:
        for device in ("home-nas", "office-nas"):
            files = tmp_path_factory.mktemp(device)
            (files / "name").write_text(device)
            (files / "large").write_bytes(LARGE_FILE)
            server = stack.enter_context(wan.running(device, script("packets/device", files) + " 2> /dev/null"))
            assert server.stdout is not None
            assert server.stdout.readline() == "ready\n"
        for host, name in (("vps", "proxy"), ("home1", "local")):
            wan.docker[host].create_network("shared", "--opt=subnet=common")
            wan.docker[host].run("run", "-d", "--network=shared", f"--name={name}", IMAGE, "sleep", "86400")
        office = wan.docker["office1"]
        office.start_project("backup", PROJECT_FILE)
        wan.wait_for_link_modes()
        before = wan.kernel_state("home1")
        add_documented_service(wan)
        yield Clients(
            Container(wan, "vps", "proxy"),
            Container(wan, "home1", "local"),
            *(Container(wan, "office1", office.service("backup", name)) for name in ("client", "sealed")),
            before,
        )


def test_containers_and_hosts_of_all_sites_reach_the_device_by_name(wan: Wan, clients: Clients) -> None:
    for container in (clients.proxy, clients.local, clients.office):
        container.wait_for("nas")
    assert clients.office.fetch(NAS_IP) == "office-nas"
    digest = clients.office.shell("busybox timeout 120 wget -qO- http://nas:445/large | busybox sha256sum")
    assert digest.split()[0] == hashlib.sha256(LARGE_FILE).hexdigest()
    for host in ("vps", "home1", "office1"):
        server = wan.succeed(host, "weave dns args").split()[0].removeprefix("--dns=")
        fetch = f"timeout 10 busybox wget -qO- http://$(dig +short @{server} nas.weave.local):445/name"
        assert wan.succeed(host, fetch) == "home-nas"


def test_check_and_flows_treat_it_as_a_service(wan: Wan, clients: Clients) -> None:
    commands = [*wan.documented_commands(RECIPE)[1:], ("vps", "weave trace proxy nas 445/tcp"), ("vps", "weave check")]
    for host, command in commands:
        wan.until(partial(wan.run, host, command), lambda done: not done.returncode, f"`{command}` fails")
    clients.proxy.wait_for("nas")
    wan.until(
        lambda: json.loads(wan.succeed("vps", "weave flows --from proxy --to nas --json"))["Flows"],
        lambda flows: {(flow["To"]["Name"], flow["Port"]) for flow in flows} == {("via-nas", 445)},
        "the flow to the service is not listed",
    )


def test_a_dns_name_and_udp_work_and_a_removed_port_closes(wan: Wan, clients: Clients) -> None:
    wan.succeed("home1", f"echo {NAS_IP} nas.lan >> /etc/hosts")
    add = "weave service add named 445 {} --to nas.lan --via home1"
    [address] = wan.succeed("vps", add.format("53:5000/udp") + " --address net:default").split()
    clients.proxy.wait_for("named")
    for size in (100, 4000):
        echo = clients.proxy.in_netns(script("udp/echo_once", address, 53, size))
        wan.until(lambda echo=echo: wan.run("vps", echo).stdout, f"{size}\n".__eq__, f"no echo of {size} bytes")
    assert clients.office.fetch("named") == "", "--address limits the service to the common subnet"
    [forwarder] = service(wan, "vps", "named")["Backends"]
    direct = clients.proxy.in_netns(script("udp/echo_once", forwarder["Address"], 5000, 100))
    wan.succeed("vps", direct)
    wan.succeed("vps", add.format("") + " --address net:default")
    wan.until(lambda: wan.run("vps", direct).returncode, bool, "the removed port stays open")
    wan.succeed("vps", "weave service rm named")


def test_nothing_else_on_the_lan_is_reachable(wan: Wan, clients: Clients) -> None:
    def intrusions() -> int:
        rules = wan.succeed("home-nas", "nft list table ip watch").split("packets ")[1:]
        return sum(int(rule.split()[0]) for rule in rules)

    assert clients.sealed.fetch("nas") == ""
    wan.succeed("home-nas", "nft -f -", COUNT_INTRUSIONS)
    endpoints = json.loads(wan.succeed("vps", "weave report"))["Endpoints"]
    next_hops = [
        address.removesuffix("/12")
        for row in endpoints
        for address in row["Addresses"]
        if row["NickName"] in ("home1", "home2") and row["ContainerID"].startswith(("via:", "weave:"))
        if address.endswith("/12")
    ]
    assert len(next_hops) == 4, "two hosts and two forwarders"
    for container in (clients.proxy, clients.local):
        for next_hop in next_hops:
            route = container.in_netns(f"ip route replace {NAS_IP} via {next_hop}")
            knocks = [script("packets/knock", NAS_IP, 445, CLOSED_PORT), script("packets/knock", next_hop, CLOSED_PORT)]
            wan.succeed(container.host, " && ".join([route, *map(container.in_netns, knocks)]))
        wan.succeed(container.host, container.in_netns(f"ip route delete {NAS_IP}"))
    assert intrusions() == 0
    for host in ("home1", "home2"):
        assert "packets 0 " not in wan.succeed(host, "nft list chain inet weave_via drop_routed")
    wan.succeed("home1", script("packets/knock", NAS_IP, CLOSED_PORT))
    assert intrusions() > 0, "the counters work"


@pytest.mark.variant
def test_open_connections_survive_a_restart_of_each_router(wan: Wan, clients: Clients) -> None:
    [address] = [text for text in service(wan, "office1")["Addresses"] if text in clients.office.shell("nslookup nas")]
    with ExitStack() as stack:
        command = clients.office.in_netns(f"busybox nc {address} 2049")
        connections = [stack.enter_context(wan.running("office1", command)) for _ in range(CONNECTIONS)]
        for host in (None, *HOSTS):
            if host is not None:
                wan.restart_router(host)
                wait_for_via_hosts(wan, "home1", "home2", observer=host)
            for connection in connections:
                print(f"after {host}", file=connection.stdin, flush=True)
            assert {connection.stdout.readline() for connection in connections} == {f"after {host}\n"}


@pytest.mark.variant
def test_a_host_can_turn_off_its_role(wan: Wan, clients: Clients) -> None:
    wan.succeed("home1", "weave config set no-via")
    wait_for_via_hosts(wan, "home2")
    assert "--no-via" in wan.succeed("home1", "weave status")
    assert (
        "runs with --no-via" in wan.run("vps", f"weave service add router 80 --to {LAN_GATEWAY_IP} --via home1").stderr
    )
    wan.until(lambda: wan.succeed("home1", "nft list tables"), lambda text: "weave_via" not in text, "the table stays")
    clients.local.wait_for("nas")
    wan.succeed("home1", "weave config unset no-via")
    wait_for_via_hosts(wan, "home1", "home2")


def test_the_removal_leaves_nothing(wan: Wan, clients: Clients) -> None:
    clients.office.wait_for("nas")
    wan.succeed("office1", "weave service rm nas")
    wan.until(lambda: wan.kernel_state("home1") ^ clients.home1_before, set().__eq__, "the state of home1 differs")
    leftovers = (
        "nft list tables | grep weave_via; conntrack -L -n -s 10.32.0.0/12 -d {nas}; "
        "for pid in $(ip netns pids {netns}); do grep -as WEAVE_FORWARDER /proc/$pid/environ; done"
    )
    for host in ("home1", "home2"):
        command = leftovers.format(nas=NAS_IP, netns=wan.netns(host))
        wan.until(lambda h=host, c=command: wan.run(h, c).stdout, "".__eq__, f"{host} has leftovers")
    add_documented_service(wan)


@pytest.mark.variant
def test_new_connections_use_the_other_host_after_a_power_cut(wan: Wan, clients: Clients) -> None:
    def connect_many_times() -> float | None:
        """Return the time at which a series of successful connections began; None if one failed."""
        started_at = time.monotonic()
        output = clients.office.shell(" && ".join(["busybox timeout 2 wget -qO- http://nas:445/name"] * CONNECTIONS))
        return started_at if output == "home-nas" * CONNECTIONS else None

    def expect_failover(survivor: str) -> None:
        cut_at = time.monotonic()
        wait_for_via_hosts(wan, survivor)
        elapsed_s = wan.until(connect_many_times, bool, "new connections still fail") - cut_at
        print(f"failover to {survivor}: {elapsed_s:.1f} s (goal: {FAILOVER_S:g} s)")
        assert elapsed_s <= FAILOVER_S or not os.environ.get("WAN_CHECK_TIMES"), "the goal needs an idle machine"

    clients.office.wait_for("nas")
    with wan.unplugged("home1"):  # one of the two hosts also relays the office's traffic to the other
        expect_failover("home2")
    wait_for_via_hosts(wan, "home1", "home2")
    wan.cut_power("home2")
    expect_failover("home1")

"""A mail server at home uses the address of the VPS, for inbound and for outbound connections.

The servers run in the network namespace of a Compose container on home1, whose default route is Docker's.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest
import yaml

from tests.lab.dockerd import IMAGE
from tests.lab.wan.network import DOCKER_HOSTS, GUIDE, Wan, script
from tests.lab.wan.underlay import INTERNET_IP, NAS_IP, SITE_PUBLIC_IPS, VPS_PUBLIC_IP
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd"), pytest.mark.timeout(600)]
RECIPE = "Publish a mail or game server"
SMTP_SERVER = "/usr/bin/python3 -um aiosmtpd -n -d -c aiosmtpd.handlers.Sink -l 0.0.0.0:25"
MESSAGE = "Subject: test\r\n\r\n" + f"{'x' * 70}\r\n" * 15000
"""A megabyte, so that most segments have the full size."""
GAME_PORT = 27020
COUNT_DIRECT_PACKETS = f"""table ip direct; delete table ip direct; table ip direct {{
  counter direct {{}}
  counter through_vps {{}}
  chain input {{
    type filter hook input priority 0
    tcp dport 7000 ip saddr != {VPS_PUBLIC_IP} counter name direct
    tcp dport 7000 ip saddr {VPS_PUBLIC_IP} counter name through_vps
  }}
}}"""

DOCKER_RAW_TABLE = "table ip raw"
"""Docker 28 creates this table for its first container on a bridge, and never deletes it."""
COUNT_CONTAINER_PACKETS = """table ip containers {
  chain prerouting { type filter hook prerouting priority -300; ip saddr 10.32.0.0/12 counter; }
}"""


def read_project() -> Any:
    """Return the recipe's Compose file."""
    return yaml.safe_load(dedent(GUIDE.read_text().partition(RECIPE)[2].split("```")[1].removeprefix("yaml")))


@dataclass(frozen=True, slots=True)
class Mail:
    """The lab with the recipe applied."""

    wan: Wan
    pid: str
    smtp_log: Path

    def place(self, name: str, command: str) -> tuple[str, str]:
        """Return the machine and the command that run a command on a machine, or in the container `smtp`."""
        return ("home1", f"nsenter -n -t {self.pid} {command}") if name == "smtp" else (name, command)

    def output(self, place: str, command: str) -> str:
        return self.wan.run(*self.place(place, command)).stdout.strip()

    def running(self, place: str, command: str) -> AbstractContextManager[subprocess.Popen[str]]:
        return self.wan.running(*self.place(place, command))

    @contextmanager
    def serving(self, place: str, command: str) -> Iterator[None]:
        with self.running(place, command) as server:
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
            yield

    def expect(self, place: str, command: str, text: str) -> None:
        """Repeat a command until its output contains a text."""
        self.wan.until(lambda: self.output(place, command), lambda seen: text in seen, f"{place} never sees {text!r}")

    def host_state(self, host: str) -> set[str]:
        """Return a host's kernel state, without what Docker and duplicate address detection change."""
        lines = (line for line in self.wan.kernel_state(host) if not line.startswith(DOCKER_RAW_TABLE))
        return {line for line in lines if line.startswith("table") or not ("fe80:" in line or "docker0" in line)}

    def container_state(self) -> str:
        return self.output("smtp", "sh -c 'ip rule; ip -4 route show table all; nft list tables | sort'")


@pytest.fixture(scope="module")
def mail(wan: Wan, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mail]:
    """Follow the recipe. Afterwards, undo it, and check that nothing remains in the kernel."""
    directory, docker = tmp_path_factory.mktemp("mail"), wan.docker["home1"]
    project = read_project()
    name = project.pop("name")
    project["services"]["smtp"] |= {
        "image": IMAGE,
        "command": "sleep 100000",
        "ports": [f"{GAME_PORT}:{GAME_PORT}/udp"],
    }
    (file := directory / "compose.yaml").write_text(json.dumps(project))
    docker.start_project(name, file)
    subnet = docker.run("network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}}", f"{name}_default")
    made = Mail(wan, docker.run("inspect", "-f", "{{.State.Pid}}", docker.service(name, "smtp")), directory / "log")
    with made.running("smtp", f"{SMTP_SERVER} 2>{made.smtp_log}"):
        for host in DOCKER_HOSTS:
            made.expect(host, "nft list ruleset", subnet)
        wan.until(made.container_state, lambda state: "weave_primary" in state, "the container has no NAT table")
        before = {host: made.host_state(host) for host in ("vps", "home1")}, made.container_state()
        for host, command in wan.documented_commands(RECIPE):
            assert not wan.run(host, command).stderr
        wan.succeed("home1", "weave service add game 27015-27030/udp 7000 --check none --of mail/smtp --publish vps")
        wan.succeed("office1", "weave egress add --via vps --from label:app=game")  # must not replace the first rule
        yield made
        wan.succeed("vps", "weave service rm mail game && weave egress rm --via vps")
        for host, state in before[0].items():
            wan.until(
                lambda host=host, state=state: made.host_state(host) ^ state, set().__eq__, f"{host} has leftovers"
            )
        wan.until(made.container_state, before[1].__eq__, "the container has leftovers")
    docker.compose(name, file, "down")


def test_the_smtp_server_logs_the_ip_of_each_client(mail: Mail) -> None:
    send = f"curl -sS -m 60 smtp://{VPS_PUBLIC_IP} --mail-from a@example.org --mail-rcpt b@example.com -T -"
    mail.expect("internet", script("tcp/read_quickly", VPS_PUBLIC_IP, 25), "220 ")
    for client, address in {"internet": INTERNET_IP, "home-nas": SITE_PUBLIC_IPS["home"]}.items():
        mail.wan.succeed(client, send, MESSAGE)
        assert any(f"('{address}'," in line and "DATA" in line for line in mail.smtp_log.read_text().splitlines())


@pytest.mark.parametrize("size", [10, 4000])
def test_a_udp_server_on_the_wildcard_address_answers_through_the_vps_and_through_docker(mail: Mail, size: int) -> None:
    with mail.serving("smtp", script("udp/wildcard_echo_server", "game", GAME_PORT)):
        mail.expect("internet", script("udp/exchange", VPS_PUBLIC_IP, GAME_PORT, size), f"game {INTERNET_IP}")
        mail.expect("home-nas", script("udp/exchange", "192.168.1.2", GAME_PORT, size), "game 192.168.1.20")


def test_an_outbound_udp_flow_keeps_its_source_port(mail: Mail) -> None:
    with mail.serving("internet", script("udp/wildcard_echo_server", "master", 27010)):
        mail.expect("smtp", script("udp/exchange", INTERNET_IP, 27010, 10), f"master {VPS_PUBLIC_IP} 40000")


def test_a_later_listener_wins_also_for_an_open_udp_flow(mail: Mail) -> None:
    exchange = script("udp/exchange", VPS_PUBLIC_IP, 27021, 10)
    with mail.serving("smtp", script("udp/wildcard_echo_server", "game", 27021)):
        mail.expect("internet", exchange, "game")
        with mail.serving("vps", script("udp/wildcard_echo_server", "vps", 27021)):
            with mail.serving("vps", script("tcp/client_address_server")):
                assert mail.output("internet", script("tcp/read_once", VPS_PUBLIC_IP, 7000)) == INTERNET_IP
            mail.expect("internet", exchange, "vps")
            mail.expect("office1", "weave check", "does not publish port 27021/udp of the service game: the process")
        mail.expect("internet", exchange, "game")


def test_a_port_that_docker_publishes_later_wins(mail: Mail) -> None:
    docker, greeting = mail.wan.docker["vps"], script("tcp/read_quickly", VPS_PUBLIC_IP, 25)
    container = docker.run(
        "run", "-d", "-p", "25:25", IMAGE, "busybox", "nc", "-ll", "-p", "25", "-e", "busybox", "echo", "docker"
    )
    try:
        mail.expect("internet", greeting, "docker")
        mail.expect("home1", "weave service ls", "vps does not publish port 25/tcp of the service mail: Docker has")
    finally:
        docker.run("rm", "-f", container)
    mail.expect("internet", greeting, "220 ")


def test_the_ports_of_ssh_and_of_another_service_are_refused(mail: Mail) -> None:
    for ports, reason in (("20-23", "reserved for SSH"), ("587", "published for the service mail")):
        assert reason in mail.wan.run("home1", f"weave service add other {ports} --publish vps").stderr


def test_a_container_cannot_route_into_the_lan_of_another_site(mail: Mail) -> None:
    wan, list_guard = mail.wan, "nft list chain inet weave_via drop_routed"
    mail.expect("office1", list_guard, "packets 0 ")
    mail.expect("office1", "ip -4 -brief address show weave", "/12")
    [gateway] = re.findall(r"(\S+)/12", wan.succeed("office1", "ip -4 -brief address show weave"))
    netns = wan.netns("intruder")
    wan.succeed("home2", f"ip netns add {netns} && weave attach /run/netns/{netns}")
    try:
        wan.succeed("office-nas", "nft -f -", COUNT_CONTAINER_PACKETS)
        wan.succeed("home2", f"ip -n {netns} route add {NAS_IP} via {gateway}")

        def knock() -> str:
            wan.succeed("home2", f"ip netns exec {netns} {script('packets/knock', NAS_IP, 445)}")
            return wan.succeed("office1", list_guard)

        wan.until(knock, lambda guard: "packets 0 " not in guard, "office1 drops no packet")
        assert "packets 0 " in wan.succeed("office-nas", "nft list table ip containers")
    finally:
        wan.succeed("home2", f"weave detach /run/netns/{netns} && ip netns delete {netns}")


@pytest.mark.variant
def test_open_connections_survive_a_restart_of_each_router(mail: Mail) -> None:
    with ExitStack() as stack:
        clients = []
        for server, client, address in (("smtp", "internet", VPS_PUBLIC_IP), ("internet", "smtp", INTERNET_IP)):
            stack.enter_context(mail.serving(server, script("tcp/threaded_echo_server", 7000)))
            clients.append(
                stack.enter_context(mail.running(client, script("tcp/echo_client_with_checkpoints", address, 7000)))
            )
        for host in (None, *DOCKER_HOSTS):
            if host is not None:
                mail.wan.restart_router(host)
                mail.wan.until(lambda host=host: is_settled(mail, host), bool, f"{host} does not sync")
            for process in clients:
                print(file=process.stdin, flush=True)
                assert process.stdout is not None
                assert process.stdout.readline() == "ok\n", f"a connection broke after the restart of {host}"


def is_settled(mail: Mail, host: str) -> bool:
    services = json.loads(mail.output(host, "weave service ls --json") or "[]")
    states = {row["State"] for service in services for row in (*service["Backends"], *service.get("Published", ()))}
    return states == {"up", "published"}


def test_outbound_connections_leave_from_the_vps_and_are_dropped_while_it_is_down(mail: Mail) -> None:
    connect = script("tcp/read_once", INTERNET_IP, 7000)
    with mail.serving("internet", script("tcp/client_address_server")):
        mail.wan.succeed("internet", "nft -f -", COUNT_DIRECT_PACKETS)
        mail.expect("smtp", connect, VPS_PUBLIC_IP)
        with mail.wan.unplugged("vps"):
            mail.expect("home1", "weave egress ls", "the host vps is unreachable")
            assert not mail.output("smtp", connect)
        mail.expect("smtp", connect, VPS_PUBLIC_IP)
    assert count_packets(mail, "direct") == 0


@pytest.mark.variant
def test_a_container_that_starts_with_docker_sends_nothing_directly(mail: Mail, tmp_path: Path) -> None:
    """Docker serves no API while it restores containers, so the container starts without its id and its labels."""
    docker, project = mail.wan.docker["office1"], read_project()
    name = project.pop("name")
    send = f"while true; do busybox nc -w 1 {INTERNET_IP} 7000 & busybox usleep 30000; done"
    queue = {"image": IMAGE, "labels": {"app": "game"}, "restart": "unless-stopped", "stop_signal": "SIGKILL"}
    project["services"] = {"queue": queue | {"command": ["busybox", "sh", "-c", send]}}
    (file := tmp_path / "compose.yaml").write_text(json.dumps(project))
    mail.wan.succeed("internet", "nft -f -", COUNT_DIRECT_PACKETS)
    docker.start_project(name, file)
    try:
        for restarts in range(3):
            if restarts:
                docker.stop()
                mail.wan.succeed("internet", "nft reset counter ip direct through_vps")
                docker.start()
            mail.wan.until(lambda: count_packets(mail, "through_vps"), lambda count: count > 60, "nothing is sent")
            assert count_packets(mail, "direct") == 0, f"after {restarts} restarts of Docker"
    finally:
        docker.compose(name, file, "down")


def count_packets(mail: Mail, counter: str) -> int:
    return int(mail.output("internet", f"nft list counter ip direct {counter}").partition("packets")[2].split()[0])


@pytest.mark.variant
def test_a_host_with_no_via_masquerades_no_container(mail: Mail) -> None:
    connect = script("tcp/read_once", INTERNET_IP, 7000)
    with mail.serving("internet", script("tcp/client_address_server")):
        mail.expect("smtp", connect, VPS_PUBLIC_IP)
        mail.wan.succeed("vps", "weave config set no-via")
        mail.wan.restart_router("vps")
        mail.expect("home1", "weave egress ls", "the router on vps runs with --no-via")
        mail.wan.until(lambda: mail.output("smtp", connect), "".__eq__, "the VPS still masquerades")
        assert "--no-via" in mail.wan.run("home1", "weave egress add --via vps --from label:app=other").stderr
        mail.wan.succeed("vps", "weave config unset no-via")
        mail.wan.restart_router("vps")
        mail.expect("smtp", connect, VPS_PUBLIC_IP)

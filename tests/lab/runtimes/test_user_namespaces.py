"""Containers whose network namespaces belong to a user namespace, where recent kernels forbid header rewrites.

h1: web        h2: db, the backend of the service `store`        LAN: the client of an external IP
"""

import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, USERNS_REMAP, DockerHosts, docker_hosts
from tests.lab.world import LAB
from weave.lab import kernel, names
from weave.net.host.namespace import namespace, run_in_netns
from weave.nft.header_rewrites import FORBIDDEN, can_rewrite_headers

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
SUBNET = "10.42.7.0/24"
SERVICE_IP, EXTERNAL_IP, CLIENT_IP = "10.42.7.200", "198.51.100.150", "198.51.100.252"
DEADLINE_S = 60


@contextmanager
def shop(*daemon_options: str, db_options: tuple[str, ...] = ()) -> Iterator[DockerHosts]:
    with docker_hosts("userns", daemon_options=daemon_options) as hosts:
        hosts.net.inside(names.SWITCH, "ip", "address", "add", f"{CLIENT_IP}/24", "dev", "br0")
        for docker, name, options in zip(hosts.docker.values(), ("web", "db"), ((), db_options), strict=True):
            docker.create_network("shop", "--ipam-driver=weave", f"--subnet={SUBNET}")
            docker.run("run", "-d", f"--name={name}", "--network=shop", *options, IMAGE, "serve", name)
        assert hosts.docker["h1"].run("exec", "web", "cat", "/proc/self/uid_map").split()[2] == "65536"
        hosts.net.weave("h1", "service", "add", "store", "80", "--of=db", f"--address={SERVICE_IP}/24")
        yield hosts


def expect_db_at(hosts: DockerHosts, *servers: str) -> None:
    for server in servers:
        wget = ("exec", "web", "busybox", "timeout", "4", "wget", "-qO-", f"http://{server}/")
        hosts.net.until(lambda wget=wget: hosts.docker["h1"].call(*wget).stdout, "db".__eq__, server, DEADLINE_S)


def expect_check_to_pass(hosts: DockerHosts) -> None:
    done = hosts.net.lab.execute("h1", "weave", "check", timeout=2 * DEADLINE_S)
    assert done.returncode == 0, done.stdout + done.stderr


def pid_of_db(hosts: DockerHosts) -> int:
    return int(hosts.docker["h2"].run("inspect", "-f", "{{.State.Pid}}", "db"))


def open_udp_socket(netns: Path | int) -> socket.socket:
    with namespace(netns) as descriptor:
        sock = run_in_netns(descriptor, lambda: socket.socket(type=socket.SOCK_DGRAM))
    sock.settimeout(1)
    return sock


def expect_reply_from_wildcard_udp_server(hosts: DockerHosts) -> None:
    lan = kernel.NETNS_DIR / names.namespace(hosts.net.lab.name, names.SWITCH)
    with open_udp_socket(pid_of_db(hosts)) as server:
        server.bind(("", 3000))

        def echo() -> bytes:
            with open_udp_socket(lan) as client, suppress(TimeoutError, ConnectionRefusedError):
                client.connect((EXTERNAL_IP, 3000))
                client.send(b"?")
                server.sendto(*server.recvfrom(1))
                return client.recv(1)
            return b""

        hosts.net.until(echo, bool, "the backend's reply does not reach the client", DEADLINE_S)


def expect_policy_to_deny_masqueraded_lan(hosts: DockerHosts) -> None:
    """`db` admits its subnet, in which h1 has the IP to which it masquerades the LAN."""
    net = hosts.net
    db_ip = hosts.docker["h2"].run("inspect", "-f", "{{.NetworkSettings.Networks.shop.IPAddress}}", "db")
    net.weave("h1", "expose", f"net:{SUBNET}")
    net.inside(names.SWITCH, "ip", "route", "add", SUBNET, "via", str(names.underlay_address(1)))
    net.until(lambda: net.reaches("h1", db_ip), bool, "h1 does not reach db")
    assert not net.reaches(names.SWITCH, db_ip)


def test_containers_with_userns_remap_resolve_names_and_use_services() -> None:
    with shop(USERNS_REMAP) as hosts:
        expect_db_at(hosts, SERVICE_IP, "db", "store")
        expect_check_to_pass(hosts)
        options = ("--of=db", "--check=none", "--exclude-host=h2", f"--external-ip={EXTERNAL_IP}")
        hosts.net.weave("h1", "service", "add", "game", "3000/udp", *options)
        expect_reply_from_wildcard_udp_server(hosts)
        hosts.net.weave("h2", "service", "add", "voice", "3001/udp", "--of=db", "--check=none", "--publish=h2")
        with namespace(pid_of_db(hosts)) as descriptor:
            expected_count = 0 if can_rewrite_headers(descriptor) else 1
        hosts.net.until(lambda: hosts.net.log("h2").count("published UDP port"), expected_count.__eq__, "warnings")


def test_a_host_in_a_user_namespace() -> None:
    in_user_namespace = (sys.executable, "-m", "tests.testbed.user_namespace", sys.executable, "-m", "pytest")
    command = (*in_user_namespace, __file__, "-o", "python_functions=unprivileged_host_*", "-p", "no:cacheprovider")
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def unprivileged_host_resolves_names_and_reports_the_features_that_it_lacks() -> None:
    with shop(db_options=(f"--label=weave.allow={SUBNET}",)) as hosts:
        expect_db_at(hosts, SERVICE_IP, "db", "store")
        expect_check_to_pass(hosts)
        expect_policy_to_deny_masqueraded_lan(hosts)
        for command in (
            ("service", "add", "edge", "80", "--of=db", f"--external-ip={EXTERNAL_IP}"),
            ("egress", "add", "198.51.100.151", "--from=label:app=bank"),
        ):
            done = hosts.net.lab.execute("h1", "weave", *command, timeout=DEADLINE_S)
            assert done.returncode == 0 if can_rewrite_headers() else FORBIDDEN in done.stderr, done.stderr
        hosts.docker["h1"].run("restart", "web")
        expect_db_at(hosts, SERVICE_IP, "db")
        reconcilers = re.findall(rf"reconciler=(\S+) .*{FORBIDDEN}", hosts.net.log("h1"))
        assert len(reconcilers) == len(set(reconcilers)), reconcilers

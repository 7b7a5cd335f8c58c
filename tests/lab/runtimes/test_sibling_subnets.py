"""A dual-stack network that has other subnets on each host, together with the features that depend on subnets.

h1   shop: 10.42.1.0/24, fd00:77::1:0/112   web, also in the shared network proxy
h2   shop: 10.42.2.0/24, fd00:77::2:0/112   db
"""

from collections.abc import Iterator

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, DockerHosts, docker_hosts
from tests.lab.runtimes.test_compose_networks import AS_IF_AUTOMATIC, answers_in_container, assert_check_is_quiet
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.variant, pytest.mark.needs("dockerd", "docker")]
CREATE = ("network", "create", "-d", "weave", "--ipam-driver=weave")
DB = ("10.42.2.9", "fd00:77::2:9")


@pytest.fixture(scope="module")
def hosts() -> Iterator[DockerHosts]:
    ranges = ("--ipalloc-range=10.32.0.0/12,fd00:77::/64",)
    with docker_hosts("siblings", VERSIONS[-1], router_options=ranges) as made:
        h1, h2 = made.docker.values()
        for number, docker in enumerate((h1, h2), 1):
            docker.run(
                *CREATE,
                AS_IF_AUTOMATIC,
                "--ipv6",
                f"--subnet=10.42.{number}.0/24",
                f"--subnet=fd00:77::{number}:0/112",
                "shop",
            )
        run = ("run", "-d", "--network=shop", "--stop-signal=KILL")
        h1.run(*run, "--name=web", IMAGE, "serve", "web")
        h2.run(*run, "--name=db", f"--ip={DB[0]}", f"--ip6={DB[1]}", IMAGE, "serve", "db")
        h1.run(*CREATE, "--subnet=10.32.0.0/12", "proxy")
        h1.run("network", "connect", "proxy", "web")
        wait_for_db(made)
        yield made


def wait_for_db(hosts: DockerHosts, servers: tuple[str, ...] = (DB[0], f"[{DB[1]}]")) -> None:
    for server in servers:
        hosts.net.until(lambda server=server: answers_in_container(hosts, "web", server), {"db"}.__eq__, server)


def test_a_restarted_container_reaches_the_other_subnets_and_the_check_agrees(hosts: DockerHosts) -> None:
    hosts.docker["h1"].run("restart", "web")
    wait_for_db(hosts)
    assert_check_is_quiet(hosts, "web", "db", "80/tcp")


def test_a_service_in_the_other_subnet_is_reachable(hosts: DockerHosts) -> None:
    hosts.net.weave("h2", "service", "add", "store", "80", "--of=db")
    wait_for_db(hosts, ("store",))
    assert_check_is_quiet(hosts, "web", "store")
    hosts.net.weave("h2", "service", "rm", "store")


def test_an_exposed_host_reaches_the_other_subnet_and_masquerades_no_container(hosts: DockerHosts) -> None:
    subnets = ("net:10.42.1.0/24", "net:fd00:77::1:0/112")
    hosts.net.weave("h1", "expose", *subnets)
    for address in DB:
        hosts.net.until(lambda address=address: hosts.net.reaches("h1", address), bool, f"h1 does not reach {address}")
    assert "siblings fd00:77::2:0/112 fd00:77::1:0/112" in hosts.net.inside("h1", "nft", "list table inet weave_nat")
    wait_for_db(hosts)
    hosts.net.weave("h1", "hide", *subnets)
    list_routes = ("ip", "-4", "route")  # the host stays the IPv6 gateway of its containers
    hosts.net.until(lambda: hosts.net.inside("h1", *list_routes), lambda text: "metric 6786" not in text, "routes stay")


def test_a_second_shared_network_is_reported_until_it_is_isolated(hosts: DockerHosts) -> None:
    docker = hosts.docker["h2"]
    docker.create_network("backup", "--subnet=10.32.0.0/12")
    fix = "docker network create -d weave --opt subnet=own backup"
    hosts.net.until(lambda: str(hosts.net.report("h2")["Router"]["Warnings"]), lambda text: fix in text, "no warning")
    docker.run("network", "rm", "backup")
    docker.create_network("backup")
    assert_check_is_quiet(hosts)


def test_a_router_that_restarts_without_its_peer_keeps_the_subnets_connected(hosts: DockerHosts) -> None:
    for host in hosts.docker:
        hosts.net.lab.kill(host)
    hosts.net.lab.start("h1")
    assert hosts.net.report("h1")["SiblingSubnets"]["10.42.1.0/24"] == ["10.42.2.0/24"]
    assert answers_in_container(hosts, "web", DB[0]) == {"db"}
    hosts.net.lab.start("h2")
    hosts.net.connected("h1", "h2")
    hosts.docker["h2"].run("rm", "-f", "db")
    hosts.docker["h2"].run("network", "rm", "shop")
    hosts.net.until(
        lambda: hosts.docker["h1"].run("exec", "web", "sh", "-c", "ip route; ip -6 route"),
        lambda routes: "10.42.2." not in routes and "fd00:77::2:" not in routes,
        "routes stay",
    )

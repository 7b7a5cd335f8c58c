"""`docker network create -d weave` on two hosts of the lab, each with a router and Debian's dockerd.

h1   router <- plugins/weave.sock <- dockerd: web, ...          h2   the same: client, ...
"""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.lab.dockerd import HOSTS, IMAGE, Dockerd, DockerHosts, docker_hosts
from tests.lab.world import LAB, World
from weave.lab import probes
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "docker-compose")]
EXAMPLE = Path(__file__).parents[3] / "examples" / "docker" / "compose.yaml"
SLEEP = (IMAGE, "sleep", "600")


@pytest.fixture(scope="module")
def hosts() -> Iterator[DockerHosts]:
    """Give a daemon on each host, with a network `mesh` of the driver."""
    with docker_hosts("dockernet", daemon_options=("--live-restore",)) as made:
        for daemon in made.docker.values():
            daemon.create_network("mesh", "--opt=subnet=common")
        yield made


@pytest.fixture(scope="module")
def net(hosts: DockerHosts) -> World:
    return hosts.net


@pytest.fixture(scope="module")
def docker(hosts: DockerHosts) -> Mapping[str, Dockerd]:
    return hosts.docker


def address_of(daemon: Dockerd, container: str, network: str = "mesh") -> str:
    [found] = json.loads(daemon.run("inspect", container))
    return str(found["NetworkSettings"]["Networks"][network]["IPAddress"])


def ps(net: World, daemon: Dockerd, container: str) -> str:
    """Return the `weave ps` output for a container that is selected by its Docker name."""
    return net.inside("h1", "env", f"DOCKER_HOST=unix://{daemon.socket}", "weave", "ps", container)


@pytest.fixture
def web(docker: Mapping[str, Dockerd]) -> Iterator[str]:
    docker["h1"].run("run", "-d", "--network=mesh", "--name=web", "--network-alias=shop", "--label=app=shop", *SLEEP)
    yield address_of(docker["h1"], "web")
    docker["h1"].run("rm", "-f", "web")


def test_containers_of_two_daemons_reach_each_other_by_name_and_alias(net, docker, web):
    net.wait(
        "h2",
        lambda report: any(entry["Hostname"].startswith("shop") for entry in report["DNS"]["Entries"]),
        "the alias is not known",
    )
    docker["h2"].run(
        "run",
        "--rm",
        "--network=mesh",
        IMAGE,
        "sh",
        "-c",
        f"ping -c1 {web} && ping -c1 web && ping -c1 shop.weave.local",
    )


def test_a_driver_container_is_an_ordinary_weave_endpoint(net, docker, web):
    assert web in ps(net, docker["h1"], "web")
    seen = net.wait("h2", lambda report: web in str(report["Endpoints"]), "does not hear of web")
    [endpoint] = [item for item in seen["Endpoints"] if web in str(item["Addresses"])]
    assert endpoint["Labels"] == {"app": "shop"}


def test_addresses_can_be_released_and_requested(net, docker):
    assert (
        docker["h1"]
        .run(
            "run",
            "--rm",
            "--network=mesh",
            "--ip=10.32.0.77",
            "--mac-address=02:00:00:00:00:77",
            IMAGE,
            "ip",
            "address",
            "show",
            "ethwe0",
        )
        .count("10.32.0.77/12")
        == 1
    )
    assert "10.32.0.77" not in net.weave("h1", "ps")


def test_published_ports_and_external_connectivity_work(net, docker):
    docker["h1"].run("run", "-d", "--network=mesh", "--publish=8080:80", "--name=shown", IMAGE, "httpd", "-f")
    net.until(
        lambda: net.lab.execute("h2", "busybox", "wget", "-qO-", f"http://{underlay_address(1)}:8080/").stderr,
        lambda said: "404" in said,
        "the published port does not answer",
    )
    docker["h1"].run("exec", "shown", "ping", "-c1", str(underlay_address(2)))
    docker["h1"].run("rm", "-f", "shown")


@pytest.mark.exhaustive
def test_the_bridge_of_an_exposed_host_is_the_gateway(net, docker):
    net.weave("h1", "expose")
    look = ("sh", "-c", f"ip route && ping -c1 {underlay_address(2)}")
    shown = docker["h1"].run("run", "--rm", "--network=mesh", IMAGE, *look)
    assert f"default via {net.report('h1')['Bridge']['Addresses'][0].partition('/')[0]} dev ethwe0" in shown
    assert "eth0" not in shown
    assert "eth0" in docker["h1"].run("run", "--rm", "--network=mesh", "--publish=8081:80", IMAGE, *look)
    net.weave("h1", "hide")
    assert "eth0" in docker["h1"].run("run", "--rm", "--network=mesh", IMAGE, *look)


def test_an_internal_network_is_a_subnet_without_egress(docker):
    docker["h1"].create_network("inner", "--internal", "--subnet=10.40.5.0/24")
    shown = docker["h1"].run("run", "--rm", "--network=inner", IMAGE, "ip", "-4", "address")
    assert "inet 10.40.5." in shown
    assert "eth0" not in shown
    docker["h1"].run("network", "rm", "inner")


@pytest.mark.exhaustive
def test_containers_outlive_restarts_of_router_and_daemon(net, docker, web):
    docker["h2"].run("run", "-d", "--network=mesh", "--name=pinging", IMAGE, "ping", "-c10", web)
    net.lab.kill("h1")
    net.lab.start("h1")
    docker["h1"].stop()
    docker["h1"].start()
    docker["h2"].run("wait", "pinging")
    assert " 0% packet loss" in docker["h2"].run("logs", "pinging")
    docker["h2"].run("rm", "-f", "pinging")
    docker["h1"].run("restart", "-t0", "web")
    assert address_of(docker["h1"], "web") in ps(net, docker["h1"], "web")


@pytest.mark.needs("/usr/lib/cni/macvlan")
@pytest.mark.exhaustive
def test_a_container_returns_to_another_network(net, docker, web, tmp_path):
    lan = tmp_path / "lan.conf"
    ipam = {"type": "host-local", "dataDir": str(tmp_path), "ranges": [[{"subnet": "192.0.2.0/24"}]]}
    plugin = {"type": "macvlan", "master": "eth0", "ipam": ipam}
    lan.write_text(json.dumps({"cniVersion": "1.0.0", "name": "lan", **plugin}))
    runtime = f"DOCKER_HOST=unix://{docker['h1'].socket}"
    net.inside("h1", "env", runtime, "weave", "attach", "--plugin", str(lan), "web")
    docker["h1"].run("restart", "-t0", "web")
    probes.wait_for(
        lambda: docker["h1"].call("exec", "web", "ip", "address", "show", "net1").stdout,
        lambda shown: "192.0.2." in shown,
        "the container does not return to the network",
        10.0,
    )
    assert "lan@net1" in ps(net, docker["h1"], "web")
    net.inside("h1", "env", runtime, "weave", "detach", "--interface", "net1", "web")
    assert "lan@net1" not in ps(net, docker["h1"], "web")


@pytest.mark.compat
def test_the_example_works_with_compose(docker):
    for host in HOSTS:
        docker[host].start_project("example", EXAMPLE)
    docker["h2"].compose("example", EXAMPLE, "exec", "-T", "client", "wget", "-qO-", "http://web/")
    for host in HOSTS:
        docker[host].compose("example", EXAMPLE, "down", "-t0")

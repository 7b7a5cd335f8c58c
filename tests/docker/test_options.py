"""Docker's less common settings on two dual-stack hosts, with `userland-proxy: false`, an MTU and a small pool."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.lab.dockerd import IMAGE, INSTALLED, VERSIONS, Dockerd, DockerHosts, docker_hosts
from tests.lab.world import LAB
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(900)]
GET = ("busybox", "timeout", "3", "wget", "-qO-")
RANGES = "--ipalloc-range=10.32.0.0/12,fd00:32::/64"
DAEMON_OPTIONS = ("--userland-proxy=false", "--mtu=1400", "--default-address-pool=base=172.30.0.1/16,size=28")


@pytest.fixture(scope="module", params=VERSIONS)
def version(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def hosts(version: str) -> Iterator[DockerHosts]:
    with docker_hosts("dockeropts", version, daemon_options=DAEMON_OPTIONS, router_options=(RANGES,)) as made:
        yield made


def serve(docker: Dockerd, name: str, network: str, *options: str) -> str:
    """Start a web server that answers with its name; return its address."""
    docker.run("run", "-d", f"--name={name}", f"--network={network}", *options, IMAGE, "serve", name)
    return docker.run("inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name)


def fetch(docker: Dockerd, network: str, host: str) -> str:
    return docker.call("run", "--rm", f"--network={network}", IMAGE, *GET, f"http://{host}/").stdout


def test_containers_reach_published_ports_but_no_other_port(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    for network in ("blog", "wiki"):
        docker.create_network(network, "--opt=subnet=own")
    serve(docker, "blog", "blog", "-p7002:80")
    assert fetch(docker, "wiki", f"{underlay_address(1)}:7002") == "blog"
    gateway_side = re.findall(r"inet (172\.\S+)/", docker.run("exec", "blog", "ip", "-4", "address"))
    assert [fetch(docker, "wiki", address) for address in gateway_side] == [""]


@pytest.mark.exhaustive
def test_weaves_gwbridge_has_room_and_the_daemons_mtu_and_isolates_containers(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    for network in ("left", "right"):
        docker.create_network(network, "--opt=subnet=own")
    serve(docker, "left", "left")
    [gwbridge] = json.loads(docker.run("network", "inspect", "docker_gwbridge"))
    assert gwbridge["IPAM"]["Config"][0]["Subnet"] == "172.30.16.0/20"
    eth0 = docker.run("exec", "left", "ip", "-4", "address", "show", "eth0")
    assert " mtu 1400 " in eth0
    [address] = re.findall(r"inet (\S+)/", eth0)
    assert [fetch(docker, network, address) for network in ("host", "right", "bridge")] == ["left", "", ""]


def test_expose_opens_only_the_subnets_that_it_names(hosts: DockerHosts) -> None:
    net, docker = hosts.net, hosts.docker["h1"]
    docker.create_network("common", "--opt=subnet=common")
    docker.create_network("closed", "--subnet=10.40.7.0/24")
    common, closed = serve(docker, "common", "common"), serve(docker, "closed", "closed")

    def reached() -> tuple[list[str], list[bool]]:
        return (
            [fetch(docker, "bridge", address) for address in (common, closed)],
            [net.reaches("net", address) for address in (common, closed)],
        )

    net.inside("net", "ip", "address", "add", f"{underlay_address(252)}/24", "dev", "br0")
    net.inside("net", "ip", "route", "add", "10.32.0.0/12", "via", str(underlay_address(1)))
    assert reached() == (["", ""], [False, False])
    net.weave("h1", "expose")
    net.until(reached, (["common", ""], [True, False]).__eq__, "`weave expose` opens the wrong networks", 90.0)
    net.weave("h1", "expose", "net:10.40.7.0/24")
    net.until(lambda: net.reaches("net", closed), bool, "an exposed subnet stays closed to the LAN")
    net.weave("h1", "hide")


def test_the_bridge_is_the_gateway_of_a_dual_stack_network(hosts: DockerHosts) -> None:
    docker = hosts.docker["h2"]
    docker.run("network", "create", "-d", "weave", "--ipam-driver=weave", "--opt=subnet=common", "--ipv6", "dual")
    hosts.net.weave("h2", "expose", "net:10.32.0.0/12", "net:fd00:32::/64")
    routes = docker.run("run", "--rm", "--network=dual", IMAGE, "sh", "-c", "ip route; ip -6 route")
    hosts.net.weave("h2", "hide")
    assert len(re.findall(r"^default via \S+ dev ethwe0(?!.*metric 6790)", routes, re.MULTILINE)) == 2
    assert "eth0" not in routes


def test_networks_with_host_scope_do_not_merge(hosts: DockerHosts) -> None:
    for host, docker in hosts.docker.items():
        docker.create_network("app_default", "--opt=scope=host")
        serve(docker, f"db-{host}", "app_default", "--network-alias=db")
    assert fetch(hosts.docker["h1"], "app_default", "db") == "db-h1"
    assert fetch(hosts.docker["h1"], "app_default", "db-h2") == ""
    assert len(re.findall(r"^app_default +\S+ +host +h\d$", hosts.net.weave("h1", "networks"), re.MULTILINE)) == 2


def test_two_projects_use_the_same_service_label(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    for project in ("live", "staging"):
        docker.create_network(project, "--opt=subnet=own")
        serve(docker, f"{project}-web", project, "--label=weave.service=shop 80")
    hosts.net.until(
        lambda: [fetch(docker, project, "shop") for project in ("live", "staging")],
        ["live-web", "staging-web"].__eq__,
        "a project does not reach its own service",
        90.0,
    )


def test_different_services_of_one_name_cause_a_warning(hosts: DockerHosts) -> None:
    for host, docker in hosts.docker.items():
        docker.create_network("stack_default", "--opt=subnet=own")
        image = f"db-of-{host}"  # one repository or one command would mean an image update
        docker.run("tag", IMAGE, image)
        labels = ("--label=com.docker.compose.service=db", f"--label=com.docker.compose.config-hash={host}")
        docker.run("run", "-d", "--name=stack-db", "--network=stack_default", *labels, image, "serve", host)
    hosts.net.until(
        lambda: hosts.net.lab.execute("h1", "weave", "check").stdout,
        lambda findings: "h2, which runs db with a different" in " ".join(findings.split()),
        "`weave check` does not warn",
        90.0,
    )


@pytest.mark.parametrize("name", ["eth0", "lan"])
def test_an_interface_gets_the_requested_name(hosts: DockerHosts, version: str, name: str) -> None:
    if version in (INSTALLED, "26"):
        pytest.skip("only Docker 28 has the option")
    docker = hosts.docker["h1"]
    docker.create_network(f"named-{name}", "--opt=subnet=own")
    address = serve(docker, f"named-{name}", f"name=named-{name},driver-opt=com.docker.network.endpoint.ifname={name}")
    hosts.net.until(
        lambda: docker.call("exec", f"named-{name}", "ip", "address", "show", name).stdout,
        lambda shown: f"inet {address}/" in shown,
        "the interface has another name",
    )
    assert fetch(docker, f"named-{name}", f"named-{name}") == f"named-{name}"
    docker.run("rm", "-f", f"named-{name}")

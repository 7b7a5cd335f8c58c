"""Services, external IPs and egress IPs in the usual Compose layout. No host runs `weave expose` until the last test.

proxy (shared)     edge on h1;  web1 on h1, web2 on h2
shop_default       web1, web2;  api1 on h1, api2 on h2          LAN: 198.51.100.252
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.lab.dockerd import HOSTS, IMAGE, VERSIONS, DockerHosts, docker_hosts
from tests.lab.services.egress_probes import FIXED, OUTSIDE, PORT, Probe, probing
from tests.lab.world import LAB
from weave.lab.names import SWITCH, underlay_address

AS_IF_AUTOMATIC = "--label=weave.automatic-subnets=true"
"""Makes a subnet count as one that weave has chosen during an outage."""
pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker", "curl")]
EXTERNAL_IP = "198.51.100.150"
IN_PROJECT = ("--network=shop_default", "--label=com.docker.compose.project=shop", "--stop-signal=KILL")


@pytest.fixture(scope="module", params=VERSIONS)
def hosts(request: pytest.FixtureRequest) -> Iterator[DockerHosts]:
    with docker_hosts("composenets", request.param) as made:
        for number, docker in enumerate(made.docker.values(), 1):
            for name, subnet in (("proxy", "10.32.0.0/12"), ("shop_default", "10.42.7.0/24")):
                docker.run("network", "create", "-d", "weave", "--ipam-driver=host-local", f"--subnet={subnet}", name)
            for service in ("web", "api"):
                options = (f"--name={service}{number}", f"--label=com.docker.compose.service={service}")
                docker.run("create", *IN_PROJECT, *options, IMAGE, "serve", f"{service}{number}")
            docker.run("network", "connect", "proxy", f"web{number}")
            for service in ("web", "api"):
                docker.run("start", f"{service}{number}")
        made.docker["h1"].run("run", "-d", "--name=edge", "--network=proxy", "--stop-signal=KILL", IMAGE, "serve", "e")
        yield made


@pytest.fixture(scope="module")
def lan(hosts: DockerHosts) -> Iterator[Probe]:
    with probing(hosts.net) as probe:
        yield probe


def answers_in_container(hosts: DockerHosts, container: str, server: str) -> set[str]:
    script = f"for i in $(busybox seq 20); do busybox timeout 4 wget -qO- http://{server}/ || break; echo; done"
    done = hosts.docker["h1"].call("exec", container, "sh", "-c", f"{script}; [ $i = 20 ] || echo lost")
    return set(done.stdout.split())


def answers_on_lan(hosts: DockerHosts, server: str) -> set[str]:
    script = f"for i in $(seq 20); do curl -sf -m4 --noproxy '*' http://{server}/ || echo lost; echo; done"
    return set(hosts.net.inside(SWITCH, "sh", "-c", script).split())


@contextmanager
def service(hosts: DockerHosts, workload: str, *options: str) -> Iterator[None]:
    """Run the service `shop`, with both containers of a workload as healthy backends."""
    hosts.net.weave("h1", "service", "add", "shop", "80", f"--of=shop/{workload}", *options)
    try:
        for host in HOSTS:
            hosts.net.until(
                lambda host=host: hosts.net.weave(host, "service", "ls"), lambda text: "2 of 2" in text, "down"
            )
        yield
    finally:
        hosts.net.weave("h1", "service", "rm", "shop")


def host_state(hosts: DockerHosts) -> list[list[str]]:
    commands = (
        "nft list tables",
        "nft -s list table inet weave_walls",
        "ip -4 -brief address",
        "ip rule",
        "iptables -S",
    )
    return [sorted(hosts.net.inside(host, *command.split()).splitlines()) for host in HOSTS for command in commands]


def assert_check_is_quiet(hosts: DockerHosts, *arguments: str) -> None:
    def faults() -> list[object]:
        report = json.loads(hosts.net.lab.execute("h1", "weave", "check", "--json", *arguments, timeout=60).stdout)
        return [finding for finding in report["Findings"] if finding["State"] in ("broken", "doubt")]

    hosts.net.until(faults, lambda faults: not faults, "`weave check` reports a fault")


def test_clients_of_each_network_reach_all_backends(hosts: DockerHosts) -> None:
    with service(hosts, "web"):
        for client in ("edge", "api1"):
            hosts.net.until(
                lambda client=client: answers_in_container(hosts, client, "shop"), {"web1", "web2"}.__eq__, client
            )
            assert_check_is_quiet(hosts, client, "shop")


@pytest.mark.usefixtures("lan")
def test_an_external_ip_reaches_an_isolated_network_and_opens_nothing_else(hosts: DockerHosts) -> None:
    before = host_state(hosts)
    with service(hosts, "api", f"--external-ip={EXTERNAL_IP}"):
        hosts.net.until(lambda: answers_on_lan(hosts, EXTERNAL_IP), {"api1", "api2"}.__eq__, "backends are missing")
        assert_check_is_quiet(hosts)
        hosts.net.inside(SWITCH, "ip", "route", "replace", "10.32.0.0/12", "via", str(underlay_address(1)))
        for row in hosts.net.report("h1")["Endpoints"]:
            if row["Local"] and row["Interface"]:
                assert not hosts.net.reaches(SWITCH, row["Addresses"][0].partition("/")[0])
        assert " counter packets 0 " not in next(
            rule
            for rule in hosts.net.inside("h1", "nft", "list table inet weave_walls").splitlines()
            if "to an unpublished port" in rule
        )
    hosts.net.until(lambda: host_state(hosts), before.__eq__, "the external IP has left something behind")


def test_another_project_reaches_an_external_ip_but_no_other_address_of_the_service(hosts: DockerHosts) -> None:
    docker, net = hosts.docker["h1"], hosts.net
    clients = {"blog": ["--subnet=10.42.8.0/24"], "vault": ["--subnet=10.42.9.0/24", "--internal"]}
    for name, options in clients.items():
        docker.run("network", "create", "-d", "weave", "--ipam-driver=host-local", *options, f"{name}_default")
        docker.run(
            "run", "-d", f"--name={name}", f"--network={name}_default", "--stop-signal=KILL", IMAGE, "serve", name
        )

    def await_answers(server: str, backends: set[str]) -> None:
        net.until(lambda: answers_in_container(hosts, "blog", server), backends.__eq__, f"blog does not reach {server}")

    with service(hosts, "api", f"--external-ip={EXTERNAL_IP}"):
        await_answers(EXTERNAL_IP, {"api1", "api2"})
        assert_check_is_quiet(hosts, "blog", EXTERNAL_IP)
        assert answers_in_container(hosts, "vault", EXTERNAL_IP) == {"lost"}
        [shop] = net.report("h1")["Services"]
        for address in (shop["Addresses"][0], shop["Backends"][0]["Address"]):
            assert answers_in_container(hosts, "blog", address) == {"lost"}
        net.weave("h1", "service", "add", "diary", "81:80", "--of=blog", f"--external-ip={EXTERNAL_IP}")
        net.until(lambda: answers_in_container(hosts, "api1", f"{EXTERNAL_IP}:81"), {"blog"}.__eq__, "api1 is rejected")
        await_answers(EXTERNAL_IP, {"api1", "api2"})
        net.weave("h1", "service", "rm", "diary")
    docker.run("rm", "-f", *clients)
    docker.run("network", "rm", *(f"{name}_default" for name in clients))


def test_an_egress_ip_applies_to_a_container_with_published_ports(hosts: DockerHosts, lan: Probe) -> None:
    docker, net = hosts.docker["h1"], hosts.net
    call = f"busybox timeout 2 nc {OUTSIDE} {PORT}"

    def source() -> str:
        return docker.call("exec", "bank", "sh", "-c", call).stdout.strip()

    net.weave("h1", "egress", "add", str(FIXED), "--from=label:app=bank", "--exclude-host=h1")
    lan.sources()
    options = ("--name=bank", "--label=app=bank", "--publish=8080:80")
    docker.run("run", "-d", *IN_PROJECT, *options, IMAGE, "sh", "-c", f"{call} & serve bank")
    net.until(source, str(FIXED).__eq__, "the container does not use the egress IP")
    assert lan.sources() == {str(FIXED)}, "not even the first packet has the host's IP"
    assert answers_on_lan(hosts, f"{underlay_address(1)}:8080") == {"bank"}
    assert_check_is_quiet(hosts, "bank", str(OUTSIDE), f"{PORT}/tcp")
    net.until(
        lambda: net.lab.execute("h1", "weave", "check", timeout=60).stdout,
        lambda findings: findings and "egress" not in findings,
        "the egress probes of a rerouted container do not pass",
        120.0,
    )
    net.weave("h1", "egress", "rm", str(FIXED))
    net.until(source, str(underlay_address(1)).__eq__, "the container has lost its default route")
    assert "6785" not in docker.run("exec", "bank", "ip", "rule")
    docker.run("rm", "-f", "bank")


def test_a_network_with_another_subnet_on_each_host_is_one_isolated_network(hosts: DockerHosts) -> None:
    h1, h2 = hosts.docker.values()
    for number, docker in enumerate((h1, h2), 1):
        docker.run(
            "network",
            "create",
            "-d",
            "weave",
            "--ipam-driver=weave",
            AS_IF_AUTOMATIC,
            f"--subnet=10.43.{number}.0/24",
            "wiki",
        )
        docker.run("run", "-d", f"--name=wiki{number}", "--network=wiki", f"--ip=10.43.{number}.9", IMAGE, "serve", "w")
    hosts.net.until(lambda: answers_in_container(hosts, "wiki1", "wiki2"), {"w"}.__eq__, "the subnets are separate")
    assert "10.43.2.0/24" in h1.run("run", "--rm", "--network=wiki", IMAGE, "ip", "route"), "from the first packet"
    assert answers_in_container(hosts, "edge", "10.43.2.9") == {"lost"}
    h2.run("rm", "-f", "wiki2")
    h2.run("network", "rm", "wiki")
    hosts.net.until(lambda: h1.run("exec", "wiki1", "ip", "route"), lambda text: "10.43.2." not in text, "routes stay")
    h1.run("rm", "-f", "wiki1")
    h1.run("network", "rm", "wiki")


@pytest.mark.usefixtures("lan")
def test_weave_expose_routes_to_all_hosts_and_breaks_no_container(hosts: DockerHosts) -> None:
    hosts.net.weave("h1", "expose", "net:default", "net:10.42.7.0/24")
    hosts.net.inside(SWITCH, "ip", "route", "replace", "10.32.0.0/12", "via", str(underlay_address(1)))
    hosts.docker["h1"].run("restart", "web1")
    remote = hosts.docker["h2"].run("inspect", "-f", "{{.NetworkSettings.Networks.shop_default.IPAddress}}", "api2")
    hosts.net.until(lambda: hosts.net.reaches(SWITCH, remote), bool, "the route does not reach another host")
    hosts.net.weave("h1", "hide", "net:10.42.7.0/24")
    hosts.docker["h1"].run("restart", "web1")

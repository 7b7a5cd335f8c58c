"""The same scenarios with Docker, with Podman, and with one host of each. `hosts` has the drawing.

The mixed lab also runs the tests of `TestDifferences`, one for each row in docs/reference/runtime-options.md.
"""

import json
import re
import signal
import sys
from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import ip_network
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE
from tests.lab.world import LAB
from tests.runtimes.hosts import (
    LAN,
    OTHER_NAME_SERVER,
    SHOP,
    SHOP_ANSWER,
    Container,
    Runtime,
    Site,
    empty_site,
    start_applications,
    start_server,
)
from tests.runtimes.podman import Podman
from tests.scripts import read_script
from weave.api.monitoring.workloads import endpoints_with_workloads
from weave.lab import probes
from weave.lab.names import SWITCH

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "docker-compose", "runc", "conmon", "dnsmasq")]
LABS = ("docker-docker", "podman-podman", "docker-podman")
HEALTH_CHECK = ("--health-cmd=busybox test ! -e /tmp/sick", "--health-interval=1s", "--health-retries=1")
QUERY_OVER_TCP = read_script("dns/query_over_tcp")
LEDGER = SHOP.with_name("ledger.yaml")
DUAL_STACK = "--ipalloc-range=10.32.0.0/12,fd00:32::/64"


@pytest.fixture(scope="module", params=[pytest.param(lab, marks=pytest.mark.xdist_group(lab)) for lab in LABS])
def running_site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with empty_site(*request.param.split("-")) as site:
        start_applications(site)
        yield site


@pytest.fixture
def site(running_site: Site) -> Iterator[Site]:
    """Give the site, and end the scenario with `weave check`."""
    yield running_site
    running_site.check()


def test_a_compose_project_spans_hosts_and_is_isolated(site: Site) -> None:
    proxy, api, db, blog_db, m1 = (site.containers[name] for name in ("proxy", "api", "db", "blog-db", "m1"))
    assert proxy.get("api") == "api(shop-db)"
    assert api.resolve("db") == db.address("shop_back")
    assert blog_db.get("db") == "blog-db"
    assert not proxy.resolve("db")
    for client, server, network in (
        (proxy, db, "shop_back"),
        (api, blog_db, "blog_default"),
        (blog_db, proxy, "shop_front"),
        (m1, api, "shop_front"),
        (proxy, m1, "mesh"),
    ):
        assert not client.reaches(server.address(network)), f"{client.name} reaches {server.name}"
    listed = {row["Name"]: row["Hosts"] for row in json.loads(site.net.weave("h1", "network", "ls", "--json"))}
    assert listed["shop_front"] == listed["shop_back"] == listed["mesh"] == ["h1", "h2"]
    workloads = {member.workload_name for _, member in endpoints_with_workloads(site.net.report("h1"))}
    assert {"shop/proxy", "shop/api", "shop/db"} <= workloads


def test_a_name_in_the_project_hides_that_name_in_a_shared_network(site: Site) -> None:
    db = site.containers["db"]
    host = next(host for host, runtime in site.runtimes.items() if runtime is not db.runtime)
    with (
        site.server(host, "rival", "--network=mesh", "--network-alias=db"),
        site.server(host, "client", "--network=mesh") as client,
    ):
        site.expect(lambda: client.get("db"), "rival")
        client.runtime.run("network", "connect", "shop_back", "client")
        site.expect(lambda: client.get("db"), "shop-db")


def test_one_compose_file_fits_both_runtimes_and_a_second_database_is_reported(site: Site) -> None:
    def warnings() -> str:
        return str(site.net.report("h1")["Router"]["Warnings"])

    for runtime in site.runtimes.values():
        runtime.compose("ledger", LEDGER, "up", "-d")
    assert site.list_subnets("h1")["ledger_default"] == ["10.42.9.0/24"]
    site.net.until(warnings, lambda text: "ledger/db has a volume and runs on h1, h2" in text, "no warning")
    for runtime in site.runtimes.values():
        runtime.compose("ledger", LEDGER, "down", "-v", "-t", "0")
    site.net.until(warnings, lambda text: "ledger/db" not in text, "the warning stays")


def test_names_resolve_on_the_other_host(site: Site) -> None:
    m1, runtime = site.containers["m1"], site.runtimes["h2"]
    container_id = runtime.run("create", "--stop-signal=KILL", "--network=mesh", IMAGE, "serve", "hex")
    runtime.run("rename", container_id, container_id[:11])  # as `db` is a prefix of one id in 256
    runtime.run("start", container_id)
    for name in (container_id[:11], container_id[:12]):
        site.expect(lambda name=name: m1.get(f"{name}.weave.local"), "hex")
    runtime.run("rm", "-f", container_id)
    assert m1.get("m2") == "m2"
    assert m1.get("www.example.net") == m1.get("intranet") == "external"
    with site.server("h2", "custom", "--network=mesh", f"--dns={OTHER_NAME_SERVER}") as custom:
        assert [custom.get(name) for name in ("other.example", "www.example.net", "m1")] == ["external", "", "m1"]


def test_attach_says_that_a_container_cannot_resolve_weave_names(site: Site) -> None:
    with site.server("h2", "outsider") as outsider:
        process = "pid:" + outsider.runtime.run("inspect", "-f", "{{.State.Pid}}", "outsider")
        assert "weave dns args" in site.net.lab.execute("h2", "weave", "attach", process).stderr
        site.net.weave("h2", "detach", process)


def test_dns_omits_an_unhealthy_container_while_another_is_healthy(site: Site) -> None:
    def resolve_after_health_checks(*containers: Container) -> str:
        for container in containers:
            if isinstance(container.runtime, Podman):  # without systemd, nothing else runs the checks
                container.runtime.call("healthcheck", "run", container.name)
        answer = site.containers["m2"].execute("nslookup", "-type=a", "pool.weave.local")
        return " ".join(sorted(re.findall(r"Address: (10\.[\d.]+)\n", answer)))

    options = ("--network=mesh", "--network-alias=pool", *HEALTH_CHECK)
    with site.server("h1", "remote", *options) as remote, site.server("h2", "local", *options) as local:
        addresses = {container: container.address("mesh") for container in (local, remote)}
        site.expect(resolve_after_health_checks, addresses[local])
        local.execute("mkdir", "/tmp/sick")
        site.expect(lambda: resolve_after_health_checks(local), addresses[remote])
        remote.execute("mkdir", "/tmp/sick")
        site.expect(lambda: resolve_after_health_checks(remote), addresses[local])


def test_a_new_container_gets_the_previous_ip_of_its_name(site: Site) -> None:
    with site.server("h2", "earlier", "--network=mesh"), site.server("h2", "again", "--network=mesh") as container:
        previous = container.address("mesh")
    with site.server("h2", "again", "--network=mesh") as container:
        assert container.address("mesh") == previous


def test_a_container_in_a_bridge_network_resolves_the_names_of_both(site: Site) -> None:
    runtime = site.runtimes["h2"]
    runtime.run("network", "create", "local")
    with site.server("h2", "neighbour", "--network=local"):
        for first, second in (("local", "shop_front"), ("shop_front", "local")):
            with site.server("h2", "both", f"--network={first}", "--publish=8082:80") as both:
                runtime.run("network", "connect", second, "both")
                site.expect(lambda both=both: both.get("proxy"), SHOP_ANSWER)
                assert (both.get("neighbour"), both.get("www.example.net")) == ("neighbour", "external")
                assert site.get_from(SWITCH, "198.51.100.2:8082") == "both"
    runtime.run("network", "rm", "local")


def test_a_container_moves_to_another_network(site: Site) -> None:
    runtime = site.runtimes["h2"]
    with site.server("h2", "mover", "--network=mesh", "--publish=8083:80") as mover:
        runtime.run("network", "connect", "shop_front", "mover")
        site.expect(lambda: mover.get("proxy"), SHOP_ANSWER)
        assert (mover.get("m1"), site.get_from(SWITCH, "198.51.100.2:8083")) == ("m1", "mover")
        runtime.run("network", "disconnect", "mesh", "mover")
        site.expect(lambda: mover.resolve("m1"), "")
        assert (mover.get("proxy"), mover.get("www.example.net")) == (SHOP_ANSWER, "external")
        assert site.get_from(SWITCH, "198.51.100.2:8083") == "mover"


def test_an_internal_network_has_no_external_access(site: Site) -> None:
    db = site.containers["db"]
    assert db.get("api") == "api(shop-db)"
    assert not db.reaches(LAN)
    assert not db.resolve("www.example.net")
    assert site.containers["api"].get("www.example.net") == "external"


def test_a_subnet_or_static_ip_of_another_network_is_refused(site: Site) -> None:
    runtime, m1 = site.runtimes["h2"], site.containers["m1"]
    front = ip_network(site.list_subnets("h2")["shop_front"][0])
    for subnet, complaint in (
        (ip_network(f"{m1.address('mesh')}/28", strict=False), "which a container or a host uses"),
        (front, "overlaps the subnet"),
        (next(front.subnets()), "overlaps the subnet"),
    ):
        assert complaint in runtime.call("network", "create", "-d", "weave", f"--subnet={subnet}", "late").stderr
    done = runtime.call("run", "--rm", "--network=mesh", f"--ip={front[77]}", IMAGE, "sleep", "0")
    assert "of the network shop_front" in done.stderr
    assert m1.get("m2") == "m2"


def test_a_container_starts_with_its_labels_and_defines_its_service(site: Site) -> None:
    options = ("--network=mesh", "--label=tier=web", "--label=weave.service=labelled 80")
    with site.server("h2", "backend", *options), site.server("h1", "client", "--network=mesh") as client:
        endpoints = site.net.report("h2")["Endpoints"]
        assert [row["NickName"] for row in endpoints if row["Labels"].get("tier") == "web"] == ["h2"]
        site.expect(lambda: client.get("labelled"), "backend")
    site.net.lab.execute("h2", "weave", "service", "rm", "labelled").check_returncode()


def assert_only_published_ports_are_open(site: Site) -> None:
    assert site.get_from(SWITCH, "198.51.100.1:8080") == SHOP_ANSWER
    assert site.get_from(SWITCH, "198.51.100.2:8081") == "api(shop-db)"
    for name, network in (("proxy", "shop_front"), ("db", "shop_back"), ("m2", "mesh")):
        address = site.containers[name].address(network)
        assert not any(site.is_open_to_lan(address, host) for host in site.runtimes), f"the LAN reaches {name}"


def test_the_lan_reaches_only_published_ports_until_weave_expose(site: Site) -> None:
    assert_only_published_ports_are_open(site)
    assert site.get_from("h2", "127.0.0.1:8081") == "api(shop-db)"
    for client in ("api", "m1", "m2", "blog-db"):
        assert site.containers[client].get("198.51.100.2:8081") == "api(shop-db)", f"from {client}"
    m2 = site.containers["m2"]
    site.net.weave("h2", "expose")
    site.net.until(lambda: site.is_open_to_lan(m2.address("mesh"), "h2"), bool, "weave expose opens nothing")
    assert not site.is_open_to_lan(site.containers["api"].address("shop_front"), "h2")
    site.net.weave("h2", "hide")
    site.net.until(lambda: not site.is_open_to_lan(m2.address("mesh"), "h2"), bool, "weave hide closes nothing")
    assert m2.get("www.example.net") == "external"


def test_containers_keep_their_ips_and_their_isolation_after_a_reboot(site: Site) -> None:
    api, runtime = site.containers["api"], site.runtimes["h2"]
    before = api.address("shop_front"), api.address("shop_back")
    site.net.lab.kill("h2", signal.SIGKILL)
    runtime.cut_power()
    site.net.lab.start("h2")
    runtime.start()
    site.expect(lambda: site.containers["proxy"].get("127.0.0.1"), SHOP_ANSWER)
    site.expect(lambda: site.containers["m1"].get("m2"), "m2")
    assert (api.address("shop_front"), api.address("shop_back")) == before
    assert not api.reaches(site.containers["m1"].address("mesh"))
    assert_only_published_ports_are_open(site)


@pytest.mark.parametrize(
    "running_site", [pytest.param(LABS[2], marks=pytest.mark.xdist_group(LABS[2]))], indirect=True, scope="module"
)
class TestDifferences:
    """Each test compares Docker on h1 with Podman on h2."""

    def test_interfaces(self, running_site: Site) -> None:
        docker, podman = (running_site.containers[name] for name in ("m1", "m2"))
        assert docker.address("mesh") in docker.execute("ip", "address", "show", "ethwe0")
        assert "default via 172." in docker.execute("ip", "route")
        assert podman.address("mesh") in podman.execute("ip", "address", "show", "eth0")
        assert "default via 10." in podman.execute("ip", "route")

    def test_multicast_route(self, running_site: Site) -> None:
        has_route = []
        for host, runtime in running_site.runtimes.items():
            with running_site.server(host, "sender", "--network=mesh") as sender:
                assert "224.0.0.0/4" in sender.execute("ip", "route")
                runtime.run("network", "connect", "shop_back", "sender")
                runtime.run("network", "disconnect", "mesh", "sender")
                has_route.append("224.0.0.0/4" in sender.execute("ip", "route"))
        assert has_route == [False, True]

    @pytest.mark.usefixtures("running_site")
    def test_dual_stack(self) -> None:
        with empty_site("docker", "podman", router_options=(DUAL_STACK,)) as site:
            has_ipv6 = []
            for runtime in site.runtimes.values():
                runtime.create_network("mesh", "--opt=subnet=common")
                has_ipv6.append(
                    "inet6 fd00:32:" in runtime.run("run", "--rm", "--network=mesh", IMAGE, "ip", "address")
                )
            assert has_ipv6 == [False, True]

    def test_network_id(self, running_site: Site) -> None:
        docker, podman = running_site.runtimes.values()
        first_id = docker.run("network", "create", "-d", "weave", "fresh")
        running_site.expect(lambda: docker.call("network", "inspect", "-f{{.IPAM.Driver}}", "fresh").stdout, "weave\n")
        assert docker.run("network", "inspect", "-f{{.Id}}", "fresh") != first_id
        podman.create_network("fresh")
        podman.run("run", "--rm", "--network=fresh", IMAGE, "sleep", "0")

    def test_network_options(self, running_site: Site) -> None:
        docker, podman = running_site.runtimes.values()
        for number, option in enumerate(("--gateway=10.46.0.1", "--ip-range=10.46.1.0/28", "--opt=unknown=1")):
            arguments = ("network", "create", "-d", "weave", f"--subnet=10.46.{number}.0/24", option, f"n{number}")
            docker.run(*arguments)
            assert "weave" in podman.call(*arguments).stderr
        podman.create_network("small", "--opt=mtu=1300")
        assert "mtu 1300" in podman.run("run", "--rm", "--network=small", IMAGE, "ip", "link", "show", "eth0")

    def test_subnet_of_another_network(self, running_site: Site) -> None:
        docker, podman = running_site.runtimes.values()
        subnets = running_site.list_subnets("h1")
        create = ("network", "create", "-d", "weave")
        assert "of the network shop_back" in podman.call(*create, f"--subnet={subnets['shop_back'][0]}", "copy").stderr
        for ipam_driver in ("default", "weave"):
            docker.run(*create, f"--ipam-driver={ipam_driver}", f"--subnet={subnets['blog_default'][0]}", "copy")
            done = docker.call("run", "--rm", "--network=copy", IMAGE, "sleep", "0")
            assert "belongs to the network blog_default" in done.stderr
            docker.run("network", "rm", "copy")

    def test_removed_network(self, running_site: Site) -> None:
        for host, runtime in running_site.runtimes.items():
            runtime.create_network(f"gone-{host}")
            running_site.net.until(lambda host=host: f"gone-{host}" in running_site.list_subnets(host), bool, "missing")
            runtime.run("network", "rm", f"gone-{host}")
        running_site.net.until(lambda: "gone-h1" not in running_site.list_subnets("h1"), bool, "still listed")
        assert "gone-h2" in running_site.list_subnets("h2")

    @pytest.mark.usefixtures("running_site")
    def test_reset(self) -> None:
        with empty_site("docker", "podman") as site:
            for host, runtime in site.runtimes.items():
                runtime.create_network("mesh")
                site.net.weave(host, "reset", "--force")
            assert ["mesh" in runtime.run("network", "ls") for runtime in site.runtimes.values()] == [False, True]

    def test_stopped_container(self, running_site: Site) -> None:
        is_reserved = []
        for number, (host, runtime) in enumerate(running_site.runtimes.items()):
            network = f"two{number}"
            runtime.create_network(network, "--internal", f"--subnet=10.47.{number}.0/30")
            with running_site.server(host, "stopped", f"--network={network}") as stopped:
                address = stopped.address(network)
                runtime.run("stop", "stopped")
                later_addresses = set()
                for name in ("first", "second"):
                    with running_site.server(host, name, f"--network={network}") as later:
                        later_addresses.add(later.address(network))
            is_reserved.append(address not in later_addresses)
        assert is_reserved == [True, False]

    def test_renamed_container(self, running_site: Site) -> None:
        m1, m2 = (running_site.containers[name] for name in ("m1", "m2"))
        for host, runtime in running_site.runtimes.items():
            start_server(runtime, f"old-{host}", "--network=mesh")
            runtime.run("rename", f"old-{host}", f"new-{host}")
        running_site.expect(lambda: m2.get("new-h1"), "old-h1")
        running_site.expect(lambda: m1.get("old-h2"), "old-h2")
        assert not m2.resolve("new-h2")
        for host, runtime in running_site.runtimes.items():
            runtime.run("rm", "-f", f"new-{host}")

    def test_attach_after_a_restart(self, running_site: Site) -> None:
        def attach_and_restart(host: str, container: Container, api_socket: Path) -> None:
            running_site.net.inside(host, "env", f"DOCKER_HOST=unix://{api_socket}", "weave", "attach", container.name)
            assert "ethwe" in container.execute("ip", "link")
            container.runtime.run("restart", container.name)

        docker_socket, podman_socket = (runtime.place / "docker.sock" for runtime in running_site.runtimes.values())
        service = (str(podman_socket.with_name("podman")), "system", "service", "-t0", f"unix://{podman_socket}")
        with (
            probes.run_in_background(running_site.net.lab, "h2", *service),
            running_site.server("h1", "attached") as docker,
            running_site.server("h2", "attached") as podman,
        ):
            running_site.net.until(podman_socket.exists, bool, "Podman serves no API")
            attach_and_restart("h2", podman, podman_socket)
            attach_and_restart("h1", docker, docker_socket)
            running_site.net.until(lambda: "ethwe" in docker.execute("ip", "link"), bool, "not attached again")
            assert "ethwe" not in podman.execute("ip", "link")

    def test_search_domain(self, running_site: Site) -> None:
        files = [running_site.containers[name].execute("cat", "/etc/resolv.conf") for name in ("m1", "m2")]
        assert ["weave.local" in text for text in files] == [False, True]

    def test_other_name_server(self, running_site: Site) -> None:
        query = ("nslookup", "-type=a", "m1.weave.local", OTHER_NAME_SERVER)
        assert ["Address: 10." in running_site.containers[name].execute(*query) for name in ("m1", "m2")] == [
            False,
            True,
        ]

    def test_query_over_tcp(self, running_site: Site) -> None:
        answer_counts = []
        for name, name_server in (("m1", "127.0.0.11"), ("m2", LAN)):
            process = running_site.containers[name].runtime.run("inspect", "-f", "{{.State.Pid}}", name)
            query = (sys.executable, "-c", QUERY_OVER_TCP, name_server, name)
            answer_counts.append(int(running_site.net.inside("h1", "nsenter", f"--target={process}", "--net", *query)))
        assert answer_counts == [1, 0]

    def test_external_name_in_an_internal_network(self, running_site: Site) -> None:
        def query(runtime: Runtime, network: str) -> str:
            command = ("nslookup", "-type=a", "-timeout=1", "www.example.net.")
            return runtime.call("run", "--rm", f"--network={network}", IMAGE, *command).stdout

        docker, podman = running_site.runtimes.values()
        docker.run("network", "create", "--internal", "internal-bridge")
        assert query(docker, "shop_back") == query(docker, "internal-bridge") != ""
        assert "SERVFAIL" in query(podman, "shop_back")

    def test_bridge_disconnect(self, running_site: Site) -> None:
        results = []
        for host, runtime in running_site.runtimes.items():
            runtime.run("network", "create", "leaving")
            with running_site.server(host, "both", "--network=mesh") as both:
                runtime.run("network", "connect", "leaving", "both")
                runtime.run("restart", "both")
                runtime.run("network", "disconnect", "leaving", "both")
                results.append([both.get(server) for server in ("m1", "www.example.net")])
        assert results == [["m1", "external"], ["m1", ""]]

    def test_router_down(self, site: Site) -> None:
        def request_during(outage: Callable[[], object], host: str, client: str, neighbour: str) -> list[str]:
            outage()
            answers = [site.containers[client].get(server) for server in (neighbour, "www.example.net")]
            site.net.lab.start(host)
            site.expect(lambda: site.containers[client].get(neighbour), neighbour)
            return answers

        after_crash, after_stop = [], []
        for host, client, neighbour in (("h1", "m1", "near1"), ("h2", "m2", "near2")):
            with site.server(host, neighbour, "--network=mesh"):
                after_crash.append(request_during(partial(site.net.lab.kill, host), host, client, neighbour))
                after_stop.append(request_during(partial(site.net.weave, host, "stop"), host, client, neighbour))
        assert after_crash == [["near1", "external"], ["near2", "external"]]
        assert after_stop == [["near1", "external"], ["", "external"]]
        site.net.agreed("h1", "h2")


def test_each_documented_difference_has_a_test() -> None:
    manual = (Path(__file__).parents[2] / "docs" / "reference" / "runtime-options.md").read_text()
    table = manual.partition("## Differences between Docker and Podman")[2].partition("\n## ")[0]
    rows = [line for line in table.splitlines() if line.startswith("| ")][2:]
    assert [row.split("`")[-2] for row in rows] == [name for name in vars(TestDifferences) if name.startswith("test_")]

"""What people do with networks of Docker on two hosts, with its oldest and a newer version.

    h1   router, dockerd: client of `one`, client of `two`      h2   router, dockerd: three `web` of each

The daemons have the defaults: no `--live-restore`, so containers end with them.
"""

import json
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, Dockerd, DockerHosts, docker_hosts
from tests.lab.world import LAB, TRUSTED
from weave.lab import probes
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker", "docker-compose")]
TWINS = Path(__file__).parent / "applications" / "twins.yaml"
PROJECTS = ("one", "two")
SLEEP = (IMAGE, "sleep", "600")


@pytest.fixture(scope="module", params=VERSIONS)
def hosts(request: pytest.FixtureRequest) -> Iterator[DockerHosts]:
    """Give two hosts with two projects that have the same services."""
    with docker_hosts("dockernets", request.param, real_name_server=str(underlay_address(2))) as made:
        daemons = made.docker
        jobs = [(daemons["h1"], "client=1"), (daemons["h2"], "web=3")]
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda job: start(*job), jobs))
        daemons["h1"].run("network", "create", "-d", "weave", "--ipam-driver=weave", "--subnet=10.40.9.0/24", "app")
        yield made


def start(daemon: Dockerd, scale: str) -> None:
    for project in PROJECTS:
        daemon.start_project(project, TWINS, "--no-deps", "--scale", scale, scale.partition("=")[0])


def address_of(daemon: Dockerd, container: str) -> str:
    """Return the address of a container in its only network."""
    [found] = json.loads(daemon.run("inspect", container))
    [network] = found["NetworkSettings"]["Networks"].values()
    return str(network["IPAddress"])


def answer(daemon: Dockerd, project: str) -> str:
    """Return what a project's client answers, and in brackets what its `web` does."""
    client = daemon.call("ps", "-q", f"--filter=name={project}.client").stdout.strip()
    return daemon.call("exec", client, "wget", "-qO-", "http://127.0.0.1/").stdout


def answers_come(hosts: DockerHosts, otherwise: str) -> None:
    for project in PROJECTS:
        probes.wait_for(
            lambda name=project: answer(hosts.docker["h1"], name),  # type: ignore[misc]
            f"{project}-client({project}-web)".__eq__,
            f"{project}: {otherwise}",
            90.0,
        )


def test_projects_with_the_same_service_names_are_isolated(hosts: DockerHosts) -> None:
    answers_come(hosts, "the client does not reach its web")
    for project in PROJECTS * 3:  # there are three of each; none may be the other project's
        assert answer(hosts.docker["h1"], project) == f"{project}-client({project}-web)"
    webs = {
        project: address_of(
            hosts.docker["h2"], hosts.docker["h2"].run("ps", "-q", "-n1", f"--filter=name={project}.web")
        )
        for project in PROJECTS
    }
    client = hosts.docker["h1"].service("one", "client")
    reached = [
        project
        for project, address in webs.items()
        if hosts.docker["h1"].call("exec", client, "ping", "-c1", "-W1", address).returncode == 0
    ]
    assert reached == ["one"]


def test_a_name_resolves_to_all_replicas_of_a_scaled_service(hosts: DockerHosts) -> None:
    client = hosts.docker["h1"].service("one", "client")
    found = hosts.docker["h1"].call("exec", client, "nslookup", "web.weave.local").stdout
    webs = hosts.docker["h2"].run("ps", "-q", "--filter=name=one.web").split()
    assert len(webs) == 3
    assert all(f"Address: {address_of(hosts.docker['h2'], web)}\n" in found for web in webs)


@pytest.mark.exhaustive
def test_a_replica_gets_its_own_ip_first_and_its_queries_are_counted(hosts: DockerHosts) -> None:
    docker = hosts.docker["h2"]
    webs = {web: address_of(docker, web) for web in docker.run("ps", "-q", "--filter=name=one.web").split()}
    before = hosts.net.report("h2")["DNS"]["Counters"].get("queries_A", 0)
    for web, own_ip in webs.items():
        addresses = re.findall(r"Address: (10\.\S+)", docker.run("exec", web, "nslookup", "-type=a", "web."))
        assert (addresses[0], set(addresses)) == (own_ip, set(webs.values()))
    probes.wait_for(
        lambda: hosts.net.report("h2")["DNS"]["Counters"].get("queries_A", 0),
        lambda count: count >= before + len(webs),
        "the queries are not counted",
        30.0,
    )


@pytest.mark.parametrize(
    ("host", "signal_number"),
    [("h1", signal.SIGTERM), ("h1", signal.SIGKILL), ("h2", signal.SIGTERM)],
    ids=["client's host", "client's host crashes", "server's host"],
)
def test_names_resolve_while_a_router_restarts(hosts: DockerHosts, host: str, signal_number: int) -> None:
    docker, lab = hosts.docker["h1"], hosts.net.lab
    client = docker.service("one", "client")

    def resolve() -> list[str]:
        output = docker.call("exec", client, "nslookup", "-type=a", "web.").stdout
        return sorted(re.findall(r"Address: (10\.\S+)", output))

    webs = probes.wait_for(resolve, lambda addresses: len(addresses) == 3, "web does not resolve", 30.0)
    lab.kill(host, signal_number)
    assert resolve() == webs  # no router runs
    lab.cut("h1", "h2")
    lab.start(host)
    assert resolve() == webs  # the router runs, and has not synced
    lab.heal()
    hosts.net.agreed("h1", "h2")
    assert resolve() == webs


def test_a_static_ip_stays_reserved_for_its_container(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    docker.run("run", "-d", "--name=first", "--network=app", *SLEEP)
    wanted = address_of(docker, "first")  # the next that is given away once it is free
    docker.run("rm", "-f", "first")
    docker.run("create", "--name=fixed", "--network=app", f"--ip={wanted}", *SLEEP)
    docker.run("run", "-d", "--name=free", "--network=app", *SLEEP)
    docker.run("start", "fixed")
    assert address_of(docker, "fixed") == wanted


def test_a_container_gets_its_last_address_again(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    docker.run("run", "-d", "--name=proxied", "--network=app", *SLEEP)
    before = address_of(docker, "proxied")
    docker.run("stop", "-t0", "proxied")
    docker.run("run", "-d", "--name=later", "--network=app", *SLEEP)
    docker.run("start", "proxied")
    assert address_of(docker, "proxied") == before


def test_a_restarted_container_updates_the_neighbour_entries_on_its_host(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    for name in ("arp-client", "arp-server"):
        docker.run("run", "-d", f"--name={name}", "--network=app", *SLEEP)
    docker.run("exec", "arp-client", "ping", "-c1", address_of(docker, "arp-server"))
    docker.run("restart", "-t0", "arp-server")
    mac = docker.run("inspect", "-f", "{{.NetworkSettings.Networks.app.MacAddress}}", "arp-server").strip()
    probes.wait_for(
        lambda: docker.run("exec", "arp-client", "ip", "neigh"), lambda table: mac in table, "the MAC is stale", 15.0
    )
    docker.run("rm", "-f", "arp-client", "arp-server")


def test_containers_that_start_together_keep_their_previous_ip_in_each_network(hosts: DockerHosts) -> None:
    docker, names = hosts.docker["h1"], ("dual1", "dual2")

    def list_ips(name: str) -> set[str]:
        return set(re.findall(r"inet (10\.\S+)", docker.run("exec", name, "ip", "address")))

    for name in names:
        docker.run("run", "-d", f"--name={name}", "--network=app", *SLEEP)
        docker.run("network", "connect", "one_default", name)
    before = {name: list_ips(name) for name in names}
    docker.run("stop", "-t0", *names)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: docker.run("start", name), names))
    probes.wait_for(lambda: all(before[name] <= list_ips(name) for name in names), bool, "a previous IP is lost", 15.0)
    docker.run("rm", "-f", *names)


def test_a_container_joins_the_default_network_and_an_isolated_network(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    docker.run("run", "-d", "--name=behind", "--network=app", *SLEEP)
    docker.run("network", "create", "-d", "weave", "--ipam-driver=weave", "--opt=subnet=common", "mesh")
    docker.run("run", "-d", "--name=before", "--network=mesh", *SLEEP)
    assert docker.call("exec", "before", "ping", "-c1", "-W1", address_of(docker, "behind")).returncode
    docker.run("network", "connect", "app", "before")  # the common subnet contains that of `app`
    docker.run("exec", "before", "ping", "-c1", "-W2", "behind")
    docker.run("restart", "-t0", "before")
    docker.run("exec", "before", "ping", "-c1", "-W2", "behind")


def test_addresses_come_from_the_range_of_a_network(hosts: DockerHosts) -> None:
    found = []
    for docker in hosts.docker.values():
        docker.run(
            "network",
            "create",
            "-d",
            "weave",
            "--ipam-driver=weave",
            "--subnet=10.40.8.0/24",
            "part",
            "--ip-range=10.40.8.192/29",
            "--gateway=10.40.8.193",
            "--aux-address=printer=10.40.8.198",
        )
        docker.run("run", "-d", "--name=parted", "--network=part", *SLEEP)
        found.append(address_of(docker, "parted"))
    assert len(set(found)) == 2
    assert set(found) < {f"10.40.8.{number}" for number in range(194, 198)}


@pytest.mark.parametrize(
    ("option", "reason"),
    [("--subnet=10.99.0.0/24", "10.99.0.0/24 is not part of weave's range 10.32.0.0/12"), ("--ipv6", "no IPv6 range")],
)
def test_an_invalid_network_is_refused(hosts: DockerHosts, option: str, reason: str) -> None:
    refused = hosts.docker["h1"].call("network", "create", "-d", "weave", "--ipam-driver=weave", option, "bad")
    assert refused.returncode == 1
    assert reason in refused.stderr


def test_a_crash_after_a_reload_signal_is_reported(hosts: DockerHosts) -> None:
    docker, names = hosts.docker["h1"], ("crashed", "stopped", "killed")
    options = ("--network=app", "--restart=unless-stopped", "--stop-signal=USR1")
    server = "trap : HUP; trap 'exit 1' USR1; echo ready; until [ -e /crash ]; do sleep 0.2; done; exit 1"
    for name in names:
        docker.run("run", "-d", f"--name={name}", *options, IMAGE, "sh", "-c", server)
        probes.wait_for(partial(docker.run, "logs", name), "ready".__eq__, "the server has not set its traps", 30.0)
    try:
        docker.run("kill", "--signal=HUP", *names)
        docker.run("stop", "stopped")
        docker.run("kill", "killed")
        docker.call("exec", "crashed", "sh", "-c", ": > /crash")
        docker.run("wait", *names)
        check = json.loads(hosts.net.lab.execute("h1", "weave", "check", "--json", timeout=60).stdout)
    finally:
        docker.run("rm", "--force", *names)
    crashes = [row["Container"]["Name"] for row in check["Findings"] if row["Code"] == "container-not-running"]
    assert crashes == ["crashed"]


def test_containers_keep_their_addresses_after_a_docker_restart(hosts: DockerHosts) -> None:
    docker = hosts.docker["h2"]
    webs = docker.run("ps", "-q", "--filter=name=web").split()
    before = [address_of(docker, web) for web in webs]
    docker.stop()
    docker.start()
    probes.wait_for(
        lambda: set(docker.run("ps", "-q", "--filter=name=web").split()),
        set(webs).__eq__,
        "not all containers run again",
        90.0,
    )
    assert [address_of(docker, web) for web in webs] == before
    answers_come(hosts, "the client does not reach its web after a restart of Docker")


def test_containers_are_reattached_after_a_reboot(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    hosts.net.lab.kill("h1", signal.SIGKILL)
    docker.cut_power()
    hosts.net.lab.start("h1")
    docker.start()
    answers_come(hosts, "the client does not reach its web after a restart of the host")


def test_names_resolve_after_a_change_of_the_dns_domain(hosts: DockerHosts) -> None:
    for host, docker in hosts.docker.items():
        hosts.net.lab.kill(host, signal.SIGTERM)
        options = [*TRUSTED, f"--docker={docker.place}/docker.sock", "--dns-domain=weave.internal."]
        hosts.net.lab.start(host, options=options)
    docker = hosts.docker["h1"]
    client = docker.service("one", "client")
    probes.wait_for(
        lambda: docker.call("exec", client, "wget", "-qO-", "http://web.weave.internal/").stdout,
        "one-web".__eq__,
        "the name does not resolve in the new domain",
        30.0,
    )
    answers_come(hosts, "the short name does not resolve")

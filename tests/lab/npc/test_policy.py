"""Policy enforced by real controllers on two hosts, verified with packets.

h1: router, controller       h2: router, controller
  web   shop                   far              app labels are the names
"""

import contextlib
import re
import select
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address
from typing import Any

import pytest

from tests.lab.addresses import wait_for_ipv6_addresses
from tests.lab.policy import HEAR, PULL, PUSH, SHOUT, Controllers, as_in_kubernetes, controllers, from_app, policy
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.api.client import Client
from weave.lab.names import namespace
from weave.lab.probes import ECHO, STREAM, run_in_background

pytestmark = LAB
PYTHON = ("/usr/bin/env", "python3", "-ISuc")
PORT = "80"
MDNS = "224.0.0.251"
BOTH = ("net:10.32.0.0/12", "net:fd00:77::/64")
HOSTS = {"web": "h1", "shop": "h1", "far": "h2"}


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with controllers("npc", 2, tmp_path_factory.mktemp("policies")) as made:
        yield made


@pytest.fixture(scope="module")
def addresses(running: Controllers) -> dict[str, str]:
    found = {name: running.world.container(host, name, *BOTH, "--label", f"app={name}") for name, host in HOSTS.items()}
    for host in ("h1", "h2"):
        running.until(host, lambda status: status["pods"] >= len(found), "does not know the containers")
    return found


@pytest.fixture
def open_network(running: Controllers, addresses: dict[str, str]) -> Iterator[Controllers]:
    running.set()
    yield running
    for host in ("h1", "h2"):
        if host not in running.processes:
            running.start(host)
    running.set()


@contextlib.contextmanager
def program(
    running: Controllers, place: str, script: str, *words: str, first_line: bool = True
) -> Iterator[subprocess.Popen[str]]:
    with run_in_background(running.world.lab, place, *PYTHON, script, *words) as process:
        if first_line:
            assert process.stdout is not None
            assert process.stdout.readline(), process.communicate()
        yield process


def has_heard(process: subprocess.Popen[str]) -> bool:
    return bool(select.select([process.stdout], [], [], 0)[0])


def reached(running: Controllers, addresses: dict[str, str], target: str) -> dict[str, bool]:
    return {name: running.world.reaches(name, addresses[target]) for name in addresses if name != target}


def test_policy_is_enforced_within_and_across_hosts(open_network: Controllers, addresses: dict[str, str]) -> None:
    assert reached(open_network, addresses, "web") == {"shop": True, "far": True}
    open_network.set(policy("web", "web", ingress=[from_app("far")]))
    assert reached(open_network, addresses, "web") == {"shop": False, "far": True}
    open_network.set(policy("web", "web", ingress=[from_app("shop")]), policy("far", "far", egress=[]))
    assert reached(open_network, addresses, "web") == {"shop": True, "far": False}
    assert reached(open_network, addresses, "far") == {"web": True, "shop": True}


@pytest.mark.parametrize("client", ["shop", "far"])
def test_an_isolated_server_gets_only_the_multicast_that_it_has_joined(
    open_network: Controllers, addresses: dict[str, str], client: str
) -> None:
    world = open_network.world
    [ipv6] = re.findall(r"inet6 (fd00:\S+)/", world.inside("web", "ip", "address", "show", "ethwe"))
    solicited_node = str(ip_address("ff02::1:ff00:0") + int(ip_address(ipv6)) % (1 << 24))
    destinations = {MDNS, "224.0.0.1", "255.255.255.255", "ff02::1", solicited_node}

    def list_received() -> set[str]:
        with program(open_network, "web", read_script("udp/print_datagrams")) as server:
            world.python(client, read_script("udp/send_destination"), *destinations)
            assert server.stdout is not None
            return set(server.stdout.read().split())

    assert list_received() == destinations
    open_network.set(policy("web", "web", ingress=[]))
    assert list_received() == {MDNS}


def test_a_host_always_reaches_its_own_containers(open_network: Controllers, addresses: dict[str, str]) -> None:
    open_network.set(*(policy(name, name, ingress=[], egress=[]) for name in HOSTS))
    assert open_network.world.reaches("h1", addresses["web"])
    assert open_network.world.reaches("h2", addresses["far"])
    assert not open_network.world.reaches("web", addresses["shop"])


@pytest.mark.parametrize("client", ["shop", "far"])
def test_an_established_connection_is_dropped_once_policy_denies_it(
    open_network: Controllers, addresses: dict[str, str], client: str
) -> None:
    with program(open_network, "web", PUSH, PORT, first_line=False):
        open_network.world.until(
            lambda: (
                open_network.world.lab.execute(
                    client, *PYTHON, f"import socket; socket.create_connection(('{addresses['web']}', {PORT}), 2)"
                ).returncode
            ),
            lambda code: code == 0,
            "the service does not answer",
        )
        with program(open_network, client, PULL, addresses["web"], PORT) as process:
            open_network.set(policy("web", "web", ingress=[]))
            assert process.stdout is not None
            assert process.stdout.readline().strip() == "silence"


def test_nothing_changes_while_a_controller_is_killed_and_starts_again(
    open_network: Controllers, addresses: dict[str, str]
) -> None:
    world = open_network.world
    open_network.set(policy("web", "web", ingress=[from_app("far")]))
    with (
        program(open_network, "web", HEAR, "81") as received,
        program(open_network, "shop", SHOUT, addresses["web"], "81"),
        program(open_network, "web", ECHO, PORT, first_line=False),
    ):
        world.until(
            lambda: (
                world.lab.execute(
                    "far", *PYTHON, f"import socket; socket.create_connection(('{addresses['web']}', {PORT}), 2)"
                ).returncode
            ),
            lambda code: code == 0,
            "the service does not answer",
        )
        with program(open_network, "far", STREAM, addresses["web"], PORT, "4", first_line=False) as allowed:
            open_network.kill("h1")
            assert not world.reaches("shop", addresses["web"])
            open_network.start("h1")
            assert not world.reaches("shop", addresses["web"])
            sent, complaint = allowed.communicate()
            assert allowed.returncode == 0, complaint
            assert int(sent) > 0
        assert not has_heard(received)
        open_network.set()
        assert received.stdout is not None
        assert received.stdout.readline().strip() == addresses["shop"]


def test_flushed_rules_are_restored(open_network: Controllers, addresses: dict[str, str]) -> None:
    open_network.set(policy("web", "web", ingress=[from_app("far")]))
    before = open_network.status("h1")["kernel"]["repairs"]
    open_network.world.inside("h1", "nft", "flush", "ruleset")
    open_network.until(
        "h1",
        lambda status: status["kernel"]["repairs"] > before and status["kernel"]["intact"],
        "did not repair its rules",
    )
    assert reached(open_network, addresses, "web") == {"shop": False, "far": True}
    before = open_network.status("h1")["kernel"]["repairs"]
    open_network.world.inside("h1", "nft", "flush", "chain", "inet", "weave-npc", "stage-ingress")
    open_network.until(
        "h1",
        lambda status: status["kernel"]["repairs"] > before and status["kernel"]["intact"],
        "did not repair its chain",
    )
    assert not open_network.world.reaches("shop", addresses["web"])


@pytest.mark.parametrize("is_alive", [True, False], ids=["controller runs", "controller is dead"])
def test_a_new_container_is_isolated_before_its_first_packet(
    open_network: Controllers, addresses: dict[str, str], is_alive: bool
) -> None:
    world = open_network.world
    open_network.set(policy("secret", "secret", ingress=[]))
    if not is_alive:
        open_network.kill("h1")
    address = "10.32.77.1" if is_alive else "10.32.77.2"
    with world.box("h1", "late") as box, box.running(*PYTHON, HEAR, PORT) as received:
        assert received.stdout is not None
        assert received.stdout.readline().strip() == "listening"
        with program(open_network, "shop", SHOUT, address, PORT):
            world.lab.client("h1").request_json(
                "PUT",
                "attachment",
                box.netns,
                body={"netns": str(box.path), "addresses": [f"{address}/12"], "labels": ["app=secret"]},
            )
            if is_alive:
                open_network.until("h1", lambda status: status["pods"] >= len(HOSTS) + 1, "does not know it")
            assert not world.reaches("shop", address)
            assert not has_heard(received)
            if not is_alive:
                open_network.start("h1")
                assert not world.reaches("shop", address)
                assert not has_heard(received)
            open_network.set()
            assert received.stdout.readline().strip() == addresses["shop"]


def test_a_denied_connection_is_logged_with_its_policy_and_counted(
    open_network: Controllers, addresses: dict[str, str]
) -> None:
    open_network.set(policy("quiet", "web", ingress=[]))
    assert not open_network.world.reaches("shop", addresses["web"])
    open_network.world.until(
        lambda: open_network.log("h1"),
        lambda log: "policy=default/quiet protocol=ICMP" in log and f"source={addresses['shop']}" in log,
        "the refusal is not logged",
    )
    fetch = "import sys, urllib.request as web; print(web.urlopen(sys.argv[1], timeout=5).read().decode())"
    results = open_network.world.python("h1", fetch, "http://127.0.0.1:6781/metrics")
    assert 'weavenpc_blocked_connections_total{dport="0",protocol="icmp"}' in results
    assert "inet refused-ingress" in results


def test_an_invalid_policy_is_reported_and_fails_closed(open_network: Controllers, addresses: dict[str, str]) -> None:
    unclear = policy("unclear", "web", ingress=[{"from": [{"ipBlock": {"cidr": "not a block"}}]}])
    open_network.set(unclear)
    [problem] = open_network.status("h1")["problems"]
    assert problem["object"] == "NetworkPolicy default/unclear"
    assert reached(open_network, addresses, "web") == {"shop": False, "far": False}


def test_rules_stay_in_force_during_a_router_restart(open_network: Controllers, addresses: dict[str, str]) -> None:
    world = open_network.world
    open_network.set(policy("web", "web", ingress=[from_app("far")]))
    world.lab.kill("h1")
    open_network.until("h1", lambda status: status["router"]["trouble"], "does not miss its router")
    assert reached(open_network, addresses, "web") == {"shop": False, "far": True}
    world.lab.start("h1")
    open_network.until("h1", lambda status: not status["router"]["trouble"], "does not find its router")
    assert reached(open_network, addresses, "web") == {"shop": False, "far": True}


def test_ipv6_is_filtered_like_ipv4(open_network: Controllers, addresses: dict[str, str]) -> None:
    world = open_network.world
    inside = {row["ContainerID"]: row["Addresses"] for row in world.report("h1")["Endpoints"]}
    [six] = [
        address.partition("/")[0]
        for owner, found in inside.items()
        if addresses["web"] in str(found)
        for address in found
        if ":" in address
    ]
    assert world.reaches("shop", six)
    world.inside("h1", "ip", "address", "add", "fd00:77::ffff/64", "dev", "weave", "nodad")
    wait_for_ipv6_addresses(partial(world.inside, "h1"))
    assert world.reaches("h1", six)
    open_network.set(policy("web", "web", ingress=[from_app("far")]))
    assert (world.reaches("shop", six), world.reaches("far", six)) == (False, True)
    open_network.set(policy("web", "web", ingress=[{"from": [{"ipBlock": {"cidr": "::/0"}}]}]))
    assert (world.reaches("shop", six), world.reaches("shop", addresses["web"])) == (True, False)
    assert world.reaches("h1", six)


def cilium(**spec: object) -> dict[str, object]:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "web"},
        "spec": {"endpointSelector": {"matchLabels": {"app": "web"}}, **spec},
    }


def test_entities_match_every_address_of_a_host(open_network: Controllers, addresses: dict[str, str]) -> None:
    world, spare = open_network.world, {"h1": "10.47.255.1", "h2": "10.47.255.2"}
    world.inside("h1", "ip", "address", "add", f"{spare['h1']}/12", "dev", "weave")
    world.weave("h2", "expose", f"{spare['h2']}/12")
    world.inside("h2", "ip", "address", "add", "203.0.113.9/32", "dev", "lo")
    world.until(
        lambda: str(Client(open_network.socket("h1")).request_json("GET", "policy", "state")),
        lambda state: all(address in state for address in ("203.0.113.9", *spare.values())),
        "h1 does not learn the new addresses",
    )
    for entity, reachable in (("world", []), ("host", ["h1"]), ("remote-node", ["h2"])):
        open_network.set(cilium(egress=[{"toEntities": [entity]}]))
        assert [host for host, address in spare.items() if world.reaches("web", address)] == reachable
    world.inside("h1", "ip", "address", "del", f"{spare['h1']}/12", "dev", "weave")
    world.weave("h2", "hide", f"{spare['h2']}/12")


def test_icmp_rules_match_the_type_of_the_request(open_network: Controllers, addresses: dict[str, str]) -> None:
    for kind, has_ping in (("EchoRequest", True), ("Timestamp", False)):
        open_network.set(cilium(ingress=[{"icmps": [{"fields": [{"type": kind}]}]}]))
        assert open_network.world.reaches("far", addresses["web"]) is has_ping


SERVICE = "10.200.0.1"
NAT = """
table ip service {{
  chain there {{ type nat hook prerouting priority dstnat; ip daddr {service} tcp dport 80 dnat to {web}:80; }}
  chain back {{ type nat hook postrouting priority srcnat; ip saddr {web} ip daddr {web} masquerade; }}
}}
"""
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], 80), 2)"


@pytest.fixture
def service(open_network: Controllers, addresses: dict[str, str]) -> Iterator[str]:
    """A service address that h1 translates, as a service proxy would; web and shop send it to their gateway."""
    world = open_network.world
    [gateway] = [
        row["Addresses"][0].partition("/")[0]
        for row in world.report("h1")["Endpoints"]
        if row["ContainerID"] == "weave:expose" and row["Local"]
    ]
    world.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=1")
    world.inside("h1", "sh", "-c", f"nft -f - <<E\n{NAT.format(service=SERVICE, web=addresses['web'])}\nE")
    for name in ("web", "shop"):
        world.inside(name, "ip", "route", "add", SERVICE, "via", gateway)
    with program(open_network, "web", ECHO, PORT, first_line=False):
        yield SERVICE
    for name in ("web", "shop"):
        world.inside(name, "ip", "route", "del", SERVICE)
    world.inside("h1", "nft", "delete", "table", "ip", "service")


def test_service_traffic_is_filtered_by_the_policy_of_the_backend(open_network: Controllers, service: str) -> None:
    world = open_network.world

    def connects(name: str) -> bool:
        return world.lab.execute(name, *PYTHON, CONNECT, service).returncode == 0

    world.until(lambda: connects("shop"), bool, "the service does not answer")
    to_web = {"to": [{"podSelector": {"matchLabels": {"app": "web"}}}], "ports": [{"port": 80}]}
    to_service = {"to": [{"ipBlock": {"cidr": f"{service}/32"}}]}
    open_network.set(policy("shop", "shop", egress=[to_web]))
    assert connects("shop")
    open_network.set(policy("shop", "shop", egress=[to_service]))
    assert not connects("shop")
    open_network.set(policy("web", "web", ingress=[], egress=[]))
    assert not connects("shop")
    assert connects("web"), "a pod reaches itself by its service"


def test_disabled_bridge_netfilter_is_enabled_again(open_network: Controllers, addresses: dict[str, str]) -> None:
    world = open_network.world
    open_network.set(policy("web", "web", ingress=[]))
    world.inside("h1", "sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0")
    world.until(
        lambda: world.inside("h1", "sysctl", "-n", "net.bridge.bridge-nf-call-iptables").strip(),
        lambda value: value == "1",
        "nobody set the sysctl",
    )
    assert not world.reaches("shop", addresses["web"])


def test_every_repair_works_with_the_privileges_of_a_pod(open_network: Controllers, addresses: dict[str, str]) -> None:
    world = open_network.world
    open_network.set(policy("web", "web", ingress=[from_app("far")]))
    open_network.kill("h1")
    world.inside("h1", "sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0", "net.bridge.bridge-nf-call-ip6tables=0")
    assert not world.reaches("shop", addresses["web"]), "the sysctl opens the host while the controller is stopped"
    open_network.start("h1", "--http-proxy=off", prefix=as_in_kubernetes())
    world.inside("h1", "sh", "-c", "ip link set weave type bridge nf_call_iptables 0 nf_call_ip6tables 0")
    for damage in ("flush chain inet weave-npc stage-ingress", "delete table bridge weave-npc", "flush ruleset"):
        before = open_network.status("h1")["kernel"]["repairs"]
        world.inside("h1", "nft", damage)
        open_network.until(
            "h1",
            lambda status, before=before: status["kernel"]["repairs"] > before and status["kernel"]["intact"],
            f"did not repair `nft {damage}`",
        )
    world.until(
        lambda: world.inside("h1", "ip", "-details", "link", "show", "weave"),
        lambda link: "nf_call_iptables 1 nf_call_ip6tables 1" in link,
        "the bridge's options stay off",
    )
    world.until(lambda: world.reaches("far", addresses["web"]), bool, "the allowed client is blocked")
    assert not world.reaches("shop", addresses["web"])
    open_network.kill("h1")


def test_a_restarted_router_remembers_the_addresses_of_a_host_that_is_down(open_network: Controllers) -> None:
    world = open_network.world

    def hosts() -> list[dict[str, Any]]:
        response = world.lab.client("h1").request_json("GET", "endpoints")
        assert isinstance(response, dict)
        return list(response["hosts"]) if response["hosts_complete"] else []

    world.lab.kill("h2")
    world.lab.kill("h1")
    world.lab.start("h1")
    try:
        assert any(host["nickname"] == "h2" and "198.51.100.2" in host["addresses"] for host in hosts())
    finally:
        world.lab.start("h2")


def test_a_restored_state_file_never_opens_a_container(open_network: Controllers, addresses: dict[str, str]) -> None:
    world = open_network.world
    database = world.state("h2") / "weave.db"

    def stop() -> None:
        world.weave("h2", "stop")
        world.until(database.with_name("weave.db-wal").exists, lambda exists: not exists, "has its state file open")

    def start() -> None:
        world.lab.start("h2")
        world.connected("h1", "h2")
        open_network.until("h2", lambda status: not status["router"]["trouble"], "does not see the router")

    def await_clients(target: str, expected: dict[str, bool]) -> None:
        world.until(lambda: reached(open_network, addresses, target), expected.__eq__, f"wrong clients of {target}")

    def label(app: str) -> None:
        world.weave("h2", "attach", "--label", f"app={app}", namespace(world.lab.name, "h2", "far"))

    not_db = {"podSelector": {"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["db"]}]}}
    open_network.set(policy("db", "db", ingress=[from_app("web")]), policy("web", "web", ingress=[{"from": [not_db]}]))
    stop()
    backup = database.read_bytes()
    start()
    label("db")
    try:
        stop()
        database.write_bytes(backup)
        start()
        await_clients("far", {"web": True, "shop": False})

        stop()
        database.write_bytes(backup)
        shutil.rmtree(world.lab.socket("h2").with_name("attachments"))
        start()
        assert f"({addresses['far']}, " in world.weave("h2", "status")
        await_clients("far", {"web": False, "shop": False})
        assert not world.reaches("far", addresses["web"])
        assert world.reaches("far", addresses["shop"])
        assert (
            "weave:labels-unknown"
            in world.lab.execute("h1", "weave", "policy", "trace", addresses["far"], addresses["web"], "tcp/80").stdout
        )
    finally:
        label("far")
    await_clients("web", {"shop": True, "far": True})

"""Containers are SNATed to an egress IP. An external machine captures the source of every packet that arrives.

b1 (bank)      b2 (bank)                   outside: 198.51.100.252, on the switch of the underlay
   h1             h2                          |
   +--------------+---------------------------+
"""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count

import pytest

from tests.lab.services.egress_probes import CALL, FIXED, OUTSIDE, PORT, Probe, probing
from tests.lab.world import LAB, SETTLE_S, World, world
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, UNDERLAY, namespace

pytestmark = LAB
CLUSTER_IP = "10.96.0.10"
HOSTS = ("h1", "h2")
FIREWALL_WRITE = "rules in the host's firewall"
STAY = read_script("tcp/read_and_keep_sending")
ECHO = read_script("tcp/echo_once_server")
VISIT = read_script("tcp/echo_once_client")
ECHO_SERVER = read_script("tcp/threaded_echo_server")
ECHO_CLIENT = read_script("tcp/echo_on_all_connections")


@contextmanager
def staying(net: World, container: str) -> Iterator[subprocess.Popen[str]]:
    """Keep a connection from a container to the external machine open during the block."""
    command, environment = net.lab.command(container, [sys.executable, "-ISc", STAY, str(OUTSIDE), str(PORT)])
    process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.fixture(scope="module")
def net(shared: World) -> Iterator[World]:
    """The shared lab with two exposed hosts, and a container of the bank on each. h3 owns no VIP."""
    made = []
    try:
        shared.weave("h3", "drain")
        for host, name in zip(HOSTS, ("b1", "b2"), strict=True):
            shared.weave(host, "expose")
            shared.container(host, name, "--default-route", "--label", "app=bank")
            made.append(name)
        yield shared
    finally:
        for name in made:
            shared.lab.remove(name)
        for host in HOSTS:
            shared.weave(host, "hide")
        shared.weave("h3", "drain", "--undo")


@pytest.fixture(scope="module")
def probe(net: World) -> Iterator[Probe]:
    with probing(net) as made:
        yield made


def owner(net: World) -> str:
    rules = net.lab.client("h1").request_json("GET", "egress")
    assert isinstance(rules, list)
    return next((str(rule["Holder"]) for rule in rules if rule["Address"] == str(FIXED)), "")


def test_containers_use_the_egress_ip_whichever_host_owns_it(net: World, probe: Probe) -> None:
    own = {probe.sees("b1"), probe.sees("b2")}
    assert own == {str(UNDERLAY.network_address + number) for number in (1, 2)}, "without a rule: those of the hosts"
    with staying(net, "b1") as connected:
        assert connected.stdout is not None
        assert connected.stdout.readline().strip() in own
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        assert "reset" in connected.communicate(timeout=SETTLE_S)[1], "it could only go on by the old address"
    try:
        net.until(lambda: (probe.sees("b1"), probe.sees("b2")), lambda seen: seen == (str(FIXED),) * 2, "do not leave")
        probe.sources()
        first = owner(net)
        net.weave(first, "drain")
        try:
            net.until(lambda: owner(net), lambda now: now not in ("", first), "no other host took the address")
            net.until(
                lambda: (probe.sees("b1"), probe.sees("b2")),
                lambda seen: seen == (str(FIXED),) * 2,
                "do not leave by the other host",
            )
            [second] = {*HOSTS} - {first}
            net.lab.execute(second, "weave", "drain")
            net.until(lambda: owner(net), lambda now: not now, "keeps the address")
            net.until(
                lambda: (probe.sees("b1"), probe.sees("b2")),
                lambda seen: seen == ("", ""),
                "the egress IP is still used without an owner",
            )  # the report changes before the kernel does
        finally:
            for host in HOSTS:
                net.weave(host, "drain", "--undo")
        assert probe.sources() == {str(FIXED)}, "no packet came from another address"
    finally:
        net.weave("h1", "egress", "rm", str(FIXED))
    net.until(lambda: {probe.sees("b1"), probe.sees("b2")}, lambda seen: seen == own, "still leave by the address")


NEIGHBOUR_RULES = f"""table inet neighbour {{
    counter leaked {{ }}
    chain overwrite {{ type filter hook prerouting priority -150; iifname "weave" meta mark set ct mark; }}
    chain nic {{ type filter hook postrouting priority 2000; oifname "eth0" ip protocol != icmp jump count; }}
    chain count {{ meta mark & 0x80001000 != 0 counter name leaked; }}
    chain ping {{ type filter hook postrouting priority 2000; icmp type echo-request ip daddr {OUTSIDE} jump intact; }}
    chain intact {{ meta mark != {{ 0x1bd00, 0xca6c, 0xffffffff }} drop; }}
}}"""
"""`overwrite` does to all packets of containers what wg-quick does to UDP."""


def test_the_marks_of_weave_and_of_a_vpn_do_not_affect_each_other(net: World, probe: Probe) -> None:
    with ExitStack() as stack:
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        stack.callback(
            net.until,
            lambda: {probe.sees("b1"), probe.sees("b2")} - {"", str(FIXED)},
            lambda seen: len(seen) == len(HOSTS),
            "the rule stays",
        )
        stack.callback(net.weave, "h1", "egress", "rm", str(FIXED))
        for host in HOSTS:
            net.inside(host, "nft", NEIGHBOUR_RULES)
            stack.callback(net.inside, host, "nft", "delete table inet neighbour")
        net.until(lambda: {probe.sees("b1"), probe.sees("b2")}, {str(FIXED)}.__eq__, "the egress IP is bypassed")
        for host in HOSTS:
            for mark in (0x1BD00, 0xCA6C, 0xFFFFFFFF):
                net.inside(host, "ping", "-c1", "-w20", f"-m{mark}", str(OUTSIDE))
            assert "packets 0 " in net.inside(host, "nft", "list counter inet neighbour leaked")


def test_connections_that_the_host_dnats_survive_every_change_of_the_egress_ip(net: World) -> None:
    """A DNAT rule stands in for kube-proxy. Each step opens a connection to a new port, and tests all connections."""
    backend = json.loads(net.inside("b2", "ip", "-j", "-4", "address", "show", "ethwe"))[0]["addr_info"][0]["local"]
    ports = count(1)
    with ExitStack() as stack:
        net.inside(
            "h1",
            "nft",
            "table ip proxy { chain c { type nat hook prerouting priority -100; "
            f"ip daddr {CLUSTER_IP} ip protocol tcp dnat to {backend}:{PORT}; }}; }}",
        )
        stack.callback(net.inside, "h1", "nft", "delete table ip proxy")
        server = stack.enter_context(
            probes.run_in_background(net.lab, "b2", sys.executable, "-ISc", ECHO_SERVER, str(PORT))
        )
        assert server.stdout.readline() == "up\n"
        command, environment = net.lab.command("b1", [sys.executable, "-ISc", ECHO_CLIENT])
        client = stack.enter_context(
            subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )

        def echo() -> str:
            print(CLUSTER_IP, next(ports), file=client.stdin, flush=True)
            return client.stdout.readline().strip()

        def is_local_owner() -> bool:
            return str(FIXED) in net.inside("h1", "nft", "list map inet weave_egress snat_to4")

        assert echo() == "open"
        with ExitStack() as rule:
            rule.callback(net.weave, "h1", "egress", "rm", str(FIXED))
            for excluded, expected in (("h1", "h2"), ("h2", "h1"), ("h1", "h2")):
                net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank", "--exclude-host", excluded)
                net.until(
                    lambda: (owner(net), is_local_owner()), (expected, expected == "h1").__eq__, "the IP does not move"
                )
                assert echo() == "open", f"with the owner {expected}"
        assert echo() == "open", "after the removal of the rule"


def test_a_cluster_ip_with_an_external_endpoint_is_reached_from_the_egress_ip(net: World, probe: Probe) -> None:
    """A DNAT rule on each host stands in for kube-proxy."""
    proxy = (
        "table ip proxy { chain c { type nat hook prerouting priority -100; "
        f"ip daddr {CLUSTER_IP} dnat to {OUTSIDE}; }}; }}"
    )

    def sources() -> set[str]:
        call = (sys.executable, "-ISc", CALL, CLUSTER_IP, str(PORT))
        return {net.lab.execute(container, *call).stdout.strip() for container in ("b1", "b2")}

    with ExitStack() as stack:
        for host in HOSTS:
            net.inside(host, "nft", proxy)
            stack.callback(net.inside, host, "nft", "delete table ip proxy")
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        stack.callback(net.weave, "h1", "egress", "rm", str(FIXED))
        net.until(sources, lambda seen: seen == {str(FIXED)}, "the ClusterIP is not reached from both hosts")
        probe.sources()
        net.until(sources, lambda seen: seen == {str(FIXED)}, "the ClusterIP is not reached again")
        assert probe.sources() == {str(FIXED)}


def test_the_owner_needs_no_address_in_the_subnet_of_a_container(net: World, probe: Probe) -> None:
    with ExitStack() as stack:
        net.weave("h2", "expose", "10.2.0.254/24")  # outside the range, so h1 cannot allocate an address there
        stack.callback(net.weave, "h2", "hide", "10.2.0.254/24")
        net.container("h2", "legacy", "--default-route", "--label", "app=bank", "10.2.0.5/24")
        stack.callback(net.lab.remove, "legacy")
        net.inside(
            "h1", "nft", "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }"
        )
        stack.callback(net.inside, "h1", "nft", "delete table ip filter")
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank", "--exclude-host", "h2")
        stack.callback(net.weave, "h1", "egress", "rm", str(FIXED))
        net.until(lambda: probe.sees("legacy"), lambda seen: seen == str(FIXED), "the container has no egress")
        net.lab.kill("h1")
        writes = net.lab.log_file("h1").read_text().count(FIREWALL_WRITE)
        net.lab.start("h1")
        net.connected(*HOSTS)
        net.until(lambda: probe.sees("legacy"), lambda seen: seen == str(FIXED), "no egress after the restart")
        assert net.lab.log_file("h1").read_text().count(FIREWALL_WRITE) <= writes + 1, "the first write lacks a subnet"
    net.until(lambda: net.inside("h1", "ip", "route"), lambda seen: "10.2.0.5" not in seen, "the host route stays")


@pytest.mark.usefixtures("probe")
def test_external_clients_get_replies_and_only_established_connections_are_tracked_for_long(net: World) -> None:
    switch, called = namespace(net.lab.name, SWITCH), "set bridge weave_egress inbound4"
    address = json.loads(net.inside("b1", "ip", "-j", "-4", "address", "show", "ethwe"))[0]["addr_info"][0]["local"]
    kernel.run("ip", "-n", switch, "route", "add", address, "via", str(UNDERLAY.network_address + 1))
    with ExitStack() as stack:
        net.inside(
            "h1",
            "nft",
            "table ip keep { chain c { type nat hook postrouting priority 50; "
            f"ip saddr {OUTSIDE} snat to {OUTSIDE}; }}; }}",
        )  # as for a published port
        stack.callback(net.inside, "h1", "nft", "delete table ip keep")
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        stack.callback(net.weave, "h1", "egress", "rm", str(FIXED))
        server = stack.enter_context(probes.run_in_background(net.lab, "b1", sys.executable, "-ISc", ECHO))
        assert server.stdout.readline() == "up\n"
        client = stack.enter_context(
            subprocess.Popen(
                kernel.inside(switch, sys.executable, "-ISc", VISIT, address),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        assert client.stdout.readline() == "udp\n"
        assert len(net.expiries("h1", called)) == 1
        assert client.communicate("tcp", timeout=SETTLE_S)[0] == "tcp\n"
        net.until(lambda: net.expiries("h1", called), lambda seen: not seen, "closed connections would fill the set")


def test_a_rule_that_is_newer_than_a_restored_state_file_stays_in_effect() -> None:
    with world("restore", 1) as net, probing(net) as probe:
        net.weave("h1", "expose")
        net.container("h1", "b1", "--default-route", "--label", "app=bank")
        database = net.state("h1") / "weave.db"
        net.lab.kill("h1", signal.SIGTERM)
        backup = database.read_bytes()
        net.lab.start("h1")
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        net.lab.kill("h1", signal.SIGTERM)
        database.write_bytes(backup)
        net.lab.start("h1")
        net.until(lambda: owner(net), bool, "the egress IP has no owner")
        net.until(lambda: probe.sees("b1"), bool, "the container cannot connect")
        assert probe.sources() == {str(FIXED)}
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        assert net.log("h1").count("egress rule set") == 2, "the repeated command has not stored the rule"
        net.weave("h1", "egress", "rm", str(FIXED))
        net.until(lambda: probe.sees("b1"), lambda seen: seen == str(UNDERLAY.network_address + 1), "the rule stays")


@pytest.mark.exhaustive
def test_an_egress_ip_needs_no_exposed_host_and_leaves_nothing() -> None:
    with world("unexposed", 1) as net, probing(net) as probe:
        net.inside("h1", "sysctl", "-w", "net.ipv4.ip_forward=0")
        net.container("h1", "b1", "--default-route", "--label", "app=bank")

        def host_state() -> list[str]:
            commands = ("nft list tables", "ip -4 -brief address", "ip rule", "sysctl net.ipv4.ip_forward")
            return [net.inside("h1", *command.split()) for command in commands]

        before = host_state()
        net.weave("h1", "egress", "add", str(FIXED), "--from", "label:app=bank")
        net.until(lambda: probe.sees("b1"), str(FIXED).__eq__, "the container has no egress")
        net.lab.kill("h1")
        net.lab.start("h1")
        net.until(lambda: probe.sees("b1"), str(FIXED).__eq__, "no egress after the restart")
        assert "only for its VIPs" in net.inside("h1", "nft", "list table inet weave_walls")
        net.weave("h1", "egress", "rm", str(FIXED))
        net.until(host_state, before.__eq__, "the egress IP has left something behind")

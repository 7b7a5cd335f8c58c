"""Rules by domain name: the kernel knows an address before its receiver does, from whichever name server it comes.

h1: router with DNS, controller, a name server of the outside, and the servers themselves (198.18.0.0/15)
  web (governed)   job (not governed)
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from tests.lab.policy import Controllers, as_in_kubernetes, controllers, policy
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace
from weave.nft.hooks import POLICY
from weave.npc.ruleset.nft_text import DELAYING

pytestmark = LAB
OUTSIDE = "198.18.0.0/15"
CACHE = "198.19.0.53"
"""The address of a name server on the host that stands for NodeLocal DNSCache."""

SERVER = read_script("dns/numbered_names_server")
CONNECT = read_script("dns/resolve_and_connect")
QUERY_BY_TCP = read_script("dns/query_over_tcp")
QUERY_ONCE = read_script("dns/query_once_and_connect")
SEND_INVALID = read_script("tcp/send_invalid_segment")
KEEP = read_script("tcp/echo_on_input")


def names(*domains: str) -> dict[str, Any]:
    """Return a policy that lets the app `web` reach name servers of the network, some names, and nothing else."""
    ports = [{kind: {"destinationPort": {"number": 53}}} for kind in ("udp", "tcp")]
    return {
        "apiVersion": "policy.networking.k8s.io/v1alpha2",
        "kind": "ClusterNetworkPolicy",
        "metadata": {"name": "names"},
        "spec": {
            "tier": "Admin",
            "priority": 1,
            "subject": {"pods": {"podSelector": {"matchLabels": {"app": "web"}}}},
            "egress": [
                {"action": "Accept", "to": [{"networks": ["10.32.0.0/12"]}], "protocols": ports},
                {"action": "Accept", "to": [{"domainNames": list(domains)}]},
                {"action": "Deny", "to": [{"networks": ["0.0.0.0/0"]}]},
            ],
        },
    }


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    directory = tmp_path_factory.mktemp("names")
    (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    (directory / "policies").mkdir()
    options = (f"--resolv-conf={directory / 'resolv.conf'}",)
    with controllers("npcn", 1, directory / "policies", options=options) as made:
        for name in ("web", "job"):
            made.world.container("h1", name, "--label", f"app={name}")
        execute = partial(made.world.lab.execute)
        execute("h1", "ip", "route", "add", "local", OUTSIDE, "dev", "lo")
        bridge = json.loads(execute("h1", "ip", "-j", "-4", "address", "show", "weave").stdout)
        gateway = bridge[0]["addr_info"][0]["local"]
        for name in ("web", "job"):
            execute(name, "ip", "route", "add", OUTSIDE, "via", gateway)
        command = kernel.inside(namespace(made.world.lab.name, "h1"), sys.executable, "-c", SERVER, CACHE)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
            assert server.stdout is not None
            assert server.stdout.readline() == "ready\n"
            yield made
            server.kill()


def connect(running: Controllers, container: str, *wanted: str) -> list[str]:
    """Return for each name whether its first and last address can be reached."""
    done = running.world.lab.execute(container, sys.executable, "-c", CONNECT, *wanted, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def are_replies_diverted(running: Controllers) -> bool:
    return "udp" in running.world.inside("h1", "nft", f"list set {POLICY.family} {POLICY.name} {DELAYING}")


def test_only_resolved_addresses_are_allowed_and_without_delay(running: Controllers) -> None:
    running.set(names("n7.example.org", "*.wild.example"))
    assert connect(running, "web", "n7.example.org", "n8.example.org", "n9.wild.example", "n10.b.wild.example") == [
        "open",
        "shut",
        "open",
        "open",
    ]
    assert connect(running, "job", "n8.example.org") == ["open"]
    for name, decision in (("n7.example.org", "allowed"), ("n8.example.org", "denied")):
        output = running.world.weave("h1", "policy", "trace", "web", name, "tcp/443")
        assert output.splitlines()[0].endswith(f"{name}, tcp/443: {decision}")


def test_hundreds_of_new_names_are_allowed_on_the_first_connection(running: Controllers) -> None:
    running.set(names("*.example.org"))
    wanted = [f"n{number}.example.org" for number in range(1000, 1300)]
    assert set(connect(running, "web", *wanted)) == {"open"}


def test_cnames_and_answers_larger_than_a_datagram_are_handled(running: Controllers) -> None:
    running.set(names("alias.example.org", "many2000.example.org"))
    assert connect(running, "web", "alias.example.org", "many2000.example.org") == ["open", "open"]


def test_one_tcp_connection_carries_many_dns_replies(running: Controllers) -> None:
    running.set(names("*.example.org"))
    server = running.world.report("h1")["DNS"]["Address"].rpartition(":")[0]
    assert running.world.inside(
        "web", sys.executable, "-c", QUERY_BY_TCP, server, "n1.example.org", "many3000.example.org", "n2.example.org"
    ).split() == ["1", "300", "1"]


def test_connections_survive_replacement_of_the_controller(running: Controllers) -> None:
    running.set(names("n20.example.org"))
    command = kernel.inside(
        namespace(running.world.lab.name, "h1", "web"), sys.executable, "-c", KEEP, "n20.example.org"
    )
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        assert client.stdout.readline() == "connected\n"
        running.kill("h1")
        running.start("h1", "--http-proxy=off", prefix=as_in_kubernetes())
        print("more", file=client.stdin, flush=True)
        assert client.stdout.readline() == "b'x'\n"
        client.kill()
    running.world.inside("h1", "nft", "delete", "table", "inet", "weave-npc")
    running.until("h1", lambda status: status["kernel"]["repairs"] and status["kernel"]["intact"], "repairs nothing")
    assert connect(running, "web", "n20.example.org", "n21.example.org") == ["open", "shut"]


def test_restart_and_edits_keep_each_address_with_its_name(running: Controllers) -> None:
    running.set(names("n30.example.org", "n31.example.org"))
    assert connect(running, "web", "n30.example.org", "n31.example.org") == ["open", "open"]
    running.kill("h1")
    running.start("h1")
    running.set(names("n30.example.org"))
    assert connect(running, "web", "198.18.0.30", "198.18.0.31") == ["open", "shut"]
    running.set(names("*.example.org"))
    assert connect(running, "web", "198.18.0.30", "198.18.0.31") == ["open", "open"]


def test_without_its_journal_the_controller_keeps_only_what_each_rule_allowed(running: Controllers) -> None:
    running.set(names("n40.example.org", "n41.example.org"))
    assert connect(running, "web", "n41.example.org") == ["open"]
    running.kill("h1")
    running.socket("h1").with_suffix(".domains").unlink()
    running.start("h1")
    assert connect(running, "web", "198.18.0.41") == ["open"]
    running.set(names("n40.example.org"))
    assert connect(running, "web", "198.18.0.41") == ["shut"]


def test_wipe_needs_a_stopped_controller_and_removes_its_rules(running: Controllers) -> None:
    running.set(names("n50.example.org"))
    assert connect(running, "web", "n50.example.org") == ["open"]
    wipe = partial(running.world.lab.execute, "h1", sys.executable, "-m", "weave.npc", "--wipe")
    assert "Stop it first" in wipe().stderr
    running.kill("h1")
    try:
        assert wipe().returncode == 0
        assert "npc" not in running.world.inside("h1", "nft", "list", "tables")
        assert not running.socket("h1").with_suffix(".domains").exists()
        assert "nf_call_iptables 0" in running.world.inside("h1", "ip", "-details", "link", "show", "weave")
        assert connect(running, "web", "n51.example.org") == ["open"]
    finally:
        running.start("h1")


def test_without_a_controller_names_resolve_and_new_addresses_stay_denied(running: Controllers) -> None:
    running.set(names("*.example.org"))
    running.kill("h1")
    try:
        running.world.until(partial(are_replies_diverted, running), False.__eq__, "the diversion does not expire")
        assert connect(running, "web", "n3000.example.org") == ["shut"]
    finally:
        running.start("h1")


def test_a_graceful_shutdown_ends_the_diversion_of_dns_replies(running: Controllers) -> None:
    running.set(names("*.example.org"))
    assert connect(running, "web", "n60.example.org") == ["open"]
    assert are_replies_diverted(running)
    controller = running.processes.pop("h1")
    controller.terminate()
    try:
        assert controller.wait(timeout=30) == 0
        assert not are_replies_diverted(running)
        assert connect(running, "web", "n60.example.org", "n61.example.org") == ["open", "shut"]
    finally:
        running.start("h1")


@pytest.fixture
def dns_cache(running: Controllers) -> Iterator[None]:
    """Add the rules of NodeLocal DNSCache while the controller runs."""
    nft = partial(running.world.inside, "h1", "nft")
    running.set()
    nft("add table ip cache")
    for hook, match in (("prerouting", f"ip daddr {CACHE} udp dport 53"), ("output", f"ip saddr {CACHE} udp sport 53")):
        nft(f"add chain ip cache {hook} {{ type filter hook {hook} priority raw; {match} notrack; }}")
    running.world.until(
        partial(nft, "list chains"),
        lambda chains: "untracked-ingress" in chains,
        "the controller has not noticed the rules",
    )
    yield
    nft("delete table ip cache")


def ask_cache(running: Controllers, name: str) -> str:
    done = running.world.lab.execute("web", sys.executable, "-c", QUERY_ONCE, CACHE, name)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def wait_for_denial(running: Controllers, port: int) -> set[str]:
    """Return the policies that have denied a packet to the port."""
    arguments = ("flows", "--denied", "--port", str(port), "--json")
    return running.world.until(
        lambda: {flow["Policy"] for flow in json.loads(running.world.weave("h1", *arguments))["Flows"]},
        bool,
        "the drop is not recorded",
    )


@pytest.mark.usefixtures("dns_cache")
def test_policies_apply_to_the_untracked_queries_of_a_node_local_cache(running: Controllers) -> None:
    running.set(policy("shut", "web", ingress=[]))
    assert ask_cache(running, "n21.example.org") == "open"
    running.set(policy("dns", "web", ingress=[], egress=[{"ports": [{"protocol": "UDP", "port": 53}]}]))
    assert ask_cache(running, "n21.example.org") == "shut"
    running.set(policy("no-dns", "web", egress=[{"ports": [{"port": 8080}]}]))
    assert ask_cache(running, "n21.example.org") == "unresolved"
    assert "default/no-dns (egress)" in wait_for_denial(running, 53)


@pytest.mark.usefixtures("dns_cache")
def test_the_replies_of_a_node_local_cache_open_domain_name_rules(running: Controllers) -> None:
    to_cache = names("n22.example.org")
    to_cache["spec"]["egress"][0]["to"] = [{"networks": [f"{CACHE}/32"]}]
    running.set(to_cache)
    running.world.until(
        partial(running.world.inside, "h1", "nft", "list", "set", *str(POLICY).split(), DELAYING),
        lambda listed: "udp" in listed,
        "the controller reads no DNS replies",
    )
    assert [ask_cache(running, name) for name in ("n22.example.org", "n23.example.org")] == ["open", "shut"]


@pytest.mark.usefixtures("dns_cache")
def test_an_invalid_packet_is_dropped_and_recorded(running: Controllers) -> None:
    running.set(policy("open", "web", egress=[{}]))
    running.world.python("web", SEND_INVALID, CACHE, "8099")
    assert wait_for_denial(running, 8099) == {"weave:invalid-packet"}

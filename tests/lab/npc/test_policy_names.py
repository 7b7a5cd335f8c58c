"""Rules by domain name: the kernel knows an address before its receiver does, from whichever name server it comes.

h1: router with DNS, controller, a name server of the outside, and the servers themselves (198.18.0.0/15)
  web (governed)   job (not governed)
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from functools import partial

import pytest

from tests.lab.policy import Controllers, as_in_kubernetes, controllers
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace
from weave.nft.hooks import POLICY
from weave.npc.ruleset.nft_text import DELAYING

pytestmark = LAB
OUTSIDE = "198.18.0.0/15"

SERVER = read_script("dns/numbered_names_server")
CONNECT = read_script("dns/resolve_and_connect")
QUERY_BY_TCP = read_script("dns/query_over_tcp")
KEEP = read_script("tcp/echo_on_input")


def names(*domains: str) -> dict[str, object]:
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
        command = kernel.inside(namespace(made.world.lab.name, "h1"), sys.executable, "-c", SERVER)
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
        assert connect(running, "web", "n3000.example.org") == ["shut"]
    finally:
        running.start("h1")


def test_a_graceful_shutdown_ends_the_diversion_of_dns_replies(running: Controllers) -> None:
    list_diverted = partial(running.world.inside, "h1", "nft", f"list set {POLICY.family} {POLICY.name} {DELAYING}")
    running.set(names("*.example.org"))
    assert connect(running, "web", "n60.example.org") == ["open"]
    assert "udp" in list_diverted()
    controller = running.processes.pop("h1")
    controller.terminate()
    try:
        assert controller.wait(timeout=30) == 0
        assert "udp" not in list_diverted()
        assert connect(running, "web", "n60.example.org", "n61.example.org") == ["open", "shut"]
    finally:
        running.start("h1")

"""HTTP rules for external servers: enforced on the client's host, by server address and request.

h1: router with DNS, controller, proxy, a name server      h2: the servers outside (198.18.0.0/15)
  agent (may send some requests to some names)
  job (not governed)
"""

import copy
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.lab.policy import Controllers, controllers
from tests.lab.web import ASK, CONNECT, GREET, HEAR, INSIST, KEEP, SERVE, address, program
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.needs("haproxy")]

OUTSIDE = "198.18.0.0/15"
NAMES = {"api.example": "198.18.0.1", "evil.example": "198.18.0.2"}

RESOLVE = read_script("dns/static_server")
CLAIM = read_script("http/request_with_foreign_host")

POLICY: dict[str, Any] = {
    "apiVersion": "cilium.io/v2",
    "kind": "CiliumNetworkPolicy",
    "metadata": {"name": "read"},
    "spec": {
        "endpointSelector": {"matchLabels": {"app": "agent"}},
        "egress": [
            {"toCIDR": ["10.32.0.0/12"], "toPorts": [{"ports": [{"port": "53"}]}]},
            {
                "toFQDNs": [{"matchName": "api.example"}],
                "toPorts": [
                    {"ports": [{"port": "80"}], "rules": {"http": [{"method": "GET", "path": "/open/.*"}]}},
                    {"ports": [{"port": "443"}], "serverNames": ["api.example"]},
                ],
            },
        ],
    },
}


@pytest.fixture(scope="module")
def noted(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the file in which the servers outside note requests."""
    return tmp_path_factory.mktemp("server") / "requests"


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory, noted: Path) -> Iterator[Controllers]:
    directory = tmp_path_factory.mktemp("outside")
    (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    (directory / "policies").mkdir()
    options = (f"--resolv-conf={directory / 'resolv.conf'}",)
    with controllers("npco", 2, directory / "policies", options=options) as made:
        world = made.world
        world.weave("h1", "expose", "net:default", "net:fd00:77::/64")
        world.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=1")
        world.inside("h1", "ip", "route", "add", OUTSIDE, "via", "198.51.100.2")
        world.inside("h2", "ip", "route", "add", "local", OUTSIDE, "dev", "lo")
        bridge = json.loads(world.inside("h1", "ip", "-j", "-4", "address", "show", "weave"))
        for name in ("agent", "job"):
            world.container("h1", name, "--label", f"app={name}")
            world.inside(name, "ip", "route", "add", OUTSIDE, "via", bridge[0]["addr_info"][0]["local"])
        with (
            program(made, "h1", "", RESOLVE, json.dumps(NAMES)) as (_, names),
            program(made, "h2", "", SERVE, str(noted)) as (_, web),
            program(made, "h2", "", HEAR) as (_, tls),
        ):
            for reported in (names, web, tls):
                assert reported.readline() == "ready\n"
            made.set(POLICY)
            made.until("h1", lambda status: status["http"]["running"], "does not filter egress requests")
            yield made


def ask(running: Controllers, client: str, server: str, *requests: str) -> list[str]:
    return running.world.python(client, ASK, server, *requests).splitlines()


def test_an_agent_may_read_but_not_write(running: Controllers) -> None:
    assert ask(running, "agent", "api.example", "GET /open/a", "POST /open/a") == [
        "200 198.51.100.1 /open/a",
        "403 denied by network policy default/cilium:read",
    ]
    assert ask(running, "job", "api.example", "POST /open/a") == ["200 198.51.100.1 /open/a h2c"]
    assert "denied by default/cilium:read (egress): POST /open/a" in running.world.weave("h1", "flows", "--denied")

    def count_allowed_connections() -> list[int]:
        flows = json.loads(running.world.weave("h1", "flows", "--from", "agent", "--json"))["Flows"]
        return [flow["Connections"] for flow in flows if (flow["Port"], flow["Verdict"]) == (80, "allowed")]

    # A query may use the counters of a poll that preceded the requests by less than a second.
    probes.wait_for(count_allowed_connections, [2].__eq__, "the two connections are not counted", 30.0)


def test_a_spoofed_name_allows_no_other_address(running: Controllers, noted: Path) -> None:
    noted.write_text("")
    assert running.world.python("agent", CLAIM, NAMES["evil.example"]) == "closed\n"
    assert not noted.read_text()


def test_tls_must_match_both_sni_and_address(running: Controllers) -> None:
    output = running.world.python("agent", GREET, "api.example", "api.example", "evil.example")
    assert output.split() == ["198.51.100.1", "closed"]


def test_no_denied_traffic_egresses_while_all_processes_are_killed(running: Controllers, noted: Path) -> None:
    noted.write_text("")
    with program(running, "h1", "agent", INSIST, "api.example") as (_, reported):
        assert reported.readline() == "asking\n"
        running.world.inside("h1", "ip", "link", "delete", "weave-http")
        running.kill("h1")
        assert ask(running, "agent", NAMES["api.example"], "GET /open/a") == ["nothing"], "the port is closed"
        running.start("h1")
        running.world.until(
            lambda: ask(running, "agent", "api.example", "GET /open/b")[0],
            lambda said: said.startswith("200 "),
            "requests stay closed",
        )
    assert set(noted.read_text().splitlines()) == {"GET /open/b"}


def test_host_addresses_count_as_external(running: Controllers, noted: Path) -> None:
    """Over IPv6, and by a block of addresses."""
    world, block, server = running.world, "2001:db8:1::/64", "2001:db8:1::1"
    by_block = copy.deepcopy(POLICY)
    by_block["spec"]["egress"][1] = {
        "toCIDRSet": [{"cidr": block, "except": ["2001:db8:1::8/125"]}],
        "toPorts": by_block["spec"]["egress"][1]["toPorts"],
    }
    world.inside("h1", "ip", "route", "add", "local", block, "dev", "lo")
    bridge = json.loads(world.inside("h1", "ip", "-j", "-6", "address", "show", "weave", "scope", "global"))
    world.inside("agent", "ip", "route", "add", block, "via", bridge[0]["addr_info"][0]["local"])
    running.set(by_block)
    with program(running, "h1", "", SERVE, str(noted)) as (_, web):
        assert web.readline() == "ready\n"
        assert ask(running, "agent", server, "GET /open/a", "GET /secret") == [
            f"200 {address(running, 'agent', 6)} /open/a",
            "403 denied by network policy default/cilium:read",
        ]
        assert ask(running, "agent", "2001:db8:1::9", "GET /open/a") == ["nothing"]
    running.set(POLICY)


def test_a_server_port_may_be_among_the_source_ports_of_the_proxy(running: Controllers) -> None:
    high = copy.deepcopy(POLICY)
    high["spec"]["egress"][1]["toPorts"][0]["ports"] = [{"port": "11434"}]
    running.set(high)
    assert running.world.python("agent", CONNECT, "api.example", "11434") == "connected\n"
    running.set(POLICY)


def test_a_rule_change_keeps_egress_connections(running: Controllers) -> None:
    whole = copy.deepcopy(POLICY)
    del whole["spec"]["egress"][1]["toPorts"][0]["rules"]
    with program(running, "h1", "agent", KEEP, "api.example") as (wanted, reported):
        assert reported.readline() == "connected\n"
        for policy in (POLICY, whole, POLICY):
            running.set(policy)
            print("/open/a", file=wanted, flush=True)
            assert reported.readline().strip() == "200"

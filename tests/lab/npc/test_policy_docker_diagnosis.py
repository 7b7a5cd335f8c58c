"""Flows, `weave policy`, `weave trace` and `weave check` see a Docker container's traffic on every interface.

The site is that of `test_policy_docker`, with one version of Docker.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.lab.dockerd import VERSIONS
from tests.lab.npc.docker_site import HOST, LAN, NAMES, POLICIES, PUBLISHED, Site, open_site, published
from tests.lab.policy import from_app, policy
from tests.lab.world import LAB
from weave.api.monitoring.flows import FlowEndpointReport
from weave.lab import kernel

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker", "haproxy", "curl")]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with open_site("npcdd", VERSIONS[-1], tmp_path_factory.mktemp("docker")) as made:
        yield made


def run_policy(site: Site, *argv: str) -> str:
    return site.net.weave("h1", "policy", f"--npc-socket={site.controllers.socket('h1')}", *argv)


def run_json(site: Site, *argv: str) -> tuple[int, Any]:
    """Return the exit status and the output of a command that may report a fault."""
    done = site.net.lab.execute("h1", "weave", *argv, "--json", timeout=60)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def list_flows(site: Site) -> dict[tuple[str, str, int, str], int]:
    """Return the number of connections by client, server, port and verdict."""

    def name_of(endpoint: FlowEndpointReport) -> str:
        return endpoint["Name"].partition(".")[0] if endpoint["ContainerID"] else endpoint["Name"]

    return {
        (name_of(flow["From"]), name_of(flow["To"]), flow["Port"], flow["Verdict"]): flow["Connections"]
        for flow in run_json(site, "flows")[1]["Flows"]
        if flow["Port"] != 53
    }


def test_flows_name_the_container_on_each_of_its_bridges(site: Site) -> None:
    assert site.wget("agent", "api.example").returncode == 0
    assert site.wget("reader", "files.example").returncode == 0
    assert site.is_blocked("agent", NAMES["evil.example"])
    assert [site.status(client, published("web")) for client in ("lan", "job")] == ["200", "200"]
    assert site.status("lan", published("orders")) == "200"
    assert site.is_blocked("h1", published("db", "127.0.0.1"))
    with site.running("plain", network="backend"):
        for name in ("web", "db"):
            site.docker.run("network", "connect", "backend", name)
        plain = site.address("plain", "backend")
        assert site.status("plain", NAMES["cdn.example"]) == "200"
        assert site.status("plain", site.address("web", "backend")) == "200"
        assert site.status("web", site.address("db", "backend")) == "200"
        for name in ("web", "db"):
            site.docker.run("network", "disconnect", "backend", name)
    assert list_flows(site) == {
        ("agent", "api.example", 80, "allowed"): 1,
        ("reader", "files.example", 80, "allowed"): 1,
        ("agent", NAMES["evil.example"], 80, "denied"): 1,
        (LAN, "web", 80, "allowed"): 1,
        ("job", HOST, PUBLISHED["web"], "allowed"): 1,
        ("unknown-client", "web", 80, "allowed"): 1,
        (LAN, "orders", 80, "allowed"): 1,
        ("unknown-client", "db", 80, "denied"): 1,
        (plain, "web", 80, "allowed"): 1,
        ("web", "db", 80, "allowed"): 1,
    }


def test_a_suggested_policy_keeps_the_recorded_traffic(site: Site, tmp_path: Path) -> None:
    def send_requests() -> None:
        assert site.wget("shop", "cdn.example").returncode == 0
        assert site.status("h1", "127.0.0.1:8005") == "200"

    with site.running("shop", "-p", "8005:80", f"--dns={LAN}"):
        send_requests()
        [suggested] = json.loads(run_policy(site, "suggest", "--for=app=shop", "--json"))["items"]
        (tmp_path / "shop.json").write_text(json.dumps(suggested))
        assert json.loads(run_policy(site, "try", "--json", str(tmp_path / "shop.json")))["cuts"] == []
        site.controllers.set(*POLICIES, suggested)
        send_requests()
        assert site.is_blocked("shop", NAMES["evil.example"])
    site.controllers.set(*POLICIES)


@pytest.mark.parametrize(
    ("client", "source", "destination", "is_allowed"),
    [
        ("agent", "agent", f"{NAMES['evil.example']}:80", False),
        ("job", "job", f"{NAMES['evil.example']}:80", True),
        ("lan", LAN, f"{HOST}:{PUBLISHED['office']}", True),
        ("lan", "lan", f"{HOST}:{PUBLISHED['db']}", False),
        ("job", "job", f"{HOST}:{PUBLISHED['web']}", True),
        ("agent", "agent", f"{HOST}:{PUBLISHED['web']}", False),
        ("web", "web", f"{HOST}:{PUBLISHED['db']}", False),
        ("h1", "127.0.0.1", f"127.0.0.1:{PUBLISHED['office']}", False),
        ("h1", "host", f"{HOST}:{PUBLISHED['db']}", True),
    ],
)
def test_the_commands_agree_with_the_packets(
    site: Site, client: str, source: str, destination: str, is_allowed: bool
) -> None:
    assert site.status(client, destination) == "200" if is_allowed else site.is_blocked(client, destination)
    verdict = json.loads(run_policy(site, "trace", "--json", source, destination))
    by_kernel = all(verdict["kernel"][direction]["allowed"] for direction in ("egress", "ingress"))
    assert (verdict["allowed"], by_kernel) == (is_allowed, is_allowed), verdict
    for command in ("trace", "check"):
        status, report = run_json(site, command, source, destination)
        assert (status == 0, "policy-denies" not in json.dumps(report)) == (is_allowed, is_allowed), json.dumps(report)


def test_check_prints_the_rule_that_opens_a_published_port(site: Site) -> None:
    status, report = run_json(site, "check")
    notes = sorted(finding["Text"] for finding in report["Findings"] if finding["Code"] == "published-port-closed")
    assert (status, len(notes)) == (0, 2), report
    assert "8001:80/tcp of db" in notes[0]
    rule = json.loads(notes[0][notes[0].index("{") :])
    site.controllers.set(policy("db", "db", ingress=[from_app("web"), rule]), *POLICIES[1:])
    assert [site.status("lan", published("db")), site.status("h1", published("db", "127.0.0.1"))] == ["200", "200"]
    site.controllers.set(*POLICIES)


def list_problems(site: Site, *argv: str) -> dict[tuple[str, str], str]:
    """Return the command that fixes each error and warning of a check, by code and state."""
    findings = run_json(site, "check", *argv)[1]["Findings"]
    return {(row["Code"], row["State"]): row.get("Command", "") for row in findings if row["State"] != "note"}


@pytest.mark.parametrize(
    ("code", "fault", "undo"),
    [
        ("forwarding-disabled", "sysctl -w net.ipv4.ip_forward=0", "sysctl -w net.ipv4.ip_forward=1"),
        (
            "firewall-drops-routed",
            "nft 'add table inet fw; add chain inet fw forward { type filter hook forward priority 0; policy drop; }'",
            "nft delete table inet fw",
        ),
    ],
    ids=["sysctl", "firewall"],
)
def test_check_repairs_a_host_that_does_not_forward_for_docker(site: Site, code: str, fault: str, undo: str) -> None:
    site.net.inside("h1", "ip", "route", "replace", "default", "via", LAN)
    try:
        assert code not in {found for found, _ in list_problems(site)}
        site.net.inside("h1", "sh", "-c", fault)
        assert site.is_blocked("lan", published("web"))
        problems = site.net.until(lambda: list_problems(site), lambda rows: (code, "broken") in rows, f"no {code}")
        site.net.inside("h1", "sh", "-ec", problems[code, "broken"])
        assert [site.status("lan", published("web")), site.status("job", NAMES["evil.example"])] == ["200", "200"]
        assert code not in {found for found, _ in list_problems(site)}
    finally:
        site.net.inside("h1", "sh", "-c", f"{undo}; ip route del default via {LAN}")


def test_check_finds_a_black_hole_between_the_overlay_mtu_and_that_of_docker_s_bridge(site: Site) -> None:
    """The uplink is PPPoE, and sends no ICMP error. MSS clamping repairs it."""
    path = ("job", NAMES["evil.example"], "tcp/80")

    def run_on_uplink(script: str) -> None:
        kernel.run(*kernel.inside(site.lan, "nft", script))

    run_on_uplink(
        "add table ip pppoe; add chain ip pppoe in { type filter hook input priority 0; };"
        "add chain ip pppoe out { type filter hook output priority 0; }; add rule ip pppoe in ip length > 1492 drop"
    )
    try:
        assert ("mtu-black-hole", "broken") in list_problems(site, *path)
        run_on_uplink("add rule ip pppoe out tcp flags syn tcp option maxseg size set 1452")
        assert run_json(site, "check", *path)[0] == 0
    finally:
        run_on_uplink("delete table ip pppoe")


def test_check_names_what_policy_cannot_govern(site: Site) -> None:
    site.docker.run("network", "create", "-d", "macvlan", "-o", "parent=eth0", "--subnet=198.51.100.0/24", "direct")
    with site.running("outsider", app="db", network="backend"), site.running("native", app="db", network="host"):
        for name in ("db", "job"):
            site.docker.run("network", "connect", "direct", name)
        status, report = site.net.until(  # the router debounces its queries to Docker
            lambda: run_json(site, "check"),
            lambda result: any(finding["Code"] == "published-port-lost" for finding in result[1]["Findings"]),
            "the lost port is not reported",
        )
    broken = sorted(finding["Text"] for finding in report["Findings"] if finding["State"] == "broken")
    assert (status, len(broken)) == (1, 4), broken
    assert site.docker.run("port", "db") == ""
    assert "Docker has not published the ports of db" in broken[0]
    assert re.search(r"of native, .* the host's network", broken[1])
    assert re.search(r"of outsider, .* the network backend", broken[2])
    assert re.search(r"selects db, .* interface eth\d \(macvlan\)", broken[3])


@pytest.mark.exhaustive
@pytest.mark.variant
def test_the_policy_that_blocks_docker_s_resolver_is_named(site: Site) -> None:
    with site.running("offline"):
        site.net.until(
            lambda: site.net.lab.execute("h1", "weave", "check", "offline", "api.example", "80", timeout=60).stdout,
            lambda output: "network policy blocks DNS queries" in output and "default/offline" in output,
            "the policy is not named",
            60,
        )

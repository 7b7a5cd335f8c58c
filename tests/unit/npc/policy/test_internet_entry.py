"""The entry `@internet` of `weave.egress`: its verdicts in the evaluator and the compiled rules, and their display."""

import socket
from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.npc.containers import RESOLVER, Host, compose, endpoint, host, network_policy
from tests.unit.npc.idle_controller import endpoints_response
from weave.cli.policy import commands
from weave.model.containers.policy_labels import ALLOW_LABEL, EGRESS_LABEL
from weave.npc.endpoints import HostNetwork, MeshHost, parse_host_network
from weave.npc.explain.connection import connection_verdict_text, explain_verdicts_text
from weave.npc.explain.endpoints import resolve_connection_query
from weave.npc.explain.reachability import reachability_table, reachability_table_text
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Protocol
from weave.npc.policy.parsing.label_policies import list_label_policies

PUBLIC, VPS = "11.0.0.1", "11.0.2.1"
LOCAL_NETWORKS = tuple(map(ip_network, ("10.32.0.0/12", "11.32.0.0/12", "2a00:2::/64")))


def site(egress: str, files: str = "") -> Host:
    containers = [compose("shop/app", {EGRESS_LABEL: egress}), compose("shop/db"), compose("blog/web")]
    vps = MeshHost("peer-vps", "vps", frozenset({ip_address(VPS)}))
    return host(containers, files, local_networks=LOCAL_NETWORKS, hosts=[vps])


def list_problems(machine: Host) -> list[str]:
    return [problem for policy, _, _ in list_label_policies(machine.cluster) for problem in policy.problems]


@pytest.mark.parametrize("server", [PUBLIC, "1.0.0.0", "172.32.0.0", "100.128.0.0", "223.255.255.255", "shop/db"])
def test_public_addresses_and_the_other_entries_are_allowed(server: str) -> None:
    assert site("@internet, db").allows("shop/app", server)


@pytest.mark.parametrize(
    "server",
    [
        *("10.0.0.1", "172.31.255.255", "192.168.1.7", "100.127.0.1", "169.254.7.2", "198.19.0.1", "192.0.0.2"),
        *("0.0.0.1", "127.0.0.1", "239.1.1.1", "255.255.255.255", "11.47.0.1", VPS, "blog/web"),
    ],
)
def test_other_ipv4_addresses_are_denied(server: str) -> None:
    assert not site("@internet, db").allows("shop/app", server)


def test_only_global_unicast_ipv6_addresses_outside_the_local_prefixes_are_allowed() -> None:
    machine = site("@internet")
    policies = PolicyIndex(machine.cluster)
    client = replace(policies.endpoint_at(machine.address("shop/app")), address=ip_address("fd00:32::1"))
    allowed = ["2a00:1::1", "2a00:2:0:1::1", "2001:4860::1"]
    denied = ["2a00:2::7", "fd00::1", "fe80::1", "fec0::1", "ff02::1", "::1", "::ffff:192.168.1.7", "2001::1"]
    denied += ["64:ff9b::c0a8:107", "64:ff9b:1::1", "2002:c0a8:107::1"]
    verdicts = {
        server: evaluate(policies, PodConnection(client, ConnectionEndpoint(ip_address(server)), Protocol.TCP, 80))
        for server in allowed + denied
    }
    assert [server for server, verdict in verdicts.items() if verdict.is_allowed] == allowed


def test_a_port_restricts_the_entry_but_not_the_resolver_of_the_lan() -> None:
    machine = site("@Internet:443")
    assert [machine.allows("shop/app", PUBLIC, port) for port in (443, 80)] == [True, False]
    assert [machine.allows("shop/app", RESOLVER, port, Protocol.UDP) for port in (53, 443)] == [True, False]


def test_the_entry_does_not_widen_another_origin() -> None:
    deny_all = network_policy("{podSelector: {}, policyTypes: [Egress]}")
    assert not site("@internet", deny_all).allows("shop/app", PUBLIC)


@pytest.mark.parametrize(
    ("label", "text", "cause"),
    [
        (EGRESS_LABEL, "@lan", "the only name that starts with @ is @internet"),
        (EGRESS_LABEL, "@internet/443", "the only name that starts with @ is @internet"),
        (EGRESS_LABEL, "@internet:https", "should have a port"),
        (ALLOW_LABEL, "@internet", "valid only in weave.egress"),
    ],
)
def test_a_wrong_entry_is_reported(label: str, text: str, cause: str) -> None:
    (problem,) = list_problems(host([compose("shop/app", {label: text})]))
    assert cause in problem


def test_the_label_allows_nothing_with_a_router_that_reports_no_local_networks() -> None:
    networks = parse_host_network(endpoints_response(local_networks=None)).local_networks
    machine = host([compose("shop/app", {EGRESS_LABEL: "@internet"})], local_networks=networks)
    assert not machine.allows("shop/app", PUBLIC)
    assert "the router has not reported" in list_problems(machine)[0]


def test_a_remote_container_is_explained_with_a_caveat_and_its_subnet_is_excluded() -> None:
    remote = replace(endpoint(2, compose("shop/app", {EGRESS_LABEL: "@internet"}), "h2"), subnets=("11.9.0.0/24",))
    builder = CompilerInputBuilder(PodSource.CONTAINERS)
    placed = builder.build(ClusterSnapshot(), [endpoint(1, {}), remote], host_network=HostNetwork(local_networks=()))
    policies = PolicyIndex(placed.cluster)
    lines = explain_verdicts_text(policies, resolve_connection_query(policies, "shop/app", "11.9.0.7")).splitlines()
    assert lines[0].endswith("denied")
    assert lines[-2].endswith("and on h1 also 11.9.0.0/24.")
    assert lines[-1].startswith("h2 enforces the label")


def test_trace_names_the_entry() -> None:
    machine = site("@internet:443")
    text = connection_verdict_text(PolicyIndex(machine.cluster), machine.connection("shop/app", PUBLIC, 443))
    assert "weave.egress=@internet:443\n    to the IPv4 internet, or the IPv6 internet; tcp/443\n" in text


@pytest.mark.parametrize(
    ("egress", "address", "head"),
    [
        ("@internet", PUBLIC, f"a.example.org ({PUBLIC}), tcp/80: allowed"),
        ("@internet", "192.168.1.7", "a.example.org (192.168.1.7), tcp/80: denied"),
        ("@internet", VPS, f"a.example.org ({VPS}), tcp/80: denied"),
        ("@internet, a.example.org", VPS, f"a.example.org ({VPS}), tcp/80: allowed"),
        ("@internet", "", "a.example.org, tcp/80: allowed"),
    ],
)
def test_trace_resolves_a_name(monkeypatch: pytest.MonkeyPatch, egress: str, address: str, head: str) -> None:
    def getaddrinfo(*_args: object, **_options: object) -> list:
        if not address:
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    policies = PolicyIndex(site(egress).cluster)
    (by_name,) = resolve_connection_query(policies, "shop/app", "a.example.org")
    lines = explain_verdicts_text(policies, commands._resolve_for_internet_entry(policies, by_name)).splitlines()
    assert lines[0].endswith(head)
    assert ("not resolved" in lines[-1]) == (not address)


def test_the_table_lists_the_excluded_blocks_as_one_group() -> None:
    text = reachability_table_text(reachability_table(site("@internet, 192.168.1.0/24:445").cluster, 4))
    rows = text.partition("from shop/app\n")[2].partition("from ")[0].splitlines()
    assert [" ".join(row.split()) for row in rows] == [
        "everything to other addresses",
        "tcp/53 udp/53 to node h1 (10.32.0.254)",
        "tcp/445 to 192.168.1.0/24",
        f"nothing to blog/web, shop/db, node vps ({VPS}), 0.0.0.0/8 and 16 more",
    ]

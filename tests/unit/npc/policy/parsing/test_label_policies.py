"""The labels `weave.allow` and `weave.egress`, from the runtime's text to the verdict."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.npc.containers import BRIDGE, RESOLVER, compose, endpoint, host, network_policy
from tests.unit.npc.flows import end_at, flow, owners_of
from weave.model.containers.bridge_services import BridgeServiceIp
from weave.model.containers.labels import LABELS_UNKNOWN, NAMESPACE
from weave.model.containers.policy_labels import ALLOW_LABEL, EGRESS_LABEL, MAX_TEXT_BYTES
from weave.nft.hooks import DNS_DENIED_SETS
from weave.npc.endpoints import HostNetwork
from weave.npc.explain.closed_ports import find_closed_ports
from weave.npc.explain.connection import connection_verdict_text
from weave.npc.explain.suggestions.suggestion import suggest_policies
from weave.npc.explain.unmatched import find_unmatched_selectors
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Protocol
from weave.npc.policy.parsing.label_policies import SUBJECT_LABEL, list_label_policies
from weave.npc.ruleset.model import resolver_set_name
from weave.npc.ruleset.nft_text import render_ruleset

OTHERS = [compose(name) for name in ("shop/web", "shop/backup", "blog/web")]
BRIDGED = tuple(
    BridgeServiceIp(project, service, ip_address(f"172.19.0.{number}"))
    for number, (project, service) in enumerate([("shop", "cache"), ("shop", "cron"), ("blog", "cache")], 2)
)
LAN = "192.168.1.7"


def db(allow: str) -> list:
    return [compose("shop/db", {ALLOW_LABEL: allow}), *OTHERS]


def agent(egress: str, name: str = "agent") -> list:
    return [compose(f"shop/{name}", {EGRESS_LABEL: egress})]


@pytest.mark.parametrize(
    ("text", "client", "port", "is_allowed"),
    [
        ("web:6379, backup", "shop/web", 6379, True),
        ("web:6379, backup", "shop/web", 22, False),
        ("web:6379, backup", "shop/backup", 22, True),
        ("web:6379, backup", "blog/web", 6379, False),
        ("web:6379, backup", LAN, 6379, False),
        ("web", "shop/web", 22, True),
        ("blog/web:6000-7000/TCP,\n", "blog/web", 6379, True),
        ("blog/web", "shop/web", 6379, False),
        ("web:6379/udp", "shop/web", 6379, False),
        ("192.168.1.0/24:6379", LAN, 6379, True),
        (f"{LAN}:6379", LAN, 6379, True),
        (f"fd00::1, fd00::/64, fd00::/64:80, [fd00::1]:80, [::/0]:53/udp, {LAN}", LAN, 1, True),
        ("", "shop/web", 6379, False),
    ],
)
def test_a_label_allows_only_its_entries(text: str, client: str, port: int, is_allowed: bool) -> None:
    machine = host(db(text))
    assert machine.allows(client, "shop/db", port) is is_allowed
    assert [policy.problems for policy in machine.cluster.policies.values()] == [()]
    assert machine.allows("shop/db", "blog/web")
    assert machine.allows("blog/web", "shop/web")


@pytest.mark.parametrize(
    "entry",
    [
        *(":6379", "443", "backup:", "backup:0", "backup:70000", "backup:9-8", "backup:80/icmp", "backup:http"),
        *("backup web", "a/b/c", "/backup", "shop/", "*", "example.org", "10.0.0.300", "10.0.0.0/33", "fd00::g"),
        *("::ffff:1.2.3.4", "fe80::1%eth0", "b\N{CYRILLIC SMALL LETTER A}ckup", 'x"; flush ruleset', "a" * 254),
        pytest.param("backup," * MAX_TEXT_BYTES, id="too-long"),
    ],
)
def test_a_label_with_an_invalid_entry_allows_nothing(entry: str) -> None:
    machine = host(db(f"web, {entry}"))
    assert not machine.allows("shop/web", "shop/db")
    ((policy, _, _),) = list_label_policies(machine.cluster)
    assert ALLOW_LABEL in policy.problems[0]


@settings(max_examples=40, deadline=None)
@given(st.text() | st.text("web,:/.[]-*80 \n\"';"))
def test_no_text_of_a_label_reaches_the_ruleset(text: str) -> None:
    rules = host([compose("shop/db", dict.fromkeys((ALLOW_LABEL, EGRESS_LABEL), text))]).rules
    comments = {rule.comment for chain in rules.chains.values() for rule in chain.rules}
    assert comments <= {"", "shop/label:db", "a pod always reaches itself"}
    assert render_ruleset(rules, bridge="weave", port_prefix="vethwe", multicast=False).isascii()


def test_a_service_name_needs_a_project() -> None:
    machine = host([{ALLOW_LABEL: "web"}, {ALLOW_LABEL: "shop/web"}, *OTHERS])
    assert not machine.allows("shop/web", "10.32.0.1")
    assert machine.allows("shop/web", "10.32.0.2")


def test_a_service_name_matches_a_container_in_another_namespace() -> None:
    assert host([*db("job"), compose("shop/job", {NAMESPACE: "prod"})]).allows("prod/job", "shop/db")


def test_egress_allows_its_entries_and_the_dns_servers_of_the_host() -> None:
    machine = host([*agent("api.example.org:443, web"), *OTHERS])
    assert machine.allows("shop/agent", "shop/web")
    assert not machine.allows("shop/agent", "shop/backup")
    assert [machine.allows("shop/agent", server, 53, Protocol.UDP) for server in (BRIDGE, RESOLVER, LAN)] == [1, 1, 0]
    assert not machine.allows("shop/agent", BRIDGE, 22)
    assert machine.rules.pod_ips_with_domain_rules[4] == {"10.32.0.1"}
    assert ("api.example.org", 4) in machine.rules.set_names_by_domain
    assert not machine.rules.dns_denied_sets[DNS_DENIED_SETS[4]].elements


@pytest.mark.parametrize("origin", ["files", "network"])
def test_a_label_does_not_widen_a_deny_all(origin: str) -> None:
    deny_all = network_policy("{podSelector: {}, policyTypes: [Ingress, Egress]}")
    machine = host([compose("shop/db", dict.fromkeys((ALLOW_LABEL, EGRESS_LABEL), "0.0.0.0/0"))], **{origin: deny_all})
    assert not machine.allows(LAN, "shop/db")
    assert not machine.allows("shop/db", RESOLVER, 53, Protocol.UDP)
    assert machine.rules.dns_denied_sets[DNS_DENIED_SETS[4]].elements == {"10.32.0.1"}


def test_an_egress_label_does_not_open_the_server() -> None:
    assert not host([*db("web"), *agent("db")]).allows("shop/agent", "shop/db")


def test_a_container_cannot_adopt_the_policy_of_another() -> None:
    victim = next(iter(host(db("0.0.0.0/0")).cluster.pods.values()))
    forged = {SUBJECT_LABEL: victim.labels[SUBJECT_LABEL], ALLOW_LABEL: "web"}
    assert not host([*db("0.0.0.0/0"), compose("shop/cache", forged)]).allows(LAN, "shop/cache")


def test_a_label_cannot_choose_the_dns_server_for_other_domain_rules() -> None:
    def trusted(*containers: dict) -> frozenset[str]:
        return host(containers).rules.sets[resolver_set_name(4)].elements - {RESOLVER}

    naming = agent(f"a.example.org, {LAN}:53/udp")
    assert trusted(*naming) == {LAN}
    assert trusted(*naming, *agent("b.example.org, 0.0.0.0/0:53/udp", "other")) == set()
    assert trusted(*agent(f"{LAN}:53/udp"), *agent("b.example.org", "other")) == set()


def test_a_container_with_unknown_labels_matches_no_service() -> None:
    machine = host([*db("web"), {LABELS_UNKNOWN: "true", ALLOW_LABEL: ""}])
    assert not machine.allows("10.32.0.5", "shop/db")
    assert not machine.allows("shop/web", "10.32.0.5")


def test_unchanged_label_policies_keep_their_identity() -> None:
    builder = CompilerInputBuilder(PodSource.CONTAINERS)
    endpoints = [endpoint(number, labels) for number, labels in enumerate(db("web"))]
    files = ClusterSnapshot()
    first = builder.build(files, endpoints).cluster.policies
    assert builder.build(files, endpoints[:-1]).cluster.policies is first
    assert builder.build(files, endpoints[1:]).cluster.policies == {}
    assert builder.build(files, endpoints).cluster.policies == first


def test_kubernetes_ignores_the_labels() -> None:
    pod = replace(endpoint(1, {}), labels={ALLOW_LABEL: "web"})
    assert CompilerInputBuilder(PodSource.KUBERNETES).build(ClusterSnapshot(), [pod]).cluster.policies == {}


def test_trace_names_the_entry() -> None:
    machine = host(db("web:6379"))
    text = connection_verdict_text(PolicyIndex(machine.cluster), machine.connection("shop/web", "shop/db", 6379))
    assert text.splitlines()[-4:] == [
        "ingress of shop/db (10.32.0.1): allowed",
        "  [the container's labels]",
        "  NetworkPolicy shop/label:db allows the connection in rule weave.allow=web:6379",
        "    from the Compose service shop/web; tcp/6379",
    ]


def test_the_advice_for_a_closed_published_port_opens_it() -> None:
    def closed(text: str) -> list:
        policies = PolicyIndex(host(db(text)).cluster)
        return find_closed_ports(policies, policies.endpoint_at(ip_address("10.32.0.1")), [(Protocol.TCP, 80)])

    (report,) = closed("web")
    assert closed(f"web, {report['rule']}") == []


def test_a_suggestion_reports_the_flows_that_only_a_label_can_allow() -> None:
    machine = host(db("web"))
    server, *clients = (end_at(machine.cluster, machine.address(f"shop/{name}")) for name in ("db", "web", "backup"))
    flows = [flow(client, server, verdict="denied") for client in clients]
    assert suggest_policies(machine.cluster, flows, owners_of(machine.cluster)).flows_denied_by_labels == flows[1:]


def test_a_suggestion_omits_udp_that_the_client_host_counted_and_the_server_label_denies() -> None:
    machine = host(db("web"))
    server, *clients = (end_at(machine.cluster, machine.address(f"shop/{name}")) for name in ("db", "web", "backup"))
    flows = [flow(client, server, protocol="udp") for client in clients]
    (policy,) = suggest_policies(machine.cluster, flows, owners_of(machine.cluster), "shop/db").policies
    assert [rule.peer_names for rule in policy.ingress] == [("shop/web",)]


def test_a_label_names_a_service_in_a_bridge_network() -> None:
    machine = host([compose("shop/web", {EGRESS_LABEL: "cache:6379", ALLOW_LABEL: "cron"})], bridge_services=BRIDGED)
    ips = [str(row.address) for row in BRIDGED]
    assert [machine.allows("shop/web", ip) for ip in ips] == [True, False, False]
    assert [machine.allows(ip, "shop/web") for ip in ips] == [False, True, False]
    assert not machine.allows("shop/web", ips[0], 22)
    assert not list(find_unmatched_selectors(machine.cluster))


def test_only_local_labels_follow_a_service_in_a_bridge_network() -> None:
    builder = CompilerInputBuilder(PodSource.CONTAINERS)
    replicas = [endpoint(number, compose("shop/web", {ALLOW_LABEL: "cron"}), f"h{number}") for number in (1, 2)]
    for services, peer_counts in ((BRIDGED, [2, 1]), ((), [1, 1])):
        cluster = builder.build(ClusterSnapshot(), replicas, host_network=HostNetwork(bridge_services=services)).cluster
        assert [len(policy.ingress[0].peers) for policy in cluster.policies.values()] == peer_counts

"""The suggested `weave.egress` admits the recorded flows, as the parser and the evaluator of labels read it."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.npc.flows import end, flow
from weave.api.monitoring.flows import FlowEndpointReport, FlowReport, add_dns_names
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.model.containers.policy_labels import EGRESS_LABEL, encode_policy_labels
from weave.npc.explain.suggestions.label_suggestion import (
    LabelSuggester,
    SuggestedLabel,
    group_containers_by_workload,
    label_yaml,
)
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, HostDns, LocalNetworks, NamespacedName, Pod, Protocol
from weave.npc.policy.parsing.label_policies import SUBJECT_LABEL, LabelPolicyBuilder
from weave.npc.policy.parsing.manifests import build_snapshot

RESOLVER, PUBLIC = "192.168.1.1", "11.0.0.1"
CLUSTER = replace(
    build_snapshot([]),
    host_dns=HostDns((), (ip_address(RESOLVER),)),
    local_networks=LocalNetworks("h1", (ip_network("2a00:2::/64"),)),
)


def container(workload: str, address: str, host: str = "h1") -> FlowEndpointReport:
    return {**end(address, workload.partition("/")[2], f"id of {workload}", host), "Workload": workload}


WEB = container("photos/web", "10.32.0.1")
SERVICES = [
    container(workload, f"10.32.0.{number}")
    for number, workload in enumerate(("photos/db", "mail/smtp", "photos/my.cache", "photos/80"), 2)
]


def named(address: str, *names: str, port: int = 443, **options) -> FlowReport:
    return add_dns_names(flow(WEB, end(address), port, **options), names)


def suggest(*flows: FlowReport, cluster: ClusterSnapshot = CLUSTER, **selectors) -> SuggestedLabel:
    suggester = LabelSuggester(cluster, flows, {WEB["ContainerID"]: 7200}, **selectors)
    return suggester.suggest("photos/web", [WEB["ContainerID"]])


def cluster_with_label(value: str) -> ClusterSnapshot:
    pods = {}
    for endpoint in (WEB, *SERVICES):
        project, service = endpoint["Workload"].split("/")
        labels = {COMPOSE_PROJECT: project, COMPOSE_SERVICE: service}
        if endpoint is WEB:
            labels |= encode_policy_labels({EGRESS_LABEL: value, SUBJECT_LABEL: "web"})
        pods[NamespacedName(project, service)] = Pod(project, service, labels, (ip_address(endpoint["Address"]),))
    return LabelPolicyBuilder().add_policies(replace(CLUSTER, pods=pods))


def is_admitted(value: str, recorded: FlowReport) -> bool:
    client, server = (ip_address(recorded[side]["Address"]) for side in ("From", "To"))
    learned = dict.fromkeys(recorded.get("DNSNames", ()), frozenset({server}))
    index = PolicyIndex(replace(cluster_with_label(value), addresses_by_domain=learned))
    protocol = Protocol(recorded["Protocol"].upper())
    connection = PodConnection(index.endpoint_at(client), index.endpoint_at(server), protocol, recorded["Port"])
    return evaluate(index, connection).is_allowed


def test_the_text_has_the_time_the_unnamed_destinations_and_the_label() -> None:
    flows = (named("fd00::5", port=123, protocol="udp"), named(PUBLIC, "api.github.com"), flow(WEB, SERVICES[0], 5432))
    assert label_yaml(suggest(*flows)).splitlines() == [
        "# photos/web, watched for 2 h",
        "# No name: [fd00::5]:123/udp",
        'weave.egress: "db:5432, api.github.com:443, [fd00::5]:123/udp"',
    ]


@given(
    st.lists(
        st.tuples(
            st.sampled_from([*SERVICES, *map(end, (PUBLIC, "192.168.1.5", "2a00:1::1", "fd00::5"))]),
            st.lists(st.sampled_from(["a.example", "b.example"]) | st.text('ab1.*,:/@ $"\n'), max_size=2),
            st.sampled_from([53, 443]),
            st.sampled_from(["tcp", "udp"]),
        ),
        max_size=4,
    )
)
def test_a_label_admits_each_recorded_flow_and_nothing_unrelated(connections) -> None:
    flows = [
        add_dns_names(flow(WEB, server, port, protocol=protocol), [] if server["ContainerID"] else names)
        for server, names, port, protocol in connections
    ]
    value = yaml.safe_load(label_yaml(suggest(*flows)))[EGRESS_LABEL]
    for recorded in flows:
        assert (is_admitted(value, recorded), is_admitted(value, {**recorded, "Port": 22})) == (True, False)
    assert not is_admitted(value, named("11.9.9.9", "other.example"))


@pytest.mark.parametrize("name", ["*.example", "db", "mail/smtp", "@internet", "a.example,0.0.0.0/0", "11.9.9.9"])
def test_a_name_that_is_no_plain_host_name_is_not_suggested(name: str) -> None:
    assert suggest(named(PUBLIC, name)).value == f"{PUBLIC}:443"


def test_only_the_dns_servers_that_every_label_allows_are_omitted() -> None:
    own_host, other_host = (end(f"10.32.1.{number}", f"h{number}", "weave:expose", f"h{number}") for number in (1, 2))
    queries = [flow(WEB, server, 53, protocol="udp") for server in (own_host, other_host, end(RESOLVER))]
    assert suggest(*queries, named(PUBLIC, "dns.example", port=53)).value == f"10.32.1.2:53/udp, {PUBLIC}:53"
    assert suggest({**queries[2], "From": {**WEB, "NickName": "h2"}}).value == f"{RESOLVER}:53/udp"


def test_allow_and_deny_select_one_name_of_an_ip() -> None:
    flows = (named(PUBLIC, "a.example", "b.example"), named("11.0.0.2", "c.example", "d.example", verdict="denied"))
    assert suggest(*flows).value == "a.example:443, b.example:443"
    label = suggest(*flows, allow=["c.example"], deny=["a.example"])
    assert (label.value, label.denied) == ("b.example:443, c.example:443", ["d.example:443"])


def test_an_earlier_flow_that_the_current_label_denies_is_left_out() -> None:
    former_db = {**SERVICES[0], "ContainerID": "removed", "Address": "10.32.0.99"}
    flows = (
        flow(WEB, former_db, 5432),
        flow(WEB, SERVICES[1], 25),
        named(PUBLIC, "a.example", "b.example"),
        named("192.168.1.5", port=22),
    )
    cluster = cluster_with_label("db:5432, a.example")
    label = suggest(*flows, cluster=cluster)
    assert label.value == "db:5432, a.example:443"
    assert label.denied == ["mail/smtp:25", "b.example:443", "192.168.1.5:22"]
    assert suggest(*flows, cluster=cluster, allow=["b.example"]).value == "db:5432, a.example:443, b.example:443"


def test_probes_and_protocols_without_ports_get_no_entry() -> None:
    flows = (
        {**named(PUBLIC, verdict="denied"), "Probe": True},
        named(PUBLIC, port=0, protocol="icmp", verdict="denied"),
    )
    assert suggest(*flows, allow=[PUBLIC]).value == ""


def test_an_ip_with_four_names_is_reported() -> None:
    label = suggest(named(PUBLIC, *(f"{letter}.example" for letter in "abcd")), named("11.0.0.2", "e.example"))
    assert f"# May have more than the 4 recorded names: {PUBLIC}\n" in label_yaml(label)


@pytest.mark.parametrize(("ports", "entry"), [([443] * 100, "@internet:443"), (range(1000, 1100), "@internet")])
def test_internet_replaces_the_public_destinations_of_a_long_label(ports, entry: str) -> None:
    public = [named(f"11.0.0.{number}", f"host{number}.example", port=port) for number, port in enumerate(ports)]
    kept = [flow(WEB, SERVICES[0]), named("192.168.1.5", "nas.example"), named("2a00:2::5"), named(PUBLIC, port=53)]
    label = suggest(*public, *kept)
    assert label.value == f"db:80, {entry}, nas.example:443, {PUBLIC}:53, [2a00:2::5]:443"
    assert len(label.replaced_by_internet) == 100
    assert all(is_admitted(label.value, recorded) for recorded in (public[-1], *kept))


def test_no_label_is_suggested_that_would_allow_nothing_for_its_length() -> None:
    assert suggest(*(named(f"192.168.2.{number}") for number in range(100))).value is None


def test_servers_get_a_label_too_but_hosts_and_pods_do_not() -> None:
    servers = (SERVICES[0], end("10.32.1.1", "h1", "weave:expose"), end("10.32.1.2", "shop/db-0", "pod"), end(PUBLIC))
    flows = [flow(end("10.32.1.3", "job", "id of job"), server) for server in servers]
    assert list(group_containers_by_workload(flows, {})) == ["job", "photos/db"]

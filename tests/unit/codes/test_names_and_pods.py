"""The check resolves a name in the client, follows a lost query, and reads a Kubernetes Service before it probes."""

from collections.abc import Sequence
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.codes.assertions import Verdict, assert_checked, case
from tests.unit.codes.network_readings import DENIAL
from tests.unit.codes.probe_readings import (
    FOREIGN_DNS,
    LOST,
    SILENT_UDP,
    TIMEOUT,
    endpoint_of,
    foreign_dns,
    tcp_probes,
    weave_dns,
)
from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    SERVER,
    Change,
    c1,
    c2,
    everywhere,
    h1,
    h2,
    listener,
    nameserver,
    npc,
    resolver,
    run_check,
)
from tests.unit.diagnosis.kube_objects import CLUSTER_IP, endpoint, kube_service
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.report import Report
from weave.api.text.check import render_check
from weave.diagnosis.facts import DOCKER_DNS, RouteLookup
from weave.diagnosis.findings.names import ResolverFiles, parse_resolv_conf
from weave.diagnosis.findings.paths.packets import REFUSED
from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE
from weave.nft.foreign.ruleset import parse_iptables_save

NAME = "db.shop.svc.cluster.local"
TO_SERVICE = f"shop/c1 {NAME} 80"
EGRESS_DENIED = npc(kernel={"egress": DENIAL})
LOST_ON_H2 = (LOST, h2(captured={HopKind.VETH: (0, 0)}))
CLUSTER_IP_LOST = everywhere(probe_outcomes={CLUSTER_IP: ""})
DNS_PORTS = [{"port": 53, "protocol": "UDP"}]


def label_pods(report: Report) -> None:
    for name in ("c1", "c2"):
        endpoint_of(report, name)["Labels"] = {POD_NAMESPACE: "shop", POD_NAME: name}


def cluster(*endpoints: Any, **spec: Any) -> Change:
    """Return a cluster with the pods c1 and c2, and the Service shop/db."""
    return everywhere(
        is_in_pod=True,
        edit_report=label_pods,
        kube_services=[kube_service(*endpoints, **spec)],
        dns_records={f"{NAME}.": CLUSTER_IP},
        read_listeners=[listener(8080), listener(8080, "udp")],
    )


def drop_in(chain: str) -> Change:
    rules = f"*filter\n:FORWARD ACCEPT\n:{chain} -\n-A FORWARD -j {chain}\n-A {chain} -j DROP\n"
    return everywhere(read_ruleset=parse_iptables_save(rules, 4))


HEALTHY = cluster(endpoint())
SILENT_CLUSTER_DNS = (
    h1(find_resolver_files=resolver(CLUSTER_IP)),
    c1(query_nameserver=nameserver(CLUSTER_IP, lookup_error=TIMEOUT)),
)
KUBERNETES = [
    case("kube-service-no-endpoints", BROKEN, TO_SERVICE, cluster()),
    case("kube-service-no-endpoints", BROKEN, "shop/c1 db 80", cluster(clusterIP="None")),
    case("kube-service-no-endpoints", WARNING, "", cluster()),
    case("kube-service-not-ready", BROKEN, f"shop/c1 {CLUSTER_IP}", cluster(endpoint(ready=False))),
    case("kube-service-not-ready", BROKEN, "", cluster(endpoint(ready=False))),
    case("kube-service-not-ready", WARNING, "", cluster(endpoint(ready=False, terminating=True))),
    case(
        "kube-service-not-ready",
        WARNING,
        "",
        cluster(endpoint(ready=False)),
        h2(rpc_responses={"starting": {"b": True}}),
    ),
    case("kube-service-target-port-unknown", BROKEN, "", cluster(endpoint(), ports=[{"name": "a", "port": 80}])),
    case("kube-service-no-local-endpoint", BROKEN, TO_SERVICE, cluster(endpoint(), internalTrafficPolicy="Local")),
    case("port-not-forwarded", BROKEN, f"shop/c1 {NAME} 8080", HEALTHY),
    case("listener-missing", BROKEN, TO_SERVICE, HEALTHY, tcp_probes(REFUSED), c2(read_listeners=[])),
    case("listener-missing", BROKEN, "", HEALTHY, tcp_probes(REFUSED), c2(read_listeners=[])),
    case("policy-denies", BROKEN, TO_SERVICE, HEALTHY, LOST, EGRESS_DENIED),
    case("kube-service-not-forwarded", BROKEN, TO_SERVICE, HEALTHY, CLUSTER_IP_LOST),
    case("kube-service-not-forwarded", BROKEN, f"shop/c2 {NAME}", cluster(endpoint(H1.container_ip)), CLUSTER_IP_LOST),
    case("kube-service-not-forwarded", BROKEN, "", HEALTHY, CLUSTER_IP_LOST),
    case("kube-services-not-read", OK, TO_SERVICE, HEALTHY, h1(kube_services=EnvironmentFailure("forbidden"))),
    case("pod-network-not-probed", OK, "", everywhere(edit_report=label_pods), EGRESS_DENIED),
    case("kube-services-not-probed", OK, "", HEALTHY, EGRESS_DENIED, CLUSTER_IP_LOST),
    case("pod-network-down", BROKEN, "", everywhere(edit_report=label_pods), *LOST_ON_H2),
    case("pod-network-down", BROKEN, "", everywhere(edit_report=label_pods), *LOST_ON_H2, tcp_probes(REFUSED)),
    case("pod-network-down", WARNING, "", everywhere(edit_report=label_pods), *LOST_ON_H2, drop_in("cali-FORWARD")),
]


@pytest.mark.parametrize(("code", "verdict", "inputs"), KUBERNETES)
def test_a_fault_of_a_service_or_the_pod_network_is_reported(
    code: str, verdict: Verdict, inputs: Sequence[Any]
) -> None:
    assert_checked(code, verdict, run_check(*inputs))


@pytest.mark.parametrize("command", ["", TO_SERVICE, f"shop/c1 {CLUSTER_IP}", f"shop/c2 {NAME}"])
def test_a_healthy_cluster_causes_no_finding(command: str) -> None:
    assert run_check(command, HEALTHY)["Findings"] == []


def test_pods_that_ignore_the_probes_are_no_dead_network() -> None:
    assert run_check("", everywhere(edit_report=label_pods), LOST)["Findings"] == []


def docker_dns(error: str, server: str = DOCKER_DNS, further: str = "") -> tuple[Change, Change]:
    conf = parse_resolv_conf(f"nameserver {DOCKER_DNS}\n# ExtServers: [{FOREIGN_DNS} {further}]\n")
    responses = nameserver(server, lookup_error=error)
    return h1(find_resolver_files=ResolverFiles(conf)), c1(
        query_nameserver=responses, routes={DOCKER_DNS: RouteLookup("lo")}
    )


@pytest.mark.parametrize(
    "inputs",
    [
        ("c1 example.com 80", weave_dns(lookup_error=TIMEOUT)),
        ("c1 example.com 80", *foreign_dns(FOREIGN_DNS, lookup_error=TIMEOUT)),
        ("c1 example.com 80", *docker_dns(TIMEOUT, FOREIGN_DNS)),
        ("c1 example.com 80", *docker_dns(TIMEOUT, further="host(127.0.0.53)")),
        ("c1 example.com 80", *docker_dns("SERVFAIL", further="host(127.0.0.53)")),
        (TO_SERVICE, cluster(endpoint(), ports=DNS_PORTS), *SILENT_CLUSTER_DNS),
        ("shop/c1 db 80", cluster(endpoint(), ports=DNS_PORTS), *SILENT_CLUSTER_DNS),
    ],
)
def test_a_policy_that_forgets_dns_is_named_for_any_nameserver(inputs: Sequence[Any]) -> None:
    report = run_check(*inputs, SILENT_UDP, EGRESS_DENIED)
    assert_checked("dns-query-denied", BROKEN, report)
    assert DENIAL["refused_by"][0] in report["Findings"][0]["Cause"]  # type: ignore[index]


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ([cluster(ports=DNS_PORTS)], "the Service shop/db has no endpoints"),
        ([CLUSTER_IP_LOST], f"the ClusterIP {CLUSTER_IP} fails on h1"),
        (LOST_ON_H2, "the packets were lost on h2, between tunnel"),
        ([SILENT_UDP], "the queries were last seen at the veth of c2 on h2"),
        ([], "dnsPolicy"),
    ],
)
def test_a_query_to_the_cluster_dns_is_followed(changes: Sequence[Change], text: str) -> None:
    report = run_check(TO_SERVICE, cluster(endpoint(), ports=DNS_PORTS), *SILENT_CLUSTER_DNS, *changes)
    assert_checked("dns-server-down", BROKEN, report)
    assert text in render_check(report)
    assert "weave dns args" not in render_check(report)


@pytest.mark.parametrize("command", ["", "c2 c1 80", "c2 example.com 80"])
def test_the_lost_query_of_a_remote_client_is_followed(command: str) -> None:
    silent = c2(query_nameserver=nameserver(H2.bridge_ip, lookup_error=TIMEOUT))
    host = h2(captured={HopKind.BRIDGE: (0, 0)}, read_listeners=[listener(6753, "udp")])
    text = render_check(run_check(command, silent, SILENT_UDP, host))
    assert "lost on h2, between the veth of c2 and the bridge" in text


def test_the_answer_that_a_remote_client_gets_is_probed() -> None:
    report = run_check("c2 c1 80", c2(dns_records={"c1.weave.local.": SERVER}), everywhere(probe_outcomes={SERVER: ""}))
    assert_checked("dns-wrong-answer", BROKEN, report)


def test_an_address_that_is_not_in_the_answer_is_no_fallback() -> None:
    def add_replica(report: Report) -> None:
        assert report["DNS"] is not None
        report["Endpoints"].append(
            {
                **endpoint_of(report, "c2"),
                "MAC": "02:00:00:00:00:03",
                "ContainerID": "c3",
                "Addresses": ["10.40.0.3/12"],
            }
        )
        records = report["DNS"]["Entries"]
        records.append({**records[0], "Hostname": "c2.weave.local.", "Address": "10.40.0.3"})

    report = run_check("c1 c2 80", everywhere(edit_report=add_replica, probe_outcomes={H2.container_ip: ""}))
    assert_checked("probes-unanswered", BROKEN, report)


@pytest.mark.parametrize(
    ("chain", "fix"),
    [
        ("KUBE-SERVICES", "kube-proxy manages"),
        ("ufw-user-forward", "ufw manages"),
        ("DOCKER-ISOLATION-STAGE-2", "Docker manages"),
        ("DOCKER-USER", "-I DOCKER-USER"),
        ("mine", "-I mine"),
    ],
)
def test_a_fix_edits_only_the_chains_of_the_operator(chain: str, fix: str) -> None:
    text = render_check(run_check(f"c1 {SERVER} 80", LOST, drop_in(chain)))
    assert fix in text
    assert ("-j ACCEPT" in text) == fix.startswith("-I")


def docker_upstream(servers: str, dead: str = "192.168.1.20") -> tuple[Change, Change]:
    conf = parse_resolv_conf(f"nameserver {DOCKER_DNS}\n# ExtServers: [{servers}]\n")
    silent = everywhere(query_nameserver=nameserver(dead, lookup_error=TIMEOUT))
    return h2(find_resolver_files=ResolverFiles(conf)), silent


DNS_DENIED = h2(read_dns_denied_ips={ip_address(H2.container_ip)})


@pytest.mark.parametrize(
    ("code", "verdict", "changes"),
    [
        case("dns-docker-upstream-failed", WARNING, *docker_upstream("host(192.168.1.20)")),
        case("dns-docker-upstream-failed", WARNING, *docker_upstream("192.168.1.20")),
        case("dns-denied-by-policy", OK, *docker_upstream("192.168.1.20"), DNS_DENIED),
    ],
)
def test_the_plain_check_tests_docker_s_resolver(code: str, verdict: Verdict, changes: Sequence[Change]) -> None:
    assert_checked(code, verdict, run_check("", *changes))


@pytest.mark.parametrize(
    "changes",
    [
        docker_upstream("192.168.1.20 192.168.1.21"),
        docker_upstream("192.175.48.1", dead="192.175.48.1"),
        (
            docker_upstream("host(192.168.1.20)")[0],
            h2(query_nameserver=nameserver("192.168.1.20", lookup_error="unreachable", is_server_unroutable=True)),
        ),
        (*docker_upstream("192.168.1.20"), c2(routes={"192.168.1.20": RouteLookup(error="Network is unreachable")})),
    ],
    ids=["second server", "public server", "isolated host", "internal network"],
)
def test_an_upstream_that_is_not_needed_or_not_queried_causes_no_finding(changes: Sequence[Change]) -> None:
    assert run_check("", *changes)["Findings"] == []


@pytest.mark.parametrize(
    ("server", "name"), [("192.168.1.20", "localhost."), ("192.175.48.1", "localhost."), ("127.0.0.53", "example.com.")]
)
def test_each_upstream_server_gets_one_query(server: str, name: str) -> None:
    query = Mock(side_effect=nameserver(server))
    run_check("", docker_upstream(f"host({server})")[0], h2(query_nameserver=query))
    query.assert_called_once_with(server, [name], 4)


@pytest.mark.parametrize(
    "verdict", [{"egress": {"allowed": False}}, {"ingress": {"allowed": False}}, None], ids=["client", "server", "busy"]
)
def test_an_upstream_server_that_policy_may_deny_gets_no_query(verdict: object) -> None:
    query = Mock(side_effect=nameserver("192.168.1.20", lookup_error=TIMEOUT))
    policy = h2(**npc(kernel=verdict).readings)
    assert run_check("", docker_upstream("192.168.1.20")[0], policy, c2(query_nameserver=query))["Findings"] == []
    query.assert_not_called()


def driver_container(network: str | None, server: str, **response: Any) -> tuple[Change, Change]:
    """Return c2 as a container of a runtime's network, and the response of its nameserver."""
    host = h2(attachment_network=network, find_resolver_files=resolver(server))
    return host, c2(query_nameserver=nameserver(server, **response))


@pytest.mark.parametrize("error", [TIMEOUT, "NXDOMAIN", "SERVFAIL"])
@pytest.mark.parametrize(("network", "server"), [("docker:1", DOCKER_DNS), ("podman/shop", FOREIGN_DNS)])
def test_the_plain_check_resolves_a_weave_name_on_each_host(network: str, server: str, error: str) -> None:
    report = run_check("", *driver_container(network, server, lookup_error=error))
    assert_checked("dns-intercept-failed", BROKEN, report)
    assert f"c2 cannot resolve its own name c2.weave.local ({error})" in render_check(report)


@pytest.mark.parametrize(
    "changes",
    [
        driver_container("docker:1", DOCKER_DNS),
        driver_container(None, DOCKER_DNS, lookup_error="NXDOMAIN"),
        driver_container("docker:1", FOREIGN_DNS, lookup_error="NXDOMAIN"),
        driver_container("podman/shop", FOREIGN_DNS, lookup_error="denied", is_dropped_by_client_firewall=True),
    ],
    ids=["answered", "weave attach", "own resolv.conf", "own firewall"],
)
def test_a_query_that_is_answered_or_not_meant_for_weave_causes_no_finding(changes: Sequence[Change]) -> None:
    assert run_check("", *changes)["Findings"] == []


@pytest.mark.parametrize(("is_allowed", "server"), [(True, DOCKER_DNS), (False, "192.168.1.20")])
def test_docker_s_resolver_forwards_no_query_that_policy_denies(is_allowed: bool, server: str) -> None:
    query = Mock(side_effect=nameserver(server))
    policy = h2(**npc(kernel={"egress": {"allowed": is_allowed}}).readings)
    run_check("c2 example.com 80", docker_upstream("192.168.1.20")[0], policy, c2(query_nameserver=query))
    assert {call.args[0] for call in query.call_args_list} == {server}

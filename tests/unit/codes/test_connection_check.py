"""The codes of `weave check FROM TO` and `weave trace`, each from the readings of a fault (see `simulated_hosts`)."""

import errno
from collections.abc import Sequence
from itertools import count
from typing import Any

import pytest
import trio

from tests.unit.codes.assertions import WARNING_BESIDE_FAILURE, Verdict, assert_checked, assert_traced, case
from tests.unit.codes.network_readings import DENIAL, INGRESS_DENIED, MAC, container, link, runtime
from tests.unit.codes.probe_readings import (
    FOREIGN_DNS,
    LOST,
    NO_PINGS,
    SILENT_UDP,
    TIMEOUT,
    TO_C2,
    TO_SERVER,
    TO_SERVICE,
    endpoint_of,
    foreign_dns,
    tcp_probes,
    weave_dns,
)
from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    SERVER,
    VIP,
    Change,
    c1,
    c2,
    egress_ip,
    everywhere,
    h1,
    h2,
    iptables,
    listener,
    nameserver,
    npc,
    resolver,
    run_check,
    run_trace,
    service,
)
from tests.unit.diagnosis import test_mesh, test_trace_steps
from tests.unit.diagnosis.lan_client import chain
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.report import Report
from weave.diagnosis.facts import RouteLookup
from weave.diagnosis.findings.names import ResolvConf, ResolverFiles
from weave.diagnosis.findings.paths.packets import REFUSED
from weave.diagnosis.trace.messages import encode_probe_results, encode_steps
from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address
from weave.model.containers.runtime_containers import PublishedPort
from weave.netlink.netfilter.conntrack import NatEntry

CLIENT = "203.0.113.9"
FROM_CLIENT = f"{CLIENT} {VIP} 80"
NOT_ARRIVED = h2(captured=dict.fromkeys((HopKind.TUNNEL, HopKind.VETH, HopKind.BRIDGE), (0, 0)))
REPLIES_CAPTURED = everywhere(captured=dict.fromkeys((HopKind.TUNNEL, HopKind.VETH), (3, 3)))
UDP_SERVER = c2(read_listeners=[listener(69, "udp")])
PROXY = h2(captured={HopKind.PROXY: (3, 3)})
NO_ROUTE = RouteLookup(error="Network is unreachable", errno=errno.ENETUNREACH)
VIP_ON_H2 = service(vip_owner="h2")


def container_bridge(address: str) -> dict[str, Any]:
    """Return the readings of a host that routes an address to the bridge of a Docker network."""
    return {
        "routes": {address: RouteLookup("br-1")},
        "host_netns": {"third_party_veth_only_bridges": frozenset({"br-1"})},
    }


def snat_to(address: str) -> Change:
    client, server = ip_address(H1.container_ip), ip_address(SERVER)
    entry = NatEntry(6, client, 40_000, server, 80, server, 80, ip_address(address), 40_000, has_seen_reply=False)
    return h1(find_conntrack_entry=entry)


def move_c1_to_smaller_subnet(report: Report) -> None:
    endpoint_of(report, "c1")["Addresses"] = [f"{H1.container_ip}/24"]


def give_c1_ipv6(report: Report) -> None:
    endpoint_of(report, "c1")["Addresses"].append("fd00::9/64")


def enable_ipv6(report: Report) -> None:
    give_c1_ipv6(report)
    report["Bridge"]["Addresses"].append("fd00::1/64")


def remove_bridge_address(report: Report) -> None:
    report["Bridge"]["Addresses"] = []


def add_replica_of_c1(report: Report) -> None:
    assert report["DNS"] is not None
    report["Endpoints"].append({**endpoint_of(report, "c2"), "ContainerID": "c3", "Addresses": ["10.40.0.3/12"]})
    records = report["DNS"]["Entries"]
    records += [{**records[-1], "Hostname": "web.weave.local.", "Address": ip} for ip in ("10.32.0.9", "10.40.0.3")]


def rising_count(step: int) -> Any:
    counts = count(0, step)
    return lambda: next(counts)


CONTAINER = [
    case("not-admitted", BROKEN, TO_C2, LOST, h1(are_admitted=False)),
    case("interface-missing", BROKEN, TO_C2, LOST, h2(inspect=None)),
    case("veth-not-on-bridge", BROKEN, TO_C2, LOST, h2(veth={"on_bridge": False})),
    case("container-not-inspected", WARNING, TO_C2, h2(inspect=EnvironmentFailure("cannot enter the namespace"))),
    case("bridge-address-missing", BROKEN, "h2 c1 80", LOST, h2(edit_report=remove_bridge_address)),
    case("listener-wrong-address", BROKEN, TO_C2, tcp_probes(REFUSED), c2(read_listeners=[listener(address="::1")])),
]
DATAPATH = [
    case("neighbour-wrong", BROKEN, TO_C2, LOST, h1(forwarding_entries={"neighbour": MAC})),
    case("fdb-entry-wrong", BROKEN, TO_C2, LOST, h1(forwarding_entries={"vtep": ip_address("10.0.0.77")})),
    case("neighbour-missing", WARNING_BESIDE_FAILURE, TO_C2, LOST, h1(forwarding_entries={"neighbour": None})),
    case(
        "fdb-entry-missing", WARNING_BESIDE_FAILURE, TO_C2, LOST, h1(forwarding_entries={"device": None, "vtep": None})
    ),
    case(
        "fdb-mode-mismatch",
        WARNING_BESIDE_FAILURE,
        TO_C2,
        LOST,
        h1(forwarding_entries={"device": "weave-sleeve", "vtep": None}),
    ),
    case("peer-left", BROKEN, TO_C2, LOST, h1(edit_report=test_trace_steps.unknown)),
    case("no-link", BROKEN, TO_C2, LOST, link(Mode="none", Reason="no tunnel is left")),
    case("link-lossy", BROKEN, TO_C2, LOST, NOT_ARRIVED, link(Quality=test_mesh.quality(1.0, 25.0))),
    case(
        "firewall-not-checked",
        WARNING_BESIDE_FAILURE,
        TO_C2,
        LOST,
        h1(read_ruleset=EnvironmentFailure("nft is not installed")),
    ),
    case(
        "connection-limit",
        WARNING,
        TO_C2,
        tcp_probes(""),
        c2(read_ruleset=iptables("INPUT", "-p tcp -m recent --update --seconds 30 --hitcount 6 -j DROP")),
    ),
]
ROUTES = [
    case(
        "subnet-isolated",
        BROKEN,
        TO_C2,
        LOST,
        h1(edit_report=move_c1_to_smaller_subnet),
        c1(routes={H2.container_ip: NO_ROUTE}),
    ),
    case("route-outside-weave", OK, TO_SERVER, c1(routes={SERVER: RouteLookup("eth1")})),
    case(
        "route-via-other-gateway",
        WARNING_BESIDE_FAILURE,
        TO_SERVER,
        LOST,
        c1(routes={SERVER: RouteLookup("ethwe", ip_address("10.32.0.66"))}),
    ),
    case("ttl-too-low", BROKEN, TO_SERVER, LOST, c1(netns={"default_ttl": 1})),
    case("host-no-external-route", BROKEN, TO_SERVER, LOST, h1(routes={SERVER: NO_ROUTE})),
    case("host-route-dead", BROKEN, TO_SERVER, LOST, h1(host_netns={"devices_without_carrier": frozenset({"eth0"})})),
    case("host-route-overlaps", WARNING_BESIDE_FAILURE, TO_SERVER, LOST, h1(**container_bridge(SERVER))),
    case(
        "reverse-path-filter",
        BROKEN,
        TO_SERVER,
        LOST,
        h1(routes={SERVER: RouteLookup(error="Invalid cross-device link", errno=errno.EXDEV)}),
    ),
    case(
        "uplink-ipv6-disabled",
        BROKEN,
        "c1 2001:db8::7 80",
        LOST,
        h1(edit_report=enable_ipv6, routes={"2001:db8::7": NO_ROUTE}, host_netns={"uplink_without_ipv6": "eth0"}),
        c1(routes={"2001:db8::7": RouteLookup("ethwe", ip_address("fd00::1"))}),
    ),
    case("group-address", WARNING, "c1 239.1.1.1 udp/69", LOST),
    case(
        "cluster-not-traced",
        WARNING_BESIDE_FAILURE,
        "c1 10.48.0.1 80",
        LOST,
        h1(report_rows={"Clusters": test_trace_steps.joined()["Clusters"]}),
    ),
    case("egress-host-ok", OK, TO_SERVER, egress_ip("h2", "100::1", Via="h2")),
    case("egress-host-unreachable", BROKEN, TO_SERVER, LOST, egress_ip("", "100::1", Via="h3")),
    case("egress-ip-ownerless", BROKEN, TO_SERVER, LOST, egress_ip("")),
    case("egress-owner-unreachable", BROKEN, TO_SERVER, LOST, egress_ip("h3"), h1(edit_report=test_mesh.unreachable)),
    case(
        "egress-family-missing",
        BROKEN,
        TO_SERVER,
        LOST,
        egress_ip("h2", "2001:db8::60", "fd00::9"),
        h1(edit_report=give_c1_ipv6),
    ),
    case("egress-ip-not-routed", WARNING, TO_SERVER, egress_ip("h2"), c1(routes={SERVER: RouteLookup("eth1")})),
]
PROBES = [
    case("probes-lost-in-tunnel", BROKEN, TO_C2, LOST, NOT_ARRIVED),
    case("probes-rejected", BROKEN, TO_C2, tcp_probes("No route to host")),
    case("probes-bypass-weave", BROKEN, TO_SERVER, LOST, c1(routes={SERVER: RouteLookup("eth1")})),
    case("probes-failed", WARNING, TO_C2, c1(open_probes=OSError(errno.EMFILE, "Too many open files"))),
    case("replies-dropped-by-client", BROKEN, TO_C2, LOST, REPLIES_CAPTURED),
    case("replies-fail-rp-filter", BROKEN, TO_SERVER, LOST, h1(read_reverse_path_drop_count=rising_count(6))),
    case("snat-to-foreign-address", BROKEN, TO_SERVER, LOST, snat_to("10.0.0.99")),
    case(
        "replies-from-other-address",
        BROKEN,
        "c1 c2 udp/69",
        UDP_SERVER,
        SILENT_UDP,
        REPLIES_CAPTURED,
        h1(replies={"other_reply_source": ip_address("10.40.0.8")}),
    ),
    case(
        "replies-from-other-port",
        WARNING,
        "c1 c2 udp/69",
        UDP_SERVER,
        SILENT_UDP,
        REPLIES_CAPTURED,
        h1(replies={"reply_source_port": 50_000}),
    ),
    case("udp-arrived", WARNING, "c1 c2 udp/69", UDP_SERVER, SILENT_UDP),
    case("udp-replies-not-tested", WARNING, "c1 c2 udp/69", UDP_SERVER, SILENT_UDP),
    case("udp-unconfirmed", WARNING, f"c1 {SERVER} udp/123", SILENT_UDP),
    case("group-not-tested", WARNING, "c1 239.1.1.1 udp/69", LOST),
    case("http-requests-not-tested", WARNING, TO_C2, PROXY),
    case("probes-reached-only-proxy", WARNING, TO_C2, h2(captured={HopKind.PROXY: (3, 3), HopKind.VETH: (0, 0)})),
    case("only-proxy-answered", BROKEN, TO_C2, h2(captured={HopKind.PROXY: (3, 3), HopKind.VETH: (3, 0)})),
    case(
        "passed-on-retry",
        WARNING,
        TO_C2,
        everywhere(probe_outcomes=lambda: {"tcp": ""} if trio.current_time() < 2 else {}),
    ),
    case("connections-slow", WARNING, TO_C2, h1(rtt_s=3.0)),
    case("pings-lost", WARNING, TO_C2, h1(ping_burst={"small_reply_count": 10})),
    case(
        "large-replies-lost",
        BROKEN,
        "c1 c2 icmp",
        everywhere(
            probe_outcomes={"padded icmp": ""}, ping_burst={"large_reply_count": 0, "back_to_back_reply_count": 0}
        ),
    ),
    case("large-packets-not-tested", WARNING, "c1 c2 udp/69", UDP_SERVER, NO_PINGS),
    case("some-flows-lost", WARNING, TO_C2, c1(count_ping_replies_per_flow=[3, 0, 3, 3])),
]
CHOICE_OF_PROBES = [
    case("port-unknown", WARNING, f"c1 {SERVER}", LOST),
    case("ports-not-listed", WARNING, "c1 c2", h2(rpc_responses={"ports": None})),
    case("partly-tested", WARNING, "c1 c2", c2(read_listeners=[*map(listener, range(80, 85))])),
    case("sources-partly-tested", OK, "web c2 80", h1(edit_report=add_replica_of_c1)),
    case("address-not-tested", WARNING, "c1 fe80::1 80"),
]
OTHER_ROUTER = [
    case("probe-router-unresponsive", WARNING, "c2 c1 80", h2(rpc_responses={"path": None})),
    case("probe-response-invalid", WARNING, "c2 c1 80", h2(rpc_responses={"path": {"v": "newer"}})),
    case(
        "cause-unknown",
        BROKEN,
        "c2 c1 80",
        h2(
            rpc_responses={
                "path": {
                    **encode_probe_results([]),
                    **encode_steps([Finding("of-a-newer-router", "packets", "cannot send packets")]),
                }
            }
        ),
    ),
    case("trace-response-invalid", WARNING, TO_C2, h2(rpc_responses={"trace": {"s": "newer"}})),
    case("trace-failed", WARNING, TO_C2, h2(next_hop=EnvironmentFailure("cannot list the neighbours"))),
    case("endpoint-moved", BROKEN, TO_C2, LOST, h2(edit_report=lambda report: report["Endpoints"].pop())),
]
NAMES = [
    case("hosts-file-ok", OK, TO_C2, h1(find_resolver_files=resolver(hosts_file_ips=(H2.container_ip,)))),
    case("dns-disabled", BROKEN, TO_C2, h1(find_resolver_files=resolver(nsswitch_enables_dns=False))),
    case("resolv-conf-crlf", WARNING, TO_C2, h1(find_resolver_files=resolver(has_crlf_nameserver=True))),
    case("dns-no-record", BROKEN, TO_C2, h1(find_resolver_files=resolver(search=()))),
    case("dns-no-nameserver", WARNING, TO_C2, h1(find_resolver_files=ResolverFiles(ResolvConf()))),
    case("dns-server-slow", WARNING, TO_C2, weave_dns(duration_s=1.2)),
    case("dns-query-rejected", BROKEN, TO_C2, weave_dns(lookup_error="REFUSED")),
    case("dns-foreign-server", BROKEN, TO_C2, *foreign_dns(FOREIGN_DNS, lookup_error="NXDOMAIN")),
    case("dns-wrong-answer", WARNING, TO_C2, *foreign_dns(FOREIGN_DNS, addresses=(SERVER,))),
    case("dns-first-server-down", WARNING, TO_C2, *foreign_dns(FOREIGN_DNS, H1.bridge_ip, lookup_error=TIMEOUT)),
    case("dns-server-order", BROKEN, TO_C2, *foreign_dns(FOREIGN_DNS, H1.bridge_ip, lookup_error="NXDOMAIN")),
    case("dns-servers-disagree", WARNING, TO_C2, *foreign_dns(H1.bridge_ip, FOREIGN_DNS, lookup_error="NXDOMAIN")),
    case(
        "dns-host-resolver",
        WARNING,
        "h1 c2.weave.local 80",
        h1(query_nameserver=nameserver(H1.bridge_ip, lookup_error="NXDOMAIN")),
    ),
    case("dns-upstream-no-record", BROKEN, "c1 typo.example.com 80"),
    case("dns-upstream-failed", BROKEN, "c1 example.com 80", weave_dns(lookup_error="SERVFAIL")),
    case(
        "dns-tcp-blocked",
        BROKEN,
        "c1 example.com 80",
        weave_dns(lookup_error="SERVFAIL"),
        h1(is_tcp_fallback_blocked=True),
    ),
    case("dns-sinkhole", BROKEN, "c1 example.com 80", weave_dns(addresses=("0.0.0.0",))),
    case(
        "dns-search-shadows-name",
        WARNING,
        "c1 example.com 80",
        h1(find_resolver_files=resolver(search=("corp.example",), ndots=5)),
        c1(dns_records={"example.com.corp.example.": "198.51.100.8"}),
    ),
    case(
        "domain-rules-untrusted-dns",
        WARNING_BESIDE_FAILURE,
        TO_SERVER,
        LOST,
        npc(kernel={"egress": DENIAL, "domain_rules": True}),
        h1(find_resolver_files=resolver(FOREIGN_DNS)),
    ),
]
SERVICES = [
    case("port-not-forwarded", BROKEN, "c1 front 443", LOST, service()),
    case("port-range-not-tested", WARNING, "c1 front", service(Ports=["80-89/tcp"])),
    case("service-in-other-subnet", BROKEN, TO_SERVICE, LOST, service(), h1(edit_report=move_c1_to_smaller_subnet)),
]
FROM_THE_LAN = [
    case("vip-answered-by-other", BROKEN, f"lan {VIP} 80", VIP_ON_H2, NOT_ARRIVED),
    case("not-an-external-ip", WARNING, "lan c2 80", LOST, NOT_ARRIVED),
    case(
        "rejected-upstream",
        WARNING,
        f"lan {VIP} 80",
        service(Outside=[{"Address": VIP, "Holder": ""}]),
        tcp_probes("No route to host"),
    ),
    case("client-denied", BROKEN, FROM_CLIENT, VIP_ON_H2, INGRESS_DENIED),
    case("client-policy-not-evaluated", WARNING, FROM_CLIENT, VIP_ON_H2, h2(rpc_responses={"trace": None})),
    case(
        "only-probes-blocked",
        WARNING,
        FROM_CLIENT,
        VIP_ON_H2,
        LOST,
        h2(read_ruleset=iptables("FORWARD", f"-s {H1.underlay_ip}/32 -j DROP")),
    ),
    case(
        "firewall-drops-routed-source",
        BROKEN,
        FROM_CLIENT,
        VIP_ON_H2,
        h2(read_ruleset=iptables("FORWARD", f"-s {CLIENT}/32 -j DROP")),
    ),
    case(
        "firewall-filters-mac",
        WARNING_BESIDE_FAILURE,
        FROM_CLIENT,
        VIP_ON_H2,
        LOST,
        h2(read_ruleset=iptables("PREROUTING", f"-m mac ! --mac-source {MAC} -j DROP", table="raw")),
    ),
    case(
        "firewall-foreign-nat",
        BROKEN,
        f"lan {VIP} 80",
        VIP_ON_H2,
        LOST,
        h2(read_ruleset=chain("prerouting", [{"redirect": None}], priority=-150, is_nat=True)),
    ),
    case("return-route-overlaps", WARNING_BESIDE_FAILURE, FROM_CLIENT, VIP_ON_H2, LOST, h2(**container_bridge(CLIENT))),
    case("return-route-bypasses-weave", BROKEN, FROM_CLIENT, VIP_ON_H2, c2(routes={CLIENT: RouteLookup("eth1")})),
]


@pytest.mark.parametrize(
    ("code", "verdict", "inputs"),
    [*CONTAINER, *DATAPATH, *ROUTES, *PROBES, *CHOICE_OF_PROBES, *OTHER_ROUTER, *NAMES, *SERVICES, *FROM_THE_LAN],
)
def test_a_fault_is_reported_and_replayed(code: str, verdict: Verdict, inputs: Sequence[Any]) -> None:
    assert_checked(code, verdict, run_check(*inputs))


@pytest.mark.parametrize("command", [TO_C2, "c2 c1", TO_SERVER, TO_SERVICE, "c1 example.com 80", f"lan {VIP} 80"])
def test_the_default_readings_cause_no_finding(command: str) -> None:
    report = run_check(command, VIP_ON_H2)
    assert (report["Findings"], report["Paths"][0]["Packets"][0]["Answered"]) == ([], 3)


def test_the_trace_of_a_published_port_shows_how_the_runtime_forwards_it() -> None:
    ports = (PublishedPort("tcp", None, 8080, 80),)
    docker = runtime(container("c1", published_ports=ports, has_userland_proxy=True))
    assert_traced("published-port-forwarded", OK, run_trace(f"{CLIENT} {H1.underlay_ip} 8080", docker))
    assert_traced("published-port-proxied", OK, run_trace("host 127.0.0.1 8080", docker))


def test_a_service_without_an_ip_in_the_clients_network_is_no_fault_of_the_resolver() -> None:
    nxdomain = foreign_dns(FOREIGN_DNS, lookup_error="NXDOMAIN")
    report = run_check(TO_SERVICE, LOST, service(), h1(edit_report=move_c1_to_smaller_subnet), *nxdomain)
    reported = {finding["Code"] for finding in report["Findings"]}
    assert "service-in-other-subnet" in reported
    assert "dns-foreign-server" not in reported


@pytest.mark.parametrize(
    ("flow", "code", "state", "text"),
    [
        ("tcp/80", "probes-lost-before-backend", BROKEN, "its host forwards and SNATs the connection"),
        ("udp/69", "udp-unconfirmed", WARNING, "got neither a reply nor an error"),
    ],
)
def test_a_container_of_another_network_is_an_external_client(flow: str, code: str, state: str, text: str) -> None:
    front = service(vip_owner="h2", Ports=["80:80/tcp", "69:69/udp"], Addresses=["10.40.0.77"])
    report = run_check(f"c1 {VIP} {flow}", LOST, front, h1(edit_report=move_c1_to_smaller_subnet))
    texts = {finding["Code"]: finding["Text"] for finding in report["Findings"]}
    assert report["Verdict"]["State"] == state
    assert text in texts[code]
    assert "service-in-other-subnet" not in texts


@pytest.mark.parametrize(("backend", "arrivals"), [(h2(), ["udp/69"]), (NOT_ARRIVED, [])])
def test_only_a_capture_at_a_backend_shows_that_datagrams_arrive(backend: Change, arrivals: list[str]) -> None:
    report = run_check("c1 front udp/70", service(Ports=["70:69/udp"]), UDP_SERVER, SILENT_UDP, backend)
    probes = [probes for path in report["Paths"] for probes in path["Packets"]]
    assert [row["Flow"] for row in probes if row["Verdict"]["Code"] == "udp-arrived"] == arrivals


def test_a_silent_udp_port_does_not_hide_the_loss_on_another_port() -> None:
    front = service(vip_owner="h2", Ports=["69:69/udp", "80:80/tcp"], Addresses=["10.40.0.77"])
    report = run_check(f"c1 {VIP}", LOST, front, h1(edit_report=move_c1_to_smaller_subnet))
    assert "probes-lost-before-backend" in [finding["Code"] for finding in report["Findings"]]

"""The codes of plain `weave check`, each from the readings of a fault (see `simulated_hosts`)."""

import errno
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from tests.unit.api.fake import SERVICE
from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.network_readings import INGRESS_DENIED, MAC, OTHER_MAC, container, link, runtime
from tests.unit.codes.simulated_hosts import (
    H2,
    NO_FINDINGS,
    UPSTREAM,
    VETH,
    Change,
    c1,
    c2,
    everywhere,
    h1,
    h2,
    iptables,
    listener,
    nameserver,
    npc,
    run_check,
    service,
)
from tests.unit.diagnosis import test_mesh
from tests.unit.diagnosis.host_facts import conntrack, dropping
from tests.unit.diagnosis.hosts import HOST2
from weave.api.diagnosis.findings import Severity
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.report import LinkCondition, Report
from weave.controllers.component import CheckInputs, Component
from weave.controllers.rpc import refuse_until_restart
from weave.diagnosis.checks.vip_check import MAX_ADDRESSES
from weave.diagnosis.facts import ArpReplies, DiskFacts, ProcessFacts, RouteLookup, SpoofedSource
from weave.dns.rtypes import AAAA
from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address
from weave.model.connection_failures import ConnectionFailure
from weave.model.containers.runtime_containers import PublishedPort
from weave.net.host.bridges import HostBridges
from weave.netlink.replies import NetworkDevice
from weave.system.readings import CommandTimeout

NO_PINGS = h1(ping_burst={"small_reply_count": 0, "large_reply_count": 0, "back_to_back_reply_count": 0})
LOSSY = h1(ping_burst={"small_reply_count": 30})


def sleeve(*conditions: LinkCondition, rtt_ms: float | None = 1.0) -> Change:
    quality = test_mesh.quality(rtt_ms, 0)
    return link(LinkCondition.VXLAN_FAILED, *conditions, Mode="sleeve", Reason="VXLAN fails", Quality=quality)


def ipam(**changes: object) -> Change:
    return h1(edit_report=test_mesh.ipam(**changes))


def dialling(error: ConnectionFailure) -> Change:
    """Return a failing connection of h1 to a third address."""
    row = test_mesh.failure("10.0.0.3:6783", error)
    return h1(edit_report=lambda report: report["Router"]["Connections"].append(row))


def third_host(state: str, **router: Any) -> Change:
    """Return a host with a container, whose router h1 cannot reach."""

    def edit(report: Report) -> None:
        test_mesh.unreachable(report)
        report["Router"]["Peers"][-1]["State"] = state
        report["Router"].update(router)

    return h1(edit_report=edit)


def downgrade_h2(report: Report) -> None:
    [h2_row] = [peer for peer in report["Router"]["Peers"] if peer["NickName"] == "h2"]
    h2_row["Release"] = "3.0.0"


def rebuild_h2(report: Report) -> None:
    test_mesh.unreachable(report)
    report["Router"]["Peers"][-1].update(NickName="h2", State="unreachable")


@pytest.mark.parametrize("places", [h1, everywhere])
def test_the_former_peer_of_a_rebuilt_host_is_not_reported_as_off(places: Any) -> None:
    [finding] = run_check("", places(edit_report=rebuild_h2))["Findings"]
    assert (finding["Code"], finding["Command"]) == ("peer-replaced", "weave rmpeer x")


def forward_queries(report: Report) -> None:
    assert report["DNS"] is not None
    report["DNS"]["Counters"] = {"upstream_address_queries": 3, "upstream_failed": 3}


def upstream_dns(**response: Any) -> Change:
    return h1(edit_report=forward_queries, query_nameserver=nameserver(UPSTREAM, **response))


def arp_replies_of_h2(*macs: str, proxies: tuple[str, ...] = ()) -> Change:
    return h1(arp_scan={HOST2: ArpReplies(ip_address(H2.underlay_ip), macs, proxies)})


def npc_status(source: dict[str, object] | None = None, **status: object) -> Change:
    return npc(status={"source": {"well": True, **(source or {})}, **status})


def closed_port(kind: str, rule: str) -> Change:
    return npc(closed={"closed": [{"ports": ["tcp/80"], "policies": ["default/db"], "kind": kind, "rule": rule}]})


def backends(state: str) -> list[dict[str, object]]:
    return [{**SERVICE["Backends"][0], "State": state}]


def many_services(count: int) -> Callable[[], list[VirtualServer]]:
    first, backend = ip_address("10.32.1.1"), ip_address(H2.container_ip)
    return lambda: [VirtualServer(f"s{n}", first + n, {("tcp", 80): 80}, backends=(backend,)) for n in range(count)]


HOST = [
    case("bridge-port-isolated", BROKEN, h1(bridge_port={"is_isolated": True})),
    case("bridge-port-down", BROKEN, h2(bridge_port={"is_up": False})),
    case("bridge-port-blocked", BROKEN, h1(bridge_port={"is_forwarding": False})),
    case("conntrack-full", BROKEN, h2(host_netns={"sysctls": conntrack(65536), "conntrack_drop_count": 9})),
    case(
        "containers-unroutable",
        WARNING,
        h1(routes={H2.container_ip: RouteLookup(error="No route to host", errno=errno.EHOSTUNREACH)}),
    ),
    case("cpu-starved", WARNING, h1(stall_s=3.0)),
    case("disk-full", BROKEN, h2(read_disk_facts=DiskFacts("/var/lib/weave", 4096, is_read_only=False))),
    case("disk-read-only", BROKEN, h1(read_disk_facts=DiskFacts("/var/lib/weave", 1 << 30, is_read_only=True))),
    case("file-limit-reached", BROKEN, h1(read_process_facts=ProcessFacts(7, "S", 1024, 1024))),
    case("process-blocked", WARNING, h1(find_process=ProcessFacts(8, "D"))),
    case("process-stopped", WARNING, h1(find_process=ProcessFacts(8, "T"))),
    case("host-check-timed-out", WARNING, h2(read_ruleset=CommandTimeout("nft did not finish in 5 s"))),
    case("host-not-checked", WARNING, h1(read_ruleset=EnvironmentFailure("nft is not installed"))),
]
MESH = [
    case("router-starting", WARNING, h2(report_rows={"Ready": False})),
    case("router-outdated", BROKEN, h1(edit_report=downgrade_h2)),
    case("router-must-restart", WARNING, h2(rpc_responses={"host": refuse_until_restart})),
    case("mesh-isolated", BROKEN, h1(edit_report=test_mesh.alone)),
    case("lan-unreachable", BROKEN, third_host("unreachable", Isolated=True)),
    case("peer-restarting", BROKEN, third_host("restarting")),
    case("peer-stopped", BROKEN, third_host("stopped")),
    case("peer-tunnel-only", BROKEN, third_host("up")),
    case("peer-replaced", BROKEN, h1(edit_report=rebuild_h2)),
    case("still-starting", OK, service(Backends=[{**SERVICE["Backends"][0], "State": "starting"}])),
    case("nickname-duplicate", WARNING, h1(edit_report=test_mesh.same_names)),
    case("range-owner-unreachable", WARNING, h1(edit_report=test_mesh.forgotten)),
    case("range-owner-revoked", WARNING, h1(edit_report=test_mesh.revoked_owner)),
    case("peer-refuses-connection", WARNING, dialling(test_mesh.REFUSED)),
    case("peer-no-route", WARNING, dialling(test_mesh.NO_ROUTE)),
    case("peer-connect-timeout", WARNING, dialling(test_mesh.NO_ANSWER)),
    case("peer-connection-dead", WARNING, dialling(test_mesh.DEAD)),
    case("peer-connection-failed", WARNING, dialling(test_mesh.WRONG_PASSWORD)),
]
LINKS = [
    case("link-down", BROKEN, link(Mode="none", Reason="no tunnel is left")),
    case("link-loss", BROKEN, link(Quality=test_mesh.quality(1.0, 80.0)), NO_PINGS),
    case("link-no-reply", BROKEN, sleeve(rtt_ms=None), NO_PINGS),
    case("link-path-mtu", BROKEN, sleeve(LinkCondition.LARGE_PROBES_LOST, rtt_ms=None), NO_PINGS),
    case("link-behind-nat", OK, sleeve(LinkCondition.BEHIND_NAT)),
    case("link-not-direct", OK, link(LinkCondition.NOT_DIRECT, Reason="probes are no longer answered")),
    case("packet-loss", WARNING, LOSSY),
    case("burst-loss", WARNING, h1(ping_burst={"back_to_back_reply_count": 2})),
    case("high-latency", WARNING, h1(ping_burst={"min_rtt_s": 0.6})),
    case("low-bandwidth", WARNING, h1(ping_burst={"reply_bits_per_s": 1e6})),
    case(
        "underlay-mtu-too-small",
        BROKEN,
        h1(device_mtus={"eth0": 1400}, ping_burst={"large_reply_count": 0, "back_to_back_reply_count": 0}),
    ),
    case("underlay-address-conflict", BROKEN, LOSSY, arp_replies_of_h2(MAC, OTHER_MAC)),
    case(
        "underlay-mac-duplicate", BROKEN, link(Mode="none", Reason="no reply"), everywhere(local_underlay_macs=(MAC,))
    ),
    case("proxy-arp", WARNING, LOSSY, arp_replies_of_h2(MAC, proxies=(MAC,))),
    case("vxlan-port-mismatch", WARNING, h2(options=("--vxlan-port=4789",))),
    case(
        "vxlan-source-mismatch",
        WARNING,
        sleeve(),
        h1(routes={H2.underlay_ip: RouteLookup("eth0", source=ip_address("10.0.0.111"))}),
    ),
]
IPAM = [
    case("ipam-conflict", BROKEN, ipam(Conflicts=["h3 runs another ring; run `weave reset` there"])),
    case("ipam-owners-unreachable", BROKEN, h1(edit_report=test_mesh.dead_owner)),
    case(
        "ipam-request-unanswered",
        WARNING,
        ipam(PendingAllocates=["c9"], PendingSubnets=["10.32.0.0/12"], AwaitedPeers=["h2"]),
    ),
    case("ipam-subnet-full", BROKEN, ipam(PendingAllocates=["c9"], PendingSubnets=["10.33.0.0/30"])),
    case("ipam-awaiting-network", BROKEN, ipam(Code="awaiting-network", Owners=[])),
    case("ipam-only-observers", BROKEN, ipam(Code="awaiting-consensus", Owners=[])),
    case("ipam-no-quorum", BROKEN, ipam(Code="awaiting-consensus", Owners=[], Paxos={"KnownNodes": 2, "Quorum": 3})),
]
CONTAINERS = [
    case("server-not-accepting", WARNING, c2(read_listeners=[listener(recv_queue_length=6)])),
    case(
        "server-not-reading",
        WARNING,
        c1(read_listeners=[listener(514, "udp", recv_queue_length=212_992, drop_count=40)]),
    ),
    case(
        "requests-unread",
        WARNING,
        c1(read_listeners=[listener(unread_requests=frozenset((f"10.40.0.1:4000{n}", 78) for n in range(3)))]),
    ),
    case("spoofed-mac", WARNING, h1(source_guard_drop_count=5, capture_spoofed_sources=[SpoofedSource(VETH, MAC)])),
    case(
        "spoofed-address",
        WARNING,
        h1(source_guard_drop_count=5, capture_spoofed_sources=[SpoofedSource(VETH, "", ip_address("10.40.0.1"))]),
    ),
    case("forwards-without-snat", WARNING, c1(read_forwarded_packet_count=12), h1(source_guard_drop_count=12)),
    case("accept-queue-overflow", WARNING, c2(read_counters=Counter(TcpExtListenOverflows=263, TcpPassiveOpens=900))),
    case("checksum-errors", WARNING, h1(read_counters=Counter(UdpInCsumErrors=60, UdpInDatagrams=100))),
    case("reassembly-failures", WARNING, c1(read_counters=Counter(IpReasmFails=60))),
]
DNS = [
    case("dns-no-upstream", WARNING, h2(edit_report=test_mesh.upstream)),
    case("dns-domain-mismatch", WARNING, h2(options=("--dns-domain=shop.example.",))),
    case("dns-upstream-down", BROKEN, upstream_dns(lookup_error="timed out after 5 s")),
    case("dns-upstream-slow", WARNING, upstream_dns(duration_s=2.5)),
    case("dns-upstream-refuses", WARNING, upstream_dns(lookup_error="REFUSED")),
    case(
        "dns-upstream-blocked",
        BROKEN,
        upstream_dns(lookup_error="timed out after 5 s"),
        h1(read_ruleset=iptables("OUTPUT", "-p udp -m udp --dport 53 -j DROP")),
    ),
    case(
        "dns-upstream-drops-query",
        WARNING,
        h1(last_unanswered_query=("example.com.", AAAA), is_query_ignored=lambda *query: query[-1] == AAAA),
    ),
]
PUBLISHING = runtime(container("c1", published_ports=(PublishedPort("tcp", None, 8080, 80),)))
MACVLAN = NetworkDevice(3, "eth1", "macvlan", True, False, 1500, MAC, 0, 0, 0, "", None, {}, b"")
UNMATCHED = [{"selector": f"app={name}", "policy": "default/db"} for name in "abcd"]
POLICY = [
    case("npc-timed-out", WARNING, npc(status=None)),
    case(
        "guest-bridge-filtered",
        WARNING,
        h1(
            read_host_bridges=HostBridges({"vmbr0": 2}, filtered_versions=frozenset({4}), weave_needs_filtering=True),
            read_ruleset=dropping("forward").host_netns.firewall_ruleset,
        ),
    ),
    case(
        "policy-bypassed-by-port",
        WARNING,
        npc(closed={"closed": [], "bypassed": [{"client": "shop/job", "port": "tcp/80", "policy": "no-job"}]}),
        PUBLISHING,
    ),
    case(
        "policy-misses-namespace",
        WARNING,
        npc_status(namespace_escapes=[{"container": "shop/db", "namespace": "other", "policy": "shop/db"}]),
    ),
    case("npc-not-enforcing", BROKEN, npc_status(ready=False, trouble="br_netfilter is not loaded")),
    case("policy-rules-missing", BROKEN, h1(options=("--expect-npc",))),
    case("more-selectors-unmatched", WARNING, npc(unmatched={"unmatched": UNMATCHED})),
    case("policies-not-read", WARNING, npc_status({"well": False, "state": "db.yaml is not valid YAML"})),
    case("policy-overridden", BROKEN, npc_status({"overridden_policies": ["default/db in db.yaml"]})),
    case("policy-files-conflict", BROKEN, npc_status({"conflicting_files": ["db.yaml and db.old.yaml"]})),
    case("policy-removal-held", WARNING, npc_status({"held_removals": ["default/db"]})),
    case("policy-also-in-file", WARNING, npc_status(network={"also_in_files": ["default/db"]})),
    case("policy-has-problems", WARNING, npc_status(policies_with_problems=["default/db"])),
    case("http-proxy-down", WARNING, npc_status(http={"trouble": "haproxy is not installed"})),
    case("http-proxy-privileged", WARNING, npc_status(http={"privileged": True})),
    case("policy-label-invalid", BROKEN, npc_status(invalid_labels=[{"container": "c1", "problem": "no port."}])),
    case("policy-label-not-attached", BROKEN, runtime(container("c1", {"weave.allow": "c2"}))),
    case("policy-label-not-enforced", BROKEN, runtime(container("db", {"weave.allow": "c2"}, uses_host_network=True))),
    case("policy-not-enforced", BROKEN, npc(), runtime(container("db", network_names=("bridge",)))),
    case("policy-bypassed-by-interface", BROKEN, npc(), h1(read_links_by_container={"c1": [MACVLAN]})),
    case("policy-coverage-not-checked", WARNING, npc(closed=None), PUBLISHING),
    case("published-port-closed", OK, closed_port("NetworkPolicy", '{"ports": [{"port": 80}]}'), PUBLISHING),
    case("published-port-closed-by-label", OK, closed_port("weave.allow", "any:80"), PUBLISHING),
    case("published-port-denied", OK, closed_port("CiliumNetworkPolicy", ""), PUBLISHING),
]
IPV6_VIP = {"Address": "2001:db8::50", "For": ["service front"], "Holder": "h2", "Hosts": []}
SERVICES = [
    case("service-empty", WARNING, service(Backends=[], SecondsDown=60)),
    case("service-draining", WARNING, service(Backends=backends("draining"), SecondsDown=60)),
    case("service-down", BROKEN, service(Backends=backends("down"))),
    case("vip-without-backends", WARNING, service(Outside=[IPV6_VIP])),
    case("external-ip-denied", OK, service(vip_owner="h2"), INGRESS_DENIED, everywhere(probe_outcomes={"tcp": ""})),
    case(
        "address-timed-out",
        WARNING,
        service(vip_owner="h1", Ports=["80:80/tcp", "443:80/tcp"]),
        h2(rpc_responses={"lan": None}),
    ),
    case(
        "too-many-addresses",
        OK,
        h1(component=Component(name="s", check=CheckInputs(virtual_servers=many_services(MAX_ADDRESSES + 1)))),
    ),
]


@pytest.mark.parametrize(
    ("code", "verdict", "changes"), [*HOST, *MESH, *LINKS, *IPAM, *CONTAINERS, *DNS, *POLICY, *SERVICES]
)
def test_a_fault_is_reported_and_replayed(code: str, verdict: Severity, changes: Sequence[Change]) -> None:
    if not any({"h2", "c2"}.intersection(change.places) for change in changes):
        changes = [*changes, h2(rpc_responses={"host": NO_FINDINGS})]  # no findings; this halves the CPU time
    assert_checked(code, verdict, run_check("", *changes))


@pytest.mark.parametrize("changes", [(), (npc(), service(vip_owner="h2"))], ids=["plain", "policy and a VIP"])
def test_the_default_readings_cause_no_finding(changes: Sequence[Change]) -> None:
    report = run_check("", *changes)
    assert (report["Findings"], report["Hosts"]) == ([], ["h1", "h2"])


@pytest.mark.parametrize(
    ("change", "affected"),
    [
        (runtime(container("db", network_names=("bridge",))), "db"),
        (h1(read_links_by_container={"c1": [MACVLAN]}), "c1"),
    ],
    ids=["outside weave", "further interface"],
)
def test_a_policy_that_is_not_enforced_affects_its_container(change: Change, affected: str) -> None:
    assert [row["Affected"] for row in run_check("", npc(), change)["Findings"]] == [[affected]]


def test_a_container_between_two_restarts_has_no_unenforced_label() -> None:
    restarting = container("db", {"weave.allow": "c2"}, network_names=("shop",), uses_weave_driver=True)
    assert run_check("", runtime(restarting))["Findings"] == []


def test_a_forwarder_is_not_blamed_for_the_drops_of_other_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.diagnosis.trace.endpoints.FORWARDER_PREFIX", "c1")
    report = run_check("", c1(read_forwarded_packet_count=12), h1(source_guard_drop_count=12))
    assert report["Findings"] == []

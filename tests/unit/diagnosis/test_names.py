"""What a container's resolver does with a name."""

import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
import trio
from dnslib import RCODE, RR, DNSRecord

from tests.unit.api.fake import report
from tests.unit.diagnosis.hosts import HOST1
from tests.unit.diagnosis.trace_inputs import network
from weave.api import codes
from weave.api.diagnosis.findings import Qualifier
from weave.api.diagnosis.severity import severity_of
from weave.diagnosis.checks import host_check
from weave.diagnosis.facts import RouteLookup
from weave.diagnosis.findings.names import (
    DnsResponse,
    ResolvConf,
    dns_resolution_findings,
    escalate_if_dns_down_for_all,
    expand_search_list,
    explain_upstream_failure,
    fqdn_policy_resolver_findings,
    is_dns_enabled_in_nsswitch,
    parse_resolv_conf,
    search_list_findings,
    upstream_dns_findings,
)
from weave.diagnosis.gather import kernel, names
from weave.diagnosis.paths.name_check import NameChecker
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.policy import NpcClient
from weave.dns.limits import UPSTREAM_DEADLINE_S
from weave.errors import EnvironmentFailure
from weave.features.flows.probes import Probe, ProbeLog
from weave.model.addresses import ip_address
from weave.nft.foreign.ruleset import FirewallRuleset, parse_iptables_save
from weave.nft.hooks import PROBE_TTLS

WEAVE_DNS = "10.32.0.1"
TEXT = """# made by docker
nameserver 10.32.0.1
nameserver 192.0.2.53
search weave.local example.org
options edns0 ndots:2
"""
CONF = parse_resolv_conf(TEXT)


def test_a_resolv_conf_is_read_as_the_resolver_does() -> None:
    assert ResolvConf((WEAVE_DNS, "192.0.2.53"), ("weave.local", "example.org"), 2, frozenset({"edns0"})) == CONF
    assert parse_resolv_conf("nameserver\nnonsense") == ResolvConf()


@pytest.mark.parametrize(
    ("name", "tried"),
    [
        ("db", ["db.weave.local.", "db.example.org.", "db."]),
        ("db.shop", ["db.shop.weave.local.", "db.shop.example.org.", "db.shop."]),
        ("a.b.c", ["a.b.c.", "a.b.c.weave.local.", "a.b.c.example.org."]),
        ("db.weave.local.", ["db.weave.local."]),
    ],
)
def test_names_are_tried_in_order(name: str, tried: list[str]) -> None:
    assert expand_search_list(CONF, name) == tried


FOUND = DnsResponse(WEAVE_DNS, "db.weave.local.", ("10.40.0.1",))
SILENT = DnsResponse("192.0.2.53", "db.", lookup_error="nothing within 0.9 s")
UNKNOWN = DnsResponse("192.0.2.53", "db.", lookup_error="NXDOMAIN")
FOREIGN = ResolvConf(("192.0.2.53",))


@pytest.mark.parametrize(
    ("conf", "responses", "state", "text"),
    [
        (CONF, [FOUND, SILENT], "ok", "web resolves db to 10.40.0.1 via 10.32.0.1"),
        (ResolvConf(), [], "doubt", "lists no nameserver"),
        (
            FOREIGN,
            [SILENT],
            "broken",
            "its nameserver 192.0.2.53 does not respond (nothing within 0.9 s), and it is not weave DNS",
        ),
        (
            FOREIGN,
            [UNKNOWN],
            "broken",
            "has no record for db., and it is not weave DNS (10.32.0.1); start the container with the options",
        ),
        (
            ResolvConf((WEAVE_DNS,)),
            [DnsResponse(WEAVE_DNS, "db.", lookup_error="NXDOMAIN")],
            "broken",
            "add its domain to `search`",
        ),
        (
            ResolvConf((WEAVE_DNS,)),
            [DnsResponse(WEAVE_DNS, "db.", lookup_error="Connection refused")],
            "broken",
            "whether a firewall rule, a tc filter or weave-npc drops udp/53",
        ),
        (
            CONF,
            [DnsResponse(WEAVE_DNS, "db.", ("203.0.113.7",))],
            "doubt",
            "but its address on the weave network is 10.40.0.1",
        ),
    ],
)
def test_what_a_container_gets_for_a_name(
    conf: ResolvConf, responses: list[DnsResponse], state: str, text: str
) -> None:
    step = dns_resolution_findings("web", "db", conf, responses, ["10.40.0.1"], [WEAVE_DNS], is_requested=True)[-1]
    assert severity_of(step) == state
    assert text in step.text


def test_a_dead_first_server_is_a_warning() -> None:
    late, fine = dns_resolution_findings(
        "web", "db", CONF, [SILENT, FOUND], ["10.40.0.1"], [WEAVE_DNS], is_requested=True
    )
    assert (severity_of(late), severity_of(fine)) == ("doubt", "ok")
    assert "192.0.2.53, fails (nothing within 0.9 s)" in late.text


def test_a_dead_server_after_the_one_that_answers_is_never_queried() -> None:
    [step] = dns_resolution_findings("web", "db", CONF, [FOUND, SILENT], ["10.40.0.1"], [WEAVE_DNS], is_requested=True)
    assert severity_of(step) == "ok"


@pytest.mark.parametrize(("tcp_blocked", "code"), [((), "dns-upstream-failed"), (("192.0.2.53",), "dns-tcp-blocked")])
def test_a_truncated_answer_needs_tcp(tcp_blocked: tuple[str, ...], code: str) -> None:
    failed = [DnsResponse(WEAVE_DNS, "big.example.org.", lookup_error="SERVFAIL")]
    [step] = dns_resolution_findings(
        "web", "big", CONF, failed, [], [WEAVE_DNS], is_requested=True, upstream=["192.0.2.53"], tcp_blocked=tcp_blocked
    )
    assert step.code == code


def test_a_dns_failure_is_a_warning_unless_the_user_specified_the_name() -> None:
    [step] = dns_resolution_findings("web", "db", FOREIGN, [SILENT], ["10.40.0.1"], [WEAVE_DNS], is_requested=False)
    assert severity_of(step) == "doubt"


@pytest.mark.parametrize(("second", "addresses", "fails"), [("NOERROR", ("10.48.0.1",), False), ("NXDOMAIN", (), True)])
@pytest.mark.parametrize("first", ["SERVFAIL", "REFUSED"])
def test_the_search_continues_after_an_error(first: str, second: str, addresses: tuple[str, ...], fails: bool) -> None:
    client, server = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with client, server, ThreadPoolExecutor(1) as pool:
        for sock in (client, server):
            sock.settimeout(10)
        result = pool.submit(names.query_search_list, WEAVE_DNS, client, ["db.east.", "db.east.weave.local."], 4)
        for rcode in (first, second):
            reply = DNSRecord.parse(server.recv(512)).reply()
            reply.header.rcode = getattr(RCODE, rcode)
            reply.add_answer(*RR.fromZone(f"{reply.q.qname} 1 A 10.48.0.1") if rcode == "NOERROR" else ())
            server.send(reply.pack())
        assert (result.result().addresses, result.result().lookup_error) == (addresses, first if fails else "")


def test_a_query_waits_until_weave_dns_gives_up_on_its_upstream_servers() -> None:
    assert names.TIMEOUT_S > UPSTREAM_DEADLINE_S


def test_names_of_a_host_that_cannot_be_reached_are_left_out() -> None:
    unknown = DnsResponse(WEAVE_DNS, "db.weave.local.", lookup_error="NXDOMAIN")
    [step] = dns_resolution_findings(
        "web", "db", CONF, [unknown], ["10.40.0.1"], [WEAVE_DNS], is_requested=True, lost="h2"
    )
    assert severity_of(step) == "broken"
    assert "web cannot resolve db: its host h2 is unreachable" in step.text


def test_an_external_name_depends_on_the_upstream_server() -> None:
    failed = DnsResponse(WEAVE_DNS, "www.example.", lookup_error="SERVFAIL")
    [step] = dns_resolution_findings(
        "web", "www.example", CONF, [failed], (), [WEAVE_DNS], is_requested=True, upstream=["192.0.2.53"]
    )
    assert "the host's upstream DNS server 192.0.2.53 does not respond" in step.text


@pytest.mark.parametrize(
    ("conf", "is_reported"),
    [
        (ResolvConf(("192.0.2.53",)), True),
        (ResolvConf(("10.32.0.1",)), False),
        (ResolvConf(("127.0.0.11",)), False),
        (ResolvConf(("10.96.0.10",), ("shop.svc.cluster.local", "svc.cluster.local")), False),
        (ResolvConf(), False),
    ],
)
def test_domain_name_rules_need_a_trusted_nameserver(conf: ResolvConf, is_reported: bool) -> None:
    assert bool(fqdn_policy_resolver_findings(parse_status(report()), "web", conf)) == is_reported


DENIED = DnsResponse("192.0.2.53", "db.", lookup_error="SERVFAIL", search_names_without_address=(FOUND.name,))


@pytest.mark.parametrize(
    ("options", "responses", "code"),
    [
        ("", [DENIED, FOUND], "dns-server-order"),
        ("", [FOUND, DENIED], "dns-servers-disagree"),
        ("", [FOUND, FOUND], "dns-ok"),
        ("rotate", [FOUND, DENIED], "dns-server-order"),
        ("rotate", [FOUND, DnsResponse("192.0.2.53", FOUND.name, ("203.0.113.7",))], "dns-wrong-answer"),
    ],
)
def test_the_first_answer_is_final(options: str, responses: list[DnsResponse], code: str) -> None:
    conf = parse_resolv_conf(f"{TEXT}options {options}")
    *_, step = dns_resolution_findings("web", "db", conf, responses, ["10.40.0.1"], [WEAVE_DNS], is_requested=True)
    assert step.code == code


@pytest.mark.parametrize(
    ("sources", "is_used"),
    [("files # dns", False), ("files [NOTFOUND=return] dns", False), ("files mdns4 [NOTFOUND=return] dns", True)],
)
def test_nsswitch_can_end_a_lookup_before_dns(sources: str, is_used: bool) -> None:
    assert is_dns_enabled_in_nsswitch(f"hosts: {sources}", has_systemd_resolved=False) == is_used


@pytest.mark.parametrize(
    ("sources", "has_resolved", "is_used"),
    [("files resolve", False, False), ("files resolve", True, True), ("resolve [!UNAVAIL=return] dns", False, True)],
)
def test_nss_resolve_needs_systemd_resolved_in_the_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sources: str, has_resolved: bool, is_used: bool
) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/resolv.conf").write_text(TEXT)
    (tmp_path / "etc/nsswitch.conf").write_text(f"hosts: {sources}")
    if has_resolved:
        (tmp_path / "run/systemd/resolve").mkdir(parents=True)
    monkeypatch.setattr(names, "_find_etc_directories", lambda _: [tmp_path / "etc"])
    files = names.find_resolver_files(tmp_path / "netns", [])
    assert files is not None
    assert files.nsswitch_enables_dns == is_used


def test_a_refusing_upstream_server_is_reported_unless_another_one_resolves() -> None:
    refusing = DnsResponse("192.0.2.53", "example.com.", lookup_error="REFUSED")
    assert [finding.code for finding in upstream_dns_findings(HOST1, [refusing])] == ["dns-upstream-refuses"]
    assert not list(upstream_dns_findings(HOST1, [refusing, FOUND]))


@pytest.mark.parametrize(("failing", "working", "severity"), [(2, 0, "broken"), (2, 1, "doubt"), (1, 0, "doubt")])
def test_weave_dns_is_broken_if_it_responds_to_none_of_several_containers(
    failing: int, working: int, severity: str
) -> None:
    timeout = codes.DNS_SERVER_DOWN.finding(container="c", name="c", server=WEAVE_DNS, failure="").qualified(
        Qualifier.UNUSED
    )
    faults = escalate_if_dns_down_for_all([[timeout]] * failing + [[]] * working)
    assert [severity_of(fault) for fault in faults] == [severity] * failing


@pytest.mark.parametrize("rcode", ["REFUSED", "SERVFAIL"])
@pytest.mark.parametrize("weave_dns", [[WEAVE_DNS], ["10.32.0.7"], []])
def test_an_error_code_is_a_response(rcode: str, weave_dns: list[str]) -> None:
    responses = [DnsResponse(WEAVE_DNS, "db.", lookup_error=rcode)]
    [step] = dns_resolution_findings("web", "db", CONF, responses, [], weave_dns, is_requested=True)
    assert (step.code, severity_of(step)) == ("dns-query-rejected", "broken")


@pytest.mark.parametrize(("absolute", "is_shadowed"), [(("192.0.2.1",), True), (("192.0.2.9",), False), ((), False)])
def test_a_search_domain_that_hides_a_public_name_is_a_warning(absolute: tuple[str, ...], is_shadowed: bool) -> None:
    expanded = DnsResponse(WEAVE_DNS, "a.example.org.home.example.", ("192.0.2.9",))
    findings = search_list_findings("web", expanded, DnsResponse(WEAVE_DNS, "a.example.org.", absolute))
    assert [finding.code for finding in findings] == ["dns-search-shadows-name"] * is_shadowed


@pytest.mark.parametrize(("addresses", "code"), [((), "dns-upstream-no-record"), (("0.0.0.0",), "dns-sinkhole")])
def test_an_external_name_that_the_upstream_server_filters_is_broken(addresses: tuple[str, ...], code: str) -> None:
    response = DnsResponse(WEAVE_DNS, "ads.example.org.", addresses)
    [step] = dns_resolution_findings(
        "web", "ads.example.org", CONF, [response], [], [WEAVE_DNS], is_requested=True, upstream=["192.0.2.53"]
    )
    assert (step.code, severity_of(step)) == (code, "broken")


@pytest.mark.parametrize(
    ("answered", "failed", "last_answered_name", "severity"),
    [
        (0, 2, "", "broken"),
        (0, 0, "", "doubt"),
        (1, 2, "allowed.example.", "doubt"),
        (1, 0, "no-longer-answered.example.", "broken"),
    ],
)
async def test_an_ignored_test_query_is_an_error_only_if_clients_fail_too(
    monkeypatch: pytest.MonkeyPatch, answered: int, failed: int, last_answered_name: str, severity: str
) -> None:
    def probe(server: str, name: str) -> DnsResponse:
        return DnsResponse(server, name, lookup_error="" if name == "allowed.example." else "timed out")

    monkeypatch.setattr(host_check, "probe_upstream", probe)
    monkeypatch.setattr(host_check, "read_ruleset", FirewallRuleset)
    monkeypatch.setattr(kernel, "find_routes", lambda _: {})
    reported = report()
    assert reported["DNS"] is not None
    counters = {"upstream_address_queries": 2, "upstream_answered": answered, "upstream_failed": failed}
    reported["DNS"] |= {"Upstream": ["192.0.2.53"], "Counters": counters}
    [down] = await host_check.check_upstream_servers(HOST1, parse_status(reported).dns, last_answered_name)
    assert severity_of(down) == severity


@pytest.mark.parametrize(("ignored_types", "is_reported"), [({12}, True), ({1, 12}, False), (set(), False)])
async def test_an_upstream_server_that_ignores_only_some_queries_is_a_warning(
    monkeypatch: pytest.MonkeyPatch, ignored_types: set[int], is_reported: bool
) -> None:
    monkeypatch.setattr(host_check, "is_query_ignored", lambda _server, _name, qtype: qtype in ignored_types)
    reported = report()
    assert reported["DNS"] is not None
    reported["DNS"]["Upstream"] = ["192.0.2.53"]
    findings = await host_check.check_unanswered_query(
        HOST1, parse_status(reported).dns, ("9.2.0.192.in-addr.arpa.", 12)
    )
    assert [(finding.code, "PTR" in finding.cause) for finding in findings] == [
        ("dns-upstream-drops-query", True)
    ] * is_reported


def test_a_link_local_nameserver_is_queried_with_its_scope_id() -> None:
    with patch.object(socket.socket, "connect", side_effect=OSError) as connect:
        names.query_nameserver("fe80::53%lo", ["db."], 4)
    assert connect.call_args.args[0][3] == socket.if_nametoindex("lo")


async def test_an_unanswered_query_has_the_ttl_of_a_probe_and_is_logged_before_it_is_sent() -> None:
    log, unused = ProbeLog(), Mock()
    client: Any = SimpleNamespace(is_host=True, container=None)
    connected = []

    def connect(sock: socket.socket, _server: object) -> None:
        logged = [probe for probe, _ in log.list_recent(0, 0)] == [Probe("udp", sock.getsockname()[1], "", 53)]
        connected.append((logged, sock.getsockopt(socket.IPPROTO_IP, socket.IP_TTL)))
        raise TimeoutError("timed out")

    reader = KernelStateReader(unused, unused, unused, unused, unused, log)
    with patch.object(socket.socket, "connect", connect):
        await reader.run_dns_probe(client, partial(names.query_nameserver, "127.0.0.1", ["db."], 4))
    assert (connected, len(log.list_recent(0, 0))) == ([(True, PROBE_TTLS[-1])], 1)


def test_a_lost_query_is_retransmitted() -> None:
    client, server = socket.socketpair(type=socket.SOCK_DGRAM)
    with client, server, ThreadPoolExecutor() as pool:
        client.settimeout(2)
        server.settimeout(5)
        response = pool.submit(names.query_search_list, WEAVE_DNS, client, ["db."], 4)
        server.recv(512)
        reply = DNSRecord.parse(server.recv(512)).reply()
        reply.add_answer(*RR.fromZone("db. 60 A 10.40.0.1"))
        server.send(reply.pack())
        assert response.result().addresses == ("10.40.0.1",)


@pytest.mark.parametrize(
    ("text", "is_ignored"), [(TEXT, False), (TEXT.replace("\n", "\r\n"), True), (f"# note\r\n{TEXT}", False)]
)
def test_a_nameserver_line_with_crlf_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, is_ignored: bool
) -> None:
    (tmp_path / "resolv.conf").write_bytes(text.encode())
    monkeypatch.setattr(names, "ETC_NETNS", tmp_path.parent)
    files = names.find_resolver_files(names.NAMED / tmp_path.name, [])
    assert files is not None
    assert files.has_crlf_nameserver == is_ignored


@pytest.mark.parametrize(("is_attached", "expected"), [(True, [codes.ADDRESS_NOT_TESTED.code]), (False, [])])
def test_a_resolver_that_cannot_be_tested_is_a_warning(is_attached: bool, expected: list[str], tmp_path: Path) -> None:
    async def read_confs(clients: list[object]) -> list[ResolvConf]:
        return [CONF] * len(clients)

    def netns_path_of(_: object) -> Path:
        raise EnvironmentFailure("the network namespace is unknown")

    reported: Any = network()
    reported["DNS"]["Entries"].append({**reported["DNS"]["Entries"][0], "Hostname": "c1.", "Address": "10.32.0.9"})
    status = parse_status(reported)
    host: Any = SimpleNamespace(
        read_resolv_confs=read_confs, netns_path_of=netns_path_of, is_attached=lambda _: is_attached
    )
    findings = trio.run(NameChecker(host, NpcClient(tmp_path / "npc.sock"), host).check_local_resolvers, status)
    assert [(fault.code, severity_of(fault)) for fault in findings] == [(code, "doubt") for code in expected]


def test_a_local_resolver_needs_no_nameserver_line() -> None:
    [step] = dns_resolution_findings("web", "db", ResolvConf(), [FOUND], ["10.40.0.1"], [WEAVE_DNS], is_requested=True)
    assert step.has_code(codes.DNS_OK)


@pytest.mark.parametrize(
    ("rule", "devices", "fix"),
    [
        ("INPUT -s 100.64.0.0/10 ! -i tailscale0", {"100.100.2.136": "eth0"}, "-i eth0 -p udp --sport 53"),
        ("INPUT -s 100.64.0.0/10 ! -i tailscale0", {"100.100.100.100": "tailscale0"}, ""),
        ("INPUT -s 100.64.0.0/10", {"100.100.2.136": "eth0", "192.0.2.53": "eth0"}, ""),
        ("INPUT -p udp --dport 53", {"127.0.0.1": "lo"}, "-i lo -p udp --dport 53"),
        ("INPUT -p udp --dport 53", {"192.0.2.53": "eth0"}, ""),
        ("OUTPUT -p udp --dport 53", {"192.0.2.53": "eth0"}, "-o eth0 -p udp --dport 53"),
    ],
)
def test_the_firewall_of_the_host_explains_a_failing_upstream_server(
    rule: str, devices: dict[str, str], fix: str
) -> None:
    rules = parse_iptables_save(f"*filter\n:INPUT ACCEPT\n:OUTPUT ACCEPT\n-A {rule} -j DROP", 4)
    routes = {ip_address(server): RouteLookup(device) for server, device in devices.items()}
    [failure] = upstream_dns_findings(HOST1, [DnsResponse("192.0.2.53", "example.com.", lookup_error="timed out")])
    cause = explain_upstream_failure(failure, rules, routes)
    assert (cause.code, severity_of(cause)) == ("dns-upstream-blocked" if fix else failure.code, severity_of(failure))
    assert fix in cause.fix_command

"""What is wrong between the hosts."""

from dataclasses import replace
from ipaddress import ip_address

from tests.unit.diagnosis.hosts import HOST1, HOST2, HOST3, host_of
from weave.api.diagnosis.findings import Host
from weave.api.diagnosis.severity import is_broken, severity_of
from weave.diagnosis.facts import ArpReplies, ComparedHostSettings, TcAndXfrmState
from weave.diagnosis.findings.hosts.underlay import (
    default_route_findings,
    duplicate_address_findings,
    proxy_arp_findings,
    setting_mismatch_findings,
    tc_and_xfrm_findings,
)
from weave.diagnosis.gather.underlay import parse_xfrm_policies

H1, H2, H3 = (ip_address(f"10.0.0.{number}") for number in (1, 2, 3))
A, B, C = (f"02:00:00:00:00:0{letter}" for letter in "abc")


def settings(*macs: str) -> ComparedHostSettings:
    return ComparedHostSettings(6784, "weave.local.", macs)


def test_duplicate_macs_are_found_in_the_reported_settings() -> None:
    arp_replies = {HOST1: ArpReplies(H1, (A,)), HOST2: ArpReplies(H2, (B,)), HOST3: ArpReplies(H3, (B,))}
    hosts = {HOST1: settings(A), HOST2: settings(B), HOST3: settings(B)}
    assert not list(duplicate_address_findings(HOST1, arp_replies, hosts, [])), "the links work, as they do with ipvlan"
    [found] = duplicate_address_findings(HOST1, arp_replies, hosts, [HOST3])
    assert f"h2 and h3 have the same MAC {B}" in found.cause


def test_one_gateway_for_all_hosts_is_no_clone() -> None:
    arp_replies = {HOST2: ArpReplies(H2, (C,)), HOST3: ArpReplies(H3, (C,))}
    assert list(duplicate_address_findings(HOST1, arp_replies, {HOST1: settings(A), HOST2: settings(B)}, [])) == []
    [found] = duplicate_address_findings(
        HOST1, arp_replies, {HOST1: settings(A)}, [HOST3]
    )  # but if one cannot be reached, it may be
    assert "the same MAC" in found.cause


def test_an_address_with_two_machines_is_a_conflict() -> None:
    [found] = duplicate_address_findings(
        HOST1, {HOST2: ArpReplies(H2, (B, C))}, {HOST1: settings(A), HOST2: settings(B)}, []
    )
    assert found.cause == f"address conflict: 2 machines answer ARP for 10.0.0.2, the address of h2: {B}, {C}"
    assert list(duplicate_address_findings(HOST1, {HOST2: ArpReplies(H2, (B, C))}, {HOST2: settings(B, C)}, [])) == []


def test_each_possible_loss_cause_has_a_command_that_removes_it() -> None:
    found = list(
        tc_and_xfrm_findings(
            HOST2,
            TcAndXfrmState(
                (("eth0", "ingress"),), (("eth0", "tbf"),), (("src 10.0.0.1/32 dst 10.0.0.2/32", "out", "block"),)
            ),
        )
    )
    assert [item.fix_command for item in found] == [
        "tc qdisc del dev eth0 clsact",
        "tc qdisc del dev eth0 root",
        "ip xfrm policy delete src 10.0.0.1/32 dst 10.0.0.2/32 dir out",
    ]


POLICIES = """src 10.0.0.1/32 dst 10.0.0.2/32 proto udp dport 6784
\tdir out action block priority 0 ptype main
src 10.0.0.1/32 dst 10.0.0.9/32
\tdir out priority 0 ptype main
\ttmpl src 0.0.0.0 dst 0.0.0.0
\t\tproto esp reqid 0 mode transport
src 10.0.0.2/32 dst 10.0.0.1/32 proto udp dport 6784
\tdir in priority 0 ptype main
\ttmpl src 0.0.0.0 dst 0.0.0.0
\t\tproto esp reqid 2003132790 mode transport
src 0.0.0.0/0 dst 0.0.0.0/0
\tsocket in priority 0 ptype main
"""


def test_policies_of_others_that_cover_a_host_are_read() -> None:
    assert list(parse_xfrm_policies(POLICIES, [H2])) == [
        ("src 10.0.0.1/32 dst 10.0.0.2/32 proto udp dport 6784", "out", "block")
    ]


def test_settings_that_must_be_alike_are_compared() -> None:
    found = list(
        setting_mismatch_findings(
            HOST1,
            settings(),
            {
                HOST2: ComparedHostSettings(8472, "weave.local."),
                HOST3: ComparedHostSettings(6784, "other.local."),
                host_of("h5"): ComparedHostSettings(6784, ""),
            },
        )
    )
    assert [item.host for item in found] == [HOST2, HOST3]
    assert "h2 uses UDP 8472 for VXLAN, but h1 uses UDP 6784" in found[0].cause
    assert "h3 uses the DNS domain other.local, but h1 uses weave.local" in found[1].cause


def test_a_spare_nic_on_the_lan_is_no_address_conflict() -> None:
    replies = {HOST2: ArpReplies(H2, (B, C))}
    assert [finding.code for finding in duplicate_address_findings(HOST1, replies, {HOST2: settings(B)}, [])] == [
        "underlay-address-conflict"
    ]
    assert not list(duplicate_address_findings(HOST1, replies, {HOST2: replace(settings(B), nic_macs=(B, C))}, []))


def test_proxy_arp_is_reported_only_for_a_failing_host_that_does_not_answer_itself() -> None:
    def reported(macs: tuple[str, ...], failing: list[Host], own: str = B) -> int:
        return len(
            list(proxy_arp_findings(HOST1, {HOST2: ArpReplies(H2, macs, (C,))}, {HOST2: settings(own)}, failing))
        )

    assert reported((C,), [HOST2]) == 1
    assert reported((C,), []) == reported((B,), [HOST2]) == reported((), [HOST2]) == reported((C,), [HOST2], own=C) == 0


def test_the_owner_of_a_vip_needs_a_default_route_only_if_another_host_has_one() -> None:
    def reported(owner: frozenset[int], other: frozenset[int]) -> list[str]:
        hosts = {
            HOST1: replace(settings(), default_route_ip_versions=owner),
            HOST2: replace(settings(), default_route_ip_versions=other),
        }
        return [finding.host.nickname for finding in default_route_findings({ip_address("10.0.0.50"): "h1"}, hosts)]

    ipv4 = frozenset({4})
    assert reported(frozenset({6}), ipv4) == ["h1"]
    assert reported(frozenset(), frozenset()) == reported(ipv4, ipv4) == []


def test_a_second_reply_from_a_proxy_for_arp_is_an_error_only_if_the_link_fails() -> None:
    def severities(failing: list[Host]) -> list[str]:
        findings = duplicate_address_findings(
            HOST1, {HOST2: ArpReplies(H2, (B, C), (C,))}, {HOST2: settings(B)}, failing
        )
        return [severity_of(finding) for finding in findings]

    assert (severities([]), severities([HOST2])) == (["doubt"], ["broken"])


def test_an_address_conflict_is_an_error_only_if_the_links_of_the_host_fail() -> None:
    replies, hosts = {HOST2: ArpReplies(H2, (B, C))}, {HOST2: settings(B)}
    for failing, is_error in (([], False), ([HOST2], True)):
        [conflict] = duplicate_address_findings(HOST1, replies, hosts, failing)
        assert is_broken(conflict) == is_error

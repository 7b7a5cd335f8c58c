"""Findings of several hosts become one list, and one verdict."""

from dataclasses import replace
from typing import Any

from tests.unit.diagnosis.builders import check_report, finding
from tests.unit.diagnosis.hosts import HOST1, HOST2, HOST3, host_of
from weave.api import codes
from weave.api.diagnosis.check import is_healthy
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.severity import severity_of
from weave.api.text.check import render_check
from weave.diagnosis.judge.causes import merge_findings


def link(host: str, other: str, state: Any = "broken", cause: str = "nothing comes back") -> Finding:
    return finding(state, "link", host, cause, "let UDP 6783 in", other=other)


def test_both_directions_of_a_link_are_one_finding() -> None:
    assert merge_findings([link("h1", "h2", "doubt"), link("h2", "h1"), link("h1", "h3")]) == [
        link("h2", "h1"),
        link("h1", "h3"),
    ]


def test_a_symptom_is_dropped_if_its_cause_is_known() -> None:
    cause = finding("broken", "firewall", "h2", "a rule drops UDP 6783", "accept it", "nft ...", other="h1")
    assert merge_findings([link("h1", "h2"), cause, link("h1", "h3")]) == [cause, link("h1", "h3")]


def test_one_rule_stops_the_links_to_all_hosts() -> None:
    rule = finding("doubt", "firewall", "h2", "a rule drops UDP 6784", "accept it", "nft ...", other="h3")
    lossy = replace(link("h1", "h2", "doubt"), code="packet-loss").qualified(Qualifier.DEGRADED)
    assert merge_findings([link("h1", "h2", "doubt"), rule]) == [rule]
    assert merge_findings([link("h1", "h2"), lossy, rule])[0] == link("h1", "h2")  # it is worse than this rule explains


def test_a_wrong_route_explains_an_unresponsive_router() -> None:
    route = finding("broken", "route", "h1", "packets for h2 go to tun0", "", "ip route get h2", other="h2")
    assert merge_findings(
        [
            codes.ROUTER_UNRESPONSIVE.finding(HOST2, other_host=HOST1, host="h2"),
            codes.ROUTER_UNRESPONSIVE.finding(HOST3, other_host=HOST1, host="h3"),
            route,
        ]
    ) == [route, codes.ROUTER_UNRESPONSIVE.finding(HOST3, other_host=HOST1, host="h3")]


def test_a_queue_is_the_cause_of_a_slow_link_and_a_filter_of_one_that_carries_nothing() -> None:
    queue = finding("doubt", "queue", "h2", "eth0 may limit what it sends", "remove it", "tc ...")
    tc = finding("doubt", "filter", "h2", "a tc filter may drop packets", "remove it", "tc ...")
    slow = replace(
        link("h1", "h2", "doubt", "it carries 1 Mbit/s"), code="low-bandwidth", evidence="22 packets came one by one"
    )
    assert merge_findings([slow, queue, link("h1", "h3")]) == [
        link("h1", "h3"),
        replace(queue, evidence="it carries 1 Mbit/s").qualified(Qualifier.EXPLAINS_WARNING),
    ]
    assert merge_findings([link("h1", "h2"), tc]) == [
        replace(tc, evidence="nothing comes back").qualified(Qualifier.EXPLAINS_FAILURE)
    ]
    assert merge_findings([slow, tc]) == [slow, tc]


def test_a_stopped_sleeve_and_an_uncertain_rule_explain_a_lossy_link() -> None:
    lossy = replace(link("h1", "h2", "doubt", "20% are lost"), code="packet-loss").qualified(Qualifier.DEGRADED)
    sleeve = finding("broken", "sleeve", "h2", "the sleeve process 7 is stopped", "", "kill -CONT 7")
    rule = finding(
        "doubt", "firewall", "h2", "a rule drops UDP 6784", "accept it", "nft ...", other="h1", code="firewall-may-drop"
    )
    for cause in (sleeve, rule):
        [merged] = merge_findings([lossy, cause])
        assert (merged.cause, severity_of(merged), merged.evidence) == (cause.cause, severity_of(cause), "20% are lost")


def test_identical_findings_are_merged_and_not_fixed_automatically() -> None:
    [found] = merge_findings([finding("doubt", "selector", f"h{number}", "no match", safe=True) for number in range(5)])
    assert (found.host.nickname, found.is_safe_to_fix) == ("h0, h1, h2 and 2 others", False)


def test_only_a_network_that_was_seen_whole_is_ok() -> None:
    verdicts = [
        check_report(found, hosts=["h1"], unresponsive=unresponsive, summary="1 host")["Verdict"]
        for found, unresponsive in (
            ([], []),
            ([finding("note", "link", "h1", "NAT")], []),
            ([link("h1", "h2", "doubt")], []),
            ([], ["h2"]),
            ([link("h1", "h2")], ["h3"]),
        )
    ]
    assert [(verdict["State"], verdict["Text"]) for verdict in verdicts] == [
        ("ok", "1 host"),
        ("ok", "1 host"),
        ("doubt", f"on h1: {link('h1', 'h2').cause}"),
        ("doubt", "no answer from h2"),
        ("broken", f"on h1: {link('h1', 'h2').cause}"),
    ]
    assert not is_healthy(check_report([], hosts=["h1"], unresponsive=["h2"], summary=""))


def test_a_finding_is_one_line_with_place_cause_and_command() -> None:
    found = finding(
        "broken", "container", "h2", "ethwe is down in db", "", "ip link set ethwe up", seen="0 of 3 arrived"
    )
    assert render_check(check_report([found], hosts=[], unresponsive=[], summary="")) == (
        "BROKEN container on h2: ethwe is down in db; `ip link set ethwe up`; seen: 0 of 3 arrived [unclassified]\n"
    )


def test_a_hung_router_explains_why_its_sleeve_does_not_reply() -> None:
    hung = codes.ROUTER_UNRESPONSIVE.finding(HOST2, other_host=HOST1, host="h2")
    no_reply = [
        codes.LINK_NO_REPLY.finding(HOST3, other_host=host_of(peer), peer=peer, port=6783) for peer in ("h2", "h4")
    ]
    assert merge_findings([hung, *no_reply]) == [no_reply[1], hung]

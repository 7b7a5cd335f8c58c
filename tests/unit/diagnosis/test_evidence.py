"""Plain `weave check` reports an error only with evidence. h1 and h2 have containers, and h3 has none."""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address

import pytest

from tests.unit.api.fake import report
from tests.unit.diagnosis.hosts import HOST1, HOST2, HOST3, host_of
from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Finding, Qualifier
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.facts import ArpReplies, ComparedHostSettings
from weave.diagnosis.findings.hosts.network import observe_usage
from weave.diagnosis.findings.hosts.underlay import duplicate_address_findings
from weave.diagnosis.judge.evidence import downgrade_unconfirmed_errors
from weave.diagnosis.status import EgressIp, Peer, RouterStatus, parse_status

VIP, BACKEND = ip_address("192.0.2.50"), ip_address("10.40.0.1")
TWO_HOSTS = parse_status(report())
STATUS = replace(TWO_HOSTS, peers=[*TWO_HOSTS.peers, Peer(HOST3.peer, "h3", False, True, None)])
SETTINGS = [
    codes.PEER_UNROUTABLE.finding(HOST1, other_host=HOST2, host="h2", error="", remote=""),
    codes.PEER_MISROUTED.finding(HOST1, other_host=HOST2, host="h2", device="tun0", on_link="", remote=""),
    codes.FIREWALL_DROPS.finding(HOST1, other_host=HOST2, cause="", command=""),
    codes.UNDERLAY_MAC_DUPLICATE.finding(HOST1, other_host=HOST2, first_host="h1", second_host="h2", mac=""),
    codes.BRIDGE_PORT_BLOCKED.finding(HOST1, category="forwarding", port="tap0", affected=""),
]


def severity(*findings: Finding, status: RouterStatus = STATUS, servers: Sequence[VirtualServer] = ()) -> str:
    """Return the severity of the first finding."""
    evaluated = downgrade_unconfirmed_errors(findings, observe_usage(status, servers), [HOST1, HOST2])
    assert [finding.code for finding in evaluated] == [finding.code for finding in findings]
    return severity_of(evaluated[0])


def dead_link(host: str, peer: str) -> Finding:
    return codes.LINK_NO_REPLY.finding(host_of(host), other_host=host_of(peer), peer=peer, port=6783)


@pytest.mark.parametrize("setting", SETTINGS, ids=lambda setting: setting.code)
def test_a_setting_of_the_underlay_is_an_error_only_if_traffic_between_hosts_fails(setting: Finding) -> None:
    relayed = codes.LINK_RELAYED.finding(HOST1, other_host=HOST2, peer="h2", address="via h3", port=6783)
    assert severity(setting) == severity(setting, relayed) == severity(setting, dead_link("h1", "h3")) == "doubt"
    assert severity(setting, dead_link("h2", "h1")) == "broken"
    assert severity(setting, codes.PEER_UNREACHABLE.finding(HOST1, other_host=HOST2, peer="h2")) == "broken"
    assert severity(setting.qualified(Qualifier.EXPLAINS_FAILURE)) == "broken"


def test_an_address_conflict_is_an_error_if_the_link_of_its_host_loses_packets() -> None:
    def conflict(*reported: Finding, proxies: tuple[str, ...] = ()) -> str:
        replies = {HOST2: ArpReplies(ip_address("192.0.2.2"), ("own", "foreign"), proxies)}
        settings = {HOST2: ComparedHostSettings(6784, "", ("own",))}
        return severity(*duplicate_address_findings(HOST1, replies, settings, [HOST2], reported), *reported)

    loss = codes.PACKET_LOSS.finding(HOST1, other_host=HOST2, percent=3, pair="", answered="").qualified(
        Qualifier.DEGRADED
    )
    limit = replace(loss, code=codes.PING_LIMITED.code, category=codes.PING_LIMITED.category, other_host=NO_HOST)
    assert conflict(loss) == "broken"
    assert conflict() == conflict(replace(loss, other_host=HOST3)) == "doubt"
    assert conflict(loss, limit) == conflict(loss, proxies=("foreign",)) == "doubt"


def test_a_setting_that_cuts_off_containers_needs_no_failed_link() -> None:
    assert severity(codes.FIREWALL_DROPS.finding(HOST1, cause="", command="")) == "broken"
    assert severity(codes.BRIDGE_PORT_DOWN.finding(HOST1, port="vethwe1", affected="")) == "broken"


def test_a_failed_link_is_an_error_only_if_both_hosts_have_traffic() -> None:
    assert (severity(dead_link("h1", "h2")), severity(dead_link("h1", "h3"))) == ("broken", "doubt")
    assert severity(dead_link("h1", "h3"), status=replace(STATUS, vip_owners={VIP: "h3"})) == "broken"


def test_an_ownerless_vip_is_an_error_only_if_it_has_backends_or_clients() -> None:
    fault, idle = codes.VIP_FAULT.finding(HOST1, message=""), VirtualServer("shop", VIP, is_external_ip=True)
    assert severity(fault, servers=[idle]) == "doubt"
    assert severity(fault, servers=[replace(idle, backends=(BACKEND,))]) == "broken"
    assert severity(fault, status=replace(STATUS, egress_ips=[EgressIp(VIP, "", [])])) == "doubt"
    assert severity(fault, status=replace(STATUS, egress_ips=[EgressIp(VIP, "", [str(BACKEND)])])) == "broken"


def test_a_bgp_session_is_redundant_while_another_host_may_have_one() -> None:
    down = [codes.BGP_SESSION_DOWN.finding(host_of(host), neighbour="192.0.2.1", error="") for host in ("h1", "h2")]
    assert (severity(down[0]), severity(*down)) == ("doubt", "broken")


@pytest.mark.parametrize(
    "loss",
    [
        codes.PACKET_LOSS.finding(HOST1, other_host=HOST2, percent=90, pair="", answered=""),
        codes.PATH_FLAPPING.finding(HOST1, other_host=HOST2, percent=90, pair="", answered=""),
        codes.LARGE_PINGS_LOST.finding(HOST1, other_host=HOST2, pair="", answered="", large=101),
    ],
    ids=lambda loss: loss.code,
)
def test_lost_pings_between_hosts_are_an_error_only_with_other_evidence(loss: Finding) -> None:
    reverse = replace(loss, host=HOST2, other_host=HOST1)
    assert severity(loss) == severity(loss, reverse) == severity(loss, dead_link("h1", "h3")) == "doubt"
    for evidence in (
        codes.LINK_LOSS.finding(HOST2, other_host=HOST1, loss_percent=20, peer="h1", remedy="").qualified(
            Qualifier.DEGRADED
        ),
        codes.UNDERLAY_MTU_TOO_SMALL.finding(HOST2, device="eth0", mtu=1300, needed=1500),
        codes.QDISC.finding(HOST1, kind="netem", device="eth0"),
    ):
        assert severity(loss, evidence) == "broken"

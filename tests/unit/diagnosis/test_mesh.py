"""The findings about the mesh, derived from a router's report."""

import errno
from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.unit.api.fake import ME, UNREACHABLE, YOU, add_warning, report
from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import BROKEN, as_reported, severity_of
from weave.api.report import BEHIND_NAT, MODE_SLEEVE, NOT_DIRECT, VXLAN_FAILED, ConnectionReport, LinkCondition, Report
from weave.diagnosis.findings.hosts.mesh import mesh_findings
from weave.diagnosis.judge.causes import merge_host_findings
from weave.diagnosis.status import parse_status
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.transport.link import errno_to_failure
from weave.model.connection_failures import ConnectionFailure, FailureCode

DROPPED = "check that the host is up and that no firewall drops TCP 6783"
REFUSED = errno_to_failure(errno.ECONNREFUSED)
NO_ROUTE = errno_to_failure(errno.EHOSTUNREACH)
NO_ANSWER = ConnectionFailure("no answer", FailureCode.TIMEOUT)
DEAD = ConnectionFailure("the peer has not answered for 8 s", FailureCode.DEAD)
WRONG_PASSWORD = RefusalReason.WRONG_PASSWORD.to_failure()


def healthy() -> Report:
    reported = report()
    reported["Router"]["Connections"] = reported["Router"]["Connections"][1:]
    assert reported["IPAM"] is not None
    for owner in reported["IPAM"]["Owners"]:
        owner["Reachable"] = True
    return reported


def found(reported: Report) -> list[str]:
    findings = [finding for finding in mesh_findings(parse_status(reported)) if not finding.has_code(codes.PEER_DOWN)]
    return [f"{severity_of(finding)} {finding.category}: {finding.text}" for finding in findings]


def root_causes(reported: Report) -> list[tuple[str, str]]:
    findings = merge_host_findings(mesh_findings(parse_status(reported)))
    return [(finding.code, severity_of(finding)) for finding in findings if not finding.explained_by]


def test_a_healthy_mesh_has_no_findings() -> None:
    assert found(healthy()) == []


def unreachable(reported: Report) -> None:
    reported["Router"]["Peers"].append(
        {**reported["Router"]["Peers"][0], "Name": "x", "NickName": "h3", "UID": 3, "Connections": []} | UNREACHABLE
    )
    reported["Endpoints"].append({**reported["Endpoints"][-1], "Peer": "x", "ContainerID": "c3", "Local": False})


def test_an_unreachable_host_without_containers_may_be_off_on_purpose() -> None:
    reported = healthy()
    unreachable(reported)
    reported["Endpoints"].pop()
    assert root_causes(reported) == [("peer-down", "doubt")]


def test_a_drained_host_may_be_off_for_maintenance() -> None:
    reported = healthy()
    unreachable(reported)
    reported["Drained"] = ["h3"]
    assert root_causes(reported) == [("peer-down", "doubt")]


@pytest.mark.parametrize(
    ("owners", "error", "severity"),
    [
        ((ME,), REFUSED, "doubt"),
        ((ME,), WRONG_PASSWORD, "broken"),
        ((ME, YOU), REFUSED, "broken"),
        ((), REFUSED, "broken"),
    ],
    ids=["peer not installed yet", "peer refuses", "restarted in a partition", "not joined yet"],
)
def test_a_single_host_is_isolated_only_if_it_needs_a_peer(
    owners: tuple[str, ...], error: ConnectionFailure, severity: str
) -> None:
    reported = healthy()
    reported["Links"], reported["Router"]["Peers"] = [], []
    reported["Router"]["Connections"] = [failure("10.0.0.9:6783", error)]
    rows = [{"Peer": peer, "Nickname": peer, "IPs": 64, "Reachable": peer == ME} for peer in owners]
    ipam(Owners=rows)(reported)
    [isolated] = mesh_findings(parse_status(reported))
    assert (isolated.code, severity_of(isolated)) == ("mesh-isolated", severity)


def test_unreachable_owners_of_the_free_addresses_are_a_warning_while_no_container_waits() -> None:
    reported = healthy()
    ipam(Code="owners-unreachable")(reported)
    assert [severity_of(finding) for finding in mesh_findings(parse_status(reported))] == ["doubt"]


def failure(address: str, error: ConnectionFailure) -> ConnectionReport:
    return {
        "Address": address,
        "Outbound": True,
        "State": "retrying",
        "Name": None,
        "NickName": None,
        "Attrs": {},
        "Info": str(error),
        "Failure": {"Code": error.code, "Cause": error.cause, "Remedy": error.remedy},
    }


def refused(reported: Report) -> None:
    unreachable(reported)
    reported["Links"].append({**reported["Links"][0], "Peer": "x", "NickName": "h3", "Address": "10.0.0.3"})
    reported["Router"]["Connections"].append(failure("10.0.0.3", REFUSED))


def test_a_connection_error_is_attributed_to_the_right_host() -> None:
    reported = healthy()
    unreachable(reported)
    reported["Router"]["Connections"] += [failure(f"{name}:6783", NO_ANSWER) for name in ("web.example", "db.example")]
    assert found(reported) == [
        "broken mesh: the router of h3 cannot be reached; check that the host is up and reachable, "
        "and start its router",
        f"doubt mesh: no connection to web.example:6783: no answer; {DROPPED}",
        f"doubt mesh: no connection to db.example:6783: no answer; {DROPPED}",
    ]


def alone(reported: Report) -> None:
    reported["Router"]["Peers"][0] |= UNREACHABLE
    reported["Router"]["Connections"] = [failure("10.0.0.9:6783", NO_ANSWER)]


def link(**changes: object) -> Callable[[Report], None]:
    return lambda reported: reported["Links"][0].update(changes)  # type: ignore[typeddict-item]


def ipam(**changes: object) -> Callable[[Report], None]:
    def change(reported: Report) -> None:
        assert reported["IPAM"] is not None
        reported["IPAM"].update(changes)  # type: ignore[typeddict-item]

    return change


def dead_owner(reported: Report) -> None:
    assert reported["IPAM"] is not None
    reported["IPAM"].update(PendingAllocates=["c9"], PendingSubnets=["10.32.0.0/12"])
    reported["IPAM"]["Owners"][0]["Reachable"] = False


def taken_over(reported: Report) -> None:
    """h3 died, and `weave rmpeer h3` gave its addresses to another host."""
    unreachable(reported)
    assert reported["IPAM"] is not None
    reported["IPAM"]["Entries"][0]["Version"] = 100
    reported["Router"]["Peers"][-1]["State"] = "removed"


def forgotten(reported: Report) -> None:
    """h9 is down, and the mesh has forgotten it, or this router has restarted since."""
    assert reported["IPAM"] is not None
    reported["IPAM"]["Owners"].append(
        {"Peer": "x", "Nickname": "h9", "IPs": 64, "Percent": 1.0, "Active": None, "Reachable": False}
    )


def test_a_forgotten_host_whose_containers_are_still_known_is_an_error() -> None:
    reported = healthy()
    forgotten(reported)
    reported["Endpoints"].append({**reported["Endpoints"][0], "Peer": "x"})
    assert [severity_of(finding) for finding in mesh_findings(parse_status(reported))] == ["broken"]


def revoked_owner(reported: Report) -> None:
    forgotten(reported)
    reported["Revoked"] = ["x"]


def same_names(reported: Report) -> None:
    [other] = [peer for peer in reported["Router"]["Peers"] if peer["Name"] == YOU]
    reported["Router"]["Peers"].append({**other, "Name": "x"})


def mistyped(reported: Report) -> None:
    reported["Router"]["Connections"].append(
        failure(
            "host-twoo",
            ConnectionFailure("cannot resolve host-twoo: Name or service not known", FailureCode.UNRESOLVED),
        )
    )


def left(reported: Report) -> None:
    """A host ran `weave reset`, and is still a target."""
    reported["Router"]["Connections"].append({**failure("10.0.0.3", REFUSED), "Attrs": {"peer": "x"}})


def cloned(reported: Report) -> None:
    """Router, connections and allocator say it, each in its words."""
    add_warning(
        reported,
        Finding(
            codes.HOST_CLONED.code, "router", "another machine runs with the key of this peer (x)", "stop the copy"
        ),
    )
    reported["Router"]["Connections"].append(failure("10.0.0.3", RefusalReason.CLONED_IDENTITY.to_failure()))
    assert reported["IPAM"] is not None
    reported["IPAM"]["Code"] = "cloned"


def upstream(reported: Report) -> None:
    assert reported["DNS"] is not None
    reported["DNS"]["Counters"], reported["DNS"]["Upstream"] = {"upstream_address_queries": 3}, []


def quality(rtt: float | None, loss: float) -> dict[str, object]:
    return {"RTTms": rtt, "LossPercent": loss, "DatagramBytes": 1, "SentBytes": 1, "ReceivedBytes": 1}


PROBLEMS: list[tuple[Callable[[Report], None], str]] = [
    (
        lambda reported: add_warning(
            reported, as_reported(codes.DNS_NOT_LISTENING.finding(message="port 53 is taken"), BROKEN)
        ),
        "broken router: port 53 is taken",
    ),
    (cloned, "broken router: another machine runs with the key of this peer (x); stop the copy"),
    (
        unreachable,
        "broken mesh: the router of h3 cannot be reached; check that the host is up and reachable, "
        "and start its router",
    ),
    (
        refused,
        "broken mesh: the router of h3 cannot be reached: no connection to 10.0.0.3: connection refused; start "
        "the router on that host",
    ),
    (alone, f"broken mesh: this host cannot reach any peer (h2): no connection to 10.0.0.9:6783: no answer; {DROPPED}"),
    (
        link(Mode="none", Reason="that peer cannot"),
        f"broken link: there is no data path to h2: that peer cannot; {codes.LINK_DOWN.remedy}",
    ),
    (
        link(Mode=MODE_SLEEVE),
        "broken link: no reply from h2 on UDP 6783; allow UDP 6783 on both hosts, and check the network between them",
    ),
    (
        link(Quality=quality(1.0, 7.0)),
        "doubt link: 7% of the packets to h2 are lost; check the NICs, switch ports and load between the hosts",
    ),
    (link(Quality=quality(1.0, 2.0)), ""),
    (
        link(Mode=MODE_SLEEVE, Quality=quality(1.0, 99.0)),
        "broken link: 99% of the packets to h2 are lost; allow UDP 6783 on both hosts",
    ),
    (
        link(
            Mode=MODE_SLEEVE,
            Reason=f"{VXLAN_FAILED}: {BEHIND_NAT}",
            Codes=[LinkCondition.VXLAN_FAILED, LinkCondition.BEHIND_NAT],
            Quality=quality(1.0, 0.0),
        ),
        f"note link: traffic to h2 uses the sleeve tunnel, because {BEHIND_NAT}; no action is needed",
    ),
    (taken_over, ""),
    (revoked_owner, "doubt mesh: the revoked host h9 still owns 64 addresses; reclaim the addresses: `weave rmpeer x`"),
    (
        forgotten,
        "doubt mesh: the router of h9 cannot be reached (it owns 64 addresses); check that the host is up and "
        "reachable, and start its router; if the "
        'host is gone for good, follow "Remove a host" in the guide',
    ),
    (
        same_names,
        "doubt mesh: 2 hosts have the nickname h2, so options such as --publish select none of them; start each "
        "router with a unique --nickname",
    ),
    (
        mistyped,
        "doubt mesh: no connection to host-twoo: cannot resolve host-twoo: Name or service not known; correct "
        "the host name, or remove it from the peers: `weave forget host-twoo`",
    ),
    (left, ""),
    (
        link(
            Mode=MODE_SLEEVE,
            Reason=f"{VXLAN_FAILED}: a firewall",
            Codes=[LinkCondition.VXLAN_FAILED, LinkCondition.PROBES_UNANSWERED],
            Quality=quality(1.0, 0.0),
        ),
        f"doubt link: traffic to h2 uses the slower sleeve tunnel: {VXLAN_FAILED}: a firewall; allow UDP 6784 on both "
        "hosts",
    ),
    (
        link(
            Reason=f"no password is set; {NOT_DIRECT}: probes are no longer answered", Codes=[LinkCondition.NOT_DIRECT]
        ),
        "note link: traffic to h2 is encapsulated, although --direct-subnets allows direct routing "
        "(no password is set; not direct: probes are no longer answered); if probes are lost, check whether a switch "
        "drops packets with container source addresses",
    ),
    (
        ipam(Conflicts=["h3 runs another ring; run `weave reset` there"]),
        f"broken addresses: h3 runs another ring; run `weave reset` there; {codes.IPAM_CONFLICT.remedy}",
    ),
    (
        dead_owner,
        "broken addresses: the free addresses of 10.32.0.0/12 belong to unreachable hosts (h2); start their "
        "routers; if the hosts were removed permanently, run: `weave rmpeer h2`",
    ),
    (
        ipam(PendingAllocates=["c9"], PendingSubnets=["10.32.0.0/12"]),
        "broken addresses: 10.32.0.0/12 is full: 1 container is waiting for an address; "
        "detach unused containers, or choose a larger --ipalloc-range",
    ),
    (
        ipam(Code="awaiting-consensus", Owners=[]),
        "broken addresses: the range 10.32.0.0/12 is not initialised, because all "
        "reachable routers are observers; start one router without `--ipalloc-init observer`",
    ),
    (
        upstream,
        "doubt names: this host has no upstream DNS server, so external names do not resolve; unless the network is "
        "isolated, add a nameserver to the host's /etc/resolv.conf, or select another file with --resolv-conf",
    ),
    (
        ipam(PendingAllocates=["c8 10.33.0.0/30", "c9 10.33.0.0/30"], PendingSubnets=["10.33.0.0/30"] * 2),
        "broken addresses: 10.33.0.0/30 is full: 2 "
        "containers are waiting for an address; detach unused containers, or attach new containers to another subnet",
    ),
]


def test_a_link_that_starts_is_no_problem() -> None:
    reported = healthy()
    link(Mode=MODE_SLEEVE, Codes=[LinkCondition.SLEEVE_STARTING], Quality=None)(reported)
    assert found(reported) == []


@pytest.mark.parametrize(("change", "text"), PROBLEMS, ids=[text or change.__name__ for change, text in PROBLEMS])
def test_each_problem_is_reported_once_with_a_fix(change: Callable[[Report], None], text: str) -> None:
    reported = healthy()
    change(reported)
    assert found(reported) == ([text] if text else [])


@pytest.mark.parametrize(
    ("error", "cause"), [(NO_ANSWER, "peer-down"), (REFUSED, "peer-unreachable"), (WRONG_PASSWORD, "peer-unreachable")]
)
def test_a_host_may_be_off_only_if_nothing_answers_at_its_address(error: ConnectionFailure, cause: str) -> None:
    reported = healthy()
    refused(reported)
    reported["Router"]["Connections"][-1] = failure("10.0.0.3", error)
    assert root_causes(reported) == [(cause, "broken")]


@pytest.mark.parametrize(("error", "cause"), [(REFUSED, "peer-stopped"), (WRONG_PASSWORD, "peer-unreachable")])
def test_a_router_that_answers_is_no_longer_stopped(error: ConnectionFailure, cause: str) -> None:
    reported = healthy()
    refused(reported)
    reported["Router"]["Peers"][-1]["State"] = "stopped"
    reported["Router"]["Connections"][-1] = failure("10.0.0.3", error)
    assert root_causes(reported) == [(cause, "broken")]


def test_a_dead_connection_to_a_host_that_is_reached_through_another_host_is_no_finding() -> None:
    reported = healthy()
    reported["Router"]["Connections"].append({**failure("10.0.0.77:6783", DEAD), "Attrs": {"peer": YOU}})
    assert found(reported) == []


def test_a_sleeve_that_has_stopped_answering_is_down_whatever_its_average_loss() -> None:
    status = parse_status(healthy())
    link = replace(status.links[0], mode="sleeve", rtt_ms=2.0, loss_percent=30.0, condition_codes=["sleeve-unanswered"])
    assert [finding.code for finding in mesh_findings(replace(status, links=[link]))] == ["link-no-reply"]


def test_an_isolated_host_does_not_blame_its_peers() -> None:
    reported = healthy()
    unreachable(reported)
    reported["Router"]["Isolated"] = True
    assert root_causes(reported) == [("lan-unreachable", "broken")]


def test_the_private_address_of_a_connected_host_at_another_site_is_no_problem() -> None:
    reported = healthy()
    reported["Router"]["Connections"].append({**failure("192.168.1.13:6783", NO_ROUTE), "Attrs": {"peer": YOU}})
    assert found(reported) == []


@pytest.mark.parametrize("number", [errno.EHOSTUNREACH, errno.ENETUNREACH])
def test_an_unroutable_address_of_a_connected_host_is_no_problem(number: int) -> None:
    reported = healthy()
    reported["Router"]["Connections"].append(
        {**failure("[2001:db8:2::3]:6783", errno_to_failure(number)), "Attrs": {"peer": YOU}}
    )
    assert found(reported) == []


def test_a_second_connection_that_fails_is_no_problem() -> None:
    reported = healthy()
    [link, *_] = reported["Links"]
    reported["Router"]["Connections"].append(failure(f"{link['Address']}:6783", NO_ANSWER))
    assert found(reported) == []


def test_a_link_to_an_unreachable_host_is_not_reported_twice() -> None:
    reported = healthy()
    link(Mode="none")(reported)
    reported["Links"][0]["Peer"] = "unknown"
    assert found(reported) == []
    assert YOU


@pytest.mark.parametrize(
    ("reason", "outbound", "state"),
    [
        (RefusalReason.REVOKED, False, "doubt"),
        (RefusalReason.REVOKED, True, "doubt"),
        (RefusalReason.WRONG_PASSWORD, False, "doubt"),
        (RefusalReason.REVOKED_HERE, True, "broken"),
        (RefusalReason.WRONG_PASSWORD, True, "broken"),
    ],
)
def test_a_single_host_is_not_isolated_by_refusing_another_host(
    reason: RefusalReason, outbound: bool, state: str
) -> None:
    reported = healthy()
    router = reported["Router"]
    reported["Links"], router["Peers"] = [], [peer for peer in router["Peers"] if peer["Name"] != YOU]
    router["Connections"] = [{**failure("10.0.0.9:6783", reason.to_failure()), "Outbound": outbound}]
    assert [severity_of(item) for item in mesh_findings(parse_status(reported))] == [state]


def test_a_revoked_host_is_not_the_cause_of_isolation() -> None:
    reported = healthy()
    alone(reported)
    reported["Router"]["Connections"] = [
        {**failure("10.0.0.9:40000", RefusalReason.REVOKED.to_failure()), "Outbound": False}
    ]
    assert found(reported) == [
        "broken mesh: this host cannot reach any peer (h2); check that the other routers are running "
        "and that TCP 6783 is open"
    ]


def test_a_peer_list_may_include_the_local_host() -> None:
    reported = healthy()
    reported["Router"]["Connections"].append(failure("10.0.0.1", RefusalReason.SELF_CONNECTION.to_failure()))
    assert found(reported) == []


def test_the_code_of_a_connection_failure_outweighs_its_text() -> None:
    reported = healthy()
    row = failure("10.0.0.3:6783", REFUSED._replace(code=FailureCode.TIMEOUT))
    reported["Router"]["Connections"].append(row)
    assert [finding.code for finding in mesh_findings(parse_status(reported))] == ["peer-connect-timeout"]


def test_a_dead_host_without_addresses_is_reported_after_another_host_was_removed() -> None:
    reported = healthy()
    taken_over(reported)
    peers = reported["Router"]["Peers"]
    peers.append({**peers[-1], "Name": "y", "NickName": "h4", "State": "unreachable"})
    assert {finding.other_host.nickname for finding in mesh_findings(parse_status(reported))} == {"h4"}

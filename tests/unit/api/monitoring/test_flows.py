"""Flows as people ask for them and see them."""

import pytest

from tests.unit.api.fake import FLOWS
from weave.api.monitoring.flows import MAX_FLOWS, FlowQuery, FlowReport, merge_flows
from weave.api.text.flows import render_flows
from weave.errors import LocalError


def test_the_table_has_a_line_for_each_flow_and_reports_missing_data() -> None:
    assert render_flows(merge_flows(FLOWS, {"h3": "is not reachable"}, 4)).splitlines() == [
        "FROM          TO       PORT      CONNECTIONS   BYTES  LAST  VERDICT",
        "c2            shop/db  tcp/5432         1204  5.4 MB  2 s   allowed",
        "198.51.100.7  shop/db  udp/53              1       -  2 m   denied by shop/db-only-web (ingress)",
        "4 more are not shown; filter with --from, --to or --port",
        "h3: is not reachable",
    ]
    assert render_flows(merge_flows([], {}, 0)) == "no connections\n"


def test_the_latest_flows_come_first_and_a_full_report_keeps_the_quiet_client() -> None:
    report = merge_flows([FLOWS[1], *[FLOWS[0]] * MAX_FLOWS], {}, 1)
    assert report["Flows"] == [*[{**FLOWS[0], "Incomplete": True}] * (MAX_FLOWS - 1), FLOWS[1]]
    assert report["LeftOut"] == 2


def test_a_udp_flow_that_one_host_counts_and_another_denies_is_denied() -> None:
    counted: FlowReport = {**FLOWS[1], "Verdict": "allowed", "Policy": "", "Host": "h2", "SecondsAgo": 1.0}
    denied: FlowReport = {**FLOWS[1], "SecondsAgo": 15.0}
    assert merge_flows([counted, denied], {}, 0)["Flows"] == [denied]


def test_a_udp_flow_that_continues_after_its_last_denial_is_allowed_again() -> None:
    counted: FlowReport = {**FLOWS[1], "Verdict": "allowed", "Policy": "", "Host": "h2", "SecondsAgo": 1.0}
    earlier: FlowReport = {**FLOWS[1], "SecondsAgo": 100.0}
    recent: FlowReport = {**FLOWS[1], "SecondsAgo": 2.0, "Policy": "shop/other (ingress)"}
    assert merge_flows([counted, earlier], {}, 0)["Flows"] == [counted, earlier]
    assert merge_flows([counted, recent, earlier], {}, 0)["Flows"] == [recent, earlier]


@pytest.mark.parametrize(
    ("query", "found"),
    [
        (FlowQuery(), [0, 1]),
        (FlowQuery("c2"), [0]),
        (FlowQuery("10.40.0.1"), [0]),
        (FlowQuery("h2"), [0]),
        (FlowQuery("beef"), [0]),
        (FlowQuery("198.51.100.0/24"), [1]),
        (FlowQuery("be"), []),
        (FlowQuery(destination="shop/db"), [0, 1]),
        (FlowQuery(destination="c2"), []),
        (FlowQuery(port="5432"), [0]),
        (FlowQuery(port="udp/53"), [1]),
        (FlowQuery(port="53/UDP"), [1]),
        (FlowQuery(port="tcp/53"), []),
        (FlowQuery(only_denied=True), [1]),
    ],
)
def test_flows_are_filtered_by_endpoint_name(query: FlowQuery, found: list[int]) -> None:
    assert [number for number, flow in enumerate(FLOWS) if query.matches(flow)] == found


@pytest.mark.parametrize("port", ["x", "0", "icmp/1", "tcp/", "/80", "80/81", "123456"])
def test_what_is_no_port_is_refused(port: str) -> None:
    with pytest.raises(LocalError, match="is not a valid port; write 5432 or tcp/5432"):
        FlowQuery(port=port)

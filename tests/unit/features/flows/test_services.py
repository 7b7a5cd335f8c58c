"""Queries for flows that name a service: its containers are the real ends."""

import pytest

from tests.unit.api.fake import FLOWS
from weave.api.monitoring.flows import FlowQuery, FlowReport
from weave.api.traffic.services import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, ServiceReport
from weave.features.flows.aggregation import resolve_services

SHOP: ServiceReport = {
    "Name": "shop",
    "Addresses": ["10.32.0.9"],
    "Ports": ["80:8080/tcp", "53/tcp", "53/udp"],
    "Of": "web",
    "Check": "none",
    "CheckHost": "",
    "CheckIntervalSeconds": CHECK_INTERVAL_S,
    "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
    "Sticky": False,
    "Near": False,
    "Conflicts": [],
    "Outside": [],
    "SecondsDown": 0,
    "Backends": [
        {
            "Address": "10.40.0.6",
            "ContainerID": "c0ffee",
            "NickName": "h2",
            "State": "up",
            "Reason": "",
            "SeesClients": True,
        }
    ],
}
TO_SHOP: FlowReport = {
    **FLOWS[0],
    "Port": 8080,
    "To": {"Name": "c0ffee", "Address": "10.40.0.6", "NickName": "h2", "ContainerID": "c0ffee"},
}
TO_GONE: FlowReport = {**TO_SHOP, "To": {**TO_SHOP["To"], "Name": "web", "Address": "10.40.0.7"}}
TO_OTHER: FlowReport = {**TO_SHOP, "To": {**TO_SHOP["To"], "Name": "shop", "Address": "10.40.0.8"}}
BACK: FlowReport = {**TO_SHOP, "From": TO_SHOP["To"], "To": TO_SHOP["From"]}


@pytest.mark.parametrize(
    ("query", "found"),
    [
        (FlowQuery(destination="shop"), [0, 1]),
        (FlowQuery(destination="shop.weave.local."), [0, 1]),
        (FlowQuery(destination="10.32.0.9"), [0, 1]),
        (FlowQuery("shop"), [3]),
        (FlowQuery("shop", "shop"), []),
        (FlowQuery(destination="shop", port="80"), [0, 1]),
        (FlowQuery(destination="shop", port="tcp/80"), [0, 1]),
        (FlowQuery(destination="shop", port="8080"), [0, 1]),
        (FlowQuery(destination="shop", port="udp/80"), []),
        (FlowQuery(destination="shop", port="53"), []),
        (FlowQuery(port="80"), []),
    ],
)
def test_the_name_of_a_service_stands_for_its_containers(query: FlowQuery, found: list[int]) -> None:
    meant = resolve_services(query, [SHOP], "weave.local.")
    assert [number for number, flow in enumerate((TO_SHOP, TO_GONE, TO_OTHER, BACK)) if meant.matches(flow)] == found


def test_any_other_query_stays_as_it_is() -> None:
    query = FlowQuery("web", "10.40.0.6", "80")
    assert resolve_services(query, [SHOP], "weave.local.") == query
    assert resolve_services(FlowQuery(), [SHOP], "weave.local.") == FlowQuery()


def test_a_service_without_containers_has_no_flows() -> None:
    empty: ServiceReport = {**SHOP, "Of": "label:app=web", "Backends": []}
    assert not resolve_services(FlowQuery(destination="shop"), [empty], "weave.local.").matches(TO_SHOP)

"""Flows on Docker's and Podman's bridges are reported with the containers' weave IPs."""

import pytest

from tests.unit.features.flows.counters import DB, OUTSIDE, WEB, endpoint, key, publish, seen
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.foreign_addresses import ForeignAddressTable
from weave.model.addresses import ip_address, ip_network
from weave.model.containers.foreign_interfaces import ForeignInterface

GATEWAY, FIRST, SECOND, PLAIN = "172.18.0.1", "172.18.0.2", "172.18.0.3", "172.18.0.9"
WEAVE_ADDRESSES = {"web": [ip_address(WEB)], "db": [ip_address("fd00::2"), ip_address(DB)]}


def assign(table: ForeignAddressTable, now: float, **addresses: str) -> bool:
    interfaces = [
        ForeignInterface(container, "eth0", "", (ip_address(address),), 7, "docker_gwbridge", (ip_address(GATEWAY),))
        for container, address in addresses.items()
    ]
    return table.update(interfaces, WEAVE_ADDRESSES, now)


@pytest.mark.parametrize(
    ("counter", "client", "server", "expected"),
    [
        ("opened4", FIRST, OUTSIDE, [("web", OUTSIDE)]),
        ("opened4", FIRST, SECOND, [("web", "db")]),
        ("opened4", FIRST, GATEWAY, [("web", GATEWAY)]),
        ("served4", OUTSIDE, SECOND, [(OUTSIDE, "db")]),
        ("served4", PLAIN, SECOND, [(PLAIN, "db")]),
        ("served4", GATEWAY, SECOND, [("unknown-client", "db")]),
        ("served4", FIRST, SECOND, []),  # counted at the client's port
    ],
)
def test_a_flow_names_its_containers(counter: str, client: str, server: str, expected: list[tuple[str, str]]) -> None:
    names = EndpointNameResolver([ip_network("10.32.0.0/12")], "weave.local.", None)
    publish(names, [endpoint("web", WEB), endpoint("db", DB)])
    assign(names.foreign_addresses, 0, web=FIRST, db=SECOND)
    store = FlowStore(names)
    store.add_counter_deltas({counter: {key(client, server): 1}}, 10)
    assert [flow[:2] for flow in seen(store)] == expected


@pytest.mark.parametrize(
    ("start", "end", "expected"), [(5, 5, FIRST), (15, 15, WEB), (15, 25, WEB), (25, 25, FIRST), (35, 35, DB)]
)
def test_a_reused_ip_belongs_to_its_owner_at_that_time(start: float, end: float, expected: str) -> None:
    table = ForeignAddressTable()
    assert [assign(table, 10, web=FIRST), assign(table, 20), assign(table, 30, db=FIRST)] == [False, True, False]
    assert table.translate(ip_address(FIRST), ip_address(OUTSIDE), start, end)[0] == ip_address(expected)

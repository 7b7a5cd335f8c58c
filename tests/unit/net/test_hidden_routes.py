"""Which routes of a container step aside for a new interface of Docker."""

from ipaddress import ip_network

import pytest

from weave.net.containers.hidden_routes import plan_move_to_temporary_table, plan_route_restore
from weave.netlink.constants import RT_TABLE_MAIN
from weave.netlink.messages import add_route
from weave.netlink.replies import read_route
from weave.nft.routing import HIDDEN_ROUTES_TABLE

ROUTES = [
    add_route(3, ip_network(word), None).body
    for word in ("10.32.0.0/12", "10.40.0.0/24", "172.18.0.0/16", "0.0.0.0/0", "224.0.0.0/4")
]


@pytest.mark.parametrize(
    ("subnet", "expected"),
    [("10.40.1.0/24", ["10.32.0.0/12"]), ("10.32.0.0/12", ["10.32.0.0/12", "10.40.0.0/24"]), ("192.168.9.0/24", [])],
)
def test_routes_that_overlap_a_subnet_are_hidden_and_come_back(subnet: str, expected: list[str]) -> None:
    hidden = plan_move_to_temporary_table(ROUTES, ip_network(subnet))
    shown = plan_route_restore([*ROUTES, *(added.body for added, _ in hidden)])
    for steps, tables in (
        (hidden, (HIDDEN_ROUTES_TABLE, RT_TABLE_MAIN)),
        (shown, (RT_TABLE_MAIN, HIDDEN_ROUTES_TABLE)),
    ):
        for place, table in enumerate(tables):
            routes = [read_route(step[place].body) for step in steps]
            assert [(str(route.destination), route.table) for route in routes if route] == [
                (word, table) for word in expected
            ]

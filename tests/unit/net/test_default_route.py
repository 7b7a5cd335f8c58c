"""A container's former default route gets a higher metric, and keeps all else."""

from ipaddress import ip_address, ip_network

from weave.net.containers.default_route import RTA_PRIORITY, RTM_DELROUTE, plan_default_route_demotion
from weave.netlink.codec import Message, read_attributes, u32
from weave.netlink.constants import RTA_GATEWAY, RTM_NEWROUTE
from weave.netlink.messages import ROUTE, add_route

GATEWAY = ip_address("172.17.0.1")


def listed(network: str, metric: int = 0) -> bytes:
    return add_route(3, ip_network(network), GATEWAY).body + (u32(RTA_PRIORITY, metric) if metric else b"")


def metric_of(message: Message) -> int:
    found = read_attributes(message.body, ROUTE.size)
    assert found[RTA_GATEWAY] == GATEWAY.packed
    return int.from_bytes(found[RTA_PRIORITY], "little")


def test_replaced_default_route_becomes_the_first_fallback() -> None:
    for others, metric in ([], 6784), ([listed("0.0.0.0/0", 6784)], 6783), ([listed("0.0.0.0/0", 100)], 99):
        [[added, deleted]] = plan_default_route_demotion([listed("172.17.0.0/16"), listed("0.0.0.0/0"), *others], 4)
        assert (added.message_type, metric_of(added)) == (RTM_NEWROUTE, metric)
        assert (deleted.message_type, metric_of(deleted)) == (RTM_DELROUTE, 0)


def test_routes_without_a_conflict_stay() -> None:
    assert plan_default_route_demotion([listed("0.0.0.0/0", 100), listed("10.0.0.0/8")], 4) == []

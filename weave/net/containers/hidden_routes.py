"""Temporarily move a container's routes to another table, because Docker rejects overlapping routes. Blocking.

Docker rejects an interface whose subnet overlaps a route in the container's main routing table. weave's networks do
overlap: the subnet of the default network contains the subnets of the other networks. So the overlapping routes move to
a temporary table while Docker adds the interface. That table has priority, so traffic continues. If the router stops
before it moves the routes back, they stay in the temporary table and keep working.
"""

import errno
from collections.abc import Iterable, Sequence

from weave.model.addresses import IPNetwork
from weave.net.containers.default_route import RTM_DELROUTE, modified_route_message
from weave.netlink import messages
from weave.netlink.codec import Message, u32
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_INET, AF_INET6, NLM_F_CREATE, NLM_F_EXCL, RT_TABLE_MAIN, RTA_TABLE, RTM_NEWROUTE
from weave.netlink.replies import read_route
from weave.nft.routing import HIDDEN_ROUTES_PRIORITY, HIDDEN_ROUTES_TABLE

_FAMILY = {4: AF_INET, 6: AF_INET6}
_RTM_NEWRULE = 32
_RTM_DELRULE = 33
_FRA_PRIORITY = 6
_TO_TABLE = 1
PURPOSE = "hide a container's routes from Docker"


def stash_overlapping_routes(subnets: Sequence[IPNetwork]) -> None:
    """Move the routes that overlap these subnets from the main table to a temporary routing table."""
    with Netlink() as inside:
        for subnet in subnets:
            steps = plan_move_to_temporary_table(
                inside.dump(messages.dump_routes(subnet.version), "list routes"), subnet
            )
            if steps:
                inside.run_collecting_errors(
                    [_ip_rule_message(_RTM_NEWRULE, subnet.version)]
                )  # it may be there already
                _move_routes(inside, steps)


def restore_routes() -> None:
    """Move the routes in the temporary routing table back to the main table."""
    with Netlink() as inside:
        for version in _FAMILY:
            steps = plan_route_restore(inside.dump(messages.dump_routes(version), "list routes"))
            if steps:
                _move_routes(inside, steps)
                inside.run_collecting_errors([_ip_rule_message(_RTM_DELRULE, version)])


def _move_routes(container_netlink: Netlink, steps: Sequence[tuple[Message, Message]]) -> None:
    """Add each route to its new routing table, then delete it from the old table."""
    for batch in ([added for added, _ in steps], [deleted for _, deleted in steps]):
        for error in container_netlink.run_collecting_errors(batch):
            if error.code not in (errno.EEXIST, errno.ESRCH):  # a reconciler has just added or deleted the route
                raise NetlinkFailure(PURPOSE, error.code, error.reason)


def plan_move_to_temporary_table(bodies: Iterable[bytes], subnet: IPNetwork) -> list[tuple[Message, Message]]:
    """Return netlink message pairs (add, delete) that move the routes overlapping `subnet` to a temporary table."""
    return [
        _route_move_messages(body, RT_TABLE_MAIN, HIDDEN_ROUTES_TABLE)
        for body in bodies
        if _route_overlaps_subnet(body, subnet)
    ]


def plan_route_restore(bodies: Iterable[bytes]) -> list[tuple[Message, Message]]:
    """Return the netlink messages that move routes from the temporary table back to the main table."""
    return [
        _route_move_messages(body, HIDDEN_ROUTES_TABLE, RT_TABLE_MAIN)
        for body in bodies
        if (route := read_route(body)) is not None and route.table == HIDDEN_ROUTES_TABLE
    ]


def _route_overlaps_subnet(body: bytes, subnet: IPNetwork) -> bool:
    route = read_route(body)
    return (
        route is not None
        and route.table == RT_TABLE_MAIN
        and route.destination.prefixlen > 0
        and route.destination.overlaps(subnet)
    )


def _route_move_messages(body: bytes, old_table: int, new_table: int) -> tuple[Message, Message]:
    return (
        modified_route_message(RTM_NEWROUTE, body, {RTA_TABLE: new_table}),
        modified_route_message(RTM_DELROUTE, body, {RTA_TABLE: old_table}),
    )


def _ip_rule_message(kind: int, version: int) -> Message:
    """Return the netlink message that adds or deletes the `ip rule` for the temporary routing table."""
    header = messages.ROUTE.pack(_FAMILY[version], 0, 0, 0, 0, 0, 0, _TO_TABLE, 0)
    flags = NLM_F_CREATE | NLM_F_EXCL if kind == _RTM_NEWRULE else 0
    return Message(
        kind, flags, header + u32(_FRA_PRIORITY, HIDDEN_ROUTES_PRIORITY) + u32(RTA_TABLE, HIDDEN_ROUTES_TABLE)
    )

"""Replace the default route of a container, and keep the old route with a higher metric. Blocking.

A Docker container already has a default route. `weave attach --default-route` adds a default route through weave's
interface, so the old route gets a higher metric. When weave's interface is removed, the kernel removes its route and
falls back to the old route.
"""

from collections.abc import Iterable, Mapping

from weave.netlink import messages
from weave.netlink.codec import Message, attribute, read_attributes, read_fixed_header, read_u32, u32
from weave.netlink.connection import Netlink
from weave.netlink.constants import NLM_F_CREATE, NLM_F_EXCL, RT_TABLE_MAIN, RTA_PRIORITY, RTA_TABLE, RTM_NEWROUTE

RESERVE_METRIC = 6784
"""The metric of the first fallback route. Each later fallback route gets a lower metric, and is preferred."""
METRICS = {4: 0, 6: 1024}
"""The metric that the kernel gives to a route without one, by IP version."""
RTM_DELROUTE = 25
RTNH_F_ONLINK = 4


def replace_default_route(container_netlink: Netlink, route: Message, version: int, subject: str) -> None:
    """Add a default route in the netlink socket's namespace. Keep the old default route with a higher metric."""
    for exchange in plan_default_route_demotion(
        container_netlink.dump(messages.dump_routes(version), "list routes"), version
    ):
        container_netlink.run(exchange, f"{subject}: raise the metric of the present default route")
    container_netlink.run([route], f"{subject}: add a default route")


def plan_default_route_demotion(bodies: Iterable[bytes], version: int) -> list[list[Message]]:
    """Return netlink messages that give a higher metric to each default route that has the kernel's default metric."""
    routes = [(route_metric(body), body) for body in bodies if _is_default_route(body)]
    reserved = min((metric for metric, _ in routes if metric > METRICS[version]), default=RESERVE_METRIC + 1)
    return [
        [
            modified_route_message(RTM_NEWROUTE, body, {RTA_PRIORITY: reserved - 1}),
            modified_route_message(RTM_DELROUTE, body, {RTA_PRIORITY: metric}),
        ]
        for metric, body in routes
        if metric == METRICS[version]
    ]


def _is_default_route(body: bytes) -> bool:
    _, prefix, _, _, table, *_ = read_fixed_header(messages.ROUTE, body)
    return prefix == 0 and table == RT_TABLE_MAIN


def route_metric(body: bytes) -> int:
    """Return the metric of a route in a dump."""
    return read_u32(read_attributes(body, messages.ROUTE.size).get(RTA_PRIORITY))


def modified_route_message(kind: int, body: bytes, changes: Mapping[int, int]) -> Message:
    """Return the netlink message that adds or deletes a dumped route (`body`).

    `changes` overrides attributes of the route: its metric or its routing table.
    """
    family, prefix, source, service, table, *fields, flags = read_fixed_header(messages.ROUTE, body)
    header = messages.ROUTE.pack(
        family, prefix, source, service, 0 if RTA_TABLE in changes else table, *fields, flags & RTNH_F_ONLINK
    )
    kept = {key: value for key, value in read_attributes(body, messages.ROUTE.size).items() if key not in changes}
    packed = (
        header
        + b"".join(u32(key, value) for key, value in changes.items())
        + b"".join(attribute(key, value) for key, value in kept.items())
    )
    return Message(kind, NLM_F_CREATE | NLM_F_EXCL if kind == RTM_NEWROUTE else 0, packed)

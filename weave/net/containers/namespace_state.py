"""The nftables tables, ip rules and routes that a feature needs in a container, and the plan that applies them. No I/O.

A container's own programs, such as a VPN client, also add rules and routes. So a plan changes only the objects in the
feature's `NamespaceScope`. `weave.nft.routing` and `weave.nft.hooks` keep the scopes of all features disjoint.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.net.containers.default_route import RTM_DELROUTE, modified_route_message, route_metric
from weave.netlink import messages, policy_routing
from weave.netlink.codec import Message, attribute
from weave.netlink.constants import NLM_F_CREATE, NLM_F_REPLACE, RT_TABLE_MAIN, RTA_PREFSRC
from weave.netlink.policy_routing import SocketRule
from weave.netlink.replies import read_route
from weave.nft.hooks import TableName
from weave.nft.table import Table

DEFAULT_DESTINATION = {4: ip_network("0.0.0.0/0"), 6: ip_network("::/0")}


@dataclass(frozen=True, slots=True)
class NamespaceScope:
    """The objects that one feature owns in each namespace. An object in the scope is deleted unless it is desired."""

    tables: Collection[TableName] = ()
    rule_priorities: Collection[int] = ()
    """The feature owns weave's ip rules with these priorities, and the routing tables of those rules except `main`."""
    routing_tables: Collection[int] = ()
    """The feature owns the routes of these tables, even if the container has deleted the ip rules for them."""
    main_table_metric: int | None = None
    """The feature owns the routes of weave's interfaces that have this metric in the main table."""
    replaces_runtime_routes: bool = False
    """Whether the runtime may have added a desired route with metric 0. That copy is deleted, since it has no owner."""
    after_table_deleted: Callable[[], None] | None = None
    """Runs in the namespace, to delete the conntrack entries that the table has translated. Blocking."""


@dataclass(frozen=True, slots=True)
class NamespaceRoute:
    """A route in a container."""

    table: int
    destination: IPNetwork
    ifindex: int
    gateway: IPAddress | None = None
    source: IPAddress | None = field(default=None, compare=False)
    """The preferred source address."""
    is_on_link: bool = field(default=False, compare=False)
    """Whether the gateway of a default route needs no route."""


@dataclass(frozen=True, slots=True)
class NamespaceState:
    """The desired state of one feature in one namespace."""

    tables: Sequence[Table] = ()
    rules: Sequence[SocketRule] = ()
    routes: Sequence[NamespaceRoute] = ()
    loose_rp_filter_ifindexes: Sequence[int] = ()
    after_table_created: Callable[[], None] | None = None
    """Runs in the namespace, to delete the conntrack entries that would bypass the new table. Blocking."""
    after_table_loaded: Callable[[], None] | None = None
    """The same, but it also runs after a table was replaced."""
    cache_s: float = 0.0
    """How long a sync may skip the namespace, while its attachments are unchanged."""


class RoutingPlan(NamedTuple):
    """The netlink requests around the load of the nftables tables, so that a marked packet always has its route."""

    before_tables: list[Message]
    after_tables: list[Message]


def plan_routing(
    scope: NamespaceScope,
    desired: NamespaceState,
    dumped_rules: Iterable[tuple[int, bytes]],
    dumped_routes: Collection[bytes],
    weave_ifindexes: Collection[int],
) -> RoutingPlan:
    """Return the requests that bring a scope to the desired state. Each dumped rule comes with its IP version."""
    rules = [
        policy_routing.read_socket_rule(version, body) for version, body in dumped_rules if _owns_rule(scope, body)
    ]
    tables = {*scope.routing_tables, *(rule.table for rule in (*rules, *desired.rules))} - {RT_TABLE_MAIN}
    routes = _select_routes(dumped_routes, tables, scope.main_table_metric, weave_ifindexes)
    stale = {
        route: modified_route_message(RTM_DELROUTE, body, {})
        for route, body in routes.items()
        if route not in desired.routes
    }
    from_runtime = _select_routes(dumped_routes, (), 0, weave_ifindexes) if scope.replaces_runtime_routes else {}
    replaced = {(route.table, route.destination) for route in desired.routes}
    return RoutingPlan(
        [
            *map(policy_routing.set_loose_rp_filter, desired.loose_rp_filter_ifindexes),
            *(stale[route] for route in stale if route.table == RT_TABLE_MAIN),
            *(_add_route(route, scope) for route in desired.routes if route not in routes),
            *(policy_routing.add_socket_rule(rule) for rule in desired.rules if rule not in rules),
        ],
        [
            *(
                modified_route_message(RTM_DELROUTE, body, {})
                for route, body in from_runtime.items()
                if route in desired.routes
            ),
            *(policy_routing.delete_socket_rule(rule) for rule in rules if rule not in desired.rules),
            *(
                stale[route]
                for route in stale
                if route.table in tables and (route.table, route.destination) not in replaced
            ),
        ],
    )


def _owns_rule(scope: NamespaceScope, body: bytes) -> bool:
    rule = policy_routing.read_rule(body)
    return rule.priority in scope.rule_priorities and rule.is_added_by_weave


def _select_routes(
    bodies: Iterable[bytes], tables: Collection[int], metric: int | None, weave_ifindexes: Collection[int]
) -> dict[NamespaceRoute, bytes]:
    routes = {}
    for body in bodies:
        has_metric = route_metric(body) == metric
        if not (tables or has_metric) or (route := read_route(body)) is None:
            continue
        is_on_overlay = route.table == RT_TABLE_MAIN and route.ifindex in weave_ifindexes
        if route.table in tables or (has_metric and is_on_overlay):
            routes[NamespaceRoute(route.table, route.destination, route.ifindex, route.gateway)] = body
    return routes


def _add_route(route: NamespaceRoute, scope: NamespaceScope) -> Message:
    """Replace the route to the same destination in a feature's own table, but never in the main table."""
    if route.table == RT_TABLE_MAIN:
        assert scope.main_table_metric is not None, "only its metric identifies a route in the main table"
        message = messages.add_route(
            route.ifindex, route.destination, route.gateway, {"priority": scope.main_table_metric}
        )
    elif route.destination.prefixlen:
        message = messages.add_route(route.ifindex, route.destination, route.gateway, {"table": route.table})
        message = message._replace(flags=NLM_F_CREATE | NLM_F_REPLACE)
    else:
        message = policy_routing.set_default_route(
            route.destination.version, route.table, route.ifindex, route.gateway, is_on_link=route.is_on_link
        )
    source = b"" if route.source is None else attribute(RTA_PREFSRC, route.source.packed)
    return message._replace(body=message.body + source)

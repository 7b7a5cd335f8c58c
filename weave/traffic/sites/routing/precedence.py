"""Decide which requests the label `weave.site` leaves to Traefik routers. No I/O.

A router may have a login, and `weave.site` has none. So the label serves no path for which a router exists, on any
entry point and whatever the priorities. The labels count, not the table: a router that weave rejects protects too.
The routers are those of the site's project, and of the projects that share its host name. The latter reserve nothing.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product

from weave.traffic.sites.gossip import MAX_NAME
from weave.traffic.sites.routing.reservations import Reservation
from weave.traffic.sites.state import Member
from weave.traffic.sites.traefik.access_control import may_restrict_clients, may_router_restrict_clients
from weave.traffic.sites.traefik.objects import (
    MIDDLEWARES,
    ROUTERS,
    ObjectName,
    ProxyObject,
    Server,
    guess_router_host_names,
)
from weave.traffic.sites.traefik.rules import Rule, match_unrouted_paths

_ALL_PATHS = Rule()


@dataclass(frozen=True, slots=True)
class PrecedingRouter:
    """A Traefik router that takes requests from `weave.site`."""

    member: Member
    rule: Rule
    proxy_object: ProxyObject | None = None
    """None if the container's labels are invalid."""

    @property
    def has_middlewares(self) -> bool:
        """Return whether the router is valid, and has middlewares."""
        return self.proxy_object is not None and bool(self.proxy_object.options.get(MIDDLEWARES))

    @property
    def may_restrict_clients(self) -> bool:
        """Return whether the router may have a login or an allow list."""
        labels = dict(self.member.container.labels)
        if self.proxy_object is None:
            return may_restrict_clients(labels)
        return may_router_restrict_clients(labels, self.proxy_object.name.label)


@dataclass(slots=True)
class ReservationPlan:
    """The reservations of one site, by the state of their workload."""

    running: list[Reservation] = field(default_factory=list)
    """What the labels of the running workloads require."""
    stopped: list[Reservation] = field(default_factory=list)
    """The workload has no running container with valid labels, so the reservation stands in for its routers."""
    obsolete: list[Reservation] = field(default_factory=list)
    """The workload runs, and no longer has a router for the site."""


def find_preceding_routers(
    host_name: str, servers: Mapping[Member, Server | None], project: Sequence[Member]
) -> Iterator[PrecedingRouter]:
    """Yield the routers in the containers of a project that precede the site of these servers."""
    workloads = {member.container.service for member in servers}
    replicas = {member for member in project if member.container.service in workloads}
    ports = {server.port for server in servers.values() if server}
    port_by_service = {own.name: own.server.port for member in replicas for own in member.objects if own.server}
    for member in project:
        if member.error and host_name in guess_router_host_names(member.container):
            yield PrecedingRouter(member, _ALL_PATHS)
        for router in member.objects:
            if router.name.kind != ROUTERS or router.is_from_site_label:
                continue
            port = _find_port(router, port_by_service)
            is_named = host_name in router.rule.host_names
            if router.name.protocol == "tcp" and is_named and port in ports:
                yield PrecedingRouter(member, _ALL_PATHS, router)
            # The catch-all router of another workload, such as an error page, protects nothing of this site.
            is_related = router.name.protocol == "http" and (is_named or member in replicas or port is not None)
            if is_related and match_unrouted_paths([router.rule], host_name) is not True:
                yield PrecedingRouter(member, _ALL_PATHS if router.has_tls_options else router.rule, router)


def plan_reservations(
    host_name: str,
    routers: Iterable[PrecedingRouter],
    servers: Collection[Member],
    project: Sequence[Member],
    stored: Iterable[Reservation],
) -> ReservationPlan:
    """Compare a site's stored reservations with its routers. Routers that all servers have need no reservation."""
    rules: dict[str, list[Rule]] = {}
    for router in routers:
        rules.setdefault(_workload_of(router.member), []).append(router.rule)
    paths = {workload: match_unrouted_paths(rules[workload], host_name) for workload in rules}
    running = {_workload_of(member) for member in project if not member.error}
    reserved = {reservation.workload: reservation for reservation in stored}
    plan = ReservationPlan()
    for workload in sorted(paths.keys() | reserved.keys()):
        if workload in reserved and workload not in running:
            plan.stopped.append(reserved[workload])
        elif workload not in paths:
            plan.obsolete.append(reserved[workload])
        elif workload in reserved or any(paths.get(_workload_of(server)) != paths[workload] for server in servers):
            rule = str(paths[workload] or "")
            plan.running.append(Reservation(host_name, workload, project[0].container.project, rule))
    return plan


def find_replica_with_extra_router(routers: Sequence[PrecedingRouter], servers: Iterable[Member]) -> Member | None:
    """Return a container with more routers than a server of the same workload, as during a rolling update."""
    counts = Counter(router.member for router in routers)
    for member, server in product(counts, servers):
        if counts[member] > counts[server] and _workload_of(member) == _workload_of(server):
            return member
    return None


def can_outrank(router: ProxyObject, site: ProxyObject) -> bool:
    """Return whether Traefik may prefer an HTTP router to that of `weave.site`, for some request."""
    [host_name] = site.rule.host_names
    return router.priority >= site.priority and match_unrouted_paths([router.rule], host_name) is not True


def shadows(router: ProxyObject, other: ProxyObject, host_name: str) -> bool:
    """Return whether an HTTP router leaves another router no path of a host name, on any entry point."""
    own_entry_points, entry_points = (set(candidate.options.get("entrypoints", ())) for candidate in (router, other))
    covers_entry_points = not own_entry_points or (bool(entry_points) and entry_points <= own_entry_points)
    return (
        covers_entry_points and router.priority > other.priority and not match_unrouted_paths([router.rule], host_name)
    )


def _workload_of(member: Member) -> str:
    """Return a container's workload, shortened to fit into the name of a setting."""
    return member.container.workload[:MAX_NAME]


def _find_port(router: ProxyObject, port_by_service: Mapping[ObjectName, int]) -> int | None:
    return next((port_by_service[name] for name in router.references() if name in port_by_service), None)

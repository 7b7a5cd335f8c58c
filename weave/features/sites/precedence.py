"""Decide which requests the label `weave.site` leaves to the Traefik routers of its project. No I/O.

A router may have a login, and `weave.site` has none. So the label serves no path for which a router exists, on any
entry point and whatever the priorities. The labels count, not the table: a router that weave rejects protects too.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from weave.features.sites.state import Member
from weave.features.sites.traefik.objects import (
    MIDDLEWARES,
    ROUTERS,
    ObjectName,
    ProxyObject,
    Server,
    guess_router_host_names,
)
from weave.features.sites.traefik.rules import Rule, match_unrouted_paths

_ALL_PATHS = Rule()


@dataclass(frozen=True, slots=True)
class PrecedingRouter:
    """A Traefik router that takes requests from `weave.site`."""

    member: Member
    rule: Rule
    has_middlewares: bool = False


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
            has_middlewares = bool(router.options.get(MIDDLEWARES))
            if router.name.protocol == "tcp" and is_named and port in ports:
                yield PrecedingRouter(member, _ALL_PATHS, has_middlewares)
            # The catch-all router of another workload, such as an error page, protects nothing of this site.
            is_related = router.name.protocol == "http" and (is_named or member in replicas or port is not None)
            if is_related and match_unrouted_paths([router.rule], host_name) is not True:
                yield PrecedingRouter(member, _ALL_PATHS if _has_tls_options(router) else router.rule, has_middlewares)


def find_router_of_other_workload(
    routers: Iterable[PrecedingRouter], servers: Iterable[Member]
) -> PrecedingRouter | None:
    """Return a router with middlewares whose workload can stop while the servers keep running."""
    workloads = {member.container.service for member in servers}
    others = (router for router in routers if router.member.container.service not in workloads)
    return next((router for router in others if router.has_middlewares), None)


def _find_port(router: ProxyObject, port_by_service: Mapping[ObjectName, int]) -> int | None:
    return next((port_by_service[name] for name in router.references() if name in port_by_service), None)


def _has_tls_options(router: ProxyObject) -> bool:
    """Return whether a router has TLS options, such as mTLS. Traefik drops them if a router for the name lacks them."""
    tls = router.options.get("tls")
    return isinstance(tls, dict) and bool(tls.get("options"))

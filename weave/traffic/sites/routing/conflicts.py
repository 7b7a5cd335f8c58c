"""Decide how the HTTP routers of one host name could weaken each other's login. No I/O.

* Traefik uses its default TLS options for a host name whose routers disagree, which turns off mTLS.
* The requests of a router that does not apply fall to the next router that matches, which may have no login.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from weave.traffic.sites.state import Member
from weave.traffic.sites.traefik.objects import MIDDLEWARES, ProxyObject
from weave.traffic.sites.traefik.rules import (
    are_disjoint,
    match_other_host_names,
    match_unrouted_paths,
    may_match_host_name,
)


@dataclass(frozen=True, slots=True)
class DisabledRouter:
    """An HTTP router that weave rejects, or that Traefik disables because an object is missing."""

    member: Member
    router: ProxyObject

    def list_bypassed_host_names(self, other: ProxyObject, author: Member) -> Iterator[str]:
        """Yield the host names at which another router would get requests that this router may have to protect.

        A router without middlewares may forward to a login proxy, unless both routers are on one workload.
        """
        router = self.router
        is_other_workload = author.container.workload != self.member.container.workload
        may_be_login = is_other_workload or router.options.get(MIDDLEWARES) or router.has_tls_options
        if may_be_login and router.priority >= other.priority and share_entry_point(router, other):
            for name in sorted(router.rule.host_names | other.rule.host_names):
                if _may_match(router, name) and _may_match(other, name):
                    yield name

    def match_other_requests(self, host_name: str) -> str:
        """Return a rule for all requests except those for this router's paths in a host name."""
        other_names = match_other_host_names([host_name])
        other_paths = match_unrouted_paths([self.router.rule], host_name)
        return f"({other_names} || {other_paths})" if other_paths else other_names


def has_conflicting_tls_options(router: ProxyObject, others: Iterable[ProxyObject]) -> bool:
    """Return whether a router disagrees with other routers of its host name. An entry point can add TLS to each."""
    options = {other.tls_options for other in others if share_entry_point(router, other)}
    return bool(options) and router.tls_options not in (options - {"default"} or options)


def may_take_over(router: ProxyObject, login: ProxyObject, host_name: str) -> bool:
    """Return whether a router may get the requests for a host name that a router with access control no longer gets."""
    has_access_control = bool(login.options.get(MIDDLEWARES)) or login.has_tls_options
    return has_access_control and share_entry_point(router, login) and _may_match(router, host_name)


def may_overlap(router: ProxyObject, other: ProxyObject) -> bool:
    """Return whether some request may match the rules of two routers."""
    return router.name.protocol == other.name.protocol and not are_disjoint(router.rule, other.rule)


def share_entry_point(router: ProxyObject, other: ProxyObject) -> bool:
    """Return whether two routers may be on one entry point."""
    first, second = (set(candidate.options.get("entrypoints", ())) for candidate in (router, other))
    return not first or not second or not first.isdisjoint(second)


def _may_match(router: ProxyObject, host_name: str) -> bool:
    rule = router.rule
    return (host_name in rule.host_names or not rule.is_confined) and may_match_host_name(rule, host_name)

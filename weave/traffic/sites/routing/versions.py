"""Decide which versions of the routers are served, and by which of the containers that declare them. No I/O.

A *version* is a router with all its dependencies, as one container's labels resolve them. Containers share a version
only if they agree on all of it, so no container is served through the middlewares of another.

The containers are placed in order: those that are up first, and the newest first. Each router of a container joins an
equal version, loses to a version that is placed already, or adds a version.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.findings import FindingType
from weave.traffic.sites.routing.conflicts import may_overlap, share_entry_point
from weave.traffic.sites.routing.declarations import (
    Declarations,
    Dependencies,
    includes_middlewares,
    is_complete,
    resolve,
)
from weave.traffic.sites.state import Member
from weave.traffic.sites.traefik.objects import MIDDLEWARES, SERVICES, ObjectName, ProxyObject


class Availability(NamedTuple):
    """Orders containers by their ability to serve requests."""

    is_reachable: bool = False
    """The container is eligible, and shares a network with a proxy."""
    is_up: bool = False
    is_eligible: bool = False
    """The container is up, or a last resort."""


class Exclusion(NamedTuple):
    """A container does not get the requests of a router."""

    reason: FindingType
    member: Member
    router: ProxyObject
    other: Member
    """The container whose router is served."""
    cause: ObjectName
    """The object that the containers define differently, or whose middlewares would be bypassed."""


@dataclass(slots=True)
class Version:
    """A router with its dependencies. Two versions are equal if they treat each request alike."""

    name: ObjectName
    options: Mapping[str, object]
    dependencies: Dependencies
    router: ProxyObject = field(compare=False)
    definers: list[Declarations] = field(default_factory=list, compare=False)
    """The containers that declare this version. Empty unless the version is served."""
    backends: list[Declarations] = field(default_factory=list, compare=False)
    """The definers that may get the version's requests."""

    def bypasses(self, other: Version) -> bool:
        """Return whether a request for another router could pass this one without the other's middlewares or mTLS."""
        has_tls_options = not other.router.has_tls_options or other.router.tls_options == self.router.tls_options
        is_as_strict = has_tls_options and includes_middlewares(self.dependencies, other.dependencies)
        return (
            not is_as_strict and share_entry_point(self.router, other.router) and may_overlap(self.router, other.router)
        )


class _Unserved(NamedTuple):
    """A router of a container whose requests may fall to the container's other routers."""

    version: Version
    is_closed: bool
    """Another version takes all its requests, or the table closes its paths."""


class VersionSelector:
    """Places the routers of all containers."""

    def __init__(
        self, availability: Mapping[Declarations, Availability], defaults: Mapping[ObjectName, ProxyObject]
    ) -> None:
        """`availability` has the containers from the newest to the oldest."""
        self.exclusions: list[Exclusion] = []
        self._availability = availability
        self._declared = {
            own: [
                Version(router.name, router.options, resolve(router, defaults, own), router) for router in own.routers()
            ]
            for own in availability
        }
        self._by_name: dict[ObjectName, list[Version]] = {}
        self._by_replica_set: dict[tuple[str, str], list[Version]] = {}
        self._unserved: dict[Declarations, list[_Unserved]] = {own: [] for own in availability}
        for own in sorted(availability, key=availability.__getitem__, reverse=True):
            for version in sorted(self._declared[own], key=lambda version: -version.router.priority):
                self._place(own, version)

    def list_served(self, name: ObjectName) -> Sequence[Version]:
        """Return the served versions of a router."""
        return self._by_name.get(name, ())

    def find_bypassed_router(self, own: Declarations, foreign: Version) -> ObjectName | None:
        """Return a container's router whose requests another workload's router could take, without the middlewares."""
        unserved = {row.version.name for row in self._unserved[own]}
        is_other_project = own.member.container.project != foreign.definers[0].member.container.project
        for version in self._declared[own]:
            # Between projects, the table may narrow a rule whatever its priority.
            may_be_narrowed = is_other_project and (
                foreign.router.rule.is_confined or not version.router.rule.is_confined
            )
            is_outranked = version.router.priority <= foreign.router.priority
            may_yield = version.name in unserved or may_be_narrowed or is_outranked
            if may_yield and foreign.bypasses(version):
                return version.name
        return None

    def _place(self, own: Declarations, version: Version) -> None:
        if version.name in own.rejected:
            self._unserved[own].append(_Unserved(version, is_closed=version.name in own.closed))
            return
        bypassed = self._find_bypassed_own_router(own, version)
        served = next((other for other in self.list_served(version.name) if other == version), None)
        availability = Availability() if bypassed else self._availability[own]
        if served is None and (winner := self._find_winner(own, version, availability)):
            self._exclude(codes.SITE_DEFINITIONS_DIFFER, own, version, winner.definers[0], cause=version.name)
            self._unserved[own].append(_Unserved(version, is_closed=_replaces(winner.router, version.router)))
            return
        served = served or self._serve(own, version)
        served.definers.append(own)
        if bypassed:
            self._exclude(codes.SITE_BACKEND_EXCLUDED, own, version, own, cause=bypassed)
        else:
            served.backends.append(own)
        if bypassed or not is_complete(version.dependencies) or _has_foreign_tcp_service(own, version):
            self._unserved[own].append(_Unserved(version, is_closed=True))

    def _serve(self, own: Declarations, version: Version) -> Version:
        self._by_name.setdefault(version.name, []).append(version)
        if not version.router.is_from_site_label:
            self._by_replica_set.setdefault(own.replica_set, []).append(version)
        return version

    def _find_bypassed_own_router(self, own: Declarations, version: Version) -> ObjectName | None:
        """Return an unserved router of a container whose requests would fall to another of its routers."""
        if version.router.is_from_site_label:
            return None  # `weave.site` yields to the routers in the labels, whether they are served or not
        for unserved, is_closed in self._unserved[own]:
            is_harmless = is_closed and _can_close(unserved.router, version.router)
            if not is_harmless and unserved.router.priority > version.router.priority and version.bypasses(unserved):
                return unserved.name
        return None

    def _find_winner(self, own: Declarations, version: Version, availability: Availability) -> Version | None:
        """Return a served version of the same router, or a replica's router, that takes the place of a version."""
        if version.router.is_from_site_label:
            return None
        for rival in chain(self.list_served(version.name), self._by_replica_set.get(own.replica_set, [])):
            if _has_same_rule(rival.router, version.router) and self._is_other_version(rival, version, own):
                return rival
            # Without a backend, the version would answer 503 to requests that the rival can serve.
            if self._is_more_available(rival.backends, availability) and may_overlap(rival.router, version.router):
                return rival
        return None

    def _is_other_version(self, rival: Version, version: Version, own: Declarations) -> bool:
        """Return whether two routers with one rule are the same router, which an update may have renamed."""
        is_renamed = rival not in self._declared[own] and share_entry_point(rival.router, version.router)
        return rival.name == version.name or is_renamed

    def _is_more_available(self, backends: Iterable[Declarations], availability: Availability) -> bool:
        return any(self._availability[backend] > availability for backend in backends)

    def _exclude(
        self, reason: FindingType, own: Declarations, version: Version, other: Declarations, *, cause: ObjectName
    ) -> None:
        self.exclusions.append(Exclusion(reason, own.member, version.router, other.member, cause))


def _has_foreign_tcp_service(own: Declarations, version: Version) -> bool:
    """Return whether a router depends on another container. Traefik disables a TCP router that has no server."""
    services = (name for name in version.dependencies if (name.protocol, name.kind) == ("tcp", SERVICES))
    return any(name not in own.objects and "@" not in name.name for name in services)


def _has_same_rule(router: ProxyObject, other: ProxyObject) -> bool:
    is_same_text = router.options.get("rule") == other.options.get("rule")
    return is_same_text and router.name.protocol == other.name.protocol and router.rule == other.rule


def _replaces(winner: ProxyObject, loser: ProxyObject) -> bool:
    """Return whether a router takes all requests of another, and has its paths closed while it does not apply."""
    keys = ("rule", "rulesyntax", "entrypoints", "priority", "tls")
    return bool(winner.options.get(MIDDLEWARES)) and all(winner.options.get(k) == loser.options.get(k) for k in keys)


def _can_close(disabled: ProxyObject, router: ProxyObject) -> bool:
    """Return whether the table can exclude the paths of a disabled router from the rule of another router."""
    has_host_names = disabled.rule.is_confined or router.rule.is_confined
    return disabled.is_http_router and has_host_names and bool(disabled.options.get(MIDDLEWARES))

"""Merge the objects of all containers into one table, identically on every host. No I/O.

A claim records the first project that has used a name. Other projects cannot take the name over:

    a host name                       their routers for that name are left out (see `ownership`)
    any host name (`PathPrefix`)      their rules exclude the name
    a router, service or middleware   their own definition becomes NAME.PROJECT, which no label can define

A project also claims each NAME.PROJECT. So its references never fall back to the other project's object while the
container with its own definition is down: that object may be a middleware without a login.

`definitions` decides among the containers of one project. The later passes only narrow or remove routers.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Any

from weave.api import codes
from weave.api.diagnosis.findings import Finding, FindingType, Qualifier
from weave.api.traffic.sites import BackendState, ProxyType
from weave.api.traffic.via import FORWARDER_PROJECT
from weave.model.addresses import IPAddress
from weave.model.networks import NetworkMap
from weave.traffic.sites.routing.conflicts import DisabledRouter, has_conflicting_tls_options, may_take_over
from weave.traffic.sites.routing.declarations import Declarations, is_complete, resolve
from weave.traffic.sites.routing.definitions import Definition, DefinitionBuilder
from weave.traffic.sites.routing.ownership import Ownership, claim_for
from weave.traffic.sites.routing.precedence import (
    PrecedingRouter,
    ReservationPlan,
    can_outrank,
    find_preceding_routers,
    find_replica_with_extra_router,
    plan_reservations,
    shadows,
)
from weave.traffic.sites.routing.reservations import Reservation
from weave.traffic.sites.routing.versions import Availability, Exclusion
from weave.traffic.sites.state import Member, Memberships, ServingHosts, SiteSettings
from weave.traffic.sites.status.unused_labels import find_unused_logins, unused_login_finding
from weave.traffic.sites.traefik.objects import (
    MIDDLEWARES,
    ROUTERS,
    SERVICES,
    SITE_PREFIX,
    ObjectName,
    ProxyObject,
    guess_container_host_names,
    guess_http_routers,
)
from weave.traffic.sites.traefik.rules import (
    intersect_paths,
    match_other_host_names,
    match_unrouted_paths,
    may_match_host_name,
)

MAX_NARROWING_FINDINGS = 8
"""The findings for one catch-all router, which may lose every host name of the network."""


@dataclass(frozen=True, slots=True)
class Problem:
    """A finding about a container, with the host names that it affects."""

    member: Member
    host_names: frozenset[str]
    finding: Finding
    state: BackendState | None = None
    """The state to list for the container, if it does not serve these host names."""

    @classmethod
    def of(cls, kind: FindingType, member: Member, host_names: Iterable[str], **fields: Any) -> Problem:
        """Build the problem with a finding that names the container."""
        container = member.container
        finding = kind.finding(container=container.name, workload=container.workload, **fields)
        finding = finding.affecting(container.container_id)
        rejections = (
            codes.SITE_LABEL_INVALID,
            codes.SITE_LOGIN_NEEDS_TRAEFIK,
            codes.SITE_NOT_ALLOWED,
            codes.SITE_NAME_TAKEN,
            codes.SITE_ENTRY_POINT_TAKEN,
            codes.SITE_TLS_OPTIONS_DIFFER,
        )
        return cls(member, frozenset(host_names), finding, BackendState.REJECTED if kind in rejections else None)


@dataclass(slots=True)
class SiteTable:
    """The objects of all projects."""

    hosts: ServingHosts
    networks: NetworkMap
    has_several_proxies: bool = False
    """The operator has named several workloads as proxies, so each gets only its part (see `scope`)."""
    definitions: dict[ObjectName, Definition] = field(default_factory=dict)
    proxies: dict[Member, str] = field(default_factory=dict)
    """The containers of the proxies, each with its workload."""
    renamed_proxy_middlewares: dict[str, dict[ObjectName, ObjectName]] = field(default_factory=dict)
    """For each proxy's workload, the new names of its own middlewares whose names belong to another project."""
    problems: list[Problem] = field(default_factory=list)
    used_claims: dict[str, Member] = field(default_factory=dict)
    """The names that are in use, each with a container of the project that owns it or is about to claim it."""
    reservation_plans: dict[Member, ReservationPlan] = field(default_factory=dict)
    """The reservations of each `weave.site`, by the container whose host stores them."""

    def routers(self) -> list[Definition]:
        """Return the routers of all protocols."""
        return [definition for name, definition in self.definitions.items() if name.kind == ROUTERS]

    def service_of(self, router: Definition) -> Definition | None:
        """Return the service of a router; None if another provider has it, or no container."""
        name = router.proxy_object.name
        return self.definitions.get(ObjectName(name.protocol, SERVICES, router.proxy_object.options["service"]))

    def find_backend_ip(self, member: Member, proxy: Memberships) -> IPAddress | None:
        """Return the IP to which a proxy in these networks forwards the requests for a container.

        The forwarder of `weave service add --site` is in every network, unless it has `--site-network`. Among several
        proxies, a public proxy would then serve an internal site.
        """
        container = member.container
        is_in_every_network = container.project == FORWARDER_PROJECT and not all(
            network for _, network in container.addresses
        )
        if is_in_every_network and self.has_several_proxies:
            return None
        return member.address_for(proxy, self.networks)


def build_table(
    members: Iterable[Member], settings: SiteSettings, hosts: ServingHosts, networks: NetworkMap
) -> SiteTable:
    """Return the table for the containers of all hosts."""
    oldest_first = sorted(members, key=lambda m: (m.container.created_at, m.container.container_id, m.peer))
    oldest_first = _reject_unknown_options(oldest_first, settings, networks)
    builder = _TableBuilder(settings, SiteTable(hosts, networks, has_several_proxies=len(settings.proxies) > 1))
    for member in oldest_first:
        builder.claim_host_names(member)
    admitted = {member: builder.admit(member) for member in oldest_first}
    private_names = builder.find_private_names(admitted)
    rejected_routers = _list_rejected_routers(admitted)
    builder.define(admitted, private_names, rejected_routers)
    builder.record_proxy_middlewares(private_names)
    builder.reject_tls_conflicts()
    builder.protect_other_projects()
    builder.restrict_site_labels(oldest_first)
    builder.check_references(private_names)
    builder.close_disabled_routes(rejected_routers)
    builder.table.problems += _list_unused_labels(oldest_first, builder.table.proxies)
    return builder.table


def _reject_unknown_options(members: list[Member], settings: SiteSettings, networks: NetworkMap) -> list[Member]:
    """Invalidate the labels of each container that has an option which one of its proxies does not know."""
    proxies = [member for member in members if member.container.rejected_option_sets]

    def list_proxies(member: Member) -> list[Member]:
        if len(settings.proxies) <= 1 or not member.container.addresses:
            return proxies
        return [proxy for proxy in proxies if member.address_for(proxy.memberships, networks)]

    return [member.checked_against(list_proxies(member)) for member in members] if proxies else members


def _list_unused_labels(members: Sequence[Member], proxies: Container[Member]) -> Iterator[Problem]:
    """Yield the labels of sites that have no effect. A proxy may define a middleware for its entry points."""
    for member in members:
        if member.container.has_ignored_labels and not member.error:
            yield Problem.of(codes.SITE_LABELS_NOT_ENABLED, member, _host_names_of(member))
    for member, login in find_unused_logins(members):
        if member not in proxies:
            names = _host_names_of(member)
            yield Problem(member, names, unused_login_finding(member, login, names))


def _list_rejected_routers(admitted: Mapping[Member, Sequence[ProxyObject]]) -> list[DisabledRouter]:
    """Return the HTTP routers that were not admitted, unless a replica has a valid version, as during an update."""
    valid = {(member.container.workload, own.name) for member, objects in admitted.items() for own in objects}
    return [
        DisabledRouter(member, router)
        for member in admitted
        for router in (guess_http_routers(member.container) if member.error else member.objects)
        if router.is_http_router and (member.container.workload, router.name) not in valid
    ]


def _host_names_of(member: Member) -> frozenset[str]:
    return frozenset[str]().union(*(proxy_object.rule.host_names for proxy_object in member.objects))


def _private_name(name: ObjectName, project: str) -> ObjectName:
    separator = ":" if name.name.startswith(SITE_PREFIX) else "."  # a dot would yield the host name of another site
    return name._replace(name=f"{name.name}{separator}{project}")


def _distinct_name(member: Member, other: Member) -> str:
    """Return the name of a container, or its ID if another container has the same name."""
    container = member.container
    is_ambiguous = member is not other and container.name == other.container.name
    return container.container_id[:12] if is_ambiguous else container.name


def _narrow_rule(router: ProxyObject, rule: str) -> ProxyObject:
    """Return the router with another rule, and its present priority."""
    options = {"rule": rule, "priority": str(router.priority)}
    return replace(router, options=router.options | options)


def _add_condition(router: Definition, condition: str) -> None:
    rule = router.proxy_object.options["rule"].strip()
    router.proxy_object = _narrow_rule(router.proxy_object, f"({rule}) && {condition}")


class _TableBuilder:
    def __init__(self, settings: SiteSettings, table: SiteTable) -> None:
        self.table = table
        self._settings = settings
        self._ownership = Ownership(settings.claims, settings.shares)
        self._owners = self._ownership.owners
        self._http_routers: dict[str, list[Definition]] = {}
        """The HTTP routers that name each host name."""
        self._disabled_routers: list[DisabledRouter] = []
        """The admitted HTTP routers that do not apply."""
        self._reservations: dict[tuple[str, str], list[Reservation]] = {}
        for reservation in settings.reservations:
            self._reservations.setdefault((reservation.project, reservation.host_name), []).append(reservation)

    def claim_host_names(self, member: Member) -> None:
        """Claim the host names and paths for which a container's routers need no grant."""
        project = member.container.project
        for router in member.objects:
            if (
                router.rule.host_names
                and not self._missing_permission(member, router)
                and not self._find_taken_names(router, project)
            ):
                for name in sorted(router.rule.host_names):
                    if not self._ownership.list_rivals(router, name, project):
                        self._claim(claim_for(router, name), member)

    def _claim(self, name: str, member: Member) -> None:
        if self._ownership.claim(name, member.container.project):
            self.table.used_claims.setdefault(name, member)

    def _missing_permission(self, member: Member, proxy_object: ProxyObject) -> str:
        return "" if self._settings.is_allowed(member.container) else proxy_object.privilege()

    def _find_taken_names(self, router: ProxyObject, project: str) -> dict[str, list[str]]:
        """Return the host names that a router may not use, each with the projects that have it."""
        rivals = {name: self._ownership.list_rivals(router, name, project) for name in sorted(router.rule.host_names)}
        return {
            name: others for name, others in rivals.items() if not self._ownership.is_shared(name, project, *others)
        }

    def admit(self, member: Member) -> list[ProxyObject]:
        """Return the objects that a container may define, and claim their names."""
        if (workload := self._settings.proxy_workload_of(member.container)) is not None:
            self.table.proxies[member] = workload
        if member.error:
            self._report(
                codes.SITE_LABEL_INVALID, member, guess_container_host_names(member.container), error=member.error
            )
        admitted = [proxy_object for proxy_object in member.objects if self._is_admitted(member, proxy_object)]
        for proxy_object in admitted:
            self._claim(str(proxy_object.name), member)
        return admitted

    def _is_admitted(self, member: Member, proxy_object: ProxyObject) -> bool:
        project = member.container.project
        host_names = proxy_object.rule.host_names
        if reason := self._missing_permission(member, proxy_object):
            affected = host_names if proxy_object.name.kind == ROUTERS else _host_names_of(member)
            names = affected or [str(proxy_object.name)]
            self._report(codes.SITE_NOT_ALLOWED, member, names, name=proxy_object.name, reason=reason)
            return False
        taken = self._find_taken_names(proxy_object, project)
        for name, rivals in taken.items():
            if proxy_object.name.protocol == "udp":
                self._report(codes.SITE_ENTRY_POINT_TAKEN, member, host_names, name=name, owner=rivals[0])
            else:
                projects = " ".join(sorted({project, *rivals}))
                self._report(codes.SITE_NAME_TAKEN, member, host_names, name=name, owner=rivals[0], projects=projects)
        return not taken

    def find_private_names(self, admitted: Mapping[Member, Sequence[ProxyObject]]) -> dict[str, dict[ObjectName, str]]:
        """Return the new name of each object that another project owns, by project.

        Published Compose files repeat middlewares such as `https-redirect`. An identical copy needs no name.
        """
        private_names: dict[str, dict[ObjectName, str]] = {}
        for member in admitted:
            names = private_names.setdefault(member.container.project, {})
            for proxy_object in member.objects:
                names |= self._rename_if_taken(member, proxy_object, is_admitted=proxy_object in admitted[member])
                for reference in proxy_object.references():
                    names |= self._keep_claimed_private_name(member, reference)
        return private_names

    def _rename_if_taken(
        self, member: Member, proxy_object: ProxyObject, *, is_admitted: bool
    ) -> dict[ObjectName, str]:
        name, project = proxy_object.name, member.container.project
        owner = self._owners.get(str(name), project)
        if owner == project or self._is_copy_of_owned_middleware(proxy_object):
            return self._keep_claimed_private_name(member, name)
        private_name = _private_name(name, project)
        if is_admitted and not name.name.startswith(SITE_PREFIX):
            self.table.used_claims.setdefault(str(private_name), member)
            fields = {"name": name, "owner": owner, "project": project}
            self._report(codes.SITE_OBJECT_RENAMED, member, _host_names_of(member), **fields)
        return {name: private_name.name}

    def _keep_claimed_private_name(self, member: Member, name: ObjectName) -> dict[ObjectName, str]:
        project = member.container.project
        private_name = _private_name(name, project)
        is_claimed = self._settings.claims.get(str(private_name)) == project
        return {name: private_name.name} if is_claimed and self._owners.get(str(name)) != project else {}

    def _is_copy_of_owned_middleware(self, proxy_object: ProxyObject) -> bool:
        author = self.table.used_claims.get(str(proxy_object.name))
        is_plain_middleware = proxy_object.name.kind == MIDDLEWARES and not proxy_object.references()
        return is_plain_middleware and author is not None and proxy_object in author.objects

    def define(
        self,
        admitted: Mapping[Member, Sequence[ProxyObject]],
        private_names: Mapping[str, Mapping[ObjectName, str]],
        rejected_routers: Iterable[DisabledRouter],
    ) -> None:
        """Add the objects of all containers to the table, and report the containers that disagree."""
        closed = {(disabled.member, disabled.router.name) for disabled in rejected_routers}
        declarations = [
            self._declare(member, objects, private_names[member.container.project], closed)
            for member, objects in admitted.items()
        ]
        builder = DefinitionBuilder({own: self._availability_of(own.member) for own in declarations})
        self.table.definitions = builder.definitions
        for exclusion in builder.exclusions:
            self._report_exclusion(exclusion)
        self._report_routers_without_servers(explained={exclusion.other for exclusion in builder.exclusions})
        reported = {frozenset((exclusion.member, exclusion.other)) for exclusion in builder.exclusions}
        for name, member, author in builder.list_differences():
            if {member, author} not in reported:
                other = _distinct_name(author, member)
                fields = {"name": name, "other": other, "result": f"all other containers use that of {other}"}
                self._report(codes.SITE_DEFINITIONS_DIFFER, member, _host_names_of(member), **fields)

    def record_proxy_middlewares(self, private_names: Mapping[str, Mapping[ObjectName, str]]) -> None:
        """Record the renamed middlewares of each proxy, whose entry points and files use the original names."""
        for proxy, workload in self.table.proxies.items():
            renamed = self.table.renamed_proxy_middlewares.setdefault(workload, {})
            project = proxy.container.project
            for own in proxy.objects:
                if own.name.kind == MIDDLEWARES and own.name in private_names[project]:
                    renamed[own.name] = _private_name(own.name, project)

    def _declare(
        self,
        member: Member,
        admitted: Sequence[ProxyObject],
        private_names: Mapping[ObjectName, str],
        closed: Container[tuple[Member, ObjectName]],
    ) -> Declarations:
        own = Declarations(member)
        admitted_names = {proxy_object.name for proxy_object in admitted}
        for proxy_object in member.objects:
            name = proxy_object.name
            renamed = proxy_object.with_names(private_names)
            own.objects[renamed.name] = renamed
            if name not in admitted_names:
                own.rejected.add(renamed.name)
            elif name not in private_names and self._owners[str(name)] != member.container.project:
                own.copies.add(name)
            if (member, name) in closed:
                own.closed.add(renamed.name)
        return own

    def _availability_of(self, member: Member) -> Availability:
        table = self.table
        is_eligible = bool(table.hosts.select([member]))
        addresses = (table.find_backend_ip(member, proxy.memberships) for proxy in table.proxies)
        return Availability(
            is_reachable=is_eligible and any(addresses),
            is_up=table.hosts.state_of(member) is BackendState.UP,
            is_eligible=is_eligible,
        )

    def _report_exclusion(self, exclusion: Exclusion) -> None:
        member, router = exclusion.member, exclusion.router
        fields = {"name": exclusion.cause, "other": _distinct_name(exclusion.other, member)}
        if exclusion.reason is codes.SITE_DEFINITIONS_DIFFER:
            fields["result"] = f"{member.container.name} is left out"
        else:
            fields["router"] = router.name
        problem = Problem.of(exclusion.reason, member, router.rule.host_names or [str(router.name)], **fields)
        state = self.table.hosts.state_of(member)
        self.table.problems.append(replace(problem, state=BackendState.REJECTED if state is BackendState.UP else state))

    def _report_routers_without_servers(self, explained: Container[Member]) -> None:
        """Report each router that names a service which only replicas without that router define."""
        for router in self.table.routers():
            service = self.table.service_of(router)
            if service is None or service.servers or any(member in explained for member in router.servers):
                continue
            name, host_names = router.proxy_object.name, router.proxy_object.rule.host_names
            reference = service.proxy_object.name
            problem = Problem.of(
                codes.SITE_REFERENCE_MISSING, router.author, host_names, name=name, reference=reference
            )
            self.table.problems.append(replace(problem, state=BackendState.REJECTED))

    def reject_tls_conflicts(self) -> None:
        """Leave out the routers that would reset the TLS options of a shared host name. Its owner's options apply."""
        for host_name in sorted(self._settings.shares):
            projects: dict[str, list[Definition]] = {self._owners.get(host_name, ""): []}
            for router in self.table.routers():
                if router.proxy_object.is_http_router and host_name in router.proxy_object.rule.host_names:
                    projects.setdefault(router.author.container.project, []).append(router)
            accepted: list[ProxyObject] = []
            for routers in projects.values():
                accepted += [router.proxy_object for router in routers if self._keep_tls(router, host_name, accepted)]

    def _keep_tls(self, definition: Definition, host_name: str, others: Sequence[ProxyObject]) -> bool:
        """Remove a router whose TLS options conflict with those of other routers; return whether it stays."""
        router = definition.proxy_object
        if not has_conflicting_tls_options(router, others):
            return True
        del self.table.definitions[router.name]
        self._disabled_routers.append(DisabledRouter(definition.author, router))
        for member in definition.servers:
            self._report(
                codes.SITE_TLS_OPTIONS_DIFFER, member, router.rule.host_names, router=router.name, name=host_name
            )
        return False

    def protect_other_projects(self) -> None:
        """Narrow the HTTP routers that would take the requests of other projects."""
        routers = [router for router in self.table.routers() if router.proxy_object.name.protocol == "http"]
        for router in routers:
            for host_name in router.proxy_object.rule.host_names:
                self._http_routers.setdefault(host_name, []).append(router)
        candidates: dict[str, list[Definition]] = {}
        for router in routers:
            host_names = router.proxy_object.rule.host_names
            if not router.proxy_object.rule.is_confined and not self._settings.is_allowed(router.author.container):
                host_names = frozenset(self._http_routers.keys() - self._exclude_foreign_host_names(router))
            for host_name in sorted(host_names):
                candidates.setdefault(host_name, []).append(router)
        for host_name, matching in candidates.items():
            for router in self._http_routers[host_name]:
                self._protect_path_route(router, host_name, matching)

    def _exclude_foreign_host_names(self, router: Definition) -> Iterable[str]:
        """Close the host names of other projects to a catch-all router, and return them."""
        catch_all = router.proxy_object
        foreign = self._ownership.list_foreign_host_names(router.author.container.project)
        if foreign:
            _add_condition(router, match_other_host_names(foreign))
        lost = [
            name
            for name in foreign
            if may_match_host_name(catch_all.rule, name)
            and not any(shadows(other.proxy_object, catch_all, name) for other in self._http_routers.get(name, ()))
        ]
        lost.sort(key=lambda name: name not in self._http_routers)  # running sites first
        for name in lost[:MAX_NARROWING_FINDINGS]:
            self._report_narrowed(router, name, foreign[name])
        return foreign

    def _protect_path_route(self, path_route: Definition, host_name: str, routers: Iterable[Definition]) -> None:
        """Keep the routers of other projects from outranking a path route that preceded the host name's owner.

        If one router is narrowed, all are. The path route may not match every request for its paths, and the remaining
        requests must not fall from a router with a login to a router without one.
        """
        owner, route = path_route.author.container.project, path_route.proxy_object
        if self._owners.get(host_name) == owner or self._owners.get(claim_for(route, host_name)) != owner:
            return
        rivals = [
            router
            for router in routers
            if not self._ownership.is_shared(host_name, router.author.container.project, owner)
        ]
        outranking = [router for router in rivals if router.proxy_object.priority >= route.priority]
        for router in rivals if outranking else ():
            other_paths = match_unrouted_paths([route.rule], host_name)
            _add_condition(router, f"({match_other_host_names([host_name])} || {other_paths})")
        for router in outranking:
            self._report_narrowed(router, host_name, [owner])

    def _report_narrowed(self, router: Definition, host_name: str, owners: Sequence[str]) -> None:
        projects = " ".join(sorted({router.author.container.project, *owners}))
        fields = {"router": router.proxy_object.name, "name": host_name, "owner": owners[0], "projects": projects}
        self._report(codes.SITE_RULE_NARROWED, router.author, [host_name], **fields)

    def restrict_site_labels(self, members: Iterable[Member]) -> None:
        """Keep each router of `weave.site` from bypassing the Traefik routers of its host name."""
        projects: dict[str, list[Member]] = {}
        for member in members:
            projects.setdefault(member.container.project, []).append(member)
        catch_alls = [
            router
            for router in self.table.routers()
            if router.proxy_object.name.protocol == "http"
            and not router.proxy_object.rule.is_confined
            and router.author not in self.table.proxies
        ]
        for site in self.table.routers():
            if site.proxy_object.is_from_site_label:
                routers = self._restrict_site(site, projects)
                self._report_restrictions(site, routers)
                self._report_unreserved_router(site, routers, catch_alls)

    def _restrict_site(self, site: Definition, projects: Mapping[str, Sequence[Member]]) -> list[PrecedingRouter]:
        """Narrow or suppress a router of `weave.site`, and return the running routers that precede it."""
        [host_name] = site.proxy_object.rule.host_names
        servers = (self.table.service_of(site) or site).servers
        project = site.author.container.project
        routers = list(find_preceding_routers(host_name, servers, projects[project]))
        stored = self._reservations.get((project, host_name), ())
        plan = plan_reservations(host_name, routers, servers, projects[project], stored)
        self.table.reservation_plans[site.author] = plan
        for other in self._ownership.list_sharing_projects(host_name, project):
            valid = [member for member in projects.get(other, ()) if not member.error]  # see `close_disabled_routes`
            routers += find_preceding_routers(host_name, {}, valid)
        unrouted = match_unrouted_paths((router.rule for router in routers), host_name)
        paths = intersect_paths([unrouted, *(reservation.unrouted_paths or False for reservation in plan.stopped)])
        site.is_suppressed = not paths
        site.needs_traefik = bool(plan.stopped) or any(router.may_restrict_clients for router in routers)
        if isinstance(paths, str):
            site.proxy_object = _narrow_rule(site.proxy_object, f"{site.proxy_object.options['rule']} && {paths}")
        return routers

    def _report_restrictions(self, site: Definition, routers: Sequence[PrecedingRouter]) -> None:
        plan = self.table.reservation_plans[site.author]
        proxy_types = set(self._settings.proxies.values())
        if plan.stopped:
            reservation = plan.stopped[0]
            self._report_site(codes.SITE_PATHS_RESERVED, site, other=reservation.workload, project=reservation.project)
        elif site.is_suppressed and proxy_types == {ProxyType.TRAEFIK}:
            self._report_site(codes.SITE_LABEL_SUPPRESSED, site, other=routers[0].member.container.name)
        if proxy_types <= {ProxyType.TRAEFIK}:
            return
        if site.needs_traefik:
            host_names = site.proxy_object.rule.host_names
            problem = Problem.of(codes.SITE_LOGIN_NEEDS_TRAEFIK, site.author, host_names, name=min(host_names))
            if ProxyType.TRAEFIK in proxy_types:
                problem = replace(problem, finding=problem.finding.qualified(Qualifier.DEGRADED), state=None)
            self.table.problems.append(problem)
        elif plan.running or any(router.has_middlewares for router in routers):
            middlewares = "its Traefik routers and middlewares"
            self._report_site(codes.SITE_MIDDLEWARES_IGNORED, site, proxy="Caddy", middlewares=middlewares)

    def _report_unreserved_router(
        self, site: Definition, routers: Sequence[PrecedingRouter], catch_alls: Iterable[Definition]
    ) -> None:
        """Report a router that takes requests from the site only while its container runs.

        A reservation for a catch-all router would take down unrelated sites. One for a replica would outlast an update.
        """
        if ProxyType.TRAEFIK not in self._settings.proxies.values():
            return
        project = site.author.container.project
        [host_name] = site.proxy_object.rule.host_names
        outranking = (
            router.author
            for router in (() if site.is_suppressed else catch_alls)
            if not any(preceding.rule is router.proxy_object.rule for preceding in routers)
            and (
                self._ownership.is_shared(host_name, project, router.author.container.project)
                or self._settings.is_allowed(router.author.container)
            )
            and can_outrank(router.proxy_object, site.proxy_object)
        )
        foreign_logins = (
            router.author
            for router in self._http_routers[host_name]
            if router.author.container.project != project
            and (router.proxy_object.options.get(MIDDLEWARES) or claim_for(router.proxy_object, host_name) == host_name)
        )
        if other := find_replica_with_extra_router(routers, site.servers) or next(
            chain(outranking, foreign_logins), None
        ):
            self._report_site(codes.SITE_ROUTER_ON_OTHER_CONTAINER, site, other=other.container.name)

    def _report_site(self, kind: FindingType, site: Definition, **fields: object) -> None:
        [host_name] = site.proxy_object.rule.host_names
        self._report(kind, site.author, [host_name], name=host_name, **fields)

    def check_references(self, private_names: Mapping[str, Mapping[ObjectName, str]]) -> None:
        """Report the references to objects that no container defines, or that several other projects define."""
        copies = {
            name: project
            for project, names in private_names.items()
            for name in names
            if self._has_other_definition(name, project)
        }
        for definition in self.table.definitions.values():
            for reference in definition.proxy_object.references() if definition.servers else ():
                if "@" not in reference.name:
                    self._check_reference(definition, reference, copies.get(reference))

    def _has_other_definition(self, name: ObjectName, project: str) -> bool:
        owned, private = (self.table.definitions.get(key) for key in (name, _private_name(name, project)))
        return private is not None and (owned is None or owned.proxy_object.options != private.proxy_object.options)

    def _check_reference(self, definition: Definition, reference: ObjectName, other_project: str | None) -> None:
        user, member = definition.proxy_object, definition.author
        is_missing, owner = reference not in self.table.definitions, self._owners.get(str(reference))
        host_names = user.rule.host_names or _host_names_of(member)
        fields = {"name": user.name, "reference": ascii(str(reference)[:80])[1:-1]}
        has_own_copy = any(own.name == reference for own in member.objects)
        if other_project and owner not in (None, member.container.project) and not has_own_copy:
            kind = codes.SITE_REFERENCE_OWNER_DOWN if is_missing else codes.SITE_REFERENCE_AMBIGUOUS
            self._report(kind, member, host_names, **fields, owner=owner, other=other_project)
        elif is_missing:
            self._report(codes.SITE_REFERENCE_MISSING, member, host_names, **fields)

    def close_disabled_routes(self, rejected: Iterable[DisabledRouter]) -> None:
        """Keep the requests of each router that does not apply from falling to a router without its login."""
        objects = {name: definition.proxy_object for name, definition in self.table.definitions.items()}
        routers = []
        for router in (router for router in self.table.routers() if router.proxy_object.is_http_router):
            if not is_complete(resolve(router.proxy_object, objects)):
                self._disabled_routers.append(DisabledRouter(router.author, router.proxy_object))
            else:
                routers.append(router)
        routers.sort(key=lambda router: -router.proxy_object.priority)
        for disabled in chain(rejected, self._disabled_routers):
            if not disabled.router.is_from_site_label:
                self._close_route(disabled, routers)

    def _close_route(self, disabled: DisabledRouter, routers: Iterable[Definition]) -> None:
        """Narrow the routers of the same project, and of the projects that share the host name.

        A narrowed router may be a login too, so the routers below it are narrowed as well.
        """
        narrowed: list[tuple[str, ProxyObject]] = []
        for router in routers:
            projects = {disabled.member.container.project, router.author.container.project}
            if router.proxy_object.is_from_site_label and len(projects) == 1:
                continue  # `restrict_site_labels` has narrowed it
            names = {name for name, login in narrowed if may_take_over(router.proxy_object, login, name)}
            names.update(disabled.list_bypassed_host_names(router.proxy_object, router.author))
            for name in sorted(names):
                if self._ownership.is_shared(name, *projects):
                    narrowed.append((name, router.proxy_object))
                    _add_condition(router, disabled.match_other_requests(name))
                    other = disabled.member.container.name
                    fields = {"router": router.proxy_object.name, "name": name, "other": other}
                    self._report(codes.SITE_PATHS_CLOSED, router.author, [name], **fields)

    def _report(self, kind: FindingType, member: Member, host_names: Iterable[str], **fields: object) -> None:
        self.table.problems.append(Problem.of(kind, member, host_names, **fields))

"""Build the objects for the proxies, so that a container gets only the requests that its own labels admit. No I/O.

The *default* of a service or a middleware is the definition of the oldest container that is up. It has the plain name,
and applies to files, entry points, and the containers without a definition of their own.

Each served version of a router (see `versions`) gets exactly its dependencies and its backends. Where one of them
differs from the default, the router gets the variant NAME~ROUTER. Further versions of a router are NAME~2, and so on.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from weave.api import codes
from weave.api.traffic.sites import ProxyType
from weave.traffic.sites.routing.declarations import Declarations, Dependencies, includes_middlewares, resolve
from weave.traffic.sites.routing.versions import Availability, Exclusion, Version, VersionSelector
from weave.traffic.sites.state import Member
from weave.traffic.sites.traefik.objects import ROUTERS, SERVICES, ObjectName, ProxyObject, Server

VARIANT_SEPARATOR = "~"
"""No label can define a name with this character."""

Servers = dict[Member, Server | None]


@dataclass(slots=True)
class Definition:
    """An object as the proxies get it, with the containers that define it."""

    proxy_object: ProxyObject
    servers: Servers
    """The containers that have the object. For a service, those that get its requests, each with its server."""
    is_suppressed: bool = False
    """Traefik does not get this router of `weave.site`, because other routers have its whole host name."""
    needs_traefik: bool = False
    """Caddy does not get this router of `weave.site`, because a Traefik router may restrict its clients."""

    @property
    def author(self) -> Member:
        """Return the container whose labels are used."""
        return next(iter(self.servers))

    def applies_to(self, proxy_type: ProxyType) -> bool:
        """Return whether the proxies of a type get the object."""
        if proxy_type is ProxyType.TRAEFIK:
            return not self.is_suppressed
        return self.proxy_object.is_from_site_label and not self.needs_traefik


class DefinitionBuilder:
    """Turns the declarations of all containers into `definitions`, and lists the `exclusions`."""

    def __init__(self, availability: Mapping[Declarations, Availability]) -> None:
        """`availability` has the containers from the oldest to the newest."""
        ordered = sorted(availability, key=lambda own: not availability[own].is_up)
        self._definers: dict[ObjectName, list[Declarations]] = {}
        for own in ordered:
            for name in own.objects:
                if name not in own.rejected and name not in own.copies:
                    self._definers.setdefault(name, []).append(own)
        self._defaults = {
            name: first.objects[name] for name, (first, *_) in self._definers.items() if name.kind != ROUTERS
        }
        self._selector = VersionSelector(dict(reversed([*availability.items()])), self._defaults)
        self._position = {own: position for position, own in enumerate(ordered)}
        self.exclusions = [*self._selector.exclusions]
        self.definitions = {name: self._define_default(default) for name, default in self._defaults.items()}
        for name in self._definers:
            for number, version in enumerate(sorted(self._selector.list_served(name), key=self._position_of), start=1):
                self._define_router(version, name if number == 1 else _variant_of(name, str(number)))

    def list_differences(self) -> Iterator[tuple[ObjectName, Member, Member]]:
        """Yield each object that a container defines differently from the default, with the default's author."""
        for name, default in self._defaults.items():
            author, *others = self._definers[name]
            for own in others:
                if own.objects[name].options != default.options:
                    yield name, own.member, author.member

    def _position_of(self, version: Version) -> int:
        return min(self._position[own] for own in version.definers)

    def _define_default(self, default: ProxyObject) -> Definition:
        name = default.name
        dependencies = resolve(default, self._defaults)
        if name.kind == SERVICES:
            definers = [own for own in self._definers[name] if self._has_middlewares_of(own, name, dependencies)]
        else:
            definers = [own for own in self._definers[name] if own.objects[name].options == default.options]
        proxy_object = default.with_references(lambda reference: self._plain_name(reference, dependencies))
        return Definition(proxy_object, {own.member: own.objects[name].server for own in definers})

    def _has_middlewares_of(self, own: Declarations, service: ObjectName, applied: Dependencies) -> bool:
        return includes_middlewares(applied, resolve(own.objects[service], self._defaults, own))

    def _plain_name(self, name: ObjectName, dependencies: Dependencies) -> str:
        """Return the name of a dependency. A missing one must not resolve to a default or to a variant."""
        is_ambiguous = name in self._defaults or (VARIANT_SEPARATOR in name.name and "@" not in name.name)
        return name.name + VARIANT_SEPARATOR if dependencies[name] is None and is_ambiguous else name.name

    def _define_router(self, version: Version, router_name: ObjectName) -> None:
        definers = sorted(version.definers, key=self._position.__getitem__)
        members: Servers = dict.fromkeys(own.member for own in definers)
        used = {
            name: Definition(
                ProxyObject(name, options), self._select_servers(version, name) if name.kind == SERVICES else members
            )
            for name, options in version.dependencies.items()
            if options is not None
        }
        variants = self._find_variants(used, version.dependencies)
        names = {name: self._plain_name(name, version.dependencies) for name in version.dependencies}
        names |= {name: _variant_of(name, router_name.name).name for name in variants}
        for name, definition in used.items():
            if name in variants:
                self._add(_variant_of(name, router_name.name), definition, names)
        self._add(router_name, Definition(version.router, members), names)

    def _add(self, name: ObjectName, definition: Definition, references: Mapping[ObjectName, str]) -> None:
        proxy_object = replace(definition.proxy_object.with_references(references.__getitem__), name=name)
        self.definitions[name] = Definition(proxy_object, definition.servers)

    def _find_variants(self, used: Mapping[ObjectName, Definition], dependencies: Dependencies) -> set[ObjectName]:
        """Return the dependencies that differ from their defaults, and those that refer to one."""
        pending = [name for name in dependencies if not self._is_default(name, used.get(name))]
        users: dict[ObjectName, list[ObjectName]] = {}
        for name, definition in used.items() if pending else ():
            for reference in definition.proxy_object.references():
                users.setdefault(reference, []).append(name)
        differing = set()
        while pending:
            differing.add(name := pending.pop())
            pending += users.pop(name, ())
        return differing & used.keys()

    def _is_default(self, name: ObjectName, definition: Definition | None) -> bool:
        if definition is None or name not in self._defaults:
            return definition is None and name not in self._defaults
        has_same_servers = name.kind != SERVICES or definition.servers == self.definitions[name].servers
        return has_same_servers and definition.proxy_object.options == self._defaults[name].options

    def _select_servers(self, version: Version, service: ObjectName) -> Servers:
        """Return the servers of a service that get a router's requests."""
        backends = set(version.backends)
        return {
            own.member: own.objects[service].server
            for own in self._definers[service]
            if own in backends or self._admit_foreign_router(own, version, service)
        }

    def _admit_foreign_router(self, own: Declarations, version: Version, service: ObjectName) -> bool:
        """Return whether another workload's router may use a container's service; record it if that is a bypass."""
        is_main_service = service.name == version.options["service"]
        if version.name in own.objects or any(other.replica_set == own.replica_set for other in version.definers):
            return False
        if is_main_service and all(other.objects[version.name].has_default_service for other in version.definers):
            return False
        bypassed = self._selector.find_bypassed_router(own, version) if is_main_service else None
        if bypassed is None and self._has_middlewares_of(own, service, version.dependencies):
            return True
        author = version.definers[0].member
        self.exclusions.append(
            Exclusion(codes.SITE_BACKEND_EXCLUDED, own.member, version.router, author, bypassed or service)
        )
        return False


def _variant_of(name: ObjectName, suffix: str) -> ObjectName:
    return name._replace(name=f"{name.name}{VARIANT_SEPARATOR}{suffix}")

"""Select the objects of one proxy, if several proxies serve different networks. No I/O.

A public proxy must get neither the dashboard of an internal proxy, nor the host names and logins of its sites.
"""

from dataclasses import dataclass, replace

from weave.traffic.sites.routing.definitions import Definition
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.state import Member, Memberships
from weave.traffic.sites.traefik.objects import MIDDLEWARES, ROUTERS, SERVICES, ObjectName, ProxyObject

UNREACHABLE_SERVICE = ObjectName("http", SERVICES, "weave:unreachable")
"""Has no server, so it answers 503. No label can define a name with a colon."""


@dataclass(frozen=True, slots=True)
class ProxyScope:
    """The part of the table that belongs to a proxy in some networks."""

    table: SiteTable
    memberships: Memberships
    workload: str = ""

    @classmethod
    def of(cls, table: SiteTable, proxy: Member) -> ProxyScope:
        """Return the scope of a running proxy."""
        return cls(table, proxy.memberships, table.proxies[proxy])

    def includes(self, definition: Definition) -> bool:
        """Return whether the proxy reaches the containers behind an object or, without any, those that define it."""
        if not self.table.has_several_proxies:
            return True
        if backends := self._list_backends(definition):
            return any(map(self._can_reach, backends))
        if definition.proxy_object.name.kind != MIDDLEWARES and self._is_of_other_proxy(definition):
            return False
        return any(self._can_reach(member) or not member.container.addresses for member in definition.servers)

    def select_definitions(self) -> dict[ObjectName, Definition]:
        """Return the objects for a Traefik.

        Entry points and files cannot follow a renamed middleware. So the proxy's own middleware also has its original
        name, and the other project's middleware of that name becomes NAME:shared. Each router keeps its definition.
        """
        selected = self._select_with_references()
        own_names = self.table.renamed_proxy_middlewares.get(self.workload)
        if not own_names:
            return selected
        displaced = {name: f"{name.name}:shared" for name in own_names}
        definitions = {}
        for definition in selected.values():
            renamed = definition.proxy_object.with_names(displaced)
            definitions[renamed.name] = replace(definition, proxy_object=renamed)
        return definitions | {name: definitions[own] for name, own in own_names.items() if own in definitions}

    def _select_with_references(self) -> dict[ObjectName, Definition]:
        """Return the objects in the proxy's scope, and all that they refer to."""
        definitions = self.table.definitions
        selected = {name: definition for name, definition in definitions.items() if self.includes(definition)}
        if len(selected) == len(definitions):
            return selected
        selected |= self._build_placeholders(selected)
        pending = list(selected.values())
        while pending:
            for reference in pending.pop().proxy_object.references():
                if reference in definitions and reference not in selected:
                    selected[reference] = definitions[reference]
                    pending.append(definitions[reference])
        return selected

    def _build_placeholders(self, selected: dict[ObjectName, Definition]) -> dict[ObjectName, Definition]:
        """Return a router that answers 503 for each router out of scope that may be the login of a served site."""
        served = [router for router in selected.values() if router.proxy_object.is_http_router]
        host_names = {name for router in served for name in router.proxy_object.rule.host_names}
        with_catch_all = {
            router.author.container.project for router in served if not router.proxy_object.rule.is_confined
        }
        placeholders = {}
        for definition in self.table.routers():
            router = definition.proxy_object
            if not router.is_http_router or router.name in selected or self._is_of_other_proxy(definition):
                continue
            has_served_name = not router.rule.is_confined or not host_names.isdisjoint(router.rule.host_names)
            if has_served_name or definition.author.container.project in with_catch_all:
                options = router.options | {"service": UNREACHABLE_SERVICE.name}
                placeholders[router.name] = replace(definition, proxy_object=replace(router, options=options))
                placeholders[UNREACHABLE_SERVICE] = Definition(ProxyObject(UNREACHABLE_SERVICE, {}), {})
        return placeholders

    def _list_backends(self, definition: Definition) -> list[Member]:
        service = self.table.service_of(definition) if definition.proxy_object.name.kind == ROUTERS else definition
        return [member for member, server in (service or definition).servers.items() if server and server.port]

    def _is_of_other_proxy(self, definition: Definition) -> bool:
        return all(self.table.proxies.get(member, self.workload) != self.workload for member in definition.servers)

    def _can_reach(self, member: Member) -> bool:
        return self.table.find_backend_ip(member, self.memberships) is not None

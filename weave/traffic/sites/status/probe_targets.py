"""List the sites that `weave check` requests from a proxy. No I/O."""

from collections.abc import Iterator, Sequence

from weave.api.diagnosis.site_proxies import LocalProxy, ProxiedSite, SiteBackend
from weave.api.traffic.sites import ProxyType
from weave.model.go_booleans import FALSE
from weave.traffic.sites.proxies.scope import ProxyScope
from weave.traffic.sites.routing.definitions import Definition
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.state import Member, SiteSettings
from weave.traffic.sites.traefik.objects import ObjectName
from weave.traffic.sites.traefik.rules import RuleError, find_routed_prefix, may_match_host_name, parse_rule


def describe_proxy(table: SiteTable, settings: SiteSettings, proxy: Member, *, is_outdated: bool) -> LocalProxy:
    """Return a proxy with its sites. Of several routers for one host name, prefer that of the shortest prefix."""
    workload = table.proxies[proxy]
    proxy_type = settings.proxies[workload]
    scope = ProxyScope.of(table, proxy)
    routers = [router for router in table.routers() if router.applies_to(proxy_type) and scope.includes(router)]
    routers = [router for router in routers if router.proxy_object.is_http_router]
    catch_alls = [router for router in routers if not router.proxy_object.rule.is_confined]
    if not all(_is_safe_to_request(table, router) for router in catch_alls):
        catch_alls = []
    sites = [site for router in routers for site in _list_sites(table, proxy, router, catch_alls)]
    sites.sort(key=lambda site: (site.name, bool(site.routed_prefix), -len(site.routed_prefix)))
    by_name = {site.name: site for site in sites}
    return LocalProxy(
        proxy.container.container_id,
        proxy.container.name,
        workload,
        sorted((address.ip for address, _ in proxy.container.addresses), key=lambda address: address.version),
        [*by_name.values()],
        is_caddy=proxy_type is not ProxyType.TRAEFIK,
        is_outdated=is_outdated,
    )


def _is_safe_to_request(table: SiteTable, router: Definition) -> bool:
    """Return whether a request can neither leave the network, nor loop through a proxy."""
    servers = (table.service_of(router) or router).servers
    provider = router.proxy_object.options["service"].partition("@")[2]
    return provider in ("", "internal") and not any(
        server and (not server.port or member in table.proxies) for member, server in servers.items()
    )


def _list_sites(
    table: SiteTable, proxy: Member, router: Definition, catch_alls: Sequence[Definition]
) -> Iterator[ProxiedSite]:
    servers = (table.service_of(router) or router).servers
    members = table.hosts.select(servers)
    with_port = {member: server for member in members if (server := servers[member]) and server.port}
    backends = [
        SiteBackend(address, server.port, server.scheme == "https")
        for member, server in with_port.items()
        if (address := table.find_backend_ip(member, proxy.memberships))
    ]
    if not members or (with_port and not backends) or not _is_safe_to_request(table, router):
        return
    options = router.proxy_object.options
    other_rules = [other.proxy_object.rule for other in catch_alls if servers.keys().isdisjoint(other.servers)]
    references = _list_references(table, router)
    tls = options.get("tls", "false")
    lacks_resolver = "certresolver" not in tls if isinstance(tls, dict) else tls not in FALSE
    for name in router.proxy_object.rule.host_names:
        if "." in name or router.proxy_object.is_from_site_label:  # no client uses the name of a default rule
            yield ProxiedSite(
                name,
                backends,
                routed_prefix=_find_routed_prefix(options["rule"], name),
                has_entry_points=bool(options.get("entrypoints")),
                may_use_default_certificate=lacks_resolver,
                has_catch_all=any(may_match_host_name(rule, name) for rule in other_rules),
                login_urls=_list_login_urls(table, references),
                foreign_references=[str(used) for used in references if _is_foreign(used)],
            )


def _list_references(table: SiteTable, router: Definition) -> list[ObjectName]:
    """Return the services and middlewares of a router, including those in chains."""
    names = router.proxy_object.references()
    for name in names:  # the list grows
        if (used := table.definitions.get(name)) is not None:
            names += [other for other in used.proxy_object.references() if other not in names]
    return names


def _is_foreign(reference: ObjectName) -> bool:
    return reference.name.partition("@")[2] not in ("", "internal")


def _list_login_urls(table: SiteTable, references: Sequence[ObjectName]) -> list[str]:
    """Return the addresses of the `forwardAuth` middlewares."""
    options = (used.proxy_object.options for name in references if (used := table.definitions.get(name)) is not None)
    return [*filter(None, (str(own.get("forwardauth", {}).get("address", "")) for own in options))]


def _find_routed_prefix(rule: str, host_name: str) -> str:
    try:
        return find_routed_prefix(parse_rule(rule), host_name)
    except RuleError:  # weave has narrowed the rule, which is now nested too deeply
        return ""

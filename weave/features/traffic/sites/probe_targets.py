"""List the sites that `weave check` requests from a proxy. No I/O."""

from collections.abc import Iterator

from weave.api.site_proxies import LocalProxy, ProxiedSite, SiteBackend
from weave.api.sites import ProxyType
from weave.features.traffic.sites.scope import ProxyScope
from weave.features.traffic.sites.state import Member, SiteSettings
from weave.features.traffic.sites.table import Definition, SiteTable
from weave.features.traffic.sites.traefik.labels import FALSE
from weave.features.traffic.sites.traefik.rules import RuleError, matches_all_requests, parse_rule


def describe_proxy(table: SiteTable, settings: SiteSettings, proxy: Member, *, is_outdated: bool) -> LocalProxy:
    """Return a proxy with its sites. Of several routers for one host name, prefer a router for the path `/`."""
    workload = table.proxies[proxy]
    proxy_type = settings.proxies[workload]
    scope = ProxyScope.of(table, proxy)
    routers = (router for router in table.routers() if router.applies_to(proxy_type) and scope.includes(router))
    sites = [site for router in routers for site in _list_sites(table, proxy, router)]
    by_name = {site.name: site for site in sorted(sites, key=lambda site: (site.name, site.is_root_routed))}
    return LocalProxy(
        proxy.container.container_id,
        proxy.container.name,
        workload,
        sorted((address.ip for address, _ in proxy.container.addresses), key=lambda address: address.version),
        [*by_name.values()],
        is_caddy=proxy_type is not ProxyType.TRAEFIK,
        is_outdated=is_outdated,
    )


def _list_sites(table: SiteTable, proxy: Member, router: Definition) -> Iterator[ProxiedSite]:
    servers = (table.service_of(router) or router).servers
    members = table.hosts.select(servers)
    with_port = {member: server for member in members if (server := servers[member]) and server.port}
    backends = [
        SiteBackend(address, server.port, server.scheme == "https")
        for member, server in with_port.items()
        if (address := member.address_for(proxy.memberships, table.networks))
    ]
    if router.proxy_object.name.protocol != "http" or not members or (with_port and not backends):
        return
    if not with_port.keys().isdisjoint(table.proxies):  # a router that points to a proxy may loop
        return
    options = router.proxy_object.options
    provider = options["service"].partition("@")[2]
    if provider not in ("", "internal") or any(server and not server.port for server in servers.values()):
        return  # the request could leave the network
    tls = options.get("tls", "false")
    lacks_resolver = "certresolver" not in tls if isinstance(tls, dict) else tls not in FALSE
    for name in router.proxy_object.rule.host_names:
        if "." in name or router.proxy_object.is_from_site_label:  # no client uses the name of a default rule
            yield ProxiedSite(
                name, backends, _is_root_routed(options["rule"], name), bool(options.get("entrypoints")), lacks_resolver
            )


def _is_root_routed(rule: str, host_name: str) -> bool:
    try:
        return matches_all_requests(parse_rule(rule), host_name)
    except RuleError:  # weave has narrowed the rule, which is now nested too deeply
        return False

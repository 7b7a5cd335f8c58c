"""Render the site table for one proxy: as Traefik's dynamic configuration, or as a Caddyfile. No I/O.

A Caddyfile gets only validated host names, IPs and ports, so no label can add a directive. Without
`stream_close_delay`, each change of any site would close the WebSockets of all sites. There is no `fail_duration`:
Caddy counts a cancelled upload as a failure, so any visitor could take the containers of a site out of service.
"""

from collections.abc import Collection, Sequence
from hashlib import blake2s

from weave.api.replacements import MAX_HOLD_S
from weave.api.traffic.sites import PROVIDER_PORT, ProxyType
from weave.model.addresses import IPAddress, join_host_port
from weave.traffic.sites.proxies.revisions import Document, build_document
from weave.traffic.sites.proxies.scope import ProxyScope
from weave.traffic.sites.routing.definitions import Definition
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.state import Memberships
from weave.traffic.sites.traefik.allow_lists import exclude_gateways
from weave.traffic.sites.traefik.labels import Options
from weave.traffic.sites.traefik.objects import MIDDLEWARES, SERVICES

CADDYFILE_HEADER = """\
# weave generates this file from the label weave.site. Put global options and other sites in /etc/caddy/*.caddy.
import /etc/caddy/*.caddy

(weave_upstream) {
	lb_policy round_robin
	lb_try_duration 5s
	stream_close_delay 24h
}
"""
FAILOVER_DIAL_TIMEOUT_MS = 1500
"""How long Caddy waits for one of several backends. An only backend gets the whole hold of an update."""
_REVISION_SITE = """
# The router reads here which revision of this file Caddy has loaded.
http://127.0.0.1:{port} {{
	bind 127.0.0.1
	header Weave-Retry {retry_count}
	respond {revision}
}}
"""


def render_traefik(
    table: SiteTable, memberships: Memberships, workload: str = "", gateways: Collection[IPAddress] = ()
) -> Document:
    """Return the document for a Traefik in these networks. `gateways` are the IPs of its host's Docker bridges."""
    config: Options = {}
    definitions = ProxyScope(table, memberships, workload).select_definitions()
    for name, definition in definitions.items():
        options = definition.proxy_object.options
        if name.kind == SERVICES:
            options = _render_service(table, definition, memberships)
        elif name.kind == MIDDLEWARES:
            options = exclude_gateways(options, gateways)
        if options and definition.applies_to(ProxyType.TRAEFIK):
            config.setdefault(name.protocol, {}).setdefault(name.kind, {})[name.name] = options
    return build_document(config, definitions.values())


def _render_service(table: SiteTable, service: Definition, memberships: Memberships) -> Options:
    """Return the options of a service. An HTTP service without servers answers 503; another one is left out."""
    options = service.proxy_object.options
    servers = _list_servers(table, service, memberships)
    balancer = {**options.get("loadbalancer", {}), **({"servers": servers} if servers else {})}
    if service.proxy_object.name.protocol == "http":
        return {**options, "loadbalancer": {"passhostheader": "true", **balancer}}  # Traefik rejects an empty section
    return {**options, "loadbalancer": balancer} if servers else {}


def _list_servers(table: SiteTable, service: Definition, memberships: Memberships) -> list[dict[str, str]]:
    is_http = service.proxy_object.name.protocol == "http"
    servers = {}
    for member, server in service.servers.items():
        assert server is not None
        if not server.port:
            servers[member] = dict(server.options)
        elif (address := table.find_backend_ip(member, memberships)) is not None:
            endpoint = join_host_port(str(address), server.port)
            target = {"url": f"{server.scheme}://{endpoint}"} if is_http else {"address": endpoint}
            servers[member] = {**server.options, **target}
    unique = {tuple(sorted(servers[member].items())) for member in table.hosts.select(servers)}
    return [dict(server) for server in sorted(unique)]


def render_caddyfile(table: SiteTable, memberships: Memberships, proxy_type: ProxyType) -> str:
    """Return the Caddyfile for a Caddy that is in these networks."""
    scheme = "http" if proxy_type is ProxyType.CADDY_HTTP else "https"
    blocks = {}
    for router in filter(ProxyScope(table, memberships).includes, table.routers()):
        if router.applies_to(proxy_type) and (service := table.service_of(router)) is not None:
            [host_name] = router.proxy_object.rule.host_names
            handler = _render_caddy_handler([server["url"] for server in _list_servers(table, service, memberships)])
            blocks[host_name] = f"\n{scheme}://{host_name} {{\n\t{handler}\n}}\n"
    return CADDYFILE_HEADER + "".join(blocks[host_name] for host_name in sorted(blocks))


def _render_caddy_handler(upstreams: Sequence[str]) -> str:
    if not upstreams:
        return "respond 503"
    timeout_ms = FAILOVER_DIAL_TIMEOUT_MS if len(upstreams) > 1 else MAX_HOLD_S * 1000
    lines = ["import weave_upstream", "transport http {", f"\tdial_timeout {timeout_ms}ms", "}"]
    options = "".join(f"\t\t{line}\n" for line in lines)
    return f"reverse_proxy {' '.join(upstreams)} {{\n{options}\t}}"


def revision_of(caddyfile: str) -> str:
    """Return the revision of a result of `render_caddyfile`."""
    return blake2s(caddyfile.encode(), digest_size=8).hexdigest()


def add_revision_site(caddyfile: str, retry_count: int) -> str:
    """Return a Caddyfile with the site that `caddy_monitor` polls.

    A new `retry_count` makes Caddy reload the same revision. Caddy would ignore a changed comment.
    """
    revision = revision_of(caddyfile)
    return caddyfile + _REVISION_SITE.format(port=PROVIDER_PORT, revision=revision, retry_count=retry_count)

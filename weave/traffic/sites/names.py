"""Resolve the host names of sites to their proxies, and answer the queries of the LAN's resolvers.

Only the host names in the operator's domains resolve, so a label cannot redirect other names. The server for the LAN
refuses all other domains. It gets a domain's public records only from the upstream servers that the operator has named:
the host's own resolver is usually the one that forwards the domain to weave.

A stopped site resolves to all running proxies until its name is released. While no proxy runs, the answer is NODATA.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.traffic.services import ServiceReport
from weave.api.traffic.sites import LAN_DNS_PORT, normalise_host_name
from weave.dns.labels import labels_of
from weave.dns.records.record_store import RecordStore
from weave.dns.server import DnsConfig, DnsServer
from weave.model.addresses import IPAddress, IPNetwork, ip_address
from weave.model.names import PeerName
from weave.traffic.sites.routing.ownership import host_name_of
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.state import Member, SiteSettings
from weave.traffic.sites.status.report import SiteList

PublicAddresses = Mapping[IPAddress, frozenset[IPAddress]]

UNANSWERED_WARNING_S = 300.0
"""How long an unanswered query is reported: long enough to run a check after a failed ACME challenge."""


def find_public_addresses(
    services: Sequence[ServiceReport],
    external_ips: Mapping[str, Iterable[IPAddress]],
    table: SiteTable,
    host_ips: Mapping[PeerName, IPAddress],
    nicknames: Mapping[PeerName, str],
) -> PublicAddresses:
    """Map service IPs and container IPs to the IPs at which the LAN reaches them.

    These are the external IPs of their services. A proxy without one has the IPs of the hosts that publish it.
    `external_ips` comes from the definitions, because a report omits an external IP until its VIP is requested.
    """
    public: dict[IPAddress, frozenset[IPAddress]] = {}
    for service in services:
        external = frozenset(external_ips[service["Name"]])
        for text in (
            (*service["Addresses"], *(backend["Address"] for backend in service["Backends"])) if external else ()
        ):
            public[ip_address(text)] = external | public.get(ip_address(text), frozenset())
    for proxy in table.proxies:
        own = [address.ip for address, _ in proxy.container.addresses]
        external = frozenset[IPAddress]().union(*(public.get(address, ()) for address in own))
        hosts = _list_publishing_hosts(proxy, services, nicknames) & table.hosts.serving or {proxy.peer}
        if addresses := external or frozenset(host_ips[peer] for peer in hosts if peer in host_ips):
            public |= dict.fromkeys(own, addresses)
    return public


def _list_publishing_hosts(
    proxy: Member, services: Iterable[ServiceReport], nicknames: Mapping[PeerName, str]
) -> set[PeerName]:
    """Return a proxy's own host or, if the proxy has no `ports`, the hosts of `--publish`."""
    if not proxy.container.lacks_web_ports:
        return {proxy.peer}
    own = {str(address.ip) for address, _ in proxy.container.addresses}
    selecting = (service for service in services if any(row["Address"] in own for row in service["Backends"]))
    names = {name for service in selecting for name in service.get("Publish", ())}
    return {peer for peer, nickname in nicknames.items() if nickname in names}


def resolve_sites(
    sites: SiteList, table: SiteTable, settings: SiteSettings, public: PublicAddresses
) -> dict[str, frozenset[IPAddress]]:
    """Return the IPs of each host name in the domains: those of its proxies, and preferably of those that are up.

    A stopped site keeps its name while its project has the claim. It has no networks, so it resolves to all proxies.
    """
    suffixes = tuple(f".{domain}" for domain in settings.domains)

    def addresses_of(proxies: set[Member]) -> frozenset[IPAddress]:
        selected = table.hosts.select(proxies) or proxies
        own = [address.ip for proxy in selected for address, _ in proxy.container.addresses]
        return frozenset[IPAddress]().union(*(public.get(address, ()) for address in own))

    of_all_proxies = addresses_of({proxy for proxy in table.proxies if proxy.peer in table.hosts.serving})
    names = dict.fromkeys(map(host_name_of, settings.claims) if settings.proxies else (), of_all_proxies)
    names |= {name: addresses_of(proxies) for name, proxies in sites.proxies_by_host_name.items() if proxies}
    return {
        name: addresses
        for name, addresses in names.items()
        if f".{name}".endswith(suffixes) and normalise_host_name(name)
    }


def list_server_warnings(server: DnsServer) -> list[Finding]:
    """Report each IP at which a server cannot listen, and a recent query that no upstream server answered."""
    warnings = [codes.DNS_NOT_LISTENING.finding(message=message) for message in server.problems]
    if unanswered := server.last_unanswered_query(trio.current_time() - UNANSWERED_WARNING_S):
        warnings.append(codes.SITE_UPSTREAM_UNRESPONSIVE.finding(name=unanswered[0].removesuffix(".")))
    return warnings


class LanDnsServer:
    """Owns the DNS server at the host's own IPs, which starts when a domain is first opened to the LAN."""

    def __init__(
        self,
        record_store: RecordStore,
        host_ips: Callable[[], Sequence[IPAddress]],
        container_subnets: Callable[[], Sequence[IPNetwork]],
    ) -> None:
        self._record_store = record_store
        self._host_ips = host_ips
        self._container_subnets = container_subnets
        self._server: DnsServer | None = None
        self._is_needed = trio.Event()

    def list_warnings(self) -> list[Finding]:
        """Return the warnings of the server, if it runs."""
        return [] if self._server is None else list_server_warnings(self._server)

    def set_domains(self, settings: SiteSettings) -> None:
        """Serve those domains that have subnets, to all these subnets and to containers, at the host's current IPs."""
        domains = settings.domains
        zones = {labels_of(name): settings.upstreams.get(name, ()) for name, subnets in domains.items() if subnets}
        if zones and self._server is None:
            self._server = DnsServer(self._record_store, DnsConfig(port=LAN_DNS_PORT, is_authoritative_only=True))
            self._is_needed.set()
        if self._server is not None:
            self._server.set_zones(zones)
            self._server.serve([*self._container_subnets(), *(net for subnets in domains.values() for net in subnets)])
            self._server.listen(self._host_ips() if zones else ())

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        task_status.started()
        await self._is_needed.wait()
        assert self._server is not None
        await self._server.run()

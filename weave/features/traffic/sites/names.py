"""Resolve the host names of sites to their proxies, and answer the queries of the LAN's resolvers.

Only the host names in the operator's domains resolve, so a label cannot redirect other names. The server for the LAN is
authoritative only: it refuses all other domains, and never forwards a query.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import trio

from weave.api.services import ServiceReport
from weave.api.sites import LAN_DNS_PORT, normalise_host_name
from weave.dns import DnsConfig, DnsServer, RecordStore
from weave.dns.labels import labels_of
from weave.features.traffic.sites.report import SiteList
from weave.features.traffic.sites.state import Member
from weave.features.traffic.sites.table import SiteTable
from weave.model.addresses import IPAddress, IPNetwork, ip_address
from weave.model.names import PeerName

PublicAddresses = Mapping[IPAddress, frozenset[IPAddress]]


def find_public_addresses(
    services: Iterable[ServiceReport], table: SiteTable, host_ips: Mapping[PeerName, IPAddress]
) -> PublicAddresses:
    """Map service IPs and container IPs to the IPs at which the LAN reaches them.

    These are the external IPs of their services. A proxy without one is expected to publish its ports on its host.
    """
    public: dict[IPAddress, frozenset[IPAddress]] = {}
    for service in services:
        external = frozenset(ip_address(vip["Address"]) for vip in service["Outside"])
        for text in (
            (*service["Addresses"], *(backend["Address"] for backend in service["Backends"])) if external else ()
        ):
            public[ip_address(text)] = external | public.get(ip_address(text), frozenset())
    for proxy in table.proxies:
        own = [address.ip for address, _ in proxy.container.addresses]
        external = frozenset[IPAddress]().union(*(public.get(address, ()) for address in own))
        if external or proxy.peer in host_ips:
            public |= dict.fromkeys(own, external or frozenset({host_ips[proxy.peer]}))
    return public


def resolve_sites(
    sites: SiteList, table: SiteTable, domains: Iterable[str], public: PublicAddresses
) -> dict[str, frozenset[IPAddress]]:
    """Return the IPs of each host name in these domains: those of its proxies, and preferably of those that are up."""
    suffixes = tuple(f".{domain}" for domain in domains)

    def addresses_of(proxies: set[Member]) -> frozenset[IPAddress]:
        selected = table.hosts.select(proxies) or proxies
        own = [address.ip for proxy in selected for address, _ in proxy.container.addresses]
        return frozenset[IPAddress]().union(*(public.get(address, ()) for address in own))

    return {
        name: addresses_of(proxies)
        for name, proxies in sites.proxies_by_host_name.items()
        if f".{name}".endswith(suffixes) and normalise_host_name(name) and proxies
    }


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

    @property
    def problems(self) -> list[str]:
        """Return the error of each IP at which the server cannot listen."""
        return [] if self._server is None else self._server.problems

    def set_domains(self, domains: Mapping[str, Sequence[IPNetwork]]) -> None:
        """Serve those domains that have subnets, to all these subnets and to containers, at the host's current IPs."""
        zones = [labels_of(domain) for domain, subnets in domains.items() if subnets]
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

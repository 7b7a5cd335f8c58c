"""Derive the site table, the list of sites and the proxies' documents from the replica, once for each change."""

from collections.abc import Callable, Collection, Mapping
from functools import cached_property

from weave.api.traffic.sites import ProxyType
from weave.controllers.lww import PerPeerMap
from weave.controllers.presence.view import Presence
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.sites.gossip import SiteContainer
from weave.traffic.sites.proxies.documents import render_caddyfile, render_traefik
from weave.traffic.sites.proxies.revisions import Document
from weave.traffic.sites.routing.table import build_table
from weave.traffic.sites.state import Member, Memberships, ServingHosts, SiteSettings
from weave.traffic.sites.status.report import SiteList, list_sites

Members = Mapping[tuple[PeerName, str], Member]


def parse_members(containers: PerPeerMap[str, SiteContainer], previous: Members) -> Members:
    """Return the containers of all hosts. Only the labels of a changed entry are parsed again."""
    members = {}
    for container_id in containers.all_keys():
        for peer, container in containers.entries_by_peer(container_id).items():
            known = previous.get((peer, container_id))
            is_current = known is not None and known.container is container
            members[peer, container_id] = known if known is not None and is_current else Member.parse(peer, container)
    return members


class SiteView:
    """An immutable snapshot of all sites."""

    def __init__(
        self,
        members: Members,
        settings: SiteSettings,
        presence: Presence,
        networks: NetworkMap,
        nicknames: Callable[[], Mapping[PeerName, str]],
        list_gateways: Callable[[], Collection[IPAddress]],
    ) -> None:
        self.settings = settings
        unknown = {peer for peer, _ in members if peer not in presence.states} if presence.is_starting else set()
        hosts = ServingHosts(presence.serving, presence.standby | unknown)
        self.table = build_table(members.values(), settings, hosts, networks)
        self._local_peer = presence.local_peer
        self._nicknames = nicknames
        self._list_gateways = list_gateways
        self._documents: dict[str, Document] = {}

    @cached_property
    def sites(self) -> SiteList:
        """Return the list of sites."""
        return list_sites(self.table, self.settings, self._nicknames())

    def local_proxies(self, *types: ProxyType) -> dict[str, Member]:
        """Return this host's proxies of these types, by container id."""
        return {
            proxy.container.container_id: proxy
            for proxy, workload in self.table.proxies.items()
            if proxy.peer == self._local_peer and self.settings.proxies[workload] in types
        }

    def traefik_document(self, container_id: str) -> Document | None:
        """Return the configuration for a local Traefik; None for any other container."""
        if container_id not in self._documents:
            proxy = self.local_proxies(ProxyType.TRAEFIK).get(container_id)
            if proxy is None:
                return None
            self._documents[container_id] = render_traefik(
                self.table, proxy.memberships, self.table.proxies[proxy], self._list_gateways()
            )
        return self._documents[container_id]

    def forget_documents(self) -> None:
        """Render the documents again at the next poll, because the host may have another bridge."""
        self._documents.clear()

    def caddyfiles(self) -> dict[str, str]:
        """Return the Caddyfile of each Caddy workload, for the networks of its containers on this host."""
        memberships: dict[str, Memberships] = {}
        for proxy in self.local_proxies(ProxyType.CADDY, ProxyType.CADDY_HTTP).values():
            workload = self.table.proxies[proxy]
            memberships[workload] = memberships.get(workload, proxy.memberships) & proxy.memberships
        return {
            workload: render_caddyfile(self.table, memberships.get(workload, frozenset()), proxy_type)
            for workload, proxy_type in self.settings.proxies.items()
            if proxy_type is not ProxyType.TRAEFIK
        }

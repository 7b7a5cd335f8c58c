"""Find the host that SNATs each client, and describe the resulting contents of this host's egress tables."""

from collections.abc import Collection, Mapping

from weave.api.traffic.egress import EgressRule
from weave.config.settings import Settings
from weave.controllers.hosts.directory import HostDirectory
from weave.controllers.presence.controller import PresenceController
from weave.dns.forwarder.upstream import read_host_resolvers
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.naming import derive_peer_mac
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.ruleset import EgressBridge, EgressTableContents
from weave.traffic.egress.state import (
    EgressClient,
    block_protected_egress_ips,
    egress_exempt_networks,
    find_bypass_ips,
    find_source_routes,
)
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.core.election import VipRequest

_MAC_PURPOSE = "egress"


class EgressPlanner:
    """Reads the owners of the egress IPs and the `--via` hosts, and changes nothing."""

    def __init__(
        self,
        settings: Settings,
        *,
        clients: EgressClientTracker,
        mesh: MeshService,
        datapath: Datapath,
        vips: VipController,
        presence: PresenceController,
        hosts: HostDirectory,
    ) -> None:
        self.local_peer = presence.current.local_peer
        self.bridge = EgressBridge(settings.bridge, datapath.bridge_mac, derive_peer_mac(_MAC_PURPOSE, self.local_peer))
        self._container_ranges = settings.container_ranges
        self._allows_via = not settings.no_via
        self._resolv_conf = settings.resolv_conf
        self._clients = clients
        self._mesh = mesh
        self._datapath = datapath
        self._vips = vips
        self._presence = presence
        self._hosts = hosts

    def build_table_contents(
        self, all_clients: Collection[EgressClient], requests: Mapping[IPAddress, VipRequest]
    ) -> EgressTableContents:
        """Return the contents of the tables for the clients of all hosts."""
        owned = self._vips.owned_vips() | self._vips.vips_kept_at_shutdown
        via_peers = {host: self._hosts.find(host).peer for host in {client.via_host for client in all_clients} if host}

        def gateway(client: EgressClient) -> str:
            # The owner's kernel keeps forwarding while its router restarts. A former owner drops the packets.
            owner = None if client.egress_ip is None else self._vips.last_owner(client.egress_ip)
            return derive_peer_mac(_MAC_PURPOSE, via_peers.get(client.via_host, owner) or self.local_peer)

        all_clients = block_protected_egress_ips(all_clients, self._vips.protected_addresses)
        local_clients = [client for client in all_clients if client.endpoint.peer in (None, self.local_peer)]
        via_clients = [client for client in local_clients if client.via_host]
        return EgressTableContents(
            gateway_mac_by_client={client.address.ip: gateway(client) for client in local_clients},
            snat_ip_by_client={
                client.address.ip: client.egress_ip
                for client in all_clients
                if client.egress_ip is not None and client.egress_ip in owned
            },
            egress_ip_by_client={client.address.ip: client.egress_ip for client in all_clients},
            exempt_networks=self.find_exempt_networks(),
            source_routes=find_source_routes(requests, self._vips.lan),
            ips_exempt_from_hold=self._clients.find_ips_exempt_from_hold(),
            masqueraded_clients=frozenset(
                client.address.ip
                for client in all_clients
                if self._allows_via and via_peers.get(client.via_host) == self.local_peer
            ),
            local_via_clients=frozenset(client.address.ip for client in via_clients),
            resolvers=frozenset(read_host_resolvers(self._resolv_conf) if via_clients else ()),
            bypass_ips=find_bypass_ips(via_clients, self._clients.local_container_ips()),
            foreign_bridges=self._clients.foreign_bridges(),
        )

    def find_exempt_networks(self) -> frozenset[IPNetwork]:
        """Return the destinations that clients reach without an egress IP."""
        core = self._mesh.core
        return egress_exempt_networks(
            self._container_ranges,
            self._clients.endpoints(),
            {*self._datapath.host_addresses(), *self._vips.requested_vips()},
            core.peers(),
            core.connections(),
        )

    def find_working_owner(self, address: IPAddress, rule: EgressRule | None) -> PeerName | None:
        """Return the host that SNATs for an egress IP or the key of a rule; None if no working host does."""
        if rule is None or not rule.via_host:
            return self._vips.owner(address)
        peer = self._hosts.find(rule.via_host).peer
        return peer if peer in self._presence.current.carrying else None

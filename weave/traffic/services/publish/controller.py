"""Publish the ports of services on this host's own addresses, and prepare the return path for other hosts' ports.

    client ---> publishing host ---------------> backend on any host
                inet weave_host_ports: DNAT      the return path of external IPs (`external_ips.ruleset`), and the
                                                 reply routes in the container (`services.replies`)

There is no election and no ARP: the addresses are the host's. A publishing host polls its addresses and its listeners.
The kernel lets a listener win without the router; the poll reports the listener, moves the open UDP flows, and gives
the listener the connections of the host's own processes.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.traffic.services import PublishReport, ServicePort, ServiceSpec
from weave.config.settings import Settings
from weave.controllers.component import CheckInputs, Component
from weave.controllers.hosts.directory import HostDirectory
from weave.controllers.lww import PerPeerMap
from weave.controllers.networks.firewall.vip_gateways import GatewayUser, VipGatewayController
from weave.controllers.presence.controller import PresenceController
from weave.controllers.replicated import GossipTable
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPInterface
from weave.model.names import PeerName
from weave.model.protocols import IPPROTO_UDP
from weave.net.host import sysctl
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.conntrack import StaleEntryFilter, delete_stale_on_host
from weave.system.concurrency import poll_until
from weave.system.reconciler import Reconciler
from weave.ticks import next_tick
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS
from weave.traffic.external_ips.dnat import PUBLISHED_PORTS, DnatController
from weave.traffic.services.gossip import Service
from weave.traffic.services.publish.gossip import MAX_CONFLICTS, STATUSES, HostPortConflict, PublishStatus
from weave.traffic.services.publish.listeners import describe_socket_users, read_listeners
from weave.traffic.services.publish.ports import (
    PortUsers,
    PublishedPools,
    check_ports_available,
    find_unavailable_ports,
    find_winning_listeners,
    list_listener_frontends,
    reserved_ports,
)
from weave.traffic.services.state import ServiceState

log = logging.getLogger("weave.services")

CONFIRMATION_TIMEOUT_S = 10.0
"""How long `weave service add` waits for the publishing hosts, which may have to allocate a gateway IP first."""


class PortPublisher:
    """Owns this peer's entries in the channel `published_ports`, and passes the published ports to the DNAT tables."""

    def __init__(
        self,
        settings: Settings,
        *,
        state: ServiceState,
        mesh: MeshService,
        presence: PresenceController,
        dnat: DnatController,
        gateways: VipGatewayController,
        bridge_addresses: Callable[[], Collection[IPInterface]],
        host_addresses: Callable[[], Collection[IPAddress]],
        hosts: HostDirectory,
    ) -> None:
        self._nickname = settings.nickname
        self._container_ranges = settings.container_ranges
        self._reserved_ports = reserved_ports(settings.port, settings.vxlan_port)
        self._state = state
        self._presence = presence
        self._local_peer = presence.current.local_peer
        self._dnat = dnat
        self._gateways = gateways
        self._bridge_addresses = bridge_addresses
        self._host_addresses = host_addresses
        self._hosts = hosts
        self._services: dict[str, Service] = {}
        """The services that any host publishes."""
        self._backend_hosts: UsableBackendHosts | None = None
        """None until the router has synced. The kernel then stays as the previous router process left it."""
        self._own_addresses = frozenset[IPAddress]()
        self._unavailable_ports: Mapping[str, PortUsers] = {}
        """The ports that this host skips, for each service that it publishes."""
        self._users_by_inode: Mapping[int, str] = {}
        self._udp_listener_ports = frozenset[int]()
        self._statuses = PerPeerMap[str, PublishStatus]()
        self._status_gossip = GossipTable(mesh, self._local_peer, STATUSES, self._statuses, lambda _names: None)
        self._poll = Reconciler("published-ports", self._poll_host, impact="published ports are not confirmed")
        dnat.mark_backend_pools_incomplete(PUBLISHED_PORTS)
        gateways.on_prepared.subscribe(self._set_pools)
        hosts.on_matches_changed.subscribe(self._set_pools)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for published ports."""
        return Component(
            name="published ports",
            tasks=(self._poll.run,),
            gossip_handlers={STATUSES.channel: self._status_gossip.receive},
            on_peers_changed=lambda _reachable: self._set_pools(),
            wait_until_published=self._wait_for_local_statuses,
            warnings=self._warnings,
            check=CheckInputs(published_ports=self._list_published_ports),
            rejected_message_counts=lambda: +Counter({"malformed service": self._status_gossip.invalid_entry_count}),
        )

    # --- called by the service controller ------------------------------------------------------------------------

    def check_ports_available(self, spec: ServiceSpec) -> None:
        """Raise `Conflict` if a service would publish a reserved port, or the port of another service."""
        if spec.publish_hosts:
            others = (service.spec for service in self._state.services().values())
            check_ports_available(spec, others, self._reserved_ports, lambda host: self._hosts.find(host).peer or host)

    def update(self, names: Collection[str], hosts: UsableBackendHosts) -> None:
        """Apply the definitions and the backends of these services. The first call must name all services."""
        published = {
            name: service for name, service in self._state.services_by_name(names).items() if service.spec.publish_hosts
        }
        if self._backend_hosts is not None and not published and self._services.keys().isdisjoint(names):
            return
        self._backend_hosts = hosts
        self._services = {name: service for name, service in self._services.items() if name not in names} | published
        self._gateways.request(
            GatewayUser.PUBLISHED_PORTS,
            {address.ip: [address.network] for service in self._services.values() for address in service.addresses},
        )
        self._set_pools()
        self._dnat.mark_backend_pools_complete(PUBLISHED_PORTS)

    async def wait_until_confirmed(self, spec: ServiceSpec) -> None:
        """Wait until the connected hosts publish a service, for at most `CONFIRMATION_TIMEOUT_S`."""
        with trio.move_on_after(CONFIRMATION_TIMEOUT_S):
            await poll_until(lambda: all(report["State"] != "pending" for report in self.reports(spec)))

    def addresses_by_service(self) -> dict[str, frozenset[IPAddress]]:
        """Return this host's addresses for each service that it publishes."""
        return dict.fromkeys(self._unavailable_ports, self._own_addresses)

    def reports(self, spec: ServiceSpec) -> list[PublishReport]:
        """Return the state of a service on each host that should publish it."""
        return [self._report(spec, host) for host in spec.publish_hosts]

    def _report(self, spec: ServiceSpec, host: str) -> PublishReport:
        peer = self._hosts.find(host).peer
        if peer is None or peer not in self._presence.current.carrying:
            return {"Host": host, "State": "unreachable", "Conflicts": []}
        status = self._statuses.entries_by_peer(spec.name).get(peer)
        if status is None or status.ports != spec.ports:
            return {"Host": host, "State": "pending", "Conflicts": []}
        return {
            "Host": host,
            "State": "published",
            "Conflicts": [{"Port": str(conflict.port), "User": conflict.user} for conflict in status.conflicts],
        }

    # --- reconciliation ------------------------------------------------------------------------------------------

    def _find_publishing_hosts(self, spec: ServiceSpec) -> frozenset[PeerName]:
        """Return the hosts that may publish a service.

        This host does not publish under an ambiguous nickname. The other candidates keep their return path, because
        their routers may be down.
        """
        matches = [self._hosts.find(host) for host in spec.publish_hosts]
        return frozenset[PeerName]().union(
            *(match.candidates - {self._local_peer} if match.is_ambiguous else match.candidates for match in matches)
        )

    def _set_pools(self) -> None:
        if self._backend_hosts is None:
            return
        hosts = {name: self._find_publishing_hosts(service.spec) for name, service in self._services.items()}
        local = [service for name, service in self._services.items() if self._local_peer in hosts[name]]
        self._unavailable_ports = find_unavailable_ports((service.spec for service in local), self._reserved_ports)
        self._own_addresses = self._read_own_addresses() if local else frozenset()
        published = PublishedPools(self._backend_hosts, self._state.backends)
        for service in filter(self._has_gateways, local):
            published.add_local(service, self._own_addresses, self._unavailable_ports[service.spec.name])
        for name, service in self._services.items():
            if others := hosts[name] - {self._local_peer}:
                published.add_remote(service, others)
        self._dnat.set_published_pools(published.pools, published.publishing_hosts)
        if local or self._statuses.published_by(self._local_peer):
            self._poll.trigger()

    def _has_gateways(self, service: Service) -> bool:
        return all(self._gateways.is_prepared(address.ip) for address in service.addresses)

    def _list_host_addresses(self) -> list[IPAddress]:
        on_bridge = {address.ip for address in self._bridge_addresses()}
        return [
            address
            for address in self._host_addresses()
            if not (address.is_link_local or address in on_bridge)
            and not any(address in network for network in self._container_ranges)
        ]

    def _read_own_addresses(self) -> frozenset[IPAddress]:
        """Return the addresses to publish on. Without IPv6 forwarding, a refusal lets clients fall back to IPv4."""
        versions = (4, 6) if sysctl.is_forwarding(6) else (4,)
        return frozenset(address for address in self._list_host_addresses() if address.version in versions)

    async def _poll_host(self) -> None:
        if self._unavailable_ports:
            self._poll.trigger_at(next_tick(trio.current_time()))
            if self._read_own_addresses() != self._own_addresses:
                self._set_pools()
        services = [self._services[name] for name in self._unavailable_ports]
        statuses = await self._read_statuses([service.spec for service in services if self._has_gateways(service)])
        if not self._dnat.are_published_ports_up_to_date():
            await self._dnat.reconciler.reconcile_now()
        before = self._statuses.published_by(self._local_peer)
        for name in sorted(before.keys() | statuses.keys()):
            self._status_gossip.publish(name, statuses.get(name))
            known = before[name].conflicts if name in before else ()
            for conflict in sorted({*statuses[name].conflicts}.difference(known)) if name in statuses else ():
                log.warning("port not published", extra=fields(service=name, port=conflict.port, user=conflict.user))

    async def _read_statuses(self, specs: Collection[ServiceSpec]) -> dict[str, PublishStatus]:
        """Find the ports that this host does not publish, and move the UDP flows of new and former listeners."""
        unavailable, addresses = self._unavailable_ports, self._own_addresses
        protocols = {PROTOCOL_NUMBERS[port.protocol] for spec in specs for port in spec.ports}
        listeners = read_listeners(protocols) if protocols else []
        winners = {
            spec.name: [*find_winning_listeners(_available_ports(spec, unavailable), addresses, listeners)]
            for spec in specs
        }
        sockets = [listener for pairs in winners.values() for _, listener in pairs]
        await self._dnat.set_host_listeners(list_listener_frontends(sockets, addresses))
        await self._move_udp_flows(frozenset(sock.port for sock in sockets if sock.protocol == IPPROTO_UDP), addresses)
        if (inodes := {sock.inode for sock in sockets}) - self._users_by_inode.keys():
            self._users_by_inode = await trio.to_thread.run_sync(describe_socket_users, inodes, abandon_on_cancel=True)
        statuses = {}
        for spec in specs:
            users = {port: self._users_by_inode[listener.inode] for port, listener in winners[spec.name]}
            conflicts = sorted(HostPortConflict(*pair) for pair in {**users, **unavailable[spec.name]}.items())
            statuses[spec.name] = PublishStatus(spec.ports, tuple(conflicts[:MAX_CONFLICTS]))
        return statuses

    async def _move_udp_flows(self, listener_ports: frozenset[int], addresses: frozenset[IPAddress]) -> None:
        """Delete the conntrack entries of the ports that have got or lost a listener, so that steady flows move."""
        if changed := listener_ports ^ self._udp_listener_ports:
            stale = StaleEntryFilter(partial(_is_udp_flow_to, addresses, changed), addresses)
            await trio.to_thread.run_sync(delete_stale_on_host, stale, abandon_on_cancel=True)
            self._udp_listener_ports = listener_ports

    async def _wait_for_local_statuses(self) -> None:
        with trio.move_on_after(CONFIRMATION_TIMEOUT_S):
            await poll_until(
                lambda: self._unavailable_ports.keys() <= self._statuses.published_by(self._local_peer).keys()
            )

    def _list_published_ports(self) -> Iterator[tuple[str, ServicePort]]:
        for name, status in sorted(self._statuses.published_by(self._local_peer).items()):
            taken = [conflict.port for conflict in status.conflicts]
            yield from ((name, port) for port in status.ports if not any(map(port.first_common_port, taken)))

    def _warnings(self) -> Iterator[Finding]:
        for name, service in sorted(self._services.items()):
            for report in self.reports(service.spec):
                host = report["Host"]
                match = self._hosts.find(host)
                if match.is_ambiguous:
                    yield codes.PUBLISH_HOST_AMBIGUOUS.finding(service=name, nickname=host)
                if match.is_unknown:
                    yield codes.PUBLISH_HOST_UNKNOWN.finding(service=name, nickname=host)
                for taken in report["Conflicts"]:
                    yield codes.PUBLISHED_PORT_TAKEN.finding(
                        nickname=host, service=name, port=taken["Port"], user=taken["User"]
                    )
            if name in self._unavailable_ports and self._lacks_ipv6_forwarding(service):
                yield codes.PUBLISHED_WITHOUT_IPV6.finding(nickname=self._nickname, service=name)

    def _lacks_ipv6_forwarding(self, service: Service) -> bool:
        has_ipv6 = any(address.version == 6 for address in self._list_host_addresses())
        return has_ipv6 and any(address.version == 6 for address in service.addresses) and not sysctl.is_forwarding(6)


def _available_ports(spec: ServiceSpec, unavailable: Mapping[str, PortUsers]) -> list[ServicePort]:
    return [port for port in spec.ports if port not in unavailable[spec.name]]


def _is_udp_flow_to(addresses: Collection[IPAddress], ports: Collection[int], entry: NatEntry) -> bool:
    is_to_port = entry.original_destination in addresses and entry.original_destination_port in ports
    return entry.protocol == IPPROTO_UDP and is_to_port

"""Manage the listen addresses of this host's DNS server, and keep DNS available while a router restarts.

The DNS server listens at the bridge's addresses, which differ on each host, and at the shared addresses, which are the
same on all hosts (`--dns-address FIRST,SECOND`). A router's restart does not affect clients of the shared addresses:

* The kernel forwards queries for the second shared address to the router of another host. While the local router is
  down, the kernel also forwards queries for the first shared address. A restarted router serves the first address
  only after it has connected to other peers, because until then it knows only the local names.
* A name that has only silent hosts keeps resolving while presence has those hosts on standby.

Presence decides which hosts' names are answered (`select_last_resort_hosts`).
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence

import trio

from weave.api import codes
from weave.api.presence import HostState
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoints import CHANNEL
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.presence.controller import PresenceController
from weave.controllers.presence.view import Hosts, Presence
from weave.controllers.synced import InitialGossipSync
from weave.dns.records.record_store import RecordStore
from weave.dns.server import DnsConfig, DnsServer
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPInterface, ip_network
from weave.model.names import PeerName
from weave.net.bridge.dns_address import DnsAddressManager
from weave.net.bridge.dns_port import LISTEN_PORT, DnsPortRewriter
from weave.net.model import Endpoint

log = logging.getLogger("weave.router")

ANSWERS_NAMES = "names"
"""The feature of a peer that runs a DNS server. Peers without this feature are assumed to run one."""
MAX_SERVERS = 8
"""Number of hosts to which queries are forwarded in turn. One of them may be down too."""
DEBOUNCE_S = 0.5
"""The debounce interval for changes of the DNS servers on other hosts."""
RESYNC_S = 30.0
"""The interval at which the shared addresses are added to the bridge again."""


class DnsServerController:
    """Manages the addresses of this host's DNS server."""

    def __init__(
        self,
        settings: Settings,
        record_store: RecordStore,
        mesh: MeshService,
        local_peer: PeerName,
        endpoints: Callable[[], Iterable[Endpoint]],
        synced: InitialGossipSync,
        presence: PresenceController,
    ) -> None:
        """`endpoints` returns the endpoints of all reachable hosts."""
        self.server = DnsServer(
            record_store,
            DnsConfig(
                clients=(*settings.ipalloc_range, *map(ip_network, settings.dns_addresses)),
                resolv_conf=settings.resolv_conf,
                listen_port=LISTEN_PORT,
            ),
        )
        self._dns_port_redirect = DnsPortRewriter()
        self._dns_port_redirect.table.on_applied.subscribe(lambda: self.server.set_port_redirected(True))
        self._dns_port_redirect.table.on_out_of_sync.subscribe(lambda: self.server.set_port_redirected(False))
        self._record_store = record_store
        self._dns_addresses = DnsAddressManager(settings.bridge, settings.dns_addresses)
        self._mesh = mesh
        self._local_peer = local_peer
        self._list_endpoints = endpoints
        self._presence = presence
        self._bridge_addresses: tuple[IPAddress, ...] = ()
        """Addresses of the bridge, without the shared ones."""
        self._initial_sync = synced
        self._listen_addresses_changed = trio.Event()
        presence.on_changed.subscribe(self._apply_presence)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="name servers",
            tasks=(self.run,),
            on_peers_changed=lambda _reachable: self.schedule_fallback_update(),
            gossip_handlers={CHANNEL: lambda _: self.schedule_fallback_update()},
            warnings=codes.DNS_NOT_LISTENING.make_warnings_callback(lambda: self.server.problems),
        )

    def set_bridge_addresses(self, addresses: Sequence[IPInterface]) -> None:
        """Serve DNS on these bridge addresses, and on the shared DNS addresses (`--dns-address`)."""
        self._bridge_addresses = tuple(address.ip for address in addresses)
        self._update_listen_addresses()

    def schedule_fallback_update(self) -> None:
        """Schedule a new selection of the remote DNS servers to which queries for `--dns-address` are forwarded."""
        self._listen_addresses_changed.set()

    def _apply_presence(self) -> None:
        local = self._presence.current
        has_shared_addresses = bool(self._dns_addresses.addresses)
        self._record_store.reachable(
            local.serving, select_last_resort_hosts(local, has_shared_addresses=has_shared_addresses)
        )
        self._record_store.set_joined_cluster_hosts(
            self._presence.all_clusters.serving, self._presence.all_clusters.standby
        )
        self.schedule_fallback_update()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the DNS server until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._dns_port_redirect.run)
            await nursery.start(self.server.run)
            if self._dns_addresses.addresses:
                nursery.start_soon(self._dns_addresses.failover_table.run)
                nursery.start_soon(self._reconcile_failover_dns_ips)
            task_status.started()

    async def _reconcile_failover_dns_ips(self) -> None:
        """Wait for the other peers' DNS records, then serve DNS on the `--dns-address` IPs, which all hosts share."""
        await self._initial_sync.wait()
        while True:
            self._listen_addresses_changed = trio.Event()
            try:
                await self._dns_addresses.reconcile(self._remote_dns_servers())
                self._update_listen_addresses()
            except EnvironmentFailure as exc:
                log.warning("cannot serve DNS at the --dns-address IPs; trying again", extra=fields(reason=exc))
            with trio.move_on_after(RESYNC_S):
                await self._listen_addresses_changed.wait()
            await trio.sleep(DEBOUNCE_S)

    def _update_listen_addresses(self) -> None:
        shared = self._dns_addresses.addresses if self._initial_sync.is_finished() else ()
        self._dns_port_redirect.set_addresses((*self._bridge_addresses, *shared))
        self.server.listen(self._bridge_addresses, shared=shared)

    def _remote_dns_servers(self) -> list[IPAddress]:
        """Return the addresses of DNS servers on other hosts."""
        silent = {peer.name for peer in self._mesh.core.peers() if peer.features.get(ANSWERS_NAMES) is False}
        silent |= self._presence.current.reconnected
        version = self._dns_addresses.addresses[-1].version
        servers: dict[PeerName, IPAddress] = {}
        for endpoint in self._list_endpoints():
            fitting = sorted(address.ip for address in endpoint.addresses if address.version == version)
            if fitting and endpoint.container == EXPOSE_OWNER_ID and endpoint.peer not in (None, *silent):
                servers[PeerName(str(endpoint.peer))] = fitting[0]
        return select_fallback_dns_servers(servers, self._local_peer)


def select_last_resort_hosts(presence: Presence, *, has_shared_addresses: bool) -> Hosts:
    """Return the hosts whose containers are in the answer if no serving host has the name.

    The names of a stopped or unreachable host are withheld, so that clients fail at once. The DNS of a Kubernetes
    cluster (`has_shared_addresses`) keeps them, because the sleeve may stop with the pod of a crashed router.
    """
    return presence.standby if has_shared_addresses else presence.standby & presence.in_state(HostState.RESTARTING)


def select_fallback_dns_servers(servers: Mapping[PeerName, IPAddress], local_peer: PeerName) -> list[IPAddress]:
    """Return the DNS server IPs of the peers that follow this peer in name order.

    Each host thus forwards its queries to different peers, which spreads the load.
    """
    names = sorted(servers)
    following = [name for name in names if name > local_peer] + [name for name in names if name < local_peer]
    return [servers[name] for name in following[:MAX_SERVERS]]

"""Publish this host's addresses and former nicknames in the mesh, and keep the directory of hosts up to date.

`weave-npc` gets the addresses of all hosts. These addresses and this host's default gateways are also the protected
addresses, which must not work as VIPs. `weave-npc` also gets this host's on-link prefixes, which `@internet` excludes.
"""

import socket
from collections.abc import Callable, Collection, Mapping, Sequence

import trio

from store import Store
from store.changes import Change
from weave.api import codes
from weave.api.control import HostAddresses
from weave.api.diagnosis.findings import Finding
from weave.controllers.component import Component, Stage
from weave.controllers.disk import BackgroundStoreWriter
from weave.controllers.hosts.directory import FEATURE, HOSTS, MAX_ADDRESSES, HostDirectory, encode_addresses
from weave.controllers.hosts.nicknames import FORMER_NICKNAMES, retain_former_nicknames
from weave.controllers.presence.controller import PresenceController
from weave.controllers.synced import InitialGossipSync
from weave.hooks import Hook, QueryHook
from weave.mesh.limits import FORGET_AFTER_S
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.internet import has_public_addresses, select_public_networks
from weave.model.names import PeerName
from weave.net.host import inspection
from weave.netlink import constants as nl
from weave.netlink.codec import KernelReply
from weave.netlink.connection import Netlink
from weave.netlink.listener import ignore_routes_except_default_and_global_ipv6, listen, receive_notifications
from weave.netlink.replies import Address, KernelRoute, read_address, read_route
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.1
RESYNC_S = 60.0
ADDRESS_RESYNC_S = 300.0
"""The kernel notifies the router of changed addresses, and of lost notifications. The resync guards against bugs."""
IPVS_DEVICE = "kube-ipvs0"
"""kube-proxy assigns every service address to this device. These addresses belong to services, not to the host."""
_GROUPS = (nl.RTNLGRP_IPV4_IFADDR, nl.RTNLGRP_IPV6_IFADDR, nl.RTNLGRP_IPV4_ROUTE, nl.RTNLGRP_IPV6_ROUTE)


class HostController:
    """Feeds the directory from the state file, the mesh and presence."""

    def __init__(
        self,
        mesh: MeshService,
        presence: PresenceController,
        nickname: str,
        bridge: str,
        *,
        targets: Sequence[str],
        store: Store,
        persister: BackgroundStoreWriter,
        synced: InitialGossipSync,
        ring_owners: Callable[[], Collection[PeerName]],
        on_changed: Callable[[], None],
        stop_dialling: Callable[[PeerName, Collection[IPAddress]], None],
    ) -> None:
        """`stop_dialling` gets each removed host, with the addresses that no other host has."""
        self._stop_dialling = stop_dialling
        self._mesh = mesh
        self._presence = presence
        self._local_peer = presence.current.local_peer
        self._nickname = nickname
        self._former_nicknames: tuple[str, ...] = ()
        self._bridge = bridge
        self._connection_targets = targets
        self._store = store
        self._store_writer = persister
        self._initial_sync = synced
        self._ipam_range_owners = ring_owners
        self._on_changed = on_changed
        self.directory = HostDirectory({})
        self._unstored_rows: list[Change] = []
        self._local_addresses = self._read_addresses()
        self._default_gateways = frozenset[IPAddress]()
        self.public_prefixes: tuple[IPNetwork, ...] | None = None
        """This host's on-link prefixes that have public addresses; None until they are read."""
        self.on_protected_addresses = Hook[[Mapping[IPAddress, str]]]()
        """Called with the addresses of all hosts and this host's gateways, each with a description."""
        self.needed_hosts = QueryHook[[], Collection[PeerName]]()
        """A source returns hosts that the directory must keep, so that `weave rmpeer` still finds them."""
        self._host_addresses: list[HostAddresses] = []
        self._is_host_list_complete = False
        self._started_at = trio.current_time()
        self._publish_reconciler = Reconciler(
            "host addresses",
            self._publish_addresses,
            debounce_s=DEBOUNCE_S,
            resync_s=ADDRESS_RESYNC_S,
            impact="network policy does not know this host's current addresses",
        )
        self._merge_reconciler = Reconciler(
            "hosts",
            self._merge_peer_records,
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            impact="network policy does not know the current addresses of other hosts",
        )
        presence.on_changed.subscribe(self.refresh)

    @property
    def recovery_component(self) -> Component:
        """Return the recovery of the directory. The first peer record must have this host's former nicknames."""
        return Component(name="stored hosts", stage=Stage.BEFORE_MESH, restore_state=self._load_stored_hosts)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="host addresses",
            stage=Stage.BEFORE_CONTAINERS,
            warnings=self._warnings,
            tasks=(
                self._watch_address_changes,
                self._publish_reconciler.run,
                self._merge_reconciler.run,
                self._merge_after_initial_sync,
            ),
            capabilities={FEATURE: encode_addresses(self._local_addresses)},
        )

    def host_addresses_snapshot(self) -> tuple[list[HostAddresses], bool]:
        """Return the addresses of all hosts, and whether the list is complete."""
        return self._host_addresses, self._is_host_list_complete

    def nicknames(self) -> dict[PeerName, str]:
        """Return the nicknames of all hosts that were not removed, even if they have been down for a long time."""
        removed = self._mesh.core.removed_peers()
        return {name: host.nickname for name, host in self.directory.hosts.items() if name not in removed}

    def list_unreachable_nicknames(self) -> list[str]:
        """Return the hosts that were not removed, and whose router this host cannot reach."""
        connected = self._presence.current.connected
        return sorted(nickname or peer for peer, nickname in self.nicknames().items() if peer not in connected)

    def refresh(self) -> None:
        """Read the peer records. The nicknames change at once; the addresses and the state file follow."""
        self._update_directory()
        self._merge_reconciler.trigger()

    def _update_directory(self) -> None:
        self._unstored_rows += self.directory.merge_peer_records(self._mesh.core.peers())
        self.directory.update_matches(self._presence.current)

    @property
    def local_addresses(self) -> frozenset[IPAddress]:
        """Return this host's addresses, except loopback addresses, VIPs and the service addresses of kube-proxy."""
        return self._local_addresses

    def _warnings(self) -> list[Finding]:
        if len(self._local_addresses) <= MAX_ADDRESSES:
            return []
        return [codes.TOO_MANY_HOST_ADDRESSES.finding(count=len(self._local_addresses), limit=MAX_ADDRESSES)]

    async def _load_stored_hosts(self) -> None:
        stored = await HOSTS.read(self._store)
        self.directory.restore(stored)
        self._is_host_list_complete = bool(stored)
        if self._local_peer in stored:
            self._former_nicknames = retain_former_nicknames(stored[self._local_peer].nicknames, [self._nickname])
        if self._former_nicknames:
            self._mesh.core.add_features({FORMER_NICKNAMES: [*self._former_nicknames]})

    def _release_taken_nicknames(self) -> None:
        """Give up the former nicknames that a connected host has, so that its roles do not return while it is down."""
        connected = self._presence.current.connected
        in_use = (host.nickname for peer, host in self.directory.hosts.items() if peer in connected)
        retained = retain_former_nicknames(self._former_nicknames, in_use)
        if retained != self._former_nicknames:
            self._mesh.set_feature(FORMER_NICKNAMES, [*retained])
            self._former_nicknames = retained

    async def _merge_after_initial_sync(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await self._initial_sync.wait()
        self._merge_reconciler.trigger()
        self._on_changed()  # weave-npc waits for the end of the sync

    async def _merge_peer_records(self) -> None:
        self._release_taken_nicknames()
        self._update_directory()
        rows, self._unstored_rows = self._unstored_rows, []
        known = {peer.name for peer in self._mesh.core.peers()}
        if self.directory.hosts.keys() - known and trio.current_time() > self._started_at + FORGET_AFTER_S:
            rows += self.directory.retain_peers(
                known.union(self._ipam_range_owners(), *self.needed_hosts.all_results())
            )
        rows += self._forget_removed_hosts()
        was_complete = self._is_host_list_complete
        self._is_host_list_complete = self._is_host_list_complete or self._initial_sync.is_finished()
        if rows:
            self._store_writer.enqueue(rows)
            self.directory.update_matches(self._presence.current)
        if rows or was_complete != self._is_host_list_complete or not self._host_addresses:
            self._host_addresses = [
                HostAddresses(name, host.nickname, name == self._local_peer, host.sorted_addresses)
                for name, host in sorted(self.directory.hosts_or_connection_targets(self._connection_targets).items())
            ]
            self._report_addresses()
            self._on_changed()

    def _forget_removed_hosts(self) -> list[Change]:
        hosts, removed = self.directory.hosts, self._mesh.core.removed_peers()
        for name in sorted(removed & hosts.keys()):
            in_use = (host.addresses for other, host in hosts.items() if other not in removed)
            self._stop_dialling(name, hosts[name].addresses.difference(*in_use))
        return self.directory.retain_peers(hosts.keys() - removed)

    def _report_addresses(self) -> None:
        self.on_protected_addresses(
            dict.fromkeys(self._default_gateways, "the default gateway")
            | self.directory.address_users(self._connection_targets)
            | dict.fromkeys(self._local_addresses, "this host")
        )

    async def _publish_addresses(self) -> None:
        addresses = self._read_addresses()
        if addresses != self._local_addresses:
            self._local_addresses = addresses
            self._mesh.set_feature(FEATURE, encode_addresses(addresses))
            self._merge_reconciler.trigger_at(trio.current_time())
            self._report_addresses()
        with Netlink() as netlink:
            gateways = inspection.default_gateways(netlink)
            prefixes = select_public_networks(inspection.on_link_prefixes(netlink))
        if prefixes != self.public_prefixes:
            self.public_prefixes = prefixes
            self._on_changed()
        if gateways != self._default_gateways:
            self._default_gateways = gateways
            self._report_addresses()

    async def _watch_address_changes(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with listen(nl.NETLINK_ROUTE, _GROUPS) as listener:
            ignore_routes_except_default_and_global_ipv6(listener)
            task_status.started()
            while True:
                await trio.lowlevel.wait_readable(listener)
                notifications = receive_notifications(listener)
                if notifications is None or any(map(self._is_relevant_change, notifications)):
                    self._publish_reconciler.trigger()

    def _is_relevant_change(self, notification: KernelReply) -> bool:
        """Return whether a netlink notification is about a relevant route or a published address."""
        if notification.message_type in (nl.RTM_NEWROUTE, nl.RTM_DELROUTE):
            route = read_route(notification.body)
            return route is not None and _is_relevant_route(route)
        address = read_address(notification.body)
        return address is not None and self._should_publish_address(address)

    def _read_addresses(self) -> frozenset[IPAddress]:
        with Netlink() as netlink:
            return frozenset(
                address.cidr.ip
                for address in inspection.list_addresses(netlink)
                if self._should_publish_address(address)
            )

    def _should_publish_address(self, address: Address) -> bool:
        """Return whether to publish this host address. IPv6 link-local addresses count only on the bridge."""
        ip = address.cidr.ip
        if address.is_vip or ip.is_loopback:
            return False
        try:
            device = socket.if_indextoname(address.ifindex)
        except OSError:  # the device was deleted
            device = ""
        return device == self._bridge if ip.version == 6 and ip.is_link_local else device != IPVS_DEVICE


def _is_relevant_route(route: KernelRoute) -> bool:
    """Return whether a route is a default route, or is for a public on-link prefix."""
    if not route.destination.prefixlen:
        return True
    return inspection.is_on_link_ipv6_route(route) and has_public_addresses(route.destination)

"""Manage the devices, forwarding entries and firewall tables of one host.

The FDB and neighbour entries of the previous router process keep forwarding traffic until the router has called both
`set_remote_peers` and `set_endpoints`. If a change fails or is cancelled, the cached entries become stale, and the next
change reads the kernel's entries first.
"""

import logging
import socket
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_address, ip_interface, mac_bytes
from weave.model.networks import Siblings
from weave.net import limits, naming
from weave.net.bridge import devices, stale_devices
from weave.net.bridge.desired import NO_LOCAL, DesiredForwarding
from weave.net.bridge.forwarding import ADDRESS_BYTES, ForwardingTable
from weave.net.bridge.groups import MulticastMembership, Receivers, is_pruned, multicast_entries, multicast_mac
from weave.net.bridge.queries import general_query_frames
from weave.net.containers.frames import gratuitous_arp_ndp_frame
from weave.net.containers.gratuitous import queue_gratuitous_arp_ndp
from weave.net.firewall.tables import WeaveFirewallTables
from weave.net.host import inspection, sysctl
from weave.net.host.namespace import run_in_netns, run_in_netns_async
from weave.net.limits import MAX_ANNOUNCED_GROUPS, MEMBERSHIP_DEBOUNCE_S
from weave.net.model import (
    SLEEVE,
    SLEEVE_VERSION,
    DatapathConfig,
    Endpoint,
    ForwardingEntries,
    Mac,
    NextHop,
    Packed,
    Remote,
)
from weave.net.notifications import OverlayDevices, is_multicast_membership_change
from weave.net.plan import ForwardingChange, LocalMacsAndIps, merge_changes, plan_flood_and_multicast
from weave.net.repairs import DriftRepairLog
from weave.netlink import messages
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_ROUTE, RTNLGRP_MDB
from weave.netlink.listener import listen, receive_notifications
from weave.netlink.replies import NetworkDevice, read_multicast_groups

log = logging.getLogger("weave.net")

ATTEMPTS = 2
"""If the kernel rejects a change, the entries are read again and the change is retried once."""


class MulticastGroupWatcher:
    """Reads the multicast groups with local members, which the bridge learns by IGMP and MLD snooping.

    After a relevant MDB notification, the whole group list is read again, because notifications may be lost.
    Notifications about always-flooded groups, which every container joins, are ignored.
    """

    def __init__(self, netlink: Netlink, namespace: int | None) -> None:
        """Subscribe to the MDB notifications of a network namespace."""
        self._netlink = netlink
        self._socket: socket.socket = run_in_netns(namespace, lambda: listen(NETLINK_ROUTE, (RTNLGRP_MDB,)))

    def close(self) -> None:
        """Close the socket that receives the bridge's multicast (MDB) notifications."""
        self._socket.close()

    async def wait_for_change(self) -> None:
        """Wait until the local multicast memberships may have changed, and then for a short debounce interval."""
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            await trio.sleep(MEMBERSHIP_DEBOUNCE_S)
            notifications = receive_notifications(self._socket)
            if notifications is None or any(map(is_multicast_membership_change, notifications)):
                return

    def read_local_membership(self, bridge: int, tunnels: Collection[int]) -> MulticastMembership:
        """Return the multicast groups with local members. Memberships learned on the `tunnels` ports are ignored."""
        bridges = map(
            read_multicast_groups, self._netlink.dump(messages.dump_multicast_groups(), "list multicast groups")
        )
        local = [groups for groups in bridges if groups.bridge_index == bridge]
        macs = {multicast_mac(group) for groups in local for port, group in groups.mdb_entries if port not in tunnels}
        pruned = frozenset(mac for mac in macs if is_pruned(mac))
        has_router = any(port not in tunnels for groups in local for port in groups.router_ports)
        if has_router or len(pruned) > MAX_ANNOUNCED_GROUPS:
            return MulticastMembership(frozenset(), everything=True)
        return MulticastMembership(pruned, everything=False)


class Overlay:
    """Owns the bridge, the VXLAN devices, the sleeve's TAP device, their forwarding entries and the firewall."""

    def __init__(
        self,
        config: DatapathConfig,
        mtu: int,
        netlink: Netlink,
        namespace: int | None,
        repairs: DriftRepairLog,
        firewall: WeaveFirewallTables,
    ) -> None:
        self.local_macs_and_ips = NO_LOCAL
        self.mtu = mtu
        self.bridge_index = 0
        """Index of the bridge."""
        self.resync_count = 0
        self.device_change_count = 0
        self.firewall = firewall
        self.forwarding_table = ForwardingTable(netlink)
        self.multicast_group_watcher = MulticastGroupWatcher(netlink, namespace)
        self._config = config
        self._netlink = netlink
        self._netns_fd = namespace
        self._repair_log = repairs
        self._remote_peers: tuple[Remote, ...] | None = None
        self._proved_interfaces: Mapping[IPAddress, frozenset[str]] = {}
        self._desired_forwarding = DesiredForwarding()
        self._multicast_receivers: Receivers = {}
        self._underlay_ip_versions = {4}
        """The IP versions of the underlay for which a device is desired."""
        self._tunnel_ifindex_by_ip_version: dict[int, int] = {}
        """The index of each device that exists, by IP version of the underlay."""
        self._device_errors: Mapping[str, EnvironmentFailure] = {}
        """The desired devices that could not be created, each with the reason."""
        self._is_forwarding_cache_stale = True
        self._unannounced_ips: set[Packed] = set()
        """The remote IPs that need a gratuitous ARP. They outlast an update that fails or is cancelled halfway."""
        self._last_resync_at = 0.0
        """The time of the last full resync of the entries."""
        self._lock = trio.Lock()

    async def open(self) -> None:
        """Adopt the devices, FDB entries and nftables tables of the previous router process; create missing ones."""
        self._underlay_ip_versions |= {
            version
            for version, name in self._config.tunnel_device_names.items()
            if devices.find_device(self._netlink, name) is not None
        }
        self.firewall.adopt_existing_tables()
        self._pin_addresses(self.firewall.proved_interfaces)
        self._remove_devices(stale_devices.stale_tunnels(inspection.list_links(self._netlink), self._config))
        self._reconcile_devices()
        if self._config.vxlan in self._device_errors:
            raise self._device_errors[self._config.vxlan]
        await self._refresh_forwarding_cache()
        self.firewall.bridge_addresses = frozenset(inspection.interface_addresses(self._netlink, self.bridge_index))
        self.firewall.allowed_vteps |= {ip_address(vtep) for vtep in self.forwarding_table.cached_entries.flood_vteps}
        await self.firewall.table.apply()

    def remove_stale_bridges(self) -> None:
        """Remove bridges left over from an earlier `--bridge` value, after moving their ports to the current bridge."""
        self._remove_devices(stale_devices.stale_bridges(inspection.list_links(self._netlink), self._config))

    async def reconcile(self, *, entries: bool) -> None:
        """Reconcile weave's devices, FDB and neighbour entries, and nftables tables with the desired state.

        With `entries`, reread the FDB and neighbour entries from the kernel instead of using the cached copy.
        """
        async with self._lock:
            cached = None if self._is_forwarding_cache_stale else self.forwarding_table.cached_entries
            steps = self.device_change_count
            self._reconcile_devices()
            if self.device_change_count != steps:
                self._repair_log.record(
                    "bridge",
                    "another program changed the bridge or one of its tunnel devices; the router restored them",
                    trio.current_time(),
                )
            self._is_forwarding_cache_stale |= (
                entries or trio.current_time() > self._last_resync_at + limits.RESYNC_INTERVAL_S
            )
            await self._program_forwarding_entries(cached)
            await self.firewall.table.apply()

    @property
    def devices(self) -> OverlayDevices:
        """Return the indexes and the MTU of weave's devices."""
        return OverlayDevices(self.bridge_index, frozenset(self._tunnel_ifindex_by_ip_version.values()), self.mtu)

    @property
    def vxlan_ifindex_by_ip_version(self) -> dict[int, int]:
        """Return the ifindex of each VXLAN device, by the IP version of its underlay."""
        return {
            version: index for version, index in self._tunnel_ifindex_by_ip_version.items() if version != SLEEVE_VERSION
        }

    @property
    def device_error(self) -> str | None:
        """Return the error from creating a tunnel device; None if all tunnel devices exist."""
        return "; ".join(map(str, self._device_errors.values())) or None

    def adopted_endpoints_by_vtep(self) -> dict[IPAddress, list[Endpoint]]:
        """Return the remote endpoints found in the kernel's FDB, grouped by VTEP.

        A VTEP that has only a flood entry gets an empty list.
        """
        by_vtep: dict[Packed, list[Endpoint]] = {vtep: [] for vtep in self.forwarding_table.cached_entries.flood_vteps}
        for vtep, endpoint in self._adopted_endpoints():
            if any(vtep):
                by_vtep.setdefault(vtep, []).append(endpoint)
        return {ip_address(vtep): endpoints for vtep, endpoints in by_vtep.items()}

    def adopted_sleeve_endpoints(self) -> list[Endpoint]:
        """Return the remote endpoints whose FDB entries point to the sleeve's TAP device."""
        return [endpoint for vtep, endpoint in self._adopted_endpoints() if vtep == SLEEVE]

    def _adopted_endpoints(self) -> Iterator[tuple[Packed, Endpoint]]:
        actual = self.forwarding_table.cached_entries
        addresses: dict[Mac, list[IPInterface]] = {}
        for packed, owner in actual.neighbours.items():
            addresses.setdefault(owner, []).append(ip_interface(ip_address(packed)))
        for mac, vtep in sorted(actual.vtep_by_mac.items()):
            yield vtep, Endpoint(mac.hex(":"), tuple(addresses.get(mac, ())), "", "", None)

    async def next_hop(self, address: IPAddress, mac: str) -> NextHop:
        """Read the kernel's neighbour entry for an address and its forwarding entry for a MAC."""
        table = ForwardingTable(self._netlink)
        await self._dump_entries_into(table)
        neighbour = table.neighbour_mac(Packed(address.packed))
        vtep = table.cached_entries.vtep_by_mac.get(Mac(mac_bytes(mac)))
        device = (
            None
            if vtep is None
            else next(
                name
                for version, name in self._config.tunnel_device_names.items()
                if ADDRESS_BYTES[version] == len(vtep)
            )
        )
        return NextHop(
            None if neighbour is None else neighbour.hex(":"), device, ip_address(vtep) if vtep and any(vtep) else None
        )

    async def set_remote_peers(
        self, remotes: Sequence[Remote], accepted: Collection[IPAddress] = (), *, needs_sleeve: bool = False
    ) -> None:
        """Replace the set of peers. Peers with a VTEP address exchange plain VXLAN with this host.

        The firewall accepts VXLAN from these VTEPs and from the additional source IPs in `accepted`. If a peer is
        listed twice, its last entry is used. A peer is skipped if its tunnel device cannot be created (see
        `device_error`); the next call retries.
        """
        self._remote_peers = tuple({remote.peer: remote for remote in remotes}.values())
        vteps = frozenset(remote.vtep for remote in self._remote_peers if remote.vtep is not None)
        async with self._lock:
            needed = set(map(_tunnel_ip_version, self._remote_peers)) | {address.version for address in accepted}
            if needs_sleeve:
                needed.add(SLEEVE_VERSION)
            self._underlay_ip_versions = needed | {
                version
                for version in self._underlay_ip_versions
                if self._config.tunnel_device_names[version] not in self._device_errors
            }
            if self._device_errors or needed - self._tunnel_ifindex_by_ip_version.keys():
                self._reconcile_devices()
            self.firewall.allowed_vteps = vteps | frozenset(accepted)
            # An address stays pinned until no FDB entry points to it.
            self._pin_addresses({**self.firewall.proved_interfaces, **self._proved_interfaces})
            await self.firewall.table.apply()
            await self._program_forwarding_entries()
            if self.firewall.proved_interfaces != self._proved_interfaces:
                self._pin_addresses(self._proved_interfaces)
                await self.firewall.table.apply()

    def _pin_addresses(self, interfaces: Mapping[IPAddress, frozenset[str]]) -> None:
        links = (devices.find_device(self._netlink, name) for name in frozenset[str]().union(*interfaces.values()))
        self.firewall.lan_interfaces = frozenset(
            link.name for link in links if link and link.has_arp and link.kind != devices.TAP_KIND
        )
        self.firewall.proved_interfaces = interfaces

    def set_proved_interfaces(self, interfaces: Mapping[IPAddress, frozenset[str]]) -> None:
        """Set the interfaces to which the next `set_remote_peers` limits the VXLAN of these addresses."""
        self._proved_interfaces = interfaces

    async def remove_sleeve(self) -> None:
        """Remove the sleeve's TAP device. `set_remote_peers` creates the device again when a peer needs it."""
        async with self._lock:
            self._underlay_ip_versions.discard(SLEEVE_VERSION)
            if (device := devices.find_device(self._netlink, self._config.sleeve)) is not None:
                self._remove_devices([device])
                self._reconcile_devices()
                await self._program_forwarding_entries()

    async def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        """Replace the set of remote endpoints (overlay interfaces on other hosts), and update the kernel's entries."""
        async with self._lock:
            for _ in self._desired_forwarding.set_endpoints(endpoints):
                await trio.lowlevel.checkpoint()
            await self._program_forwarding_entries()

    async def set_multicast_receivers(self, receivers: Receivers) -> None:
        """Set the receiving peers of each multicast group. Unlisted groups are flooded to all peers."""
        if receivers != self._multicast_receivers:
            self._multicast_receivers = receivers
            async with self._lock:
                await self._program_forwarding_entries()

    def multicast_membership(self) -> MulticastMembership:
        """Return the multicast groups with members on this host."""
        return self.multicast_group_watcher.read_local_membership(
            self.bridge_index, self._tunnel_ifindex_by_ip_version.values()
        )

    async def send_multicast_queries(self) -> None:
        """Send IGMP and MLD general queries to the containers of all hosts."""
        frames = general_query_frames(mac_bytes(naming.bridge_mac(self._config.peer)))
        await run_in_netns_async(self._netns_fd, partial(queue_gratuitous_arp_ndp, self._config.bridge, frames))

    async def set_local_macs_and_ips(
        self, local: LocalMacsAndIps, take_changes: Callable[[], tuple[set[Mac], set[Packed]]]
    ) -> None:
        """Replace the local MACs and IPs, which take priority over conflicting MACs and IPs from peers.

        Each call of `take_changes` returns the container MACs and IPs that may have changed since the last call.
        """
        self.local_macs_and_ips = local
        async with self._lock:
            self._desired_forwarding.set_local_macs_and_ips(local, *take_changes())
            await self._program_forwarding_entries()

    async def set_mtu(self, mtu: int) -> None:
        """Set the MTU of the bridge and of its tunnel devices."""
        async with self._lock:
            self.mtu = mtu
            self._reconcile_devices()

    async def set_bridge_addresses(self, addresses: frozenset[IPInterface]) -> None:
        """Adapt the firewall to the addresses of the bridge."""
        async with self._lock:
            self.firewall.bridge_addresses = addresses
            await self.firewall.table.apply()

    async def set_masqueraded_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        """Replace the set of subnets that are masqueraded."""
        async with self._lock:
            self.firewall.subnets_to_masquerade = subnets
            await self.firewall.table.apply()

    def set_sibling_subnets(self, siblings: Siblings) -> None:
        """Replace the subnets between which packets are neither dropped nor masqueraded."""
        self.firewall.sibling_subnets = siblings
        self.firewall.table.trigger()

    async def set_snat_exempt_container_ips(self, local: frozenset[IPAddress] | None) -> None:
        """Stop masquerading external clients' packets to the containers in `local`; None restores the masquerading."""
        async with self._lock:
            self.firewall.snat_exempt_container_ips = local
            await self.firewall.table.apply()

    async def set_pod_ips(self, pods: frozenset[IPAddress] | None) -> None:
        """Replace the IPs of the local pods; None on a host without Kubernetes."""
        async with self._lock:
            self.firewall.pod_ips = pods
            await self.firewall.table.apply()

    async def wipe(self) -> None:
        """Remove weave's devices and tables."""
        async with self._lock:
            links = inspection.list_links(self._netlink)
            self._remove_devices(stale_devices.stale_tunnels(links, self._config))
            self._remove_devices([link for name in self._config.devices for link in links if link.name == name])
            self.remove_stale_bridges()
            await self.firewall.wipe()

    def _remove_devices(self, links: Sequence[NetworkDevice]) -> None:
        for link in links:
            self._netlink.run([messages.delete_link(link.index)], f"remove {link.name}")
            log.info("device removed", extra=fields(device=link.name))

    def _reconcile_devices(self) -> None:
        ipv6 = self.mtu >= limits.MIN_MTU_V6 and sysctl.kernel_supports_ipv6()
        desired = devices.desired_devices(self._config, self.mtu, self._underlay_ip_versions, ipv6=ipv6)
        result = devices.reconcile_devices(desired, self._netlink, self._netns_fd)
        if result.change_count:
            self.device_change_count += result.change_count
            log.info(
                "devices set up", extra=fields(bridge=self._config.bridge, steps=result.change_count, mtu=self.mtu)
            )
        for name, failure in result.errors.items():
            if str(failure) != str(self._device_errors.get(name)):
                log.error(
                    "cannot create a tunnel device; the peers that need it are unreachable",
                    extra=fields(device=name, reason=failure),
                )
        links = result.ready_devices
        self._device_errors = result.errors
        self.bridge_index = links[self._config.bridge].index
        tunnels = {
            version: links[name].index for version, name in self._config.tunnel_device_names.items() if name in links
        }
        if tunnels != self._tunnel_ifindex_by_ip_version:
            self._tunnel_ifindex_by_ip_version = tunnels
            self._is_forwarding_cache_stale = True
        self.reconcile_sysctls()

    def is_settled(self) -> bool:
        """Return whether all devices exist, the cached forwarding entries are valid, and no change is in progress."""
        return not (self._device_errors or self._is_forwarding_cache_stale or self._lock.locked())

    def reconcile_sysctls(self) -> None:
        """Restore the bridge's sysctls, for which the kernel sends no notifications."""
        try:
            ipv6 = run_in_netns(
                self._netns_fd, lambda: sysctl.configure_address_sysctls(self._config.bridge, ipv6=self._config.ipv6)
            )
        except OSError as exc:
            raise EnvironmentFailure(
                f"cannot write {exc.filename}: {exc.strerror}; mount /proc/sys writable for the router"
            ) from exc
        if ipv6 != self._desired_forwarding.bridge_has_ipv6:
            self._desired_forwarding.bridge_has_ipv6 = ipv6
            self._is_forwarding_cache_stale = True

    async def _refresh_forwarding_cache(self) -> None:
        await self._dump_entries_into(self.forwarding_table)
        self._desired_forwarding.mark_all_dirty()
        self._is_forwarding_cache_stale = False
        self._last_resync_at = trio.current_time()

    async def _dump_entries_into(self, table: ForwardingTable) -> None:
        with run_in_netns(self._netns_fd, Netlink) as netlink:
            for _ in table.load_from_kernel(netlink, self.bridge_index, self._tunnel_ifindex_by_ip_version):
                await trio.lowlevel.checkpoint()

    async def _program_forwarding_entries(self, cached: ForwardingEntries | None = None) -> None:
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if attempt > 1:
                    self._reconcile_devices()
                if self._is_forwarding_cache_stale:
                    self.resync_count += 1
                    await self._refresh_forwarding_cache()
                    self._record_forwarding_drift(cached)
                await self._apply_change(await self._plan_forwarding_changes())
                await self._send_gratuitous_arp_ndp()
                self._desired_forwarding.clear_dirty()
            except EnvironmentFailure as exc:
                if attempt == ATTEMPTS:
                    raise
                log.warning("another program changed FDB entries; rereading the FDB", extra=fields(reason=exc))
            else:
                return

    async def _plan_forwarding_changes(self) -> ForwardingChange:
        """Return the FDB and neighbour changes to make: the desired entries compared with the cached kernel entries."""
        actual = self.forwarding_table.cached_entries
        parts = []
        if self._remote_peers is not None:
            vteps = {
                remote.peer: SLEEVE if remote.vtep is None else Packed(remote.vtep.packed)
                for remote in self._remote_peers
                if _tunnel_ip_version(remote) in self._tunnel_ifindex_by_ip_version
            }
            self._desired_forwarding.set_vteps(vteps)
            floods = frozenset(vteps.values()) - {SLEEVE}
            parts.append(
                plan_flood_and_multicast(
                    floods, frozenset(multicast_entries(self._multicast_receivers, vteps, floods)), actual
                )
            )
        for part in self._desired_forwarding.plan_changes(actual):
            parts.append(part)
            await trio.lowlevel.checkpoint()
        return merge_changes(parts)

    def _record_forwarding_drift(self, cached: ForwardingEntries | None) -> None:
        """Compare the kernel's FDB and neighbour entries with the desired entries, and record any drift."""
        actual = self.forwarding_table.cached_entries
        if cached is not None and (cached.vtep_by_mac, cached.neighbours, cached.flood_vteps) != (
            actual.vtep_by_mac,
            actual.neighbours,
            actual.flood_vteps,
        ):
            self._repair_log.record(
                "forwarding",
                "another program changed forwarding or neighbour entries of the bridge, "
                "which misrouted packets; the router restored the entries",
                trio.current_time(),
            )

    async def _apply_change(self, change: ForwardingChange) -> None:
        if not change:
            return
        self._is_forwarding_cache_stale = True
        self._unannounced_ips.update(ip for ip, _ in change.neighbours)
        for _ in self.forwarding_table.apply(change):
            await trio.lowlevel.checkpoint()
        self._is_forwarding_cache_stale = False

    async def _send_gratuitous_arp_ndp(self) -> None:
        """Notify local containers of remote IPs that are new or have moved.

        The gratuitous ARP and ND frames of the remote container do not arrive, because the bridge suppresses them. A
        container may have cached an earlier MAC of any new IP, also from before this router started.
        """
        local_ips = self.local_macs_and_ips.container_macs_by_ip
        if local_ips and (remote_ips := sorted(ip for ip in self._unannounced_ips if ip not in local_ips)):
            mac_of = self.forwarding_table.neighbour_mac
            frames = [gratuitous_arp_ndp_frame(mac, ip) for ip in remote_ips if (mac := mac_of(ip))]
            await run_in_netns_async(self._netns_fd, partial(queue_gratuitous_arp_ndp, self._config.bridge, frames))
        self._unannounced_ips.clear()


def _tunnel_ip_version(remote: Remote) -> int:
    """Return which tunnel device reaches a peer: the IP version of its VTEP, or `SLEEVE_VERSION` without a VTEP."""
    return SLEEVE_VERSION if remote.vtep is None else remote.vtep.version

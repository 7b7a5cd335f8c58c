"""The facade for everything that weave configures in the kernel of one host.

This module holds the desired state, and the kernel holds the actual state. Every call applies the difference, so calls
are idempotent. Closing the `Datapath` changes nothing in the kernel: containers keep their connections while no router
runs, and the next router process adopts the state.

Calls for different containers may run concurrently. The caller must not run two calls for the same interface of a
container at the same time.
"""

import logging
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from math import inf
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_address, mac_bytes
from weave.model.networks import Siblings
from weave.net import limits, naming
from weave.net.bridge import devices
from weave.net.bridge.exposure import BridgeAddressManager
from weave.net.bridge.groups import MulticastMembership, Receivers
from weave.net.bridge.ports import BridgeForwardingView
from weave.net.containers.shaping import BandwidthLimit
from weave.net.containers.veth_pairs import VethPairManager
from weave.net.drift import DriftMonitor
from weave.net.firewall.port_guard import guarded_port_of
from weave.net.firewall.port_guard_table import AntiSpoofingTable
from weave.net.firewall.tables import WeaveFirewallTables, nftables_for_netns
from weave.net.host import inspection, sysctl
from weave.net.host.namespace import run_in_netns
from weave.net.host.uplink import LanNeighbour
from weave.net.host_firewall.service import HostFirewall
from weave.net.model import (
    DIRECT_DEVICE,
    SLEEVE,
    SLEEVE_VERSION,
    AssignedAddresses,
    Attachment,
    AttachRequest,
    BridgeState,
    ContainerLinkState,
    DatapathConfig,
    Endpoint,
    ForeignRoute,
    Mac,
    NextHop,
    Remote,
    UnderlayRoute,
)
from weave.net.overlay import Overlay
from weave.net.plan import LocalMacsAndIps
from weave.net.repairs import DriftRepairLog
from weave.netlink.connection import Netlink
from weave.nft import admission
from weave.nft import runner as nft
from weave.nft.hooks import GUARD, PORTS
from weave.nft.kernel import Nftables
from weave.nft.managed import ManagedTable
from weave.system.reconciler import Reconciler

if TYPE_CHECKING:
    from weave.net.direct.service import DirectLinks

log = logging.getLogger("weave.net")


class Datapath:
    """Owns weave's devices, forwarding entries and nftables tables on one host."""

    def __init__(
        self,
        config: DatapathConfig,
        netlink: Netlink,
        netfilter: Nftables,
        carries: int,
        mtu: int,
        where: int | None,
        grants: Mapping[tuple[str, str], AssignedAddresses],
    ) -> None:
        self.carries = carries
        """The largest overlay MTU that this host supports: configured, or derived from the underlay MTU."""
        self.is_bridge_new = devices.find_device(netlink, config.bridge) is None
        """Whether no bridge of an earlier router exists at the start, as after a boot."""
        self._config = config
        self._netlink = netlink
        self._nftables = netfilter
        self._netns_fd = where
        self.repairs = DriftRepairLog()
        """The recent changes by other programs that the router has reverted."""
        self._overlay = Overlay(config, mtu, netlink, where, self.repairs, WeaveFirewallTables(config, netfilter))
        self._anti_spoofing = AntiSpoofingTable(netfilter, enabled=config.guard_sources)
        self._veth_pairs = VethPairManager(config, mtu, netlink, where, self._anti_spoofing, grants, self.repairs)
        self._bridge_addresses = BridgeAddressManager(config, self._overlay, netlink, where, self.repairs)
        self._host_firewall = HostFirewall(config, netlink, where, self.repairs)
        self._drift_monitor = DriftMonitor(
            netfilter,
            lambda: self._overlay.devices,
            self._overlay.forwarding_table,
            self._host_firewall,
            self._veth_pairs.registry.has_ifindex,
            lambda index: self._veth_pairs.port_needs_repair(index, self._overlay.bridge_index),
        )
        self._veth_pairs.on_veth_lost.subscribe(self._drift_monitor.notify_port_change)
        self._local_neighbour_reconciler = Reconciler(
            "local-neighbours",
            self._update_local_neighbours,
            debounce_s=limits.ATTACH_DEBOUNCE_S,
            impact="the bridge does not answer ARP and ND for new local containers",
        )
        self._device_resync_at = -inf
        """When `reconcile` must read the devices, even if the kernel has reported no change."""
        self._is_running = False
        self._mtu_lock = trio.Lock()
        self._underlay_address_cache: tuple[float, frozenset[IPAddress], tuple[IPAddress, ...]] | None = None
        """The cache of `underlay_addresses`: expiry time, argument and result."""

    @classmethod
    @asynccontextmanager
    async def open(
        cls,
        config: DatapathConfig,
        *,
        netns: int | None = None,
        grants: Mapping[tuple[str, str], AssignedAddresses] = MappingProxyType({}),
    ) -> AsyncIterator[Datapath]:
        """Adopt the devices, FDB entries and nftables tables of the previous router process; create missing ones.

        `grants` maps (container, interface) to the MAC and IPs that weave assigned; a container may have added other
        IPs itself. For an interface that is not in `grants`, its current IPs are adopted.

        Works in the network namespace of the calling thread, or in that of the descriptor `netns`, which must stay
        open. Raise `EnvironmentFailure` if the host lacks permissions, kernel features or `nft`.
        """
        nft.require_nft("drop VXLAN packets from unknown hosts", elsewhere=netns is not None)
        with run_in_netns(netns, Netlink) as netlink:
            carries = mtu = max(config.mtu or inspection.overlay_mtu(netlink, config), config.least_mtu)
            if not config.mtu:
                bridge = devices.find_device(netlink, config.bridge)
                mtu = carries if bridge is None else min(carries, max(bridge.mtu, config.least_mtu))
            datapath = cls(config, netlink, nftables_for_netns(netns), carries, mtu, netns, grants)
            with (
                closing(datapath._veth_pairs),
                closing(datapath._overlay.multicast_group_watcher),
                datapath._drift_monitor.subscribe(),
                datapath._overlay.firewall.table.watch_for_drift(),
                datapath._anti_spoofing.table.watch_for_drift(),
            ):
                await datapath._adopt_kernel_state()
                yield datapath

    async def _adopt_kernel_state(self) -> None:
        await self._overlay.open()
        self._bridge_addresses.adopt_existing_addresses()
        self._veth_pairs.reconcile(self._overlay.bridge_index)
        self._overlay.remove_stale_bridges()
        attachments = self._veth_pairs.scan_attachments(adopting=True)
        await self._anti_spoofing.start(map(guarded_port_of, attachments))
        self._veth_pairs.allow_sibling_interface_ips(attachments)
        await self._update_local_neighbours()
        log.info("datapath open", extra=fields(bridge=self._config.bridge, mtu=self.mtu, containers=len(attachments)))

    @property
    def mtu(self) -> int:
        """Return the overlay MTU: the MTU of the bridge, and the default for containers."""
        return self._overlay.mtu

    @property
    def least_mtu(self) -> int:
        """Return the lower limit for the overlay MTU."""
        return self._config.least_mtu

    @property
    def underlay_mtu(self) -> int:
        """Return the lowest MTU of the uplinks."""
        return inspection.underlay_mtu(self._netlink, self._config.devices)

    @property
    def largest_payload(self) -> int:
        """Return the size of the largest UDP payload that leaves this host without fragmentation."""
        return inspection.max_udp_payload(self._netlink, self._config.devices)

    @property
    def has_enabled_forwarding(self) -> bool:
        """Return whether this process has changed `net.ipv4.ip_forward` from 0 to 1."""
        return self._bridge_addresses.ip_forwarding_turned_on.is_set()

    async def wait_until_forwarding_enabled(self) -> None:
        """Wait until `has_enabled_forwarding` is true."""
        await self._bridge_addresses.ip_forwarding_turned_on.wait()

    @property
    def host_firewall(self) -> HostFirewall:
        """Return the owner of weave's rules in the host's own firewall."""
        return self._host_firewall

    @property
    def bridge_mac(self) -> str:
        """Return the MAC of the bridge, which is the host's MAC in the overlay network."""
        return naming.bridge_mac(self._config.peer)

    # Peers

    async def reconcile(self, *, listing: bool = True, entries: bool = True) -> None:
        """Compare the kernel's devices, FDB entries and firewall rules with the desired state, and repair any drift.

        Two expensive checks are optional. With `listing`, always list the host's firewall with `nft`; otherwise list it
        only if another program has changed nftables. With `entries`, always read all forwarding entries; otherwise read
        them only if another program has changed an entry, or every ten minutes. Without both options, devices other
        than veths are read only if `wait_for_drift` has received a notification about a device, or every five minutes.
        """
        entries |= self._drift_monitor.take_forwarding_drift_flag()
        self._underlay_address_cache = None
        listing |= self._drift_monitor.take_ruleset_changed_flag() or self._host_firewall.has_last_update_failed
        may_have_drifted = self._drift_monitor.take_devices_changed_flag() or listing or entries
        if not may_have_drifted and self._overlay.is_settled() and trio.current_time() < self._device_resync_at:
            self._overlay.reconcile_sysctls()
            if self._veth_pairs.registry.records_by_key:  # the drift monitor ignores changes of a veth's port options
                self._veth_pairs.reconcile(self._overlay.bridge_index)
            return
        self._device_resync_at = -inf  # a failed or cancelled pass must be repeated
        await self._reconcile_kernel_state(listing=listing, entries=entries)
        self._device_resync_at = trio.current_time() + limits.DEVICE_RESYNC_INTERVAL_S

    async def _reconcile_kernel_state(self, *, listing: bool, entries: bool) -> None:
        if listing:
            await self._host_firewall.reconcile()  # first, because the host's firewall can block all containers
        await self._overlay.reconcile(entries=entries)
        self._bridge_addresses.reconcile()
        self._veth_pairs.reconcile(self._overlay.bridge_index)
        self._veth_pairs.scan_attachments()
        if self._veth_pairs.has_veth_above_overlay_mtu():
            async with self._mtu_lock:  # while `set_mtu` lowers the containers, `self.mtu` is still the old MTU
                await self._veth_pairs.set_mtu(self.mtu)
        if listing:
            await self._anti_spoofing.table.apply()
        await self._update_local_neighbours()

    async def links_changed(self) -> None:
        """Wait until a container interface may have been removed or had its MTU changed since the last call.

        The kernel's notifications are read only while `wait_for_drift` runs.
        """
        await self._drift_monitor.wait_for_port_change()

    async def wait_for_drift(self) -> None:
        """Wait until another program may have changed weave's kernel state. The caller then runs `reconcile`."""
        await self._drift_monitor.wait_for_drift()

    async def set_remotes(
        self, remotes: Sequence[Remote], accepted: Collection[IPAddress] = (), *, needs_sleeve: bool = False
    ) -> None:
        """Replace the set of peers. Broadcasts are flooded to these peers, and VXLAN from other hosts is dropped.

        Peers with a VTEP address get plain VXLAN; the other peers are reached through the sleeve. VXLAN from the
        `accepted` addresses is also accepted, because a peer may switch to VXLAN before this host does. `needs_sleeve`
        creates the sleeve's TAP device even if every peer has a VTEP.
        """
        await self._overlay.set_remote_peers(remotes, accepted, needs_sleeve=needs_sleeve)

    def set_proved_interfaces(self, interfaces: Mapping[IPAddress, frozenset[str]]) -> None:
        """Limit the VXLAN of these underlay addresses to their interfaces, from the next `set_remotes` on."""
        self._overlay.set_proved_interfaces(interfaces)

    def find_underlay_route(self, address: IPAddress, source: IPAddress | None = None) -> UnderlayRoute | None:
        """Return the route to a peer's address, or None."""
        return inspection.find_underlay_route(self._netlink, address, source)

    async def remove_sleeve(self) -> None:
        """Remove the sleeve's TAP device, once no peer is reached through the sleeve."""
        await self._overlay.remove_sleeve()

    async def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        """Replace the remote endpoints. An endpoint of an unknown peer gets no forwarding entry."""
        await self._overlay.set_endpoints(endpoints)

    async def set_receivers(self, receivers: Receivers) -> None:
        """Set the receiving peers of each multicast group MAC. Unlisted groups are flooded.

        Peers reached through the sleeve get the packets of all groups.
        """
        await self._overlay.set_multicast_receivers(receivers)

    def members(self) -> MulticastMembership:
        """Return the multicast groups with members on this host."""
        return self._overlay.multicast_membership()

    async def send_membership_queries(self) -> None:
        """Send IGMP and MLD general queries to the containers of all hosts, as the multicast querier.

        A bridge that receives no query for 255 s becomes a querier, and then also queries whenever a port is added or
        removed.
        """
        await self._overlay.send_multicast_queries()

    async def wait_for_membership_change(self) -> None:
        """Wait until the local multicast memberships may have changed."""
        await self._overlay.multicast_group_watcher.wait_for_change()

    @property
    def device_error(self) -> str | None:
        """Return the error from creating a tunnel device; None if all devices exist. `set_remotes` tries again."""
        return self._overlay.device_error

    def adopted(self) -> dict[IPAddress, list[Endpoint]]:
        """Return the remote endpoints that the previous router process left in the FDB, grouped by VTEP address.

        Call this before `set_remotes`. The prefix lengths of the endpoints' IPs are not known.
        """
        return self._overlay.adopted_endpoints_by_vtep()

    def adopted_endpoints_via_sleeve(self) -> list[Endpoint]:
        """Return the remote endpoints whose FDB entries point to the sleeve. Call this before `set_remotes`."""
        return self._overlay.adopted_sleeve_endpoints()

    def adopted_vxlan_sources(self) -> frozenset[IPAddress]:
        """Return the IPs from which the previous router process accepted VXLAN. Call this before `set_remotes`."""
        return self._overlay.firewall.allowed_vteps

    def underlay_addresses(self, confirmed: frozenset[IPAddress] = frozenset()) -> tuple[IPAddress, ...]:
        """Return this host's underlay addresses in order of preference. The result is cached briefly.

        `confirmed` holds the source addresses that peers see on connections from this host; these addresses come first.
        A confirmed address that this host does not have, such as a NAT gateway's, is ignored.
        """
        now = trio.current_time()
        if (
            self._underlay_address_cache is None
            or self._underlay_address_cache[0] < now
            or self._underlay_address_cache[1] != confirmed
        ):
            addresses = inspection.underlay_addresses(self._netlink, self._config, confirmed)
            self._underlay_address_cache = now + limits.UNDERLAY_CACHE_S, confirmed, addresses
        return self._underlay_address_cache[2]

    def host_addresses(self) -> Mapping[IPAddress, str]:
        """Return the host's addresses with their device names, except the addresses on weave's devices."""
        return inspection.host_addresses(self._netlink, self._config.devices)

    def foreign_container_subnets(self) -> list[IPNetwork]:
        """Return the subnets of the bridges of Docker, Podman and other container networks on this host."""
        return inspection.foreign_container_subnets(self._netlink, self._config)

    def lan_neighbours(self) -> list[LanNeighbour] | None:
        """Return the gateways and neighbours of the uplinks; None if an uplink has no ARP."""
        return inspection.lan_neighbours(self._netlink, self._config.devices)

    def addresses_by_stability(self) -> Mapping[IPAddress, str]:
        """Return the `host_addresses` that have passed duplicate address detection, the most stable address first."""
        return inspection.addresses_most_stable_first(self._netlink, self._config.devices)

    def overlapping_routes(self, network: IPNetwork) -> list[ForeignRoute]:
        """Return the host's routes that overlap a container network and do not point to the bridge."""
        return inspection.overlapping_routes(self._netlink, network, self._config.bridge)

    async def set_mtu(self, mtu: int) -> None:
        """Set the MTU of the overlay network, and of the container interfaces that use the default MTU.

        The bridge's MTU is raised first and lowered last, so it is never lower than the MTU of the containers.
        """
        async with self._mtu_lock:
            if mtu > self.mtu:
                await self._overlay.set_mtu(mtu)
                await self._veth_pairs.set_mtu(mtu)
            elif mtu < self.mtu:
                await self._veth_pairs.set_mtu(mtu)
                await self._overlay.set_mtu(mtu)
        self._drift_monitor.notify_port_change()

    # Containers

    async def attach(self, request: AttachRequest) -> Attachment:
        """Connect a container to the bridge, or add the container's missing IPs and routes. Roll back on failure.

        Once started, the call ignores cancellation, so that the caller always learns what was attached and can undo it.
        """
        attachment = await self._veth_pairs.attach(request, self._overlay.bridge_index)
        if self._is_running:
            self._local_neighbour_reconciler.trigger()
        else:
            await self._try_update_local_neighbours()
        return attachment

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Repair the nftables tables, and add the neighbour entries of new containers, until cancelled.

        While this runs, `attach` does not wait for the neighbour entries.
        """
        async with trio.open_nursery() as nursery:
            for task in (
                self._overlay.firewall.table.run,
                self._anti_spoofing.table.run,
                self._local_neighbour_reconciler.run,
            ):
                await nursery.start(task)
            self._is_running = True
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._is_running = False

    def plan_interface(self, request: AttachRequest) -> tuple[str, int]:
        """Return the MAC and MTU that a new interface will have; raise `LocalError` for an invalid request."""
        return self._veth_pairs.choose_mac_and_mtu(request)

    async def rename(self, container: str, interface: str, other: str) -> None:
        """Assign an interface on the bridge to another container id. The container stays connected."""
        await self._veth_pairs.reassign_to_container(container, interface, other)

    async def detach(self, container: str, interface: str) -> None:
        """Remove a container's interface, if it exists."""
        await self._veth_pairs.detach(container, interface)
        await self._try_update_local_neighbours()

    async def remove_addresses(
        self, container: str, interface: str, netns: Path | int | None, addresses: Sequence[IPInterface]
    ) -> None:
        """Remove addresses from a container that stays attached. Missing addresses are ignored."""
        await self._veth_pairs.remove_addresses(container, interface, netns, addresses)
        await self._try_update_local_neighbours()

    async def attachments(self) -> list[Attachment]:
        """Return the attachments whose veth pairs exist, sorted by container and interface."""
        attachments = self._veth_pairs.scan_attachments()
        await trio.lowlevel.checkpoint()
        return attachments

    async def inspect(self, container: str, interface: str, netns: Path) -> ContainerLinkState | None:
        """Read the state of a container's interface from the kernel; return None if it does not exist."""
        return await self._veth_pairs.read_container_link_state(container, interface, netns, self._overlay.bridge_index)

    def host_veth_name_and_mac(self, container: str, interface: str) -> tuple[str, str]:
        """Return the name and MAC for the host end of a veth pair."""
        return self._veth_pairs.host_end_name_and_mac(container, interface)

    def has_host_end(self, container: str, interface: str) -> bool:
        """Return whether the host end of a veth pair exists in the kernel."""
        return self._veth_pairs.has_host_end(container, interface)

    async def limit_bandwidth(
        self,
        container: str,
        interface: str,
        netns: Path,
        *,
        to_container: BandwidthLimit,
        from_container: BandwidthLimit,
    ) -> None:
        """Limit the ingress and egress bandwidth of a container."""
        await self._veth_pairs.shape_traffic(container, interface, netns, (to_container, from_container))

    def are_admitted(self, addresses: Sequence[IPAddress]) -> bool:
        """Return whether the policy controller has loaded rules for these IPs; True if its nftables table is absent."""
        with self._nftables.keep_socket_open() as netfilter:
            return admission.is_policy_loaded_for(netfilter, addresses)

    # The host itself

    def restore_table_before_snat(self, table: ManagedTable) -> None:
        """After an nftables flush, restore `table` before the SNAT rules, so that no packet bypasses `table`."""
        self._overlay.firewall.table.restore_after(table)

    def bridge_addresses(self) -> list[IPInterface]:
        """Return the IP addresses that weave assigned to the bridge."""
        return self._bridge_addresses.addresses

    async def add_bridge_address(self, interface: IPInterface) -> None:
        """Add an address to the bridge, so that the host and the local containers can reach each other."""
        if await self._bridge_addresses.add(interface):
            await self._update_local_neighbours()

    async def remove_bridge_address(self, interface: IPInterface) -> None:
        """Remove an address from the bridge, if present."""
        if await self._bridge_addresses.remove(interface):
            await self._update_local_neighbours()

    async def restore_exposed_addresses(
        self, interfaces: Collection[IPInterface], lent: Collection[IPInterface], exposed: Collection[IPInterface] = ()
    ) -> None:
        """Restore the previous router process's bridge addresses, and the routing and SNAT of `weave expose`.

        `interfaces` are the bridge addresses. The host routes the subnets of the addresses in `lent` with SNAT, and the
        subnets of the addresses in `exposed` without SNAT. Addresses that other programs added to the bridge stay.
        """
        await self._bridge_addresses.restore_addresses_and_snat(interfaces, lent, exposed)
        await self._host_firewall.set_exposed_subnets(self._bridge_addresses.exposed_subnets)
        await self._update_local_neighbours()
        self.repairs.is_startup_complete = True

    async def expose(self, interface: IPInterface, *, masquerade: bool = True) -> None:
        """Give the host an IP in the overlay network, and route between external hosts and that IP's subnet.

        With `masquerade`, that traffic is SNATed to an address of the host. The subnet stays masqueraded while any of
        the host's IPs in that subnet has `masquerade` set.
        """
        await self.add_bridge_address(interface)
        await self._bridge_addresses.expose(interface, masquerade=masquerade)
        await self._host_firewall.set_exposed_subnets(self._bridge_addresses.exposed_subnets)

    async def unexpose(self, interface: IPInterface) -> None:
        """Undo the routing and masquerading of `expose`, but keep the address on the bridge."""
        await self._bridge_addresses.unexpose(interface)
        await self._host_firewall.set_exposed_subnets(self._bridge_addresses.exposed_subnets)

    async def hide(self, interface: IPInterface) -> None:
        """Remove the host's overlay address from the bridge, and undo the routing and masquerading of `expose`."""
        await self.unexpose(interface)
        await self.remove_bridge_address(interface)

    @property
    def bridge_index(self) -> int:
        """Return the interface index of the bridge."""
        return self._overlay.bridge_index

    @property
    def sibling_subnets(self) -> Siblings:
        """Return the subnets that the firewall treats as one network; at first, those of the previous process."""
        return self._overlay.firewall.sibling_subnets

    def set_sibling_subnets(self, siblings: Siblings) -> None:
        """Replace the subnets that the firewall treats as one network. The rules load in the background."""
        self._overlay.set_sibling_subnets(siblings)

    async def set_vip_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        """Make the host and its firewall forward these subnets, whose containers use an external IP or an egress IP."""
        self._bridge_addresses.require_ip_forwarding(is_required=any(subnet.version == 4 for subnet in subnets))
        await self._host_firewall.set_vip_subnets(subnets)

    async def set_preserve_client_ips(self, *, wanted: bool) -> None:
        """If `wanted`, preserve the source IPs of external clients of local containers. Call this after each attach.

        By default, the source IPs of external clients are masqueraded, because containers on other hosts have no return
        route to those clients.
        """
        await self._overlay.set_snat_exempt_container_ips(self._list_container_ips() if wanted else None)

    async def set_preserve_pod_ips(self, *, wanted: bool) -> None:
        """If `wanted`, keep kube-proxy from masquerading connections between two pods. Call this after each attach."""
        await self._overlay.set_pod_ips(self._list_container_ips() if wanted else None)

    def _list_container_ips(self) -> frozenset[IPAddress]:
        return frozenset(
            address.ip for attachment in self._veth_pairs.registered_attachments() for address in attachment.addresses
        )

    async def wipe(self) -> None:
        """Remove all of weave's state from the kernel. The datapath cannot be used afterwards."""
        for attachment in self._veth_pairs.scan_attachments():
            await self._veth_pairs.detach(attachment.container, attachment.interface)
        await self._anti_spoofing.wipe()
        await self._overlay.wipe()
        await self._host_firewall.wipe()

    def create_direct_links(self, networks: Sequence[IPNetwork]) -> DirectLinks:
        """Create the service for direct links, which bypass VXLAN on a LAN for containers in `networks`."""
        from weave.net.direct.service import DirectLinks

        return DirectLinks(self._config, networks, lambda: self._veth_pairs.registry.newest_mac_by_ip)

    async def remove_direct_links(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Remove the direct links of the previous router process, if it had any."""
        task_status.started()
        if devices.find_device(self._netlink, DIRECT_DEVICE) is not None:
            from weave.net.direct.service import remove_stale_direct_links

            await remove_stale_direct_links()

    # The actual state

    async def next_hop(self, address: IPAddress, mac: str) -> NextHop:
        """Read the kernel's neighbour entry for an address and its forwarding entry for a MAC."""
        return await self._overlay.next_hop(address, mac)

    def ports(self) -> BridgeForwardingView:
        """Return the bridge's ports and forwarding entries as last programmed, without reading the kernel's state."""
        actual = self._overlay.forwarding_table.cached_entries
        return BridgeForwardingView(
            self._veth_pairs.registry.records_by_ifindex,
            self._overlay.vxlan_ifindex_by_ip_version,
            actual.vtep_by_mac,
            actual.neighbours,
        )

    def tunnel_device_of(self, mac: str) -> str | None:
        """Return the name of the tunnel device to which a remote MAC is forwarded; None if the MAC has no FDB entry."""
        vtep = self._overlay.forwarding_table.cached_entries.vtep_by_mac.get(Mac(mac_bytes(mac)))
        if vtep is None:
            return None
        return self._config.tunnel_device_names[SLEEVE_VERSION if vtep == SLEEVE else ip_address(vtep).version]

    def bridge_state(self) -> BridgeState:
        """Read the state of the bridge from the kernel."""
        link = inspection.link_by_index(self._netlink, self._overlay.bridge_index)
        return BridgeState(
            link.name,
            link.mac,
            link.mtu,
            tuple(inspection.interface_addresses(self._netlink, link.index)),
            run_in_netns(self._netns_fd, sysctl.is_bridge_netfilter_enabled),
        )

    def counters(self) -> Mapping[str, int]:
        """Return all counters, by the names of their metrics."""
        actual = self._overlay.forwarding_table.cached_entries
        return {
            "attached_total": self._veth_pairs.created_veth_count,
            "detached_total": self._veth_pairs.removed_veth_count,
            "netlink_messages_total": self._netlink.sent_message_count,
            "netlink_refused_total": self._netlink.error_count,
            "forwarding_resyncs_total": self._overlay.resync_count,
            "device_steps_total": self._overlay.device_change_count,
            "firewall_changes_total": self._overlay.firewall.table.transaction_count,
            "guard_dropped_total": self._nftables.sum_rule_packet_counters(GUARD),
            "source_guard_dropped_total": self._nftables.sum_rule_packet_counters(PORTS),
            "remote_endpoints": len(actual.vtep_by_mac),
            "remote_hosts": len(actual.flood_vteps),
            "pruned_groups": len({mac for mac, _ in actual.multicast_entries}),
            "neighbours": len(actual.neighbours),
        }

    async def _update_local_neighbours(self) -> None:
        registry = self._veth_pairs.registry
        await self._overlay.set_local_macs_and_ips(
            LocalMacsAndIps(registry.mac_refcounts, registry.newest_mac_by_ip, self._bridge_addresses.packed_addresses),
            registry.take_changed_macs_and_ips,
        )

    async def _try_update_local_neighbours(self) -> None:
        """Update the neighbour entries of local containers. Ignore a failure: the reconciler logs it and retries."""
        with trio.CancelScope(shield=True), suppress(EnvironmentFailure):
            await self._local_neighbour_reconciler.reconcile_now()

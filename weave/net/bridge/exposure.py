"""Manage the host's IP addresses on the bridge, and the routing and masquerading for `weave expose`."""

import errno
import logging
from collections.abc import Collection
from functools import partial

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPInterface, IPNetwork, mac_bytes
from weave.net import naming
from weave.net.containers.frames import gratuitous_arp_ndp_frame
from weave.net.containers.gratuitous import queue_gratuitous_arp_ndp
from weave.net.host import inspection, sysctl
from weave.net.host.ipv6_readiness import wait_for_local_routes
from weave.net.host.namespace import run_in_netns, run_in_netns_async
from weave.net.model import DatapathConfig, Packed, in_order
from weave.net.overlay import Overlay
from weave.net.repairs import DriftRepairLog
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure

log = logging.getLogger("weave.net")


class BridgeAddressManager:
    """Owns the addresses of the bridge."""

    def __init__(
        self, config: DatapathConfig, overlay: Overlay, netlink: Netlink, namespace: int | None, repairs: DriftRepairLog
    ) -> None:
        self._config = config
        self._overlay = overlay
        self._netlink = netlink
        self._netns_fd = namespace
        self._repair_log = repairs
        self.ip_forwarding_turned_on = trio.Event()
        self._do_vips_need_forwarding = False
        self._addresses: set[IPInterface] = set()
        self._masqueraded_addresses: set[IPInterface] = set()
        """The addresses that are exposed with masquerading, which applies to their subnets."""
        self._exposed_addresses: set[IPInterface] = set()
        """The addresses whose subnets this host routes to external hosts, with or without masquerading."""

    @property
    def packed_addresses(self) -> frozenset[Packed]:
        """Return the IP addresses that weave assigned to the bridge, in packed form."""
        return frozenset(Packed(address.packed) for address in self._addresses)

    @property
    def addresses(self) -> list[IPInterface]:
        """Return the addresses that weave assigned to the bridge. The bridge may have others."""
        return list(in_order(self._addresses))

    @property
    def exposed_subnets(self) -> frozenset[IPNetwork]:
        """Return the container subnets that `weave expose` has made reachable from external hosts through this host."""
        return frozenset(address.network for address in self._exposed_addresses)

    def adopt_existing_addresses(self) -> None:
        """Treat all IPs that are on the bridge at start-up as weave's, until `restore_addresses_and_snat` runs."""
        self._addresses = set(inspection.interface_addresses(self._netlink, self._overlay.bridge_index))

    def reconcile(self) -> None:
        """Add missing addresses to the bridge. Also enable IPv4 forwarding if masquerading or a VIP needs it."""
        is_masquerading = any(address.version == 4 for address in self._masqueraded_addresses)
        if (is_masquerading or self._do_vips_need_forwarding) and self._enable_ip_forwarding():
            self._repair_log.record(
                "forward",
                "another program set net.ipv4.ip_forward to 0, which cut off containers from "
                "external hosts; the router set it to 1 again",
                trio.current_time(),
            )
        missing = self._addresses - set(inspection.interface_addresses(self._netlink, self._overlay.bridge_index))
        self._add_addresses(list(in_order(missing)))

    async def restore_addresses_and_snat(
        self,
        interfaces: Collection[IPInterface],
        masqueraded: Collection[IPInterface],
        exposed: Collection[IPInterface],
    ) -> None:
        """Restore weave's IPs (`interfaces`) on the bridge, and the routing and SNAT of `weave expose`.

        The host routes the subnets of `masqueraded` with SNAT, and the subnets of `exposed` without SNAT.
        """
        self._exposed_addresses = {*masqueraded, *exposed}
        missing = list(in_order(set(interfaces) - self._addresses))
        self._masqueraded_addresses = set(masqueraded)
        self._addresses = set(interfaces)
        await self._overlay.set_bridge_addresses(frozenset(self._addresses))
        self._add_addresses(missing)
        await self._update_masquerading()
        await self._announce_addresses(missing)

    async def add(self, interface: IPInterface) -> bool:
        """Add an address to the bridge; return whether the address is new."""
        if interface in self._addresses:
            return False
        await self._overlay.set_bridge_addresses(frozenset({*self._addresses, interface}))
        self._add_addresses([interface])
        self._addresses.add(interface)
        await wait_for_local_routes(self._netns_fd, [interface])
        await self._announce_addresses([interface])
        return True

    async def _announce_addresses(self, interfaces: Collection[IPInterface]) -> None:
        mac = mac_bytes(naming.bridge_mac(self._config.peer))
        frames = [gratuitous_arp_ndp_frame(mac, interface.packed) for interface in interfaces]
        if frames:
            await run_in_netns_async(self._netns_fd, partial(queue_gratuitous_arp_ndp, self._config.bridge, frames))

    async def remove(self, interface: IPInterface) -> bool:
        """Remove an address from the bridge; return whether weave had assigned it."""
        known = interface in self._addresses
        self._addresses.discard(interface)
        self._netlink.run_collecting_errors([messages.delete_address(self._overlay.bridge_index, interface)])
        await self._overlay.set_bridge_addresses(frozenset(self._addresses))
        return known

    async def expose(self, interface: IPInterface, *, masquerade: bool) -> None:
        """Route between external hosts and the subnet of this bridge IP, optionally with masquerading."""
        self._exposed_addresses.add(interface)
        await self._set_masquerade(interface, enabled=masquerade)

    async def unexpose(self, interface: IPInterface) -> None:
        """Undo `expose` for one bridge IP. The subnet stays routed while it contains another exposed bridge IP."""
        self._exposed_addresses.discard(interface)
        await self._set_masquerade(interface, enabled=False)

    async def _set_masquerade(self, interface: IPInterface, *, enabled: bool) -> None:
        if enabled:
            self._masqueraded_addresses.add(interface)
        else:
            self._masqueraded_addresses.discard(interface)
        await self._update_masquerading()

    async def _update_masquerading(self) -> None:
        """Update the set of subnets that the firewall masquerades."""
        before = self._overlay.firewall.subnets_to_masquerade
        after = frozenset(address.network for address in self._masqueraded_addresses)
        if any(subnet.version == 4 for subnet in after):
            self._enable_ip_forwarding()
        if after == before:
            return
        await self._overlay.set_masqueraded_subnets(after)
        for subnet in sorted(after - before, key=str):
            if subnet.version == 6 and not sysctl.is_forwarding(6):
                log.info(
                    "`weave expose` does not enable IPv6 forwarding, because the host would then ignore router "
                    "advertisements; to route the exposed subnet anyway, set net.ipv6.conf.all.forwarding=1",
                    extra=fields(subnet=subnet),
                )

    def require_ip_forwarding(self, *, is_required: bool) -> None:
        """Set whether VIPs need IPv4 forwarding. If so, enable forwarding, and keep it enabled."""
        self._do_vips_need_forwarding = is_required
        if is_required:
            self._enable_ip_forwarding()

    def _enable_ip_forwarding(self) -> bool:
        """Enable IPv4 forwarding; return False if it was enabled already."""
        try:
            was_off = run_in_netns(self._netns_fd, sysctl.enable_ipv4_forwarding)
        except OSError as exc:
            raise EnvironmentFailure(
                f"cannot enable IPv4 forwarding: {exc.strerror}; set net.ipv4.ip_forward=1 with sysctl"
            ) from exc
        if was_off:
            self.ip_forwarding_turned_on.set()
            log.info(
                "IPv4 forwarding enabled for masqueraded container subnets or VIPs",
                extra=fields(bridge=self._config.bridge),
            )
        return was_off

    def _add_addresses(self, interfaces: list[IPInterface]) -> None:
        batch = [messages.add_address(self._overlay.bridge_index, address) for address in interfaces]
        for error in self._netlink.run_collecting_errors(batch):
            if error.code != errno.EEXIST:
                raise NetlinkFailure(f"add {interfaces[error.message_index]} to the bridge", error.code, error.reason)

"""Detect when other programs change weave's kernel state, or add firewall rules that may drop weave's traffic.

The monitor receives rtnetlink notifications on its own socket, and nftables notifications from the shared listener. A
notification only means that a resync is due: the caller then reads the kernel's state and repairs the differences. Lost
notifications also cause a resync. `wait_for_port_change` reports removed container interfaces.
"""

import errno
import logging
import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import trio

from weave.clock import sleep_until_multiple_of
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.net.altered_entries import ExpectedForwardingEntries, ForwardingDriftTracker
from weave.net.host.namespace import run_in_netns
from weave.net.host_firewall.service import HostFirewall
from weave.net.limits import (
    DRIFT_DEBOUNCE_S,
    LEGACY_INTERVAL_S,
    NOTIFICATION_BATCH,
    NOTIFICATION_BUFFER_BYTES,
    NOTIFICATION_DELAY_S,
)
from weave.net.naming import HOST_PREFIX, host_veth_name
from weave.net.notifications import (
    RTNLGRP_IPV4_NETCONF,
    OverlayDevices,
    down_or_detached_port,
    is_firewall_drift,
    is_link_drift,
    removed_ifindex,
)
from weave.netlink.codec import KernelReply, split_datagram
from weave.netlink.connection import NetlinkFailure
from weave.netlink.constants import (
    NETLINK_ROUTE,
    RTM_DELNEIGH,
    RTM_NEWNEIGH,
    RTNLGRP_IPV4_IFADDR,
    RTNLGRP_IPV6_IFADDR,
    RTNLGRP_LINK,
    RTNLGRP_NEIGH,
)
from weave.netlink.listener import (
    NOTIFICATION_BYTES,
    discard_notifications,
    ignore_neighbours_except,
    link_update_filter,
    listen,
)
from weave.nft.kernel import Nftables
from weave.system.linux.sockets import set_buffer_size
from weave.ticks import TICK_S

log = logging.getLogger("weave.net")

_ROUTE_GROUPS = (RTNLGRP_LINK, RTNLGRP_NEIGH, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV4_NETCONF)
_VETH_UPDATE_FILTER = link_update_filter(host_veth_name("", ""), len(HOST_PREFIX))
"""Drops the routine updates of containers' veths. A burst of attaches would overflow the socket and force a resync."""


class DriftMonitor:
    """Receives the kernel's notifications and wakes its caller when the kernel state has drifted."""

    def __init__(
        self,
        nftables: Nftables,
        overlay: Callable[[], OverlayDevices],
        entries: ExpectedForwardingEntries,
        host_firewall: HostFirewall,
        is_port: Callable[[int], bool],
        is_broken: Callable[[int], bool],
    ) -> None:
        """Create the monitor. The rtnetlink socket is opened later, by `subscribe`.

        The callback `is_port` returns whether a device is, or was, a container's bridge port. The callback `is_broken`
        queries the kernel, and returns whether a container's bridge port has stopped forwarding.
        """
        self._get_overlay_devices = overlay
        self._host_firewall = host_firewall
        self._is_container_port = is_port
        self._port_needs_repair = is_broken
        self._down_or_detached_ports: set[int] = set()
        """Devices that went down or left a bridge."""
        self._ports_changed = trio.Event()
        self._forwarding_drift = ForwardingDriftTracker(entries)
        self._has_lost_notifications = False
        """The rtnetlink socket has overflowed, or its filter was outdated."""
        self._has_device_notification = False
        self._filtered_bridge_index: int | None = None
        self._nftables = nftables
        self._has_ruleset_changed = False
        self._firewall_drift = trio.Event()
        self._rtnetlink_socket: socket.socket

    @contextmanager
    def subscribe(self) -> Iterator[None]:
        """Subscribe to the kernel's notifications for the duration of the `with` block."""
        with (
            run_in_netns(
                self._nftables.namespace, partial(listen, NETLINK_ROUTE, _ROUTE_GROUPS)
            ) as self._rtnetlink_socket,
            self._nftables.subscribe(self._on_ruleset_change),
        ):
            set_buffer_size(self._rtnetlink_socket, socket.SO_RCVBUF, NOTIFICATION_BUFFER_BYTES)
            yield

    def take_ruleset_changed_flag(self) -> bool:
        """Return whether another program has changed nftables since the last call."""
        self._nftables.poll_notifications()
        has_changed = self._has_ruleset_changed
        self._has_ruleset_changed = False
        return has_changed

    def take_devices_changed_flag(self) -> bool:
        """Return whether the kernel has reported any change of a device or an address since the last call."""
        has_changed = self._has_device_notification
        self._has_device_notification = False
        return has_changed

    async def wait_for_port_change(self) -> None:
        """Wait until a container's bridge port may have been removed or had its MTU changed since the last call.

        The kernel's notifications are read only while another task runs `DriftMonitor.wait_for_drift`.
        """
        await self._ports_changed.wait()
        self._ports_changed = trio.Event()

    def notify_port_change(self) -> None:
        """Wake the caller of `wait_for_port_change`."""
        self._ports_changed.set()

    def take_forwarding_drift_flag(self) -> bool:
        """Return whether forwarding or neighbour entries may have been altered since the last call."""
        is_altered = self._has_lost_notifications or bool(self._forwarding_drift)
        self._has_lost_notifications = False
        self._forwarding_drift.clear()
        return is_altered

    async def wait_for_drift(self) -> None:
        """Wait until the kernel state has drifted, and then for a short debounce interval."""
        async with trio.open_nursery() as nursery:
            for wait in (self._wait_for_link_drift, self._firewall_drift.wait, self._poll_legacy_iptables):
                nursery.start_soon(_wait_then_cancel, wait, nursery.cancel_scope)
            nursery.start_soon(self._nftables.dispatch_notifications)
        await trio.sleep(DRIFT_DEBOUNCE_S)
        self._nftables.poll_notifications()
        self._firewall_drift = trio.Event()
        with suppress(BlockingIOError):
            while not self._has_lost_notifications:
                self._read_and_detect_drift()
                await trio.lowlevel.checkpoint()
        discard_notifications(self._rtnetlink_socket)
        self._has_device_notification = True
        self.notify_port_change()  # a notification that was discarded above may have been about a port

    async def _wait_for_link_drift(self) -> None:
        while self._refresh_socket_filter():
            await trio.lowlevel.wait_readable(self._rtnetlink_socket)
            await trio.sleep(NOTIFICATION_DELAY_S)
            with suppress(BlockingIOError):
                while True:  # until the socket is empty
                    if any(self._read_and_detect_drift() for _ in range(NOTIFICATION_BATCH)):
                        return
                    await trio.lowlevel.checkpoint()
            if self._forwarding_drift or self._any_port_needs_repair():
                return

    def _refresh_socket_filter(self) -> bool:
        """Ignore the neighbours of other devices, because the underlay's ARP entries change several times a second.

        Return False if the bridge was recreated, so that the previous filter has dropped its notifications.
        """
        previous_index, bridge_index = self._filtered_bridge_index, self._get_overlay_devices().bridge_index
        if bridge_index != previous_index:
            self._filtered_bridge_index = bridge_index
            try:
                ignore_neighbours_except(self._rtnetlink_socket, bridge_index, _VETH_UPDATE_FILTER)
            except NetlinkFailure as exc:
                log.warning("the router wakes up for every ARP change of the host", extra=fields(reason=exc))
        is_complete = previous_index in (None, bridge_index)
        self._has_lost_notifications |= not is_complete
        return is_complete

    async def _poll_legacy_iptables(self) -> None:
        """Poll iptables-legacy, for which the kernel sends no notifications."""
        while True:
            await sleep_until_multiple_of(LEGACY_INTERVAL_S if self._host_firewall.uses_iptables_legacy else TICK_S)
            if self._host_firewall.has_iptables_legacy_changed():
                return

    def _any_port_needs_repair(self) -> bool:
        suspects = sorted(self._down_or_detached_ports)
        self._down_or_detached_ports = set()
        return any(self._port_needs_repair(index) for index in suspects)

    def _is_link_drift(self, notification: KernelReply) -> bool:
        overlay = self._get_overlay_devices()
        if notification.message_type in (RTM_NEWNEIGH, RTM_DELNEIGH):
            self._forwarding_drift.handle_notification(notification, overlay.bridge_index, overlay.tunnel_indexes)
            return False
        self._has_device_notification = True
        suspect = down_or_detached_port(notification)
        if suspect is not None:
            self._down_or_detached_ports.add(suspect)
        removed = removed_ifindex(notification)
        if removed is not None and self._is_container_port(removed):
            self.notify_port_change()
        return is_link_drift(notification, overlay)

    def _on_ruleset_change(self, notifications: Sequence[KernelReply] | None) -> None:
        self._has_ruleset_changed = True
        is_relevant = partial(is_firewall_drift, deciding_chains=self._host_firewall.chains_that_may_drop)
        if notifications is None or any(_needs_resync(is_relevant, notification) for notification in notifications):
            self._firewall_drift.set()

    def _read_and_detect_drift(self) -> bool:
        """Read one rtnetlink datagram, and return whether it reports drift. Lost notifications count as drift."""
        try:
            notifications = split_datagram(self._rtnetlink_socket.recv(NOTIFICATION_BYTES))
        except BlockingIOError:
            raise
        except OSError as exc:
            if exc.errno == errno.ENOBUFS:
                self._has_lost_notifications = True
                return True
            raise NetlinkFailure("receive notifications from the kernel", exc.errno or 0) from exc
        return any(_needs_resync(self._is_link_drift, notification) for notification in notifications)


async def _wait_then_cancel(wait: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
    await wait()
    scope.cancel()


def _needs_resync(classify: Callable[[KernelReply], bool], notification: KernelReply) -> bool:
    """Return whether a kernel notification requires a resync, as decided by `classify`.

    A notification that cannot be decoded, for example from a newer kernel, always requires a resync.
    """
    try:
        return classify(notification)
    except EnvironmentFailure as exc:
        log.debug("cannot decode a kernel notification", extra=fields(kind=notification.message_type, reason=exc))
        return True

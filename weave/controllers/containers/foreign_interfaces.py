"""Find the foreign interfaces of the local containers (see `weave.model.containers.foreign_interfaces`).

The kernel is the only source, because Docker does not report its gateway bridge, and does not serve its API while it
starts containers at boot. A bridge port belongs to a container if its veth peer is in the container's network
namespace. A port counts once it has a carrier: the runtime has then moved the peer into its final namespace.
"""

import errno
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.component import Component
from weave.errors import LocalError
from weave.hooks import Hook
from weave.model.containers.foreign_interfaces import (
    DOCKER_GATEWAY,
    ForeignInterface,
    drop_duplicate_addresses,
    select_valid_addresses,
)
from weave.net.host import inspection
from weave.net.host.bridges import find_private_runtime_bridges
from weave.net.host.namespace import namespace
from weave.net.naming import HOST_PREFIX, host_veth_name
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_BRIDGE, NETLINK_ROUTE, RTM_DELLINK, RTNLGRP_LINK
from weave.netlink.listener import ignore_link_updates, link_update_filter, listen, receive_notifications
from weave.netlink.replies import NetworkDevice, read_link, read_namespace_id
from weave.system.reconciler import Reconciler

SETTLE_S = 2.0
"""For this long, a new interface is read again with backoff: CNI plugins add the IPs after the link is up. Docker adds
all IPs before."""
MIN_POLL_INTERVAL_S = 0.02
RESYNC_S = 60.0
"""The kernel does not notify the host of IP changes in a container, such as those of SLAAC."""
_GONE = (errno.ENODEV, errno.EINVAL)
"""The errors for a device, and for a namespace, that was deleted after its last notification."""


@dataclass(slots=True)
class _TrackedPort:
    """The last reading of a foreign interface."""

    interface: ForeignInterface
    identified_at: float
    read_again_at: float | None
    """None once the interface has settled."""


class ForeignInterfaceTracker:
    """Assigns each port of the host's other bridges to a weave container, or to none."""

    def __init__(
        self,
        bridge: str,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        on_interfaces_changed: Callable[[], None],
    ) -> None:
        self.interfaces: tuple[ForeignInterface, ...] = ()
        self.unrelated_ports: frozenset[int] = frozenset()
        """The ifindexes of the bridge ports that belong to no weave container."""
        self.on_unrelated_ports_changed = Hook[[]]()
        self.on_interfaces_changed = Hook[[]]()
        self.on_interfaces_changed.subscribe(on_interfaces_changed)
        self.on_runtime_bridges_changed = Hook[[frozenset[str]]]()
        """Called with the bridges whose containers have IPs that are valid only on this host."""
        self.runtime_bridges: frozenset[str] = frozenset()
        self._weave_bridge = bridge
        self._list_attachments = attachments
        self._listener: socket.socket | None = None
        self._links: dict[int, NetworkDevice] | None = None
        """The host's devices except weave's veths, by ifindex; None until the next dump."""
        self._nsids_by_weave_port: dict[str, int] = {}
        self._tracked_ports: dict[int, _TrackedPort] = {}
        self._reconciler = Reconciler(
            "foreign-interfaces",
            self._reconcile,
            impact="the containers on Docker's and Podman's bridges cannot be identified for network policy",
            resync_s=RESYNC_S,
            on_resync=self._expire_readings,
            watch=self._wait_for_notification,
        )

    @property
    def component(self) -> Component:
        """Return the task, and the hook that identifies a container's ports before the container is used."""
        return Component(
            name="foreign interfaces",
            tasks=(self._run,),
            on_containers_changed=self._trigger_if_host_has_ports,
            prepare_container=self._identify_ports,
        )

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with listen(NETLINK_ROUTE, (RTNLGRP_LINK,)) as self._listener:
            veths = link_update_filter(host_veth_name("", ""), len(HOST_PREFIX))
            bridge = link_update_filter(self._weave_bridge, len(self._weave_bridge))  # each new port updates the bridge
            ignore_link_updates(self._listener, veths + bridge)
            await self._reconciler.run(task_status)

    async def _wait_for_notification(self) -> None:
        assert self._listener is not None
        await trio.lowlevel.wait_readable(self._listener)

    def _trigger_if_host_has_ports(self) -> None:
        if self.interfaces or self.unrelated_ports:
            self._reconciler.trigger()

    async def _identify_ports(self, _attachment: ContainerAttachment) -> None:
        """Claim the ports that a container had before its first weave interface."""
        if self.unrelated_ports:
            await self._reconciler.reconcile_now()

    def _expire_readings(self) -> None:
        for tracked in self._tracked_ports.values():
            tracked.read_again_at = 0.0

    async def _reconcile(self) -> None:
        links = self._update_links()
        self._publish_bridges(find_private_runtime_bridges(links.values()) - {self._weave_bridge})
        ports = [
            link
            for link in links.values()
            if link.kind == "veth" and self._is_foreign_bridge(links.get(link.master))
            if link.has_carrier or link.index in self._tracked_ports  # a container must not shed its rules by a flap
        ]
        tracked: dict[int, _TrackedPort] = {}
        unrelated: set[int] = set()
        if ports:
            with Netlink() as netlink:
                containers = dict(self._list_container_nsids(netlink))
                for port in ports:
                    if port.peer_nsid not in containers:
                        unrelated.add(port.index)
                    elif reading := self._track_port(netlink, port, links[port.master], containers[port.peer_nsid]):
                        tracked[port.index] = reading
        self._publish(tracked, frozenset(unrelated))

    def _is_foreign_bridge(self, link: NetworkDevice | None) -> bool:
        return link is not None and link.kind == "bridge" and link.name != self._weave_bridge

    def _update_links(self) -> Mapping[int, NetworkDevice]:
        """Apply the kernel's notifications to the cached devices. Dump the devices if notifications were lost."""
        assert self._listener is not None
        notifications = receive_notifications(self._listener)
        if notifications is None or self._links is None:
            self._links = None  # in case the dump fails
            self._nsids_by_weave_port.clear()
            with Netlink() as netlink:
                links = inspection.list_links(netlink)
            self._links = {link.index: link for link in links if not link.name.startswith(HOST_PREFIX)}
            return self._links
        for notification in notifications:
            if notification.body[0] == AF_BRIDGE:  # the state of a bridge port, not of the device
                continue
            link = read_link(notification.body)
            self._nsids_by_weave_port.pop(link.name, None)
            if notification.message_type == RTM_DELLINK:
                self._links.pop(link.index, None)
            elif not link.name.startswith(HOST_PREFIX):
                self._links[link.index] = link
        return self._links

    def _list_container_nsids(self, netlink: Netlink) -> Iterator[tuple[int | None, str]]:
        """Yield the nsid of each attached container's network namespace, with the container's id."""
        for attachment in self._list_attachments():
            if (nsid := self._find_nsid(netlink, attachment)) is not None:
                yield nsid, attachment.container

    def _find_nsid(self, netlink: Netlink, attachment: ContainerAttachment) -> int | None:
        name = host_veth_name(attachment.container, attachment.interface)
        if name not in self._nsids_by_weave_port:
            nsid = _read_peer_nsid(netlink, name)
            if nsid is None:  # Docker has not moved weave's interface yet, but may have moved another interface
                return _read_netns_nsid(netlink, attachment)
            self._nsids_by_weave_port[name] = nsid
        return self._nsids_by_weave_port[name]

    def _track_port(
        self, netlink: Netlink, port: NetworkDevice, bridge: NetworkDevice, container: str
    ) -> _TrackedPort | None:
        """Return the current reading of a container's port; None if the port has just been deleted."""
        now = trio.current_time()
        known = self._tracked_ports.get(port.index)
        is_current = known is not None and (known.read_again_at is None or known.read_again_at > now)
        if known is not None and is_current and known.interface.container == container:
            return known
        interface = _read_interface(netlink, port, bridge, container)
        if interface is None:
            return None
        identified_at = now if known is None else known.identified_at
        age_s = now - identified_at
        is_settled = age_s > SETTLE_S or (bridge.name == DOCKER_GATEWAY and bool(interface.addresses))
        return _TrackedPort(interface, identified_at, None if is_settled else now + age_s + MIN_POLL_INTERVAL_S)

    def _publish_bridges(self, bridges: frozenset[str]) -> None:
        if bridges != self.runtime_bridges:
            self.runtime_bridges = bridges
            self.on_runtime_bridges_changed(bridges)

    def _publish(self, tracked: dict[int, _TrackedPort], unrelated: frozenset[int]) -> None:
        self._tracked_ports = tracked
        for port in tracked.values():
            if port.read_again_at is not None:
                self._reconciler.trigger_at(port.read_again_at)
        interfaces = drop_duplicate_addresses([tracked[ifindex].interface for ifindex in sorted(tracked)])
        if interfaces != self.interfaces:
            self.interfaces = interfaces
            self.on_interfaces_changed()
        if unrelated != self.unrelated_ports:
            self.unrelated_ports = unrelated
            self.on_unrelated_ports_changed()


def _read_peer_nsid(netlink: Netlink, name: str) -> int | None:
    try:
        return read_link(netlink.query(messages.get_link(name), f"look up {name}")).peer_nsid
    except NetlinkFailure as exc:
        if exc.code not in _GONE:
            raise
    return None


def _read_netns_nsid(netlink: Netlink, attachment: ContainerAttachment) -> int | None:
    if attachment.netns is not None:
        with suppress(LocalError), namespace(attachment.netns) as descriptor:  # the namespace does not exist yet
            return read_namespace_id(netlink.query(messages.get_namespace_id(descriptor), "get the id of a namespace"))
    return None


def _read_interface(
    netlink: Netlink, port: NetworkDevice, bridge: NetworkDevice, container: str
) -> ForeignInterface | None:
    try:
        peer = inspection.link_by_index(netlink, port.veth_peer_index, port.peer_nsid)
        configured = inspection.interface_addresses(netlink, port.veth_peer_index, port.peer_nsid)
        bridge_addresses = inspection.interface_addresses(netlink, bridge.index)
    except NetlinkFailure as exc:
        if exc.code not in _GONE:
            raise
        return None
    return ForeignInterface(
        container,
        peer.name,
        peer.mac,
        select_valid_addresses(configured, bridge_addresses),
        port.index,
        bridge.name,
        tuple(address.ip for address in bridge_addresses),
    )

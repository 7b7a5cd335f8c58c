"""Find, create and remove the veth pairs of this host's containers."""

import logging
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.model.addresses import IPInterface, mac_bytes
from weave.net import limits, naming
from weave.net.containers import veth
from weave.net.containers.registry import Key, VethRecord, VethRegistry
from weave.net.containers.shaping import BandwidthLimit
from weave.net.containers.veth import VethPairSpec
from weave.net.firewall.port_guard import GuardedPort
from weave.net.firewall.port_guard_table import AntiSpoofingTable
from weave.net.host import inspection
from weave.net.host.inspection import HostVeth
from weave.net.host.ipv6_readiness import wait_for_local_routes
from weave.net.host.namespace import (
    OWN,
    namespace,
    namespace_identity,
    open_namespace,
    run_in_netns,
    run_in_netns_async,
    run_inline_in_netns,
)
from weave.net.model import (
    AssignedAddresses,
    Attachment,
    AttachRequest,
    ContainerLinkState,
    DatapathConfig,
    Mac,
    Packed,
    in_order,
)
from weave.net.repairs import DriftRepairLog
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import IFLA_BRPORT_ISOLATED
from weave.netlink.replies import NetworkDevice

log = logging.getLogger("weave.net")


class VethPairManager:
    """Owns the veth pairs between containers and the bridge."""

    def __init__(
        self,
        config: DatapathConfig,
        mtu: int,
        netlink: Netlink,
        namespace: int | None,
        guard: AntiSpoofingTable,
        grants: Mapping[Key, AssignedAddresses],
        repairs: DriftRepairLog,
    ) -> None:
        self.created_veth_count = 0
        self.removed_veth_count = 0
        self.on_veth_lost = Hook[[]]()
        """Called when a scan drops a veth pair that weave has not removed. The kernel's notification may still be
        unread, and then no longer matches a registered pair."""
        self._anti_spoofing = guard
        self._repair_log = repairs
        self._config = config
        self._mtu = mtu
        self._netlink = netlink
        self._netns_fd = namespace
        self._host_netns_identity = namespace_identity(namespace)
        self.registry = VethRegistry(Mac(mac_bytes(naming.bridge_mac(config.peer))))
        """The veth pairs that the last `scan_attachments` found, and the pairs attached since."""
        self._pre_restart_addresses = dict(grants)
        """The assignments of the previous router process for veth pairs that `scan_attachments` has not found yet."""
        self._kernel_job_slots = trio.Semaphore(limits.KERNEL_JOBS)
        self._exit_stack = ExitStack()
        self._netlink_pool: list[Netlink] = []
        self._process_netns_fd = open_namespace(OWN)
        self._exit_stack.callback(os.close, self._process_netns_fd)
        self._host_netns_path = Path(f"/proc/self/fd/{self._process_netns_fd if namespace is None else namespace}")

    def close(self) -> None:
        """Close weave's sockets and descriptors; the veth pairs stay."""
        self._exit_stack.close()

    def scan_attachments(self, *, adopting: bool = False) -> list[Attachment]:
        """Read the veth pairs from the kernel; return the attachments, sorted by container and interface.

        MACs and IPs come from weave's registry, because a container may have changed its interface. For a veth pair
        that is not in the registry, the MAC is read from the container. With `adopting`, the IPs are read from the
        container too.
        """
        known: dict[Key, VethRecord] = {}
        for end in inspection.list_host_veths(self._netlink):
            key = (end.container_id, end.container_ifname)
            cached = self.registry.records_by_key.get(key)
            if cached is not None and cached.host_ifindex == end.link.index:
                known[key] = cached
                continue
            attachment = inspection.read_attachment(self._netlink, end)
            if attachment is not None:
                known[key] = VethRecord.from_attachment(
                    end.link.index, self._with_pre_restart_addresses(attachment, adopting=adopting)
                )
        missing = self.registry.records_by_ifindex.keys() - {record.host_ifindex for record in known.values()}
        if any(map(self.registry.has_ifindex, missing)):
            self.on_veth_lost()
        self.registry.replace(known)
        return [known[key].attachment for key in sorted(known)]

    def _with_pre_restart_addresses(self, attachment: Attachment, *, adopting: bool) -> Attachment:
        unknown = AssignedAddresses(attachment.mac, attachment.addresses if adopting else ())
        grant = self._pre_restart_addresses.pop((attachment.container, attachment.interface), unknown)
        return replace(attachment, mac=grant.mac, addresses=grant.addresses)

    def reconcile(self, bridge: int) -> int:
        """Repair host-side veths that are detached from the bridge, down or isolated; return the number of repairs."""
        broken = [
            (end, fault)
            for end in inspection.list_host_veths(self._netlink)
            if (fault := _describe_port_fault(end.link, bridge))
        ]
        for end, fault in broken:
            batch = [
                messages.set_link_up(end.link.index),
                messages.set_bridge_port(end.link.index, {IFLA_BRPORT_ISOLATED: b"\0"}),
            ]
            if end.link.master != bridge:
                port = veth.container_port_options(hairpin=True, is_guarded=self._config.guard_sources)
                batch = [
                    messages.set_master(end.link.index, bridge),
                    veth.host_end_setup_message(end.link.mtu, end.link.index, port),
                ]
            self._netlink.run(batch, f"repair the bridge port of container {naming.short_id(end.container_id)}")
            log.info(
                "repaired the settings of a container's bridge port",
                extra=fields(container=end.container_id, interface=end.container_ifname, device=end.link.name),
            )
            self._repair_log.record(
                "forwarding",
                f"the bridge port {end.link.name} of {naming.short_id(end.container_id)} {fault}; the router reset it",
                trio.current_time(),
            )
        return len(broken)

    def port_needs_repair(self, index: int, bridge: int) -> bool:
        """Return whether a device is a container's bridge port that needs repair."""
        try:
            link = inspection.link_by_index(self._netlink, index)
        except NetlinkFailure:
            return False
        return (
            link.kind == "veth"
            and naming.parse_veth_owner(link.name, link.alias) is not None
            and bool(_describe_port_fault(link, bridge))
        )

    def registered_attachments(self) -> list[Attachment]:
        """Return the attachments from the registry, without reading the kernel's state."""
        return [known.attachment for known in self.registry.records_by_key.values()]

    async def attach(self, request: AttachRequest, bridge: int) -> Attachment:
        """Connect a container to the bridge, or add the container's missing IPs and routes. Roll back on failure."""
        mac, mtu = self.choose_mac_and_mtu(request)
        before = self.registry.records_by_key.get((request.container, request.interface))
        with namespace(request.netns if request.waits_as is None else self._host_netns_path) as descriptor:
            if request.waits_as is None and namespace_identity(descriptor) == self._host_netns_identity:
                raise LocalError(
                    f"{request.netns} is the host's own network namespace, not a container's; "
                    "a container on the host's network needs no attachment (use `weave expose`)"
                )
            host_mac = self.host_end_name_and_mac(request.container, request.interface)[1]
            veth_pair = VethPairSpec(request, bridge, mac, host_mac, mtu, descriptor, self._config.guard_sources)
            addresses = frozenset(Packed(address.packed) for address in request.addresses)
            with self._anti_spoofing.allow_source_ips_with_rollback(
                GuardedPort(veth_pair.host_interface, Mac(mac_bytes(mac)), addresses)
            ):
                async with self._pooled_netlink() as socket:
                    if request.waits_as is None:
                        job = partial(veth.attach, veth_pair, socket)
                        index, attachment = await self._run_job_in_netns(descriptor, job)
                    else:
                        index, attachment = veth.create_on_host(veth_pair, socket)
            joined = _merge_veth_record(index, attachment, before)
            self.registry.put((request.container, request.interface), joined)
            self._pre_restart_addresses.pop((request.container, request.interface), None)
            self.created_veth_count += 1
            self.allow_sibling_interface_ips([joined.attachment])
            if request.waits_as is None:
                await wait_for_local_routes(descriptor, request.addresses)
        return joined.attachment

    def allow_sibling_interface_ips(self, attachments: Sequence[Attachment]) -> None:
        """Let the anti-spoofing rules accept a container's IPs on any of its interfaces in the same subnet.

        This is needed because the container's routing table sends all packets for the subnet through the first
        interface, even packets with another interface's source IP.
        """
        for attachment in attachments:
            for sibling in self._same_subnet_attachments(attachment):
                for port, others in ((attachment, sibling), (sibling, attachment)):
                    self._anti_spoofing.allow_source_ips(
                        GuardedPort(
                            port.host_interface,
                            Mac(mac_bytes(port.mac)),
                            frozenset(Packed(address.packed) for address in others.addresses),
                        )
                    )

    def _same_subnet_attachments(self, attachment: Attachment) -> list[Attachment]:
        """Return the container's other interfaces whose subnets overlap a subnet of this interface."""
        return [
            known.attachment
            for interface, known in self.registry.records_of(attachment.container).items()
            if interface != attachment.interface
            and any(
                own.version == other.version and own.network.overlaps(other.network)
                for own in attachment.addresses
                for other in known.attachment.addresses
            )
        ]

    async def detach(self, container: str, interface: str) -> bool:
        """Remove a veth pair; return whether it existed."""
        name = naming.host_veth_name(container, interface)
        async with self._pooled_netlink() as socket:
            with self.registry.expect_removal((container, interface)):
                existed = await run_in_netns_async(None, lambda _: veth.remove(name, socket))
        # Update the registry only now: until here a scan would find the veth pair again, and its removal may fail.
        known = self.registry.records_by_key.get((container, interface))
        for other in [] if known is None else self._same_subnet_attachments(known.attachment):
            self._anti_spoofing.revoke_source_ips(other.host_interface, known.attachment.addresses)  # type: ignore[union-attr]
        self.registry.drop((container, interface))
        self._pre_restart_addresses.pop((container, interface), None)
        self._anti_spoofing.revoke_source_ips(name)
        self.removed_veth_count += existed
        return existed

    async def reassign_to_container(self, container: str, interface: str, new_container: str) -> None:
        """Reassign a veth pair to the container id `new_container`, and rename the host-side veth to match.

        The veth is briefly down, because the kernel requires that for a rename.
        """
        name = naming.host_veth_name(new_container, interface)
        known = self.registry.records_by_key.get((container, interface))
        if known is None:
            raise EnvironmentFailure(
                f"cannot rename {interface} of container {naming.short_id(container)}: the interface no longer exists"
            )
        self._anti_spoofing.allow_source_ips(GuardedPort(name, known.mac, frozenset(known.packed_addresses)))
        async with self._pooled_netlink() as socket:
            socket.run(
                [
                    messages.set_link_down(known.host_ifindex),
                    messages.rename_link(known.host_ifindex, name),
                    messages.set_bridge_port(known.host_ifindex, {}, alias=naming.veth_alias(new_container, interface)),
                    messages.set_link_up(known.host_ifindex),
                ],
                f"rename {interface} of container {container}",
            )
        attachment = replace(known.attachment, container=new_container, host_interface=name)
        self.registry.drop((container, interface))
        self.registry.put((new_container, interface), replace(known, attachment=attachment))
        self._anti_spoofing.revoke_source_ips(naming.host_veth_name(container, interface))

    async def remove_addresses(
        self, container: str, interface: str, netns: Path | int | None, addresses: Sequence[IPInterface]
    ) -> None:
        """Remove addresses from a container that stays attached. Missing addresses are ignored."""
        where = netns if netns is not None else self._find_namespace(container, interface)
        if where is not None:
            with namespace(where) as descriptor:
                await run_in_netns_async(descriptor, lambda _: veth.remove_addresses(interface, addresses))
        self._anti_spoofing.revoke_source_ips(naming.host_veth_name(container, interface), addresses)
        known = self.registry.records_by_key.get((container, interface))
        if known is not None:
            kept = tuple(address for address in known.attachment.addresses if address not in addresses)
            self.registry.put(
                (container, interface),
                VethRecord.from_attachment(known.host_ifindex, replace(known.attachment, addresses=kept)),
            )

    def has_veth_above_overlay_mtu(self) -> bool:
        """Return whether any container interface has an MTU above the current overlay MTU."""
        return any(known.attachment.mtu > self._mtu for known in self.registry.records_by_key.values())

    async def set_mtu(self, mtu: int) -> None:
        """Set the overlay MTU for new interfaces, and for the existing interfaces that use the default MTU.

        If an interface cannot be changed, it keeps its MTU and a warning is logged.
        """
        before = self._mtu
        self._mtu = mtu
        paths = dict(inspection.list_namespaces(self._netlink))
        for end in inspection.list_host_veths(self._netlink):
            where = paths.get(end.link.peer_nsid)
            try:
                if where is None:
                    raise EnvironmentFailure("cannot find the container's network namespace")
                await self._adjust_mtu(end, where, before)
            except WeaveError as exc:
                log.warning(
                    "cannot change the MTU of a container",
                    extra=fields(container=end.container_id, interface=end.container_ifname, mtu=mtu, reason=exc),
                )

    async def _adjust_mtu(self, host_end: HostVeth, netns: Path, old_mtu: int) -> None:
        with namespace(netns) as descriptor:
            async with self._pooled_netlink() as socket:
                mtu = await run_in_netns_async(
                    descriptor,
                    lambda _: veth.adjust_mtu(
                        host_end.link.name, host_end.container_ifname, old_mtu, self._mtu, socket
                    ),
                )
        known = self.registry.records_by_key.get((host_end.container_id, host_end.container_ifname))
        if known is not None and mtu is not None:
            self.registry.put(
                (host_end.container_id, host_end.container_ifname),
                replace(known, attachment=replace(known.attachment, mtu=mtu)),
            )

    async def read_container_link_state(
        self, container: str, interface: str, netns: Path, bridge: int
    ) -> ContainerLinkState | None:
        """Read the state of a container's interface from the kernel; return None if the interface does not exist."""
        name = naming.host_veth_name(container, interface)
        with namespace(netns) as descriptor:
            async with self._pooled_netlink() as socket:
                return await run_in_netns_async(
                    descriptor, lambda _: veth.read_container_link_state(name, interface, bridge, socket)
                )

    async def shape_traffic(
        self, container: str, interface: str, netns: Path, limits: tuple[BandwidthLimit, BandwidthLimit]
    ) -> None:
        """Limit the bandwidth to and from a container."""
        name = naming.host_veth_name(container, interface)
        with namespace(netns) as descriptor:
            async with self._pooled_netlink() as socket:
                await run_in_netns_async(descriptor, lambda _: veth.shape_traffic(name, interface, *limits, socket))

    async def _run_job_in_netns[T](self, descriptor: int, job: Callable[[ExitStack], T]) -> T:
        """Run a short job in a network namespace.

        Use a thread only while the removal of a veth pair may hold the kernel's rtnl lock. Otherwise threads slow down
        a burst of jobs, because they contend for the GIL at every system call.
        """
        if self.registry.has_removal_in_progress:
            return await run_in_netns_async(descriptor, job)
        return run_inline_in_netns(descriptor, self._process_netns_fd, job)

    @asynccontextmanager
    async def _pooled_netlink(self) -> AsyncIterator[Netlink]:
        """Provide a netlink socket for the host's namespace, from a pool of open sockets."""
        async with self._kernel_job_slots:
            socket = (
                self._netlink_pool.pop()
                if self._netlink_pool
                else self._exit_stack.enter_context(run_in_netns(self._netns_fd, Netlink))
            )
            try:
                yield socket
            finally:
                self._netlink_pool.append(socket)

    def _find_namespace(self, container: str, interface: str) -> Path | None:
        for end in inspection.list_host_veths(self._netlink):
            if (end.container_id, end.container_ifname) == (container, interface) and end.link.peer_nsid is not None:
                return inspection.find_namespace(self._netlink, end.link.peer_nsid)
        return None

    def host_end_name_and_mac(self, container: str, interface: str) -> tuple[str, str]:
        """Return the name and MAC for the host end of a veth pair."""
        name = naming.host_veth_name(container, interface)
        return name, naming.host_veth_mac(name, self._config.peer)

    def has_host_end(self, container: str, interface: str) -> bool:
        """Return whether the host end of a veth pair exists in the kernel."""
        return veth.find_link(self._netlink, naming.host_veth_name(container, interface)) is not None

    def choose_mac_and_mtu(self, request: AttachRequest) -> tuple[str, int]:
        """Return the MAC and MTU for an interface; raise `LocalError` for an invalid request."""
        naming.validate_container_id(request.container)
        naming.validate_interface_name(request.interface)
        mtu = request.mtu or self._mtu
        minimum = limits.MIN_MTU_V6 if any(address.version == 6 for address in request.addresses) else limits.MIN_MTU
        if not minimum <= mtu <= self._mtu:
            raise LocalError(
                f"an MTU of {mtu} is out of range; choose one between {minimum} and {self._mtu}, the "
                "largest MTU that the underlay of all hosts supports"
            )
        known = self.registry.records_by_key.get((request.container, request.interface))
        mac = request.mac or (
            naming.container_mac(request.container, request.interface, self._config.peer)
            if known is None
            else known.attachment.mac
        )
        return naming.normalize_unicast_mac(mac), mtu


def _describe_port_fault(port: NetworkDevice, bridge: int) -> str:
    """Describe the fault that stops a container's bridge port from forwarding; empty if there is no fault."""
    if port.master != bridge:
        return "was not on the bridge"
    if not port.is_up:
        return "was down"
    return "was isolated" if port.bridge_port_options.get(IFLA_BRPORT_ISOLATED) == b"\1" else ""


def _merge_veth_record(index: int, attachment: Attachment, old_record: VethRecord | None) -> VethRecord:
    """Return a veth pair's new registry record. If the old record (`old_record`) has the same ifindex, keep its IPs."""
    if old_record is not None and old_record.host_ifindex == index:
        attachment = replace(attachment, addresses=in_order([*old_record.attachment.addresses, *attachment.addresses]))
    return VethRecord.from_attachment(index, attachment)

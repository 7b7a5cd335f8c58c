"""Give a new container the IPs and the name of the container that it replaces. Each step can be repeated.

A name has one permanent IP in each subnet, which passes through all its containers. DNS resolves to that IP, so a
client may cache the answer for ever. Sites and services forward to the primary IP, which Docker has assigned to one
container. The next container also gets that IP, for the proxies that lag behind. If a name moves to another host,
its permanent IPs follow.
"""

import logging
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from weave.api.address_request import StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment
from weave.api.errors import Conflict
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.rollback import rollback_on_error
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.previous_addresses import PREVIOUS_KINDS, ReservationKind
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, parse_ip_interface
from weave.runtimes.docker.client.engine import START_DEADLINE_S
from weave.runtimes.docker.containers.container import DockerContainer, Inspection
from weave.runtimes.docker.replacement.state import Replacement

log = logging.getLogger("weave.docker")


@dataclass(frozen=True, slots=True)
class Handover:
    """Changes the attachments and the reservations of containers."""

    containers: AttachmentManager
    networks: NetworkController

    def list_attachments(self, container: str) -> list[ContainerAttachment]:
        """Return the weave interfaces of a container."""
        return [attachment for attachment in self.containers.attachments() if attachment.container == container]

    def list_permanent_ips(self) -> dict[str, list[str]]:
        """Return the permanent IPs of each name. Those of a removed container have become preferred IPs."""
        store = self.networks.previous_addresses
        return {
            reservation.name: [*map(str, reservation.addresses)]
            for kind in (ReservationKind.PREFERRED, ReservationKind.PERMANENT)
            for reservation in store.list_reservations(kind)
        }

    def has_finished_start(self, container: Inspection) -> bool:
        """Return whether the driver has registered a container's aliases, together with the path of its process."""
        paths = {attachment.netns for attachment in self.list_attachments(container.container_id)}
        return paths == {Path(f"/proc/{container.pid}/ns/net")}

    async def pass_reservations(self, old_name: str, new_name: str, primary_ips: Collection[IPAddress]) -> None:
        """Reserve a replica's IPs for its successor, which has not started. `primary_ips` are new IPs from a hold."""
        store = self.networks.previous_addresses
        if primary_ips:
            await store.reserve_ips(ReservationKind.INHERITED, old_name, self._find_permanent_ips(old_name))
            earlier = store.find_ips(ReservationKind.TEMPORARY, old_name)
            await store.reserve_ips(ReservationKind.TEMPORARY, old_name, (*primary_ips, *earlier))
        if new_name != old_name and self._find_permanent_ips(old_name):
            for kind in (ReservationKind.INHERITED, *PREVIOUS_KINDS):  # the last kind marks the step as done
                await store.reserve_ips(kind, new_name, store.find_ips(kind, old_name))
            await store.reserve_ips(ReservationKind.PERMANENT, old_name, ())

    def _find_permanent_ips(self, name: str) -> tuple[IPAddress, ...]:
        return self.networks.previous_addresses.find_ips(ReservationKind.PERMANENT, name)

    async def share_name(self, replacement: Replacement) -> None:
        """Register the old container's name for the new container, so that the name never stops resolving."""
        fqdns = self.networks.dns_interceptor.names_to_fqdns([replacement.name])
        for attachment in self.list_attachments(replacement.new):
            await self._extend(attachment, attachment.addresses, fqdns)

    def retain_ips(self, replacement: Replacement, grace_s: int = 0) -> None:
        """Keep the name's reservations from the stop of the old container to the rename of the new container."""
        self.networks.previous_addresses.retain_previous_ips(replacement.name, grace_s + START_DEADLINE_S)

    async def move_ips(self, replacement: Replacement, primary_ips: Collection[IPAddress]) -> None:
        """Add the IPs of the stopped container to the new container, to which Docker has assigned `primary_ips`."""
        name, new = replacement.name, replacement.new
        permanent = self._find_permanent_ips(name)
        await self._mark_inherited(name, new, permanent, primary_ips)
        for ip in dict.fromkeys((*permanent, *replacement.addresses)):
            try:
                await self._add_ip(new, ip)
            except Conflict as exc:
                log.warning("cannot hand an IP over", extra=fields(container=name, address=ip, reason=exc))

    async def inherit_ips(self, container: DockerContainer, ips: Collection[IPAddress]) -> None:
        """Make the IPs that a name had on another host its permanent IPs; raise `Conflict` if one is in use."""
        for ip in ips:
            if ip not in container.addresses and self._find_interface(container.container_id, ip):
                await self._inherit_ip(container, ip)

    async def _inherit_ip(self, container: DockerContainer, ip: IPAddress) -> None:
        store, find_subnet = self.networks.previous_addresses, self.networks.subnet_allocator.find_subnet
        name = container.name
        others = [own for own in store.find_ips(ReservationKind.PERMANENT, name) if find_subnet(own) != find_subnet(ip)]
        async with rollback_on_error() as undo:
            for kind in (*PREVIOUS_KINDS, ReservationKind.INHERITED):
                undo.push_async_callback(store.reserve_ips, kind, name, store.find_ips(kind, name))
            await store.reserve_ips(ReservationKind.PERMANENT, name, (*others, ip))
            await self._mark_inherited(name, container.container_id, (*others, ip), container.addresses)
            await self._add_ip(container.container_id, ip)

    async def _mark_inherited(
        self, name: str, container: str, permanent_ips: Collection[IPAddress], primary_ips: Collection[IPAddress]
    ) -> None:
        """Record the roles of a container's IPs. Without them, services and sites take an added IP for a backend."""
        for kind, ips in ((ReservationKind.TEMPORARY, primary_ips), (ReservationKind.INHERITED, permanent_ips)):
            usable = [ip for ip in ips if self._find_interface(container, ip)]
            await self.networks.previous_addresses.reserve_ips(kind, name, usable)

    async def _add_ip(self, container: str, ip: IPAddress) -> None:
        """Add an IP, unless the container is not in its network."""
        if (interface := self._find_interface(container, ip)) is not None:
            attachment, prefix_length = interface
            await self._extend(attachment, [parse_ip_interface(f"{ip}/{prefix_length}")])

    def _find_interface(self, container: str, ip: IPAddress) -> tuple[ContainerAttachment, int] | None:
        """Return a container's interface in the network of an IP, and the prefix length of that network.

        The subnet alone does not decide, because the common subnet contains the subnets of the isolated networks.
        """
        find_subnet = self.networks.subnet_allocator.find_subnet
        interfaces = [
            (attachment, own.network.prefixlen)
            for attachment in self.list_attachments(container)
            for own in attachment.addresses
            if ip in own.network and find_subnet(ip) == find_subnet(own.ip)
        ]
        return max(interfaces, key=lambda interface: interface[1], default=None)

    async def _extend(
        self, attachment: ContainerAttachment, addresses: Collection[IPInterface], fqdns: tuple[str, ...] = ()
    ) -> None:
        assert attachment.netns is not None, "Docker's containers have a namespace"
        requests = tuple(map(StaticIpRequest, addresses))
        spec = AttachSpec(
            attachment.container, attachment.netns, attachment.interface, requests, fqdns, multicast_route=False
        )
        await self.containers.attach(spec)

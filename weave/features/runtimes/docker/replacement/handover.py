"""Give a new container the IPs and the name of the container that it replaces. Each step can be repeated.

A name has one permanent IP in each subnet, which passes through all its containers. DNS resolves to that IP, so a
client may cache the answer for ever. Sites and services forward to the primary IP, which Docker has assigned to one
container. The next container also gets that IP, for the proxies that lag behind.
"""

import logging
from collections.abc import Collection
from dataclasses import dataclass

from weave.api.address_request import StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment
from weave.api.errors import Conflict
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.previous_addresses import ReservationKind
from weave.features.runtimes.docker.engine import START_DEADLINE_S
from weave.features.runtimes.docker.replacement.state import Replacement
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, parse_ip_interface

log = logging.getLogger("weave.docker")


@dataclass(frozen=True, slots=True)
class Handover:
    """Changes the attachments and the reservations of containers."""

    containers: AttachmentManager
    networks: NetworkController

    def list_attachments(self, container: str) -> list[ContainerAttachment]:
        """Return the weave interfaces of a container."""
        return [attachment for attachment in self.containers.attachments() if attachment.container == container]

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
        store, name, new = self.networks.previous_addresses, replacement.name, replacement.new
        permanent = [ip for ip in store.find_ips(ReservationKind.PERMANENT, name) if self._find_interface(new, ip)]
        temporary = [ip for ip in primary_ips if self._find_interface(new, ip)]
        # The reservations come first, or services and sites would take the added IPs for backends.
        await store.reserve_ips(ReservationKind.TEMPORARY, name, temporary)
        await store.reserve_ips(ReservationKind.INHERITED, name, permanent)
        for ip in dict.fromkeys((*permanent, *replacement.addresses)):
            if (interface := self._find_interface(new, ip)) is None:
                continue
            attachment, prefix_length = interface
            try:
                await self._extend(attachment, [parse_ip_interface(f"{ip}/{prefix_length}")])
            except Conflict as exc:
                log.warning("cannot hand an IP over", extra=fields(container=name, address=ip, reason=exc))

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

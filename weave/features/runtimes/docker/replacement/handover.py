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

    async def move_ips(self, replacement: Replacement, primary_ips: Collection[IPAddress]) -> None:
        """Add the IPs of the stopped container to the new container, to which Docker has assigned `primary_ips`."""
        store, name = self.networks.previous_addresses, replacement.name
        attachments = self.list_attachments(replacement.new)
        subnets = {address.network for attachment in attachments for address in attachment.addresses}

        def select(addresses: Collection[IPAddress]) -> list[IPAddress]:
            return [address for address in addresses if any(address in subnet for subnet in subnets)]

        permanent = select(store.find_ips(ReservationKind.PERMANENT, name))
        # The reservations come first, or services and sites would take the added IPs for backends.
        await store.reserve_ips(ReservationKind.TEMPORARY, name, select(primary_ips))
        await store.reserve_ips(ReservationKind.INHERITED, name, permanent)
        for attachment in attachments:
            for subnet in sorted({address.network for address in attachment.addresses}, key=str):
                for address in dict.fromkeys(ip for ip in (*permanent, *replacement.addresses) if ip in subnet):
                    try:
                        await self._extend(attachment, [parse_ip_interface(f"{address}/{subnet.prefixlen}")])
                    except Conflict as exc:
                        log.warning("cannot hand an IP over", extra=fields(container=name, address=address, reason=exc))

    async def _extend(
        self, attachment: ContainerAttachment, addresses: Collection[IPInterface], fqdns: tuple[str, ...] = ()
    ) -> None:
        assert attachment.netns is not None, "Docker's containers have a namespace"
        requests = tuple(map(StaticIpRequest, addresses))
        spec = AttachSpec(
            attachment.container, attachment.netns, attachment.interface, requests, fqdns, multicast_route=False
        )
        await self.containers.attach(spec)

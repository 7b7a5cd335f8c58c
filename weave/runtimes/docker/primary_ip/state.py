"""Derive the NAT that a Docker container needs from its interfaces. No I/O.

On a bridge network, one IP has the container's host name, its published ports and its default route. On weave, the
*primary IP* has only the host name. The rest is on `docker_gwbridge`, or on the container's bridge networks.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from weave.api.control import DEFAULT_INTERFACE, ContainerAttachment
from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface

_DOCKER_BRIDGE = re.compile("docker0|br-[0-9a-f]{12}")
"""On another bridge, external clients may reach ports that are not published."""


@dataclass(frozen=True, slots=True)
class ContainerNat:
    """The NAT of one container."""

    primary_attachment: ContainerAttachment
    gateways: Sequence[ForeignInterface]
    """The interfaces at which Docker may publish the container's ports."""
    primary_by_gateway_ip: Mapping[IPAddress, IPAddress]
    primary_by_previous_ip: Mapping[IPAddress, IPAddress]
    all_primary_ips: Sequence[IPAddress] = ()
    """The primary IPs that published ports reach, by rank. Any of them can come first in `/etc/hosts`."""
    has_inherited_ip: bool = False
    """After an update, DNS resolves to a previous IP, while sites and services forward to the primary IP."""

    @property
    def dnat_targets(self) -> dict[IPAddress, IPAddress]:
        """Return the primary IP for each other IP of the container."""
        return {**self.primary_by_gateway_ip, **self.primary_by_previous_ip}


def plan_nat(
    attachments: Sequence[ContainerAttachment],
    foreign_interfaces: Sequence[ForeignInterface],
    previous_ips: Collection[IPAddress],
    internal_networks: Collection[str],
) -> ContainerNat:
    """Return the NAT of the container that has these weave interfaces, and these interfaces on other bridges."""
    ranked = sorted(attachments, key=lambda attachment: _rank(attachment, internal_networks))
    primary = ranked[0]
    by_previous_ip: dict[IPAddress, IPAddress] = {}
    for attachment in ranked:
        ips = [address.ip for address in attachment.addresses if address.ip in previous_ips]
        by_previous_ip |= _map_to_primary_ips(ips, attachment, previous_ips)
    gateways = [row for row in foreign_interfaces if row.bridge == DOCKER_GATEWAY] or [
        row for row in foreign_interfaces if _DOCKER_BRIDGE.fullmatch(row.bridge)
    ]
    published = [attachment for attachment in ranked if attachment.network_name not in internal_networks]
    if not (gateways and published):
        return ContainerNat(primary, (), {}, by_previous_ip)
    return ContainerNat(
        primary,
        gateways,
        _map_to_primary_ips([ip for gateway in gateways for ip in gateway.addresses], primary, previous_ips),
        by_previous_ip,
        [address.ip for attachment in published for address in attachment.addresses if address.ip not in previous_ips],
    )


def _rank(attachment: ContainerAttachment, internal_networks: Collection[str]) -> tuple[bool, bool, str, str]:
    """Order the networks as Docker does for published ports. A running server does not bind a later network's IP."""
    is_connected_later = attachment.interface.startswith(f"{DEFAULT_INTERFACE}-")
    name = attachment.network_name
    return name in internal_networks, is_connected_later, name, attachment.interface


def _map_to_primary_ips(
    ips: Sequence[IPAddress], attachment: ContainerAttachment, previous_ips: Collection[IPAddress]
) -> dict[IPAddress, IPAddress]:
    primary_ips = {address.version: address.ip for address in attachment.addresses if address.ip not in previous_ips}
    return {ip: primary_ips[ip.version] for ip in ips if ip.version in primary_ips}

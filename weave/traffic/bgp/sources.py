"""Collect the prefixes that this host advertises: its IPAM blocks, its containers, service IPs and VIPs."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Protocol

import trio

from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.ips.exposure import HostExposure
from weave.ipam.allocators import Allocators
from weave.model.addresses import IPAddress
from weave.traffic.bgp.prefixes import AdvertisedPrefixes, prefixes_to_advertise

VIP_TIMEOUT_S = 5.0
"""How long the first sessions after a start wait for the VIP election."""


class ServiceIpSource(Protocol):
    """The interface through which BGP reads the service IPs to advertise."""

    def partition_ips_for_bgp(self) -> tuple[Collection[IPAddress], Collection[tuple[str, IPAddress]]]:
        """Return two lists: the service IPs with a local backend, and (name, IP) of the services without one."""

    def draining_addresses(self) -> frozenset[IPAddress]:
        """Return the service IPs and external IPs of the services that have a draining backend on this host."""

    async def wait_until_ready(self) -> None:
        """Wait until the result of `partition_ips_for_bgp` is complete after a router start."""


class VipSource(Protocol):
    """The interface through which BGP reads the VIPs to advertise."""

    def advertised_vips(self, local_containers: Collection[IPAddress]) -> Collection[IPAddress]:
        """Return the VIPs that are outside every host's LAN and have a backend in `local_containers`."""

    def draining_vips(self, local_containers: Collection[IPAddress]) -> Collection[IPAddress]:
        """Return the VIPs with a local backend that this host leaves to others, because of a drain or a cordon."""

    async def wait_until_ready(self) -> None:
        """Wait until the result of `advertised_vips` is complete after a router start."""


@dataclass(frozen=True, slots=True)
class RouteSources:
    """The sources of the advertised prefixes: IPAM blocks, containers, services and VIPs."""

    ipam: Allocators | None
    endpoint_publisher: EndpointPublisher
    host_exposure: HostExposure
    service_ip_source: ServiceIpSource
    vip_source: VipSource

    def prefixes_to_advertise(self) -> AdvertisedPrefixes | None:
        """Return the prefixes to advertise; None if there are none without `weave expose`.

        A host that is not exposed forwards only for external IPs.
        """
        if not self.host_exposure.is_exposed and not self.host_exposure.vip_gateway_subnets:
            return None
        containers = [
            address.ip for endpoint in self.endpoint_publisher.local_endpoints() for address in endpoint.addresses
        ]
        vips = self.vip_source.advertised_vips({*containers})
        if self.host_exposure.is_exposed:
            service_ips, idle = self.service_ip_source.partition_ips_for_bgp()
            blocks = [] if self.ipam is None else self.ipam.owned_blocks()
            routes = prefixes_to_advertise(blocks, containers, {*service_ips, *vips}, idle)
        else:
            routes = prefixes_to_advertise([], [], {*vips}, [])
        draining = self.service_ip_source.draining_addresses().union(self.vip_source.draining_vips({*containers}))
        return replace(routes, draining_addresses=draining)

    async def wait_until_ready(self) -> None:
        """Wait until the result of `prefixes_to_advertise` is complete after a router start."""
        await self.service_ip_source.wait_until_ready()
        with trio.move_on_after(VIP_TIMEOUT_S):
            await self.vip_source.wait_until_ready()

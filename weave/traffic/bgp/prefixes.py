"""Select the prefixes that this host advertises. No I/O.

Most containers have addresses in the IPAM blocks that their host owns. But blocks fragment when hosts exchange free
space, and a container may keep an address whose block has moved to another host. So a host advertises its largest
blocks, and a host route for each other container. Longest-prefix matching makes the combination correct.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPNetwork, ip_network

MAX_BLOCKS = 64
"""The limit of advertised blocks per address family. A top-of-rack or home router has room for a few thousand routes
from all hosts together."""
MAX_ROUTES = 4096
"""The limit of advertised routes per address family."""


@dataclass(frozen=True, slots=True)
class AdvertisedPrefixes:
    """The prefixes that a host advertises."""

    prefixes: frozenset[IPNetwork]
    unadvertised_reasons: tuple[str, ...] = ()
    """One sentence for each address that is not advertised, with the reason."""
    anycast_addresses: frozenset[IPAddress] = frozenset()
    """The service IPs and VIPs among `prefixes`. Other hosts may advertise the same addresses."""
    draining_addresses: frozenset[IPAddress] = frozenset()
    """The service IPs and VIPs that have a draining backend on this host."""

    def for_drained_host(self) -> AdvertisedPrefixes:
        """Return no prefixes. Every local backend counts as draining, even if it is still published as up."""
        return AdvertisedPrefixes(frozenset(), draining_addresses=self.anycast_addresses | self.draining_addresses)

    def for_stopping_host(self, announced: frozenset[IPAddress]) -> AdvertisedPrefixes:
        """Return the prefixes of the containers. The service IPs and VIPs count as draining.

        `announced` has the anycast addresses that have a route now. It includes the VIPs whose claims the shutdown has
        already withdrawn.
        """
        return AdvertisedPrefixes(
            self.prefixes.difference(map(ip_network, self.anycast_addresses)), draining_addresses=announced
        )


def prefixes_to_advertise(
    blocks: Iterable[IPNetwork],
    containers: Iterable[IPAddress],
    services: Iterable[IPAddress] = (),
    idle: Iterable[tuple[str, IPAddress]] = (),
) -> AdvertisedPrefixes:
    """Return the prefixes that this host advertises by BGP: its IPAM blocks, container IPs and `services`.

    `services` are the service IPs and VIPs that have a local backend. `idle` has the name and IP of each service
    without a local backend; these IPs are only reported as not advertised.
    """
    blocks = list(blocks)
    containers = list(containers)
    services = frozenset(services)
    chosen = [
        _prefixes_within_route_limit(
            [block for block in blocks if block.version == version],
            [address for address in containers if address.version == version],
        )
        for version in (4, 6)
    ]
    omitted = [
        f"{count} containers are not announced: a host announces {MAX_ROUTES} routes at most"
        for _, count in chosen
        if count
    ]
    omitted += [f"{address} ({name}) is not announced: no backend is up on this host" for name, address in idle]
    return AdvertisedPrefixes(
        frozenset(ip_network(address) for address in services).union(*(networks for networks, _ in chosen)),
        tuple(omitted),
        services,
    )


def next_hops_by_ip_version(local: IPAddress, addresses: Mapping[IPAddress, str]) -> dict[int, IPAddress]:
    """Return the next hop for each IP version, for a BGP session whose source address is `local`.

    `local` is the next hop for its own IP version. For the other version, the next hop is the most stable address on
    the same interface, excluding link-local addresses. `addresses` maps this host's addresses to their interfaces, the
    most stable address first.
    """
    hops: dict[int, IPAddress] = {local.version: local}
    for address, interface in addresses.items():
        if interface == addresses.get(local) and not address.is_link_local:
            hops.setdefault(address.version, address)
    return hops


def _prefixes_within_route_limit(
    blocks: Collection[IPNetwork], containers: Collection[IPAddress]
) -> tuple[list[IPNetwork], int]:
    """Return the prefixes of one address family, and the number of container routes omitted by the route limit."""
    chosen = sorted(blocks, key=lambda block: (block.prefixlen, int(block.network_address)))[:MAX_BLOCKS]
    known = frozenset(chosen)
    lengths = {block.prefixlen for block in chosen}
    host_prefixes = [
        ip_network(address)
        for address in sorted(containers, key=int)
        if not any(ip_network((address, length), strict=False) in known for length in lengths)
    ]
    capacity = MAX_ROUTES - len(chosen)
    return [*chosen, *host_prefixes[:capacity]], max(0, len(host_prefixes) - capacity)

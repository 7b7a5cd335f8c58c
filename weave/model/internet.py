"""The address space of the public internet, on which the label entry `@internet` is based. No I/O.

The ranges follow IANA's registries of special-purpose addresses (RFC 6890). They are listed here because `is_global`
differs between Python versions, and is true for multicast and for NAT64.
"""

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import collapse_addresses

from weave.model.addresses import EVERYWHERE, IPNetwork, ip_network, is_subnet_of

INTERNET_BLOCKS = (EVERYWHERE[4], ip_network("2000::/3"))
"""The IPv6 block is global unicast. It lacks ULA, link-local, multicast, IPv4-mapped and NAT64 addresses."""
SPECIAL_PURPOSE_RANGES = tuple(
    ip_network(text)
    for text in (
        *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"),  # private
        "100.64.0.0/10",  # shared: carrier-grade NAT, Tailscale
        *("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16"),  # this host, loopback, link-local
        *("224.0.0.0/4", "240.0.0.0/4"),  # multicast; reserved and broadcast
        *("192.0.0.0/24", "2001::/23"),  # IETF protocol assignments: DS-Lite, Teredo
        *("192.88.99.0/24", "2002::/16"),  # 6to4, whose addresses can embed a private IPv4 address
        *("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32", "3fff::/20"),  # documentation
        "198.18.0.0/15",  # benchmarking
        "168.63.129.16/32",  # not IANA's: Azure serves a VM's configuration at this address
    )
)
CACHED_NETWORKS = 1024
"""`weave-npc` tests every container subnet at each change of an endpoint."""


@lru_cache(maxsize=CACHED_NETWORKS)
def has_public_addresses(network: IPNetwork) -> bool:
    """Return whether a network overlaps the internet's blocks, and is in no special-purpose range."""
    is_special = any(is_subnet_of(network, special) for special in SPECIAL_PURPOSE_RANGES)
    return not is_special and any(map(network.overlaps, INTERNET_BLOCKS))


def select_public_networks(networks: Iterable[IPNetwork]) -> tuple[IPNetwork, ...]:
    """Return the networks that have public addresses, merged and sorted."""
    public = list(filter(has_public_addresses, networks))
    return tuple(
        merged
        for version in EVERYWHERE
        for merged in collapse_addresses(network for network in public if network.version == version)  # type: ignore[type-var]
    )

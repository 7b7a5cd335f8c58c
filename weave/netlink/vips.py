"""Build the rtnetlink requests for VIPs: proxy neighbour entries, host routes and the lease address. No I/O.

The lease address is an address with a lifetime on the loopback interface. When it expires, the kernel deletes the host
routes of the IPv4 VIPs. The entries and routes carry weave's protocol number, so that a restarted router finds them.
"""

from ipaddress import IPv4Address
from struct import Struct

from weave.model.addresses import IPAddress
from weave.netlink import codec
from weave.netlink import constants as nl
from weave.netlink.codec import Message
from weave.netlink.messages import ADDRESS, NEIGHBOUR, PROTOCOL, ROUTE

LOOPBACK_INDEX = 1
_FAMILY = {4: nl.AF_INET, 6: nl.AF_INET6}
_REPLACE = nl.NLM_F_CREATE | nl.NLM_F_REPLACE
_LIFETIMES = Struct("=II8x")
"""The ifa_cacheinfo: preferred lifetime and valid lifetime, in seconds."""


def set_vip_lease(address: IPv4Address, lifetime_s: int) -> Message:
    """Add or renew the VIP lease: an expiring, host-scoped, deprecated address on the loopback interface.

    When the lease expires, the kernel deletes the IPv4 VIP routes, which use it as their source address.
    """
    return Message(
        nl.RTM_NEWADDR,
        _REPLACE,
        ADDRESS.pack(nl.AF_INET, 32, 0, nl.RT_SCOPE_HOST, LOOPBACK_INDEX)
        + codec.attribute(nl.IFA_LOCAL, address.packed)
        + codec.attribute(nl.IFA_CACHEINFO, _LIFETIMES.pack(0, lifetime_s)),
    )


def set_expiring_address(device: int, address: IPAddress, lifetime_s: int) -> Message:
    """Add an IPv6 VIP to a device as a deprecated address with a lifetime, so that the kernel answers NDP for it."""
    return Message(
        nl.RTM_NEWADDR,
        _REPLACE,
        ADDRESS.pack(nl.AF_INET6, 128, 0, nl.RT_SCOPE_UNIVERSE, device)
        + codec.attribute(nl.IFA_LOCAL, address.packed)
        + codec.u32(nl.IFA_FLAGS, nl.IFA_F_NODAD | nl.IFA_F_NOPREFIXROUTE)
        + codec.attribute(nl.IFA_CACHEINFO, _LIFETIMES.pack(0, lifetime_s)),
    )


def delete_local_route(device: int, address: IPAddress) -> Message:
    """Delete an IPv6 address's route from the `local` table, so that the host's sockets do not get its packets."""
    return Message(
        nl.RTM_DELROUTE,
        0,
        ROUTE.pack(nl.AF_INET6, 128, 0, 0, nl.RT_TABLE_LOCAL, 0, 0, nl.RTN_LOCAL, 0)
        + codec.attribute(nl.RTA_DST, address.packed)
        + codec.u32(nl.RTA_OIF, device),
    )


def _pack_proxy_neighbour(device: int, address: IPAddress) -> bytes:
    return (
        NEIGHBOUR.pack(_FAMILY[address.version], device, nl.NUD_PERMANENT, nl.NTF_PROXY, 0)
        + codec.attribute(nl.NDA_DST, address.packed)
        + codec.u8(nl.NDA_PROTOCOL, PROTOCOL)
    )


def set_proxy_neighbour(device: int, address: IPAddress) -> Message:
    """Add a proxy neighbour entry."""
    return Message(nl.RTM_NEWNEIGH, _REPLACE, _pack_proxy_neighbour(device, address))


def delete_proxy_neighbour(device: int, address: IPAddress) -> Message:
    """Revert `set_proxy_neighbour`."""
    return Message(nl.RTM_DELNEIGH, 0, _pack_proxy_neighbour(device, address))


def dump_proxy_neighbours(version: int) -> Message:
    """Request the proxy neighbour entries of one address family."""
    return Message(nl.RTM_GETNEIGH, 0, NEIGHBOUR.pack(_FAMILY[version], 0, 0, nl.NTF_PROXY, 0))


def disable_proxy_delay(device: int) -> Message:
    """Make a device answer proxy ARP at once. By default, the kernel delays each reply by up to 0.8 s."""
    parameters = codec.nested(nl.NDTA_PARMS, codec.u32(nl.NDTPA_IFINDEX, device), codec.u64(nl.NDTPA_PROXY_DELAY, 0))
    return Message(
        nl.RTM_SETNEIGHTBL,
        0,
        bytes([nl.AF_INET, 0, 0, 0]) + codec.string_attribute(nl.NDTA_NAME, "arp_cache") + parameters,
    )


def _pack_host_route(device: int, address: IPAddress) -> bytes:
    return (
        ROUTE.pack(
            _FAMILY[address.version],
            address.max_prefixlen,
            0,
            0,
            nl.RT_TABLE_MAIN,
            PROTOCOL,
            nl.RT_SCOPE_LINK,
            nl.RTN_UNICAST,
            0,
        )
        + codec.attribute(nl.RTA_DST, address.packed)
        + codec.u32(nl.RTA_OIF, device)
    )


def set_host_route(device: int, address: IPAddress, source: IPAddress | None) -> Message:
    """Add a host route. The kernel deletes an IPv4 route when its preferred source address `source` is removed."""
    preferred = b"" if source is None else codec.attribute(nl.RTA_PREFSRC, source.packed)
    return Message(nl.RTM_NEWROUTE, _REPLACE, _pack_host_route(device, address) + preferred)


def delete_host_route(device: int, address: IPAddress) -> Message:
    """Revert `set_host_route`."""
    return Message(nl.RTM_DELROUTE, 0, _pack_host_route(device, address))


def dump_routes(version: int, protocol: int = PROTOCOL) -> Message:
    """Request the routes of one routing protocol; by default, those that `set_host_route` has added."""
    return Message(nl.RTM_GETROUTE, 0, ROUTE.pack(_FAMILY[version], 0, 0, 0, 0, protocol, 0, 0, 0))

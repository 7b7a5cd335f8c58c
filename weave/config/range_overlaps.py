"""Refuse an IPAM range that overlaps the host's networks. The installer and the router apply the same checks."""

from collections.abc import Callable, Mapping, Sequence

from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork
from weave.net.model import ForeignRoute


def check_no_route_overlap(
    ranges: Sequence[IPNetwork], routes_into: Callable[[IPNetwork], Sequence[ForeignRoute]]
) -> None:
    """Raise `LocalError` if this host has a route to the IPAM range or to a subnet of the range.

    A less specific route is harmless, because the bridge route for the range takes precedence.
    """
    for range_ in ranges:
        routes = ", ".join(str(route) for route in routes_into(range_) if route.is_inside(range_))
        if routes:
            raise LocalError(
                f"the default range {range_} overlaps routes of this host ({routes}); "
                "choose another range with --ipalloc-range, and use it on all hosts",
                router_option="--ipalloc-range",
            )


def check_no_host_ip_in_range(
    ranges: Sequence[IPNetwork], local_addresses: Mapping[IPAddress, str], resolved: Mapping[str, frozenset[IPAddress]]
) -> None:
    """Raise `LocalError` if the IPAM range contains an IP address of this host or of a configured peer."""
    hosts = {address: f"an address of this host ({device})" for address, device in local_addresses.items()}
    hosts |= {
        address: f"the address of the peer {target}"
        for target, addresses in resolved.items()
        for address in addresses
        if address not in local_addresses
    }
    for range_ in ranges:
        for address, owner in hosts.items():
            if address in range_:
                raise LocalError(
                    f"--ipalloc-range {range_} contains {address}, {owner}; choose a range that "
                    "overlaps no host network, and use it on all hosts",
                    router_option="--ipalloc-range",
                )

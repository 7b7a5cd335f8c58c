"""Which network an address belongs to, and whether a client can reach an address. No I/O.

Isolated subnets lie inside the common subnet, so "the subnet contains the IP" does not mean membership:

    10.32.0.0/12       the common network: all shared networks, and `weave attach`
      10.42.7.0/24     shop_default
      10.36.148.0/22   blog_default

An endpoint, a service IP and a host IP each belong to the one network from whose subnet they were allocated. IPAM
allocates no common address in an isolated subnet, so the map also identifies the network of a bare IP.

Hosts that create a network during an outage may choose different subnets. These *sibling* subnets form one network.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from weave.model.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of

COMMON = ""
"""The name of the network of all addresses outside the isolated subnets."""
MAX_CONNECTED_SUBNETS = 16
"""The limit for one network and IP version. Each pair of subnets costs a firewall rule."""

Siblings = Mapping[IPNetwork, tuple[IPNetwork, ...]]
"""For each subnet of a network with several subnets of one IP version, the other subnets."""


def most_specific_subnet(address: IPAddress, subnets: Iterable[IPNetwork]) -> IPNetwork | None:
    """Return the smallest of `subnets` that contains an address."""
    return max((subnet for subnet in subnets if address in subnet), key=lambda subnet: subnet.prefixlen, default=None)


def outermost_subnets(subnets: Iterable[IPNetwork]) -> list[IPNetwork]:
    """Return the sorted subnets that are not nested in another subnet."""
    outer: list[IPNetwork] = []
    for subnet in sorted(set(subnets), key=lambda net: (net.version, net.network_address, net.prefixlen)):
        if not outer or outer[-1].version != subnet.version or subnet.network_address not in outer[-1]:
            outer.append(subnet)
    return outer


def find_siblings(named_subnets: Collection[tuple[str, IPNetwork]], explicit: Collection[IPNetwork] = ()) -> Siblings:
    """Group subnets by their network's name. Omit overlapping subnets, which would connect different networks.

    `explicit` has the subnets that a user may have chosen. Two of them in a group are taken for separate networks.
    """
    named = {(name, subnet) for name, subnet in named_subnets if name}
    groups: dict[tuple[str, int], list[IPNetwork]] = {}
    for name, subnet in named:
        groups.setdefault((name, subnet.version), []).append(subnet)

    def is_exclusive(subnet: IPNetwork) -> bool:
        return sum(is_subnet_of(subnet, other) or is_subnet_of(other, subnet) for _, other in named) == 1

    siblings = {}
    for _, subnets in sorted(groups.items()):
        if sum(subnet in explicit for subnet in subnets) > 1:
            continue
        connected = sorted(filter(is_exclusive, subnets), key=str)[:MAX_CONNECTED_SUBNETS] if len(subnets) > 1 else []
        for subnet in connected:
            if others := tuple(other for other in connected if other != subnet):
                siblings[subnet] = others
    return siblings


@dataclass(frozen=True, slots=True)
class NetworkMap:
    """The isolated networks of all hosts."""

    names_by_subnet: Mapping[IPNetwork, str] = field(default_factory=dict)
    """The name of a network that Docker is still creating is empty."""
    siblings: Siblings = field(default_factory=dict)

    def sibling_subnets(self, subnet: IPNetwork) -> tuple[IPNetwork, ...]:
        """Return the other subnets of a subnet's network, of the same IP version."""
        return self.siblings.get(subnet, ())

    def with_siblings(self, subnets: Iterable[IPNetwork]) -> list[IPNetwork]:
        """Return the subnets that are on-link for an interface with addresses in `subnets`."""
        return [on_link for subnet in subnets for on_link in (subnet, *self.sibling_subnets(subnet))]

    def sibling_routes(self, addresses: Sequence[IPInterface]) -> dict[IPNetwork, IPAddress | None]:
        """Return the subnets to which an interface needs an on-link route, each with the route's source IP.

        An interface in one subnet needs no source IP, because the kernel then chooses the primary address.
        """
        own = {address.network for address in addresses}
        return {
            sibling: address.ip if sum(subnet.version == address.version for subnet in own) > 1 else None
            for address in addresses
            for sibling in self.sibling_subnets(address.network)
            if sibling not in own
        }

    def name_of(self, address: IPAddress) -> str:
        """Return the name of an address's network, which is `COMMON` outside the isolated subnets."""
        subnet = most_specific_subnet(address, self.names_by_subnet)
        return COMMON if subnet is None else self.names_by_subnet[subnet]

    def is_common(self, address: IPAddress) -> bool:
        """Return whether an address is outside all isolated networks."""
        return not any(address in subnet for subnet in self.names_by_subnet)

    def is_isolated_from(self, client_subnets: Iterable[IPNetwork], destination: IPAddress) -> bool:
        """Return whether a destination is in an isolated network in which a client has no address.

        Isolated subnets overlap only after a partition. Nested subnets are then isolated together.
        """
        isolated = [subnet for subnet in self.names_by_subnet if destination in subnet]
        on_link = self.with_siblings(client_subnets)
        return bool(isolated) and not any(is_subnet_of(own, subnet) for own in on_link for subnet in isolated)

    def can_reach(self, client_subnets: Iterable[IPNetwork], destination: IPAddress) -> bool:
        """Return whether a client with addresses in these subnets reaches a destination on any host without routing."""
        on_link = [subnet for subnet in self.with_siblings(client_subnets) if destination in subnet]
        return bool(on_link) and not self.is_isolated_from(on_link, destination)

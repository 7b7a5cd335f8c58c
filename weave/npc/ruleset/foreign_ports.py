"""The rules for the host ends of foreign interfaces, in the table `bridge weave-npc`. No I/O.

The policy rules identify a container by its IPs, so a container that a policy selects may use only those IPs on
Docker's and Podman's bridges, and no other port may send from the IP of a weave container. The ports of other
containers have no further restriction.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.nft.hooks import ADMISSION
from weave.nft.rules.foreign_ports import FOREIGN_PORTS
from weave.nft.table import IP
from weave.npc.policy.model import NamespacedName
from weave.npc.ruleset.blocks import format_address
from weave.npc.ruleset.model import ADDRESS, FAMILIES, INTERFACE_ADDRESS, PolicyRuleset, PolicySet, SetType

RESTRICTED_PORTS = "restricted_ports"


def foreign_address_set_name(family: int) -> str:
    """Return the name of the nftables set of the IPs of all foreign interfaces."""
    return f"foreign{family}"


def _port_address_set_name(family: int) -> str:
    return f"port_addresses{family}"


def _format_port_address(port: int, address: IPAddress) -> str:
    return f"{port} . {format_address(address)}"


def build_foreign_port_sets(
    interfaces: Sequence[tuple[NamespacedName | None, ForeignInterface]], selected: Container[NamespacedName]
) -> Mapping[str, PolicySet]:
    """Return the sets for the foreign interfaces. An interface without a known pod is blocked.

    `selected` contains the pods that a policy selects.
    """
    ports = frozenset(str(interface.port_ifindex) for _, interface in interfaces)
    restricted = frozenset(
        str(interface.port_ifindex) for pod, interface in interfaces if pod is None or pod in selected
    )
    sets = {
        FOREIGN_PORTS: PolicySet(SetType.INTERFACE, ports),
        RESTRICTED_PORTS: PolicySet(SetType.INTERFACE, restricted),
    }
    for family in FAMILIES:
        port_by_address = {
            address: interface.port_ifindex
            for pod, interface in interfaces
            for address in interface.addresses
            if pod is not None and address.version == family
        }
        addresses = frozenset(format_address(address) for address in port_by_address)
        pairs = frozenset(_format_port_address(port, address) for address, port in port_by_address.items())
        sets[foreign_address_set_name(family)] = PolicySet(ADDRESS[family], addresses)
        sets[_port_address_set_name(family)] = PolicySet(INTERFACE_ADDRESS[family], pairs)
    return sets


def select_newly_restricted(
    interfaces: Iterable[ForeignInterface], loaded: PolicyRuleset | None, new: PolicyRuleset
) -> list[ForeignInterface]:
    """Return the interfaces that the new ruleset restricts, and that have an IP which the loaded ruleset lacks."""
    loaded_sets = {} if loaded is None else loaded.foreign_port_sets

    def is_loaded(port: int, address: IPAddress) -> bool:
        pairs = loaded_sets.get(_port_address_set_name(address.version))
        return pairs is not None and _format_port_address(port, address) in pairs.elements

    return [
        interface
        for interface in interfaces
        if str(interface.port_ifindex) in new.foreign_port_sets[RESTRICTED_PORTS].elements
        and not all(is_loaded(interface.port_ifindex, address) for address in interface.addresses)
    ]


def foreign_port_chain_lines(neighbour_discovery_types: str) -> Iterator[str]:
    """Yield the chains `sending-foreign` and `receiving-foreign`, which check the frames of one port."""
    for name, side, end in (("sending", "iif", "saddr"), ("receiving", "oif", "daddr")):
        yield f"add chain {ADMISSION} {name}-foreign"
        rule = f"add rule {ADMISSION} {name}-foreign"
        for family, ip in IP.items():
            yield f"{rule} ether type {ip} {side} . {ip} {end} @{_port_address_set_name(family)} accept"
            if end == "saddr":
                yield f"{rule} ether type {ip} {ip} saddr @{foreign_address_set_name(family)} counter name strays drop"
        yield f"{rule} {side} != @{RESTRICTED_PORTS} accept"
        yield f"{rule} ether type arp accept"
        yield f"{rule} ether type ip6 icmpv6 type {neighbour_discovery_types} accept"
        yield f"{rule} counter name strays drop"

"""SNAT a packet to the host's IP in the network of its destination. No I/O.

`masquerade` takes the first address of the bridge whose subnet contains the destination. For a container in an isolated
network, that is usually the host's IP in the enclosing common subnet, whose packets network isolation drops. So a host
with addresses in nested subnets chooses the source itself.
"""

from collections.abc import Collection
from dataclasses import dataclass

from weave.model.addresses import IPInterface, IPNetwork, is_subnet_of
from weave.nft.table import IP, MASQUERADE, Chain

CHAIN = "snat_to_host"


@dataclass(frozen=True, slots=True)
class HostSnat:
    """The statement that ends a rule, and the chains that the rule's table needs."""

    statement: str
    chains: tuple[Chain, ...] = ()


def host_snat(bridge_addresses: Collection[IPInterface], masquerade: str = MASQUERADE) -> HostSnat:
    """Return the replacement for the statement `masquerade`, which may have flags."""
    sources: dict[IPNetwork, IPInterface] = {}
    for address in sorted(bridge_addresses, key=lambda address: (-address.network.prefixlen, address.packed)):
        subnet = address.network
        if any(subnet != other.network and is_subnet_of(subnet, other.network) for other in bridge_addresses):
            sources.setdefault(subnet, address)
    if not sources:
        return HostSnat(masquerade)
    flags = masquerade.removeprefix("masquerade")
    rules = [
        f"{IP[subnet.version]} daddr {subnet} snat {IP[subnet.version]} to {address.ip}{flags}"
        for subnet, address in sources.items()
    ]
    return HostSnat(f"goto {CHAIN}", (Chain(CHAIN, (*rules, masquerade)),))

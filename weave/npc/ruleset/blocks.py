"""Convert address blocks with exceptions to ranges. No I/O."""

from functools import lru_cache
from ipaddress import IPv6Address

from weave.model.addresses import IPAddress, int_to_address
from weave.npc.policy.model import CidrPeer


def format_address(address: IPAddress) -> str:
    """Format an address for nft, without an IPv6 scope, which could be any text."""
    return str(address if address.version == 4 else IPv6Address(int(address)))


@lru_cache(maxsize=1024)  # many policies name the same block
def cidr_block_to_ranges(peer: CidrPeer) -> tuple[str, ...]:
    """Return the sorted IP ranges that remain after subtracting a CIDR block's exceptions; possibly empty."""
    at = int(peer.cidr.network_address)
    end = int(peer.cidr.broadcast_address)
    ranges: list[tuple[int, int]] = []
    for hole in sorted(
        (int(net.network_address), int(net.broadcast_address))
        for net in peer.excepts
        if net.version == peer.cidr.version
    ):
        if hole[0] > at:
            ranges.append((at, min(hole[0] - 1, end)))
        at = max(at, hole[1] + 1)
        if at > end:
            break
    if at <= end:
        ranges.append((at, end))
    version = peer.cidr.version
    return tuple(
        format_nft_range(format_address(int_to_address(version, first)), format_address(int_to_address(version, last)))
        for first, last in ranges
        if first <= last
    )


def format_nft_range(first: str, last: str) -> str:
    """Format a range for nft."""
    return first if first == last else f"{first}-{last}"

"""The rules that hold new ports of Docker's and Podman's bridges until they are identified. No I/O.

Docker does not notify weave when it connects a container to a bridge. So while a host has policies, the table
`bridge weave-npc` drops the frames of each `veth*` port that is in neither of two sets:

    foreign_ports      the ports of weave containers; `weave-npc` adds a port together with its rules
    unrelated_ports    the ports of other containers; the router keeps this set up to date, even without `weave-npc`

ARP is dropped too. The container's kernel then queues its first packets, instead of losing them.
"""

import sys
from collections.abc import Iterable

from weave.model.containers.foreign_interfaces import PORT_PREFIX
from weave.netlink.netfilter.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.nft.hooks import ADMISSION
from weave.nft.table import element_command

FOREIGN_PORTS = "foreign_ports"
UNRELATED_PORTS = "unrelated_ports"
_IFINDEX_BYTES = 4


def hold_commands(weave_port_prefix: str, unrelated_ports: Iterable[int]) -> str:
    """Return the commands that add the hold to the chains `sending` and `delivering`, ahead of their other rules."""
    lines = [f"add set {ADMISSION} {name} {{ type iface_index; }}\n" for name in (FOREIGN_PORTS, UNRELATED_PORTS)]
    lines += [
        f'insert rule {ADMISSION} {chain} {side}name != "{weave_port_prefix}*" {side}name "{PORT_PREFIX}*" '
        f"{side} != @{FOREIGN_PORTS} {side} != @{UNRELATED_PORTS} counter drop\n"
        for chain, side in (("sending", "iif"), ("delivering", "oif"))
    ]
    return "".join(lines) + element_command("add", ADMISSION, UNRELATED_PORTS, map(str, unrelated_ports))


def unrelated_port_elements(keys: Iterable[bytes]) -> list[NftSetElement]:
    """Return the elements of the set of unrelated ports, for keys from `encode_ifindex`."""
    return [NftSetElement(NFPROTO_BRIDGE, ADMISSION.name, UNRELATED_PORTS, key) for key in sorted(keys)]


def encode_ifindex(ifindex: int) -> bytes:
    """Return an ifindex as the key of a set element. Unlike addresses and ports, it is in host byte order."""
    return ifindex.to_bytes(_IFINDEX_BYTES, sys.byteorder)

"""The table that holds new ports of Docker's and Podman's bridges until they are identified. No I/O.

    table bridge weave_hold
        set released     the ifindexes of the ports that may send and receive
        chain sending    drop the frames from each other `veth*` port, except weave's own ports
        chain receiving  drop the frames to such a port

Docker does not notify weave when it connects a container to a bridge, so the table exists while the host has policies.
The router releases a port as soon as it belongs to no weave container, or `weave-npc` has loaded the container's rules.
ARP is dropped too. The container's kernel then queues its first packets, instead of losing them.
"""

import sys
from collections.abc import Iterable

from weave.foreign_interfaces import PORT_PREFIX
from weave.netlink.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.nft.hooks import HOLD
from weave.nft.table import NftSet, SetUpdateMethod, Table, base_chain

RELEASED = "released"
COMPILED_PORTS = "foreign_ports"
"""The set in the table `bridge weave-npc` that lists the foreign ports whose rules `weave-npc` has loaded."""
_IFINDEX_BYTES = 4


def hold_table(released: Iterable[int], weave_port_prefix: str) -> Table:
    """Return the table that drops the frames of all foreign ports except `released`."""
    ports = NftSet(RELEASED, "type iface_index;", frozenset(map(str, released)), SetUpdateMethod.NETLINK)
    chains = []
    for chain, side in (("sending", "iif"), ("receiving", "oif")):
        is_foreign = f'{side}name != "{weave_port_prefix}*" {side}name "{PORT_PREFIX}*"'
        chains.append(base_chain(HOLD, chain, [f"{is_foreign} {side} != @{RELEASED} counter drop"]))
    return Table(HOLD, [ports], chains)


def released_port_elements(ifindexes: Iterable[int]) -> list[NftSetElement]:
    """Return the set elements that release these ports."""
    return [NftSetElement(NFPROTO_BRIDGE, HOLD.name, RELEASED, encode_ifindex(index)) for index in sorted(ifindexes)]


def encode_ifindex(ifindex: int) -> bytes:
    """Return an ifindex as the key of a set element. Unlike addresses and ports, it is in host byte order."""
    return ifindex.to_bytes(_IFINDEX_BYTES, sys.byteorder)

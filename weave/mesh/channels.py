"""The gossip channels of a cluster's mesh, except the topology. No I/O.

A line in this file is the only declaration of a channel. From it, the mesh creates the replica, stores the entries of a
durable channel, and names a negotiated channel in its hello. `docs/dev/wire-formats.md` describes the entries.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class _Channel:
    name: str
    is_durable: bool
    """Whether the entries are stored in the state file, and outlast the router process that wrote them."""
    is_negotiated: bool
    """Whether only neighbours that name the channel in their hello get it. Every new channel is negotiated."""


_CHANNELS: list[_Channel] = []


def _declare(name: str, *, is_durable: bool = False, is_negotiated: bool = True) -> str:
    _CHANNELS.append(_Channel(name, is_durable, is_negotiated))
    return name


BACKENDS = _declare("backends", is_negotiated=False)
BGP = _declare("bgp", is_negotiated=False)
DNS = _declare("dns", is_negotiated=False)
DRAINS = _declare("drains", is_durable=True, is_negotiated=False)
EGRESS = _declare("egress", is_durable=True, is_negotiated=False)
ENDPOINTS = _declare("endpoints", is_negotiated=False)
MULTICAST_GROUPS = _declare("groups", is_negotiated=False)
IMPORTS = _declare("imports", is_durable=True, is_negotiated=False)
IPAM = _declare("ipam", is_durable=True, is_negotiated=False)
NETWORKS = _declare("networks", is_negotiated=False)
VIPS = _declare("outside", is_negotiated=False)
SERVICES = _declare("services", is_durable=True, is_negotiated=False)

EXTERNAL_NAMES = _declare("external-names", is_durable=True)
NOTIFY = _declare("notify", is_durable=True)
POLICY = _declare("policy")
PUBLISHED_PORTS = _declare("published_ports")
SITE_CONTAINERS = _declare("site_containers")
SITES = _declare("sites", is_durable=True)

ALL_UNCONDITIONAL = tuple(channel.name for channel in _CHANNELS if not channel.is_negotiated)
ALL_NEGOTIATED = frozenset(channel.name for channel in _CHANNELS if channel.is_negotiated)
ALL_DURABLE = frozenset(channel.name for channel in _CHANNELS if channel.is_durable)

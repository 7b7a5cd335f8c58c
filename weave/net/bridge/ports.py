"""A view of the bridge's ports, and of the endpoints behind each port."""

from collections.abc import Mapping
from dataclasses import dataclass

from weave.net.containers.registry import VethRecord
from weave.net.model import Mac, Packed


@dataclass(frozen=True, slots=True)
class BridgeForwardingView:
    """A view of the bridge's container ports, VXLAN devices and forwarding entries.

    Other tasks may change the data, so the caller must not use the view after an `await`.
    """

    veths_by_ifindex: Mapping[int, VethRecord]
    """The veth pairs, by the ifindex of the host end."""
    vxlan_ifindex_by_ip_version: Mapping[int, int]
    """The ifindex of each VXLAN device, by the IP version of its underlay."""
    vtep_by_mac: Mapping[Mac, Packed]
    """The underlay address for each remote MAC; empty for a MAC behind the sleeve."""
    mac_by_ip: Mapping[Packed, Mac]
    """The MAC for each address of a known endpoint."""

"""Recognise Weave Net's network devices. No I/O.

    container ── vethwepl… ── weave ── vethwe-bridge ═ vethwe-datapath ── datapath ── vxlan-6784
                             (bridge)                                  (Open vSwitch)

Only the veths have names that no other program uses. The other devices are recognised by their connection to a veth.
"""

import re
from collections.abc import Iterable, Sequence

from weave.net.naming import parse_veth_owner
from weave.netlink.constants import IFLA_VXLAN_COLLECT_METADATA
from weave.netlink.replies import NetworkDevice
from weave.nft.hooks import TUNNELS

OPEN_VSWITCH = "openvswitch"
_VETH = re.compile(r"vethwe-(bridge|datapath|pcap)|vethwe[pb][lg].+|vethw[lg][0-9a-f]{9}")
"""The veths of the router; of the CNI plugin, `weave attach` and `weave attach-bridge`; and of the Docker plugin."""
_SWITCHES = {("bridge", "weave"), (OPEN_VSWITCH, "weave"), (OPEN_VSWITCH, "datapath")}


def find_devices(links: Sequence[NetworkDevice]) -> list[NetworkDevice]:
    """Return Weave Net's devices in deletion order. The veths are last, because they identify the other devices.

    A bridge that also has weave's ports is not returned.
    """
    veths = list(filter(_is_veth, links))
    if not veths:
        return []
    adopted = find_adopted_bridge(links)
    switches = [switch for switch in _find_switches(links) if switch is not adopted]
    return [*switches, *filter(_is_detached_tunnel, links), *veths]


def container_veth_names(pid: int, endpoint_ids: Iterable[str]) -> list[str]:
    """Return the names of a Docker container's veths: that of the proxy and `weave attach`, and those of the plugin."""
    return [f"vethwepl{pid}", *(f"vethwl{endpoint_id[:9]}" for endpoint_id in endpoint_ids)]


def find_adopted_bridge(links: Sequence[NetworkDevice]) -> NetworkDevice | None:
    """Return the bridge that has ports of both, as after a start of Weave Net on a host that runs weave."""
    masters = {link.master for link in links if link.link_group == TUNNELS or parse_veth_owner(link.name, link.alias)}
    return next((switch for switch in _find_switches(links) if switch.index in masters), None)


def _find_switches(links: Sequence[NetworkDevice]) -> list[NetworkDevice]:
    masters = {link.master for link in links if _is_veth(link)}
    return [link for link in links if link.index in masters and (link.kind, link.name) in _SWITCHES]


def _is_veth(link: NetworkDevice) -> bool:
    return link.kind == "veth" and _VETH.fullmatch(link.name) is not None


def _is_detached_tunnel(link: NetworkDevice) -> bool:
    """Return whether this is Weave Net's VXLAN device, outside a datapath. Deleting a datapath deletes its tunnels."""
    is_external = link.kind == "vxlan" and any(link.info_data.get(IFLA_VXLAN_COLLECT_METADATA, b""))
    return link.name == "vxlan-6784" and is_external and not link.master

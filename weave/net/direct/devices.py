"""Create the veth pair that injects direct-link packets from the LAN into the bridge. Blocking.

The bridge sends nothing to this port: learning and flooding are off. Like the VXLAN ports, the port is isolated, so a
packet from one peer is never forwarded to another peer.
"""

from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.net import naming
from weave.net.bridge.devices import TUNNEL_PORT, find_device
from weave.net.direct.table import INJECTOR, PORT
from weave.net.limits import MAX_PACKET
from weave.net.model import DatapathConfig
from weave.netlink import constants as nl
from weave.netlink import messages
from weave.netlink.connection import Netlink
from weave.nft.hooks import TUNNELS

OWN_NAMESPACE = Path("/proc/thread-self/ns/net")
_OFF = b"\0"
PORT_OPTIONS = {
    **TUNNEL_PORT,
    nl.IFLA_BRPORT_UNICAST_FLOOD: _OFF,
    nl.IFLA_BRPORT_MULTICAST_ROUTER: _OFF,
    nl.IFLA_BRPORT_MCAST_FLOOD: _OFF,
    nl.IFLA_BRPORT_BCAST_FLOOD: _OFF,
}


def ensure_injection_veth(netlink: Netlink, config: DatapathConfig, bridge: int) -> int:
    """Create or repair the veth pair that injects direct-link packets into the bridge; return `weave-lan`'s index."""
    port = find_device(netlink, PORT)
    end = find_device(netlink, INJECTOR)
    if port is not None and end is not None and port.master == bridge and port.is_up and end.is_up:
        return end.index
    remove_injection_veth(netlink)
    with OWN_NAMESPACE.open() as here:
        netlink.run(
            [
                messages.create_veth(
                    PORT,
                    naming.tunnel_mac(PORT, config.peer),
                    master=bridge,
                    mtu=MAX_PACKET,
                    peer=INJECTOR,
                    peer_mac=naming.tunnel_mac(INJECTOR, config.peer),
                    namespace=here.fileno(),
                )
            ],
            f"create {PORT}",
        )
    port = find_device(netlink, PORT)
    end = find_device(netlink, INJECTOR)
    if port is None or end is None:
        raise EnvironmentFailure(f"another program removed {PORT} or {INJECTOR} right after its creation")
    netlink.run(
        [
            messages.disable_ipv6_link_local(end.index),
            messages.disable_ipv6_link_local(port.index),
            messages.set_group(port.index, TUNNELS),
            messages.set_bridge_port(port.index, PORT_OPTIONS),
            messages.set_link_up(end.index),
            messages.set_link_up(port.index),
        ],
        f"set up {PORT}",
    )
    return end.index


def remove_injection_veth(netlink: Netlink) -> None:
    """Remove the veth pair that injects direct-link packets into the bridge, if the pair exists."""
    device = find_device(netlink, PORT) or find_device(netlink, INJECTOR)
    if device is not None:
        netlink.run([messages.delete_link(device.index)], f"remove {device.name}")

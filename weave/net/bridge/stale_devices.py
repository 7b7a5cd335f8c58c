"""Find the stale devices that a previous router process created with other options. No I/O.

The names of devices depend on the options `--bridge` and `--vxlan-port`. A VXLAN device for a former port would still
send unencrypted broadcasts to its peers, and the firewall rules cover only the new port. A former bridge would keep the
host's address and the route to the containers.

Devices of other programs must stay. A device belongs to weave if its MAC is derived from the peer name, or if it is a
VXLAN device on weave's bridge.
"""

import re
from collections.abc import Sequence

from weave.net import naming
from weave.net.model import DatapathConfig
from weave.netlink.replies import NetworkDevice

_TUNNEL = re.compile(r"vxlan6?-\d+")


def stale_tunnels(links: Sequence[NetworkDevice], config: DatapathConfig) -> list[NetworkDevice]:
    """Return weave's VXLAN devices whose UDP port is not the configured port."""
    bridges = {link.index for link in links if link.name == config.bridge}
    return [
        link
        for link in links
        if link.kind == "vxlan"
        and _TUNNEL.fullmatch(link.name)
        and link.name not in config.tunnel_device_names.values()
        and (link.mac == naming.tunnel_mac(link.name, config.peer) or link.master in bridges)
    ]


def stale_bridges(links: Sequence[NetworkDevice], config: DatapathConfig) -> list[NetworkDevice]:
    """Return weave's stale bridges: bridges with no ports and a name other than the configured name.

    A bridge that has ports is never returned, even if it has weave's MAC. Another program's bridge can inherit that MAC
    from a port, such as a VLAN device on top of weave's bridge.
    """
    in_use = {link.master for link in links}
    return [
        link
        for link in links
        if link.kind == "bridge"
        and link.name != config.bridge
        and link.mac == naming.bridge_mac(config.peer)
        and link.index not in in_use
    ]

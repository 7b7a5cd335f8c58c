"""Connect the HTTP proxy to Docker's and Podman's bridges.

A packet that the proxy sends in the name of a foreign interface must enter the host through that interface's bridge.
Otherwise the runtime's NAT and firewall rules, and the reverse path filter, would not accept the packet. nftables can
only transmit on a device, so each bridge gets a veth pair with both ends on the host:

    proxy ──► `calling` ──► weave-htx7 ── weave-hrx7 ──► bridge with the ifindex 7 ──► host
"""

import socket
from collections.abc import Iterable, Sequence

from weave.errors import EnvironmentFailure
from weave.model.containers.foreign_interfaces import PROXY_PORT_PREFIX, ForeignInterface
from weave.netlink.replies import NetworkDevice
from weave.nft.hooks import is_quotable_ifname
from weave.npc.http.host import list_devices
from weave.npc.ruleset.model import ForeignRedirect
from weave.npc.ruleset.steering import FOREIGN_BRIDGE_PORT_MAC
from weave.system.commands import first_line, run_program

TRANSMIT_PREFIX = "weave-htx"
MAX_MTU = 65535
"""A bridge takes the lowest MTU of its ports."""


async def connect_foreign_bridges(interfaces: Sequence[ForeignInterface]) -> tuple[ForeignRedirect, ...]:
    """Create and delete veth pairs so that each bridge of `interfaces` has one; return the ports that still exist."""
    links = await list_devices() if interfaces else ()
    redirects = plan_foreign_redirects(interfaces, links)
    bridges = {redirect.transmit_device: redirect.interface.bridge for redirect in redirects}
    present = {name for _, name in socket.if_nameindex() if name.startswith(TRANSMIT_PREFIX)}
    commands = [f"link delete {name}" for name in sorted(present - bridges.keys())]
    for name in sorted(bridges.keys() - present):
        commands += _veth_pair_commands(name, bridges[name])
    if commands:
        done = await run_program(["ip", "-batch", "-"], "\n".join(commands).encode() + b"\n", None, "install iproute2")
        if done.returncode:
            raise EnvironmentFailure(f"cannot connect the HTTP proxy to another bridge: {first_line(done.stderr)}")
    return redirects


def plan_foreign_redirects(
    interfaces: Iterable[ForeignInterface], links: Sequence[NetworkDevice]
) -> tuple[ForeignRedirect, ...]:
    """Return the redirect of each interface whose port and bridge are among `links`."""
    names = {link.index: link.name for link in links if is_quotable_ifname(link.name)}
    ifindexes = {name: ifindex for ifindex, name in names.items()}
    return tuple(
        ForeignRedirect(interface, names[interface.port_ifindex], f"{TRANSMIT_PREFIX}{ifindexes[interface.bridge]}")
        for interface in interfaces
        if interface.port_ifindex in names and interface.bridge in ifindexes
    )


def _veth_pair_commands(name: str, bridge: str) -> list[str]:
    """Return the commands of `ip` that create a pair. The transmit end must not answer the bridge's ARP requests."""
    port = PROXY_PORT_PREFIX + name.removeprefix(TRANSMIT_PREFIX)
    return [
        f"link add {name} mtu {MAX_MTU} type veth peer name {port} mtu {MAX_MTU} address {FOREIGN_BRIDGE_PORT_MAC}",
        f'link set {port} master "{bridge}"',
        f"link set {port} type bridge_slave learning off flood off mcast_flood off",
        f"link set {name} arp off up",
        f"link set {port} up",
    ]

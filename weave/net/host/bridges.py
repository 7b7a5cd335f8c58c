"""Find the host's *guest bridges*, which belong to neither weave nor a container runtime, and how they are filtered."""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, PORT_PREFIX, PROXY_PORT_PREFIX
from weave.net import naming
from weave.net.host import sysctl
from weave.netlink import messages
from weave.netlink.connection import Netlink
from weave.netlink.replies import NetworkDevice, read_link

_RUNTIME_BRIDGE = re.compile(rf"{DOCKER_GATEWAY}|br-[0-9a-f]{{12}}|(docker|podman|cni-podman|cni|nerdctl)\d+|nomad")
_RUNTIME_PORT = re.compile(r"veth([0-9a-f]{7}|\d{1,4})")
"""The ports of Docker and netavark. Proxmox, LXC and Incus name the veths of their guests differently."""


@dataclass(frozen=True, slots=True)
class HostBridges:
    """The bridges of a host."""

    guest_port_counts: Mapping[str, int] = field(default_factory=dict)
    """The number of ports of each guest bridge."""
    others: frozenset[str] = frozenset()
    """The bridges of weave and of runtimes, and those that their own `nf_call_iptables` filters."""
    filtered_versions: frozenset[int] = frozenset()
    """The IP versions that br_netfilter filters on all bridges."""
    weave_needs_filtering: bool = False
    """`docker_gwbridge` exists, or weave-npc filters weave's bridge. Both turn on br_netfilter for all bridges."""


def is_runtime_bridge(name: str, ports: Iterable[str] = ()) -> bool:
    """Return whether the name of a bridge, or of one of its ports, is one that a container runtime chooses."""
    return bool(_RUNTIME_BRIDGE.fullmatch(name)) or any(map(_RUNTIME_PORT.fullmatch, ports))


def find_private_runtime_bridges(links: Collection[NetworkDevice]) -> frozenset[str]:
    """Return the runtimes' bridges that have only containers. Another port, such as a NIC, has external clients."""
    ports: dict[int, list[str]] = {link.index: [] for link in links}
    for link in links:
        ports.setdefault(link.master, []).append(link.name)
    return frozenset(
        link.name
        for link in links
        if link.kind == "bridge"
        and naming.is_literal_in_rules(link.name)
        and is_runtime_bridge(link.name, ports[link.index])
        and all(port.startswith((PORT_PREFIX, PROXY_PORT_PREFIX)) for port in ports[link.index])
    )


def read_host_bridges(weave_bridge: str) -> HostBridges:
    """Read the bridges of this network namespace. The many ports of weave's and Docker's bridges are not read."""
    filtered = frozenset(version for version in (4, 6) if sysctl.is_bridge_netfilter_enabled(version))
    guests = {}
    with Netlink() as netlink:
        links = map(read_link, netlink.dump(messages.dump_bridges(), "list bridges"))
        bridges = {link.name: link for link in links if link.kind == "bridge"}
        for name, bridge in bridges.items():
            if name != weave_bridge and _may_have_guests(bridge):
                ports = [read_link(body).name for body in netlink.dump(messages.dump_links(bridge.index), "list ports")]
                if not is_runtime_bridge(name, ports):
                    guests[name] = len(ports)
    has_policy = weave_bridge in bridges and bridges[weave_bridge].has_nf_call_option(4)
    return HostBridges(guests, frozenset(bridges.keys() - guests), filtered, has_policy or DOCKER_GATEWAY in bridges)


def _may_have_guests(bridge: NetworkDevice) -> bool:
    is_filtered = bridge.has_nf_call_option(4) or bridge.has_nf_call_option(6)
    return naming.is_literal_in_rules(bridge.name) and not is_runtime_bridge(bridge.name) and not is_filtered

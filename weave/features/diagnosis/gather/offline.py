"""Read the bridge, its addresses and the remote VTEPs from the kernel when the router does not respond. Blocking."""

from pathlib import Path

from weave.api.report import Report
from weave.features.diagnosis.facts import HostFacts
from weave.features.diagnosis.findings.offline import report_without_router
from weave.features.diagnosis.gather import kernel
from weave.features.diagnosis.gather.process import conntrack_usage, disk
from weave.netlink import messages
from weave.netlink.connection import Netlink
from weave.netlink.replies import read_address, read_forward

TUNNEL = "vxlan-"
"""The name prefix of the VXLAN interfaces, which are ports of the weave bridge."""


def read_host_state(host: str, state_directory: Path) -> tuple[Report, HostFacts]:
    """Read the kernel's state; return a substitute for the router's status report, and the facts about this host."""
    with Netlink() as netlink:
        links = kernel.list_links(netlink)
        tunnels = [link for link in links if link.name.startswith(TUNNEL) and link.master]
        bridge = next((link for link in links if tunnels and link.index == tunnels[0].master), None)
        entries = [read_forward(body) for link in tunnels
                   for body in netlink.dump(messages.dump_forwarding(link.index), "list forwarding entries")]
        found = [read_address(body) for body in netlink.dump(messages.dump_addresses(), "list addresses")]
    hosts = sorted({entry.vtep for entry in entries if entry.vtep is not None and not entry.vtep.is_loopback}, key=str)
    addresses = [str(item.interface) for item in found if item is not None and bridge is not None
                 and item.index == bridge.index and not item.interface.ip.is_link_local]
    name = "weave" if bridge is None else bridge.name
    routes, on_link = kernel.routes(hosts)
    return report_without_router(host, name, addresses, hosts), HostFacts(
        kernel.host_network(name), disk=disk(state_directory), connections=conntrack_usage(), routes=routes,
        on_link=on_link)

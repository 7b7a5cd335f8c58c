"""Read the bridge, its addresses and the remote VTEPs from the kernel when the router does not respond. Blocking."""

from pathlib import Path

from weave.api.diagnosis.findings import Host
from weave.diagnosis.facts import HostFacts
from weave.diagnosis.findings.hosts.offline import status_without_router
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.process import read_disk_facts
from weave.diagnosis.status import Bridge, RouterStatus
from weave.net.host import inspection
from weave.netlink import messages
from weave.netlink.connection import Netlink
from weave.netlink.replies import read_fdb_entry

TUNNEL = "vxlan-"
"""The name prefix of the VXLAN interfaces, which are ports of the weave bridge."""


def read_host_state(host: Host, state_directory: Path) -> tuple[RouterStatus, HostFacts]:
    """Read the kernel's state; return a substitute for the router's status report, and the facts about this host."""
    with Netlink() as netlink:
        links = inspection.list_links(netlink)
        tunnels = [link for link in links if link.name.startswith(TUNNEL) and link.master]
        bridge = next((link for link in links if tunnels and link.index == tunnels[0].master), None)
        entries = [
            read_fdb_entry(body)
            for link in tunnels
            for body in netlink.dump(messages.dump_fdb(link.index), "list forwarding entries")
        ]
        addresses = [] if bridge is None else [*inspection.interface_addresses(netlink, bridge.index)]
    hosts = sorted({entry.vtep for entry in entries if entry.vtep is not None and not entry.vtep.is_loopback}, key=str)
    name = "weave" if bridge is None else bridge.name
    facts = HostFacts(
        kernel.read_host_netns_facts(name),
        disk=read_disk_facts(state_directory),
        routes_by_destination=kernel.find_routes(hosts),
    )
    return status_without_router(host, Bridge(name, addresses=addresses), hosts), facts

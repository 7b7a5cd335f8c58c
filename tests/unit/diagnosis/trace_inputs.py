"""The gossip and the kernel state from which a trace is computed."""

from ipaddress import ip_address, ip_interface

from tests.unit.api.fake import ME, report
from weave.api.diagnosis.severity import severity_of
from weave.api.report import Report
from weave.diagnosis.facts import BridgePort, HostNetnsFacts, NetnsFactsForDestination, RouteLookup
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import find_endpoints
from weave.diagnosis.trace.path import ANY_FLOW, PathKernelState, TraceContext, TracedFlow
from weave.diagnosis.trace.steps import trace_steps
from weave.net.model import ContainerLinkState, NextHop

C1, C2 = "02:00:00:00:00:01", "02:00:00:00:00:02"
INSIDE = ContainerLinkState(
    C1,
    1450,
    True,
    frozenset({ip_interface("10.32.0.9/12"), ip_interface("10.32.0.10/12")}),
    frozenset(),
    "vethwe12345678",
    "02:00:00:00:00:77",
    True,
)
ENTRIES = NextHop(C2, "vxlan-6784", ip_address("10.0.0.9"))
NETNS = NetnsFactsForDestination(RouteLookup("ethwe", table=254))
PORTS = {
    name: BridgePort(name, is_up=True, is_isolated=isolated, is_forwarding=True)
    for name, isolated in (("vethwe12345678", False), ("vxlan-6784", True))
}
HOST = HostNetnsFacts(bridge_ports=PORTS, peer_route=RouteLookup("eth0", connected_subnet_device="eth0"))
KERNEL = PathKernelState(
    INSIDE, ENTRIES, sender_netns_facts=NETNS, host_netns_facts=HOST, output_bridge_port="vxlan-6784"
)


def network() -> Report:
    reported = report()
    reported["Endpoints"].append(
        {
            "MAC": "7a:00:00:00:00:01",
            "Addresses": ["10.32.0.1/12"],
            "ContainerID": "weave:expose",
            "Interface": "weave",
            "Peer": ME,
            "NickName": "h1",
            "Local": True,
            "Labels": {},
        }
    )
    return reported


def found(
    kernel: PathKernelState,
    source: str = "10.32.0.9",
    destination: str = "c2",
    reported: Report | None = None,
    flow: TracedFlow = ANY_FLOW,
) -> dict[str, tuple[str, str]]:
    """Return state and text of each step."""
    reported = reported or network()
    return {
        step.category: (severity_of(step), step.text)
        for step in trace_steps(
            TraceContext(
                parse_status(reported), kernel, *find_endpoints(parse_status(reported), source, destination), flow
            )
        )
    }


def joined() -> Report:
    reported = network()
    reported["Clusters"] = [
        {
            "Name": "east",
            "Ranges": ["10.48.0.0/13"],
            "Local": False,
            "State": "connected",
            "Hosts": 1,
            "ReachableHosts": 1,
            "Version": 1,
        }
    ]
    return reported

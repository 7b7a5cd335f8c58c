"""The facts of a healthy host, and variants with a firewall rule."""

from dataclasses import replace
from ipaddress import ip_address

from weave.diagnosis.facts import BridgePort, DiskFacts, HostFacts, HostNetnsFacts, ProcessFacts, RouteLookup
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset


def conntrack(count: int) -> dict[str, str]:
    return {"netfilter.nf_conntrack_count": str(count), "netfilter.nf_conntrack_max": "65536"}


H2, C2 = ip_address("10.0.0.9"), ip_address("10.40.0.1")
PORTS = {
    name: BridgePort(name, is_up=True, is_isolated=name == "vxlan-6784", is_forwarding=True)
    for name in ("vethwe1", "vxlan-6784")
}
FINE = HostFacts(
    HostNetnsFacts(bridge_ports=PORTS, sysctls={"ipv4.ip_forward": "1", **conntrack(100)}),
    ProcessFacts(7, "S", 20, 1024),
    ProcessFacts(8, "S", 9, 1024),
    DiskFacts("/var/lib/weave", 1 << 30, is_read_only=False),
    routes_by_destination={H2: RouteLookup("eth0", connected_subnet_device="eth0"), C2: RouteLookup("weave")},
)


def dropping(hook: str, family: str = "inet") -> HostFacts:
    return with_rule(hook, "drop", family)


def with_rule(hook: str, verb: str, family: str = "inet") -> HostFacts:
    chain = FirewallChain(family, "fw", "x", ([{verb: None}],), hook)
    return replace(
        FINE, host_netns=replace(FINE.host_netns, firewall_ruleset=FirewallRuleset({(family, "fw", "x"): chain}))
    )

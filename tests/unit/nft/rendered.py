"""The rulesets of the router and of weave-npc, rendered with all features on."""

from ipaddress import ip_address, ip_interface, ip_network

from weave.api.control import ContainerAttachment
from weave.cni.netavark import PortMapping
from weave.controllers.networks.firewall.isolation_ruleset import HostIsolationConfig, isolation_tables
from weave.controllers.networks.firewall.lan_guard import lan_guard_table
from weave.controllers.networks.firewall.restrictions import BoundPorts, Restrictions
from weave.features.flows.ruleset import build_flow_counter_table
from weave.features.policy.policy_set.hold.ruleset import hold_table
from weave.features.policy.policy_set.hold.state import HeldAddress
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.runtime_containers import PublishedPort
from weave.net.bridge.dns_address import dns_forwarding_table
from weave.net.bridge.dns_port import port_rewrite_table
from weave.net.crypt.ruleset import encryption_filter_table
from weave.net.firewall.port_guard import anti_spoofing_table, can_match_nd_target
from weave.net.firewall.ruleset import nat_table, vxlan_filter_table
from weave.nft import hooks
from weave.nft.marks import SOURCE_ROUTE
from weave.nft.table import table_replacement_script
from weave.npc.http.namespace import SCRIPT
from weave.npc.policy.model import (
    DomainPeer,
    HostPeer,
    IcmpType,
    NamespacedName,
    NetworkPolicy,
    Pod,
    PolicyRule,
    PortRange,
    Protocol,
    RequestPattern,
    Selector,
    ServicePeer,
)
from weave.npc.policy.parsing.manifests import build_snapshot
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.model import ForeignRedirect, ProxyRedirects
from weave.npc.ruleset.nft_text import render_ruleset
from weave.npc.ruleset.steering import proxy_redirect_commands
from weave.runtimes.docker.primary_ip.ruleset import primary_ip_table
from weave.runtimes.docker.primary_ip.state import ContainerNat
from weave.runtimes.docker.replacement.ruleset import syn_hold_table
from weave.runtimes.published_ports.ruleset import published_ports_table
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.balancing.ruleset import build_table
from weave.traffic.balancing.slots import assign_hash_slots
from weave.traffic.egress.ruleset import EgressBridge, EgressTableContents, egress_tables, reroute_table
from weave.traffic.egress.state import SourceRoute
from weave.traffic.external_ips.relay import IngressRelayConfig, ingress_relay_tables
from weave.traffic.external_ips.ruleset import ReturnPathConfig, return_path_tables
from weave.traffic.external_ips.uplinks import Uplink, uplink_fwmark_table
from weave.traffic.services.replies.ruleset import PublishedAddress, reply_source_table
from weave.traffic.vip.core.eligibility import Nic

V4, V6 = ip_network("10.32.0.0/12"), ip_network("fd00:32::/64")
FIRST, SECOND, SIX = (ip_address(text) for text in ("10.32.0.1", "10.32.0.2", "fd00:32::1"))
MAC = "02:00:00:00:00:01"
POOLS = {
    frontend: pool
    for vip, backend in ((ip_address("192.0.2.1"), FIRST), (ip_address("2001:db8::1"), SIX))
    for frontend, pool in {
        Frontend(vip, "tcp", 80): Pool(
            (BackendAddress(backend, 8080), BackendAddress(backend + 1, 8081)), source_ranges=(V4, V6)
        ),
        Frontend(vip, "tcp", 443): Pool(
            (BackendAddress(backend, 8443), BackendAddress(backend + 1, 8443)), is_sticky=True
        ),
        Frontend(vip, "udp", 10000, 20000): Pool((BackendAddress(backend, 10000),)),
    }.items()
}
MEMBERS = {frontend: pool.all_backends for frontend, pool in POOLS.items()}
PUBLISHED = frozenset(frontend for frontend in POOLS if frontend.port != 80)
UDP_PORTS = frozenset({("udp", 53, 53), ("udp", 10000, 20000)})
SNAT = {FIRST: ip_address("192.0.2.1"), SIX: ip_address("2001:db8::1")}
SOURCE_ROUTES = [
    SourceRoute(vip.version, 102, SOURCE_ROUTE.value, {vip: Nic(3, "eth1", MAC, vip + 1)}) for vip in SNAT.values()
]
RESTRICTIONS = Restrictions(
    isolated_macs=frozenset({MAC}),
    host_ips=frozenset({FIRST, SIX}),
    bound_ports=tuple(
        BoundPorts(version, "tcp", frozenset({80, 443}), ip, frozenset({"docker0"}))
        for version in (4, 6)
        for ip in (FIRST, SIX)
    ),
    unmasqueraded=(ForeignInterface("web", "eth0", MAC, (SECOND, SIX), 6, "docker0", ()),),
    blocked_ports_by_client={SECOND: [PublishedPort("tcp", FIRST, 8080, 80)]},
    held_ipv6_ports=(PublishedPort("udp", SIX, 53, 53),),
    settled_ips=frozenset({SECOND}),
    ipv6_unforwarded_interfaces=frozenset({"eth0", "eth1"}),
)
TABLES = [
    vxlan_filter_table(
        [FIRST, SIX],
        [V4, V6, ip_network("10.2.0.0/16")],
        bridge="weave",
        mac=MAC,
        port=6784,
        proved_interfaces=dict.fromkeys([FIRST, SIX], frozenset({"tailscale0"})),
    ),
    nat_table([V4, V6], bridge="weave", local=frozenset([FIRST, SIX])),
    hold_table([HeldAddress(FIRST, is_ingress=True), HeldAddress(SIX, is_ingress=False)], lease_number=1),
    syn_hold_table({FIRST: 30, SIX: 0.5}),
    encryption_filter_table([FIRST], [SIX], port=6784),
    dns_forwarding_table([FIRST, SECOND], [FIRST, SECOND]),
    port_rewrite_table([FIRST, SIX]),
    anti_spoofing_table([], match_nd_target=can_match_nd_target("nftables v0.9.8")),
    build_flow_counter_table(),
    reroute_table("eth1", 1376, FIRST, [V4], [SECOND, SIX]),
    lan_guard_table({}, "weave", [V4, V6]),
    published_ports_table(
        [(address, PortMapping("tcp", host_ip, 8080, 80)) for address in (FIRST, SIX) for host_ip in (None, address)],
        [V4, V6],
        "weave",
    ),
    *(
        build_table(
            name,
            {frontend: assign_hash_slots(pool) for frontend, pool in POOLS.items()},
            is_in_container=name == hooks.SERVICES,
        )
        for name in (hooks.SERVICES, hooks.INBOUND, hooks.VIP_DNAT, hooks.HOST_PORTS)
    ),
    reply_source_table(
        [PublishedAddress(ip_interface(address), MAC, address, UDP_PORTS, True) for address in (FIRST, SIX)]
    ),
    primary_ip_table(
        ContainerNat(
            ContainerAttachment("web", "ethwe0", MAC, (), 1376), (), SNAT, {SECOND: FIRST}, [*SNAT.values(), SECOND]
        ),
        1,
        {"wg0": [V4, V6]},
        [V4, V6],
    ),
    *return_path_tables(
        ReturnPathConfig(MEMBERS, [FIRST, SIX], [V4, V6], "weave", MAC, frozenset({MAC}), published_frontends=PUBLISHED)
    ),
    *ingress_relay_tables(
        [
            IngressRelayConfig(frontend, targets, [target.address + 9 for target in targets], min(targets).address + 5)
            for frontend, targets in MEMBERS.items()
        ],
        [V4, V6],
        "weave",
    ),
    uplink_fwmark_table([Uplink(1, "eth1", 3, 4, FIRST), Uplink(1, "eth1", 3, 6, None)], SNAT.values()),
    *egress_tables(
        EgressTableContents(
            dict.fromkeys(SNAT, MAC), SNAT, SNAT, frozenset({V4, V6}), SOURCE_ROUTES, bypass_ips=frozenset([SIX])
        ),
        EgressBridge("weave", MAC, MAC),
    ),
    *isolation_tables(
        [V4, V6],
        {V4: ["vethwe1"], V6: ["vethwe1"]},
        HostIsolationConfig(
            "weave", MAC, frozenset({ip_network("10.2.0.0/16")}), frozenset(), restrictions=RESTRICTIONS
        ),
    ),
]
POD = Pod("x", "web", {}, (FIRST, SIX))
EGRESS = (
    PolicyRule((HostPeer(is_local=False), ServicePeer(None, "db")), (IcmpType(8), IcmpType(128))),
    PolicyRule((DomainPeer(("example.org",)),), None),
    PolicyRule(None, (PortRange(Protocol.TCP, 80, 80),), (RequestPattern("GET"),)),
)
POLICY = RulesetCompiler().compile(
    build_snapshot([POD, NetworkPolicy("x", "web", Selector(), None, EGRESS)]),
    LocalPods({NamespacedName("x", "web"): POD.addresses}),
)
TEXTS = {
    **{str(table.name): table_replacement_script(table) for table in TABLES if table is not None},
    "policy": render_ruleset(POLICY, bridge="weave", port_prefix="vethwe", multicast=True, has_header_rules=True),
}
REDIRECTS = ProxyRedirects(
    MAC,
    {"vethwe1": 5},
    bypass_ranges_by_server={f"{FIRST} . 80": ()},
    proxied_ranges_by_client={f"{FIRST} . 80": ("0.0.0.0/0",)},
    foreign_redirects=(
        ForeignRedirect(ForeignInterface("web", "eth1", MAC, (SECOND,), 6, "docker0", ()), "veth1", "veth2"),
    ),
)
HTTP_TEXTS = [
    "\n".join(proxy_redirect_commands(None, REDIRECTS)),
    f"table {hooks.PROXY} {{\n" + SCRIPT.partition('leaving="')[2],
]
"""The rules for the HTTP proxy, which need its devices and a recent nft."""

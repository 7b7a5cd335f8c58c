"""The registry of weave's nftables tables and base chains, in packet traversal order.

At each hook, the kernel calls chains by priority, lowest first. Every new base chain is added here, where its author
sees which chains run before it. conntrack has the priority -200, DNAT -100 and SNAT 100. The filters of iptables, ufw
and Docker have 0, and firewalld has 10. For bridged packets, the host's own firewall has -200.

This module also lists the conntrack zones, device groups and TTL codes. The rest of the registry is in `marks` and
`routing`; scripts/packet_stages.py names the ranges of priorities. A further table or mark bit needs a decision record.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum

from weave.errors import EnvironmentFailure


class TableOwner(Enum):
    """The program that creates and deletes an nftables table."""

    ROUTER = "router"
    POLICY = "weave-npc"
    CONTAINER = "container"
    """The router, in the network namespace of a container. The table is deleted with the namespace."""
    PROXY = "proxy"
    """weave-npc, in the network namespace of its HTTP proxy. The table is deleted with the namespace."""


@dataclass(frozen=True, slots=True, order=True)
class TableName:
    """The name of a table of weave or of another program."""

    family: str
    name: str
    owner: TableOwner = field(default=TableOwner.ROUTER, compare=False)

    def __str__(self) -> str:
        return f"{self.family} {self.name}"


GUARD = TableName("inet", "weave")
NAT = TableName("inet", "weave_nat")
LINKS = TableName("inet", "weave_links")
DNS = TableName("inet", "weave_dns")
DNS_PORT_REWRITE = TableName("inet", "weave_dns_port")
PORTS = TableName("bridge", "weave_ports")
FLOWS = TableName("bridge", "weave_flows")
EGRESS_REDIRECT = TableName("bridge", "weave_egress")
EGRESS = TableName("inet", "weave_egress")
EGRESS_REROUTE = TableName("ip", "weave_reroute", TableOwner.CONTAINER)
BRIDGED_ISOLATION = TableName("bridge", "weave_walls")
ROUTED_ISOLATION = TableName("inet", "weave_walls")
POLICY = TableName("inet", "weave-npc", TableOwner.POLICY)
POLICY_HOLD = TableName("inet", "weave_policy_hold")
ADMISSION = TableName("bridge", "weave-npc", TableOwner.POLICY)
STEERING = TableName("netdev", "weave-npc", TableOwner.POLICY)
UNSTEERED = TableName("bridge", "weave_http", TableOwner.POLICY)
OWN = TableName("inet", "weave_http", TableOwner.POLICY)
PROXY = TableName("inet", "weave_proxy", TableOwner.PROXY)
QUERIES = {
    4: TableName("ip", "weave_names", TableOwner.CONTAINER),
    6: TableName("ip6", "weave_names", TableOwner.CONTAINER),
}
SERVICES = TableName("inet", "weave_services")
"""The table also exists in the network namespace of each container, and is deleted with that namespace."""
INBOUND = TableName("inet", "weave_inbound")
VIP_DNAT = TableName("inet", "weave_outside")
VIP_SNAT = TableName("inet", "weave_outside_nat")
VIP_RETURN_PATH = TableName("bridge", "weave_outside")
HOST_PORTS = TableName("inet", "weave_host_ports")
REPLY_SOURCE = TableName("inet", "weave_reply_source", TableOwner.CONTAINER)
PRIMARY_IP = TableName("inet", "weave_primary", TableOwner.CONTAINER)
DRAIN = TableName("inet", "weave_drain", TableOwner.CONTAINER)
SYN_HOLD = TableName("bridge", "weave_syn_hold")
UPLINKS = TableName("inet", "weave_uplinks")
RELAYS = {4: TableName("ip", "weave_relay"), 6: TableName("ip6", "weave_relay")}
PUBLISHED = TableName("inet", "weave_published")
VIA = TableName("inet", "weave_via")
FORWARDER = TableName("inet", "weave_forwarder", TableOwner.CONTAINER)
DIRECT = TableName("netdev", "weave_direct")


@dataclass(frozen=True, slots=True)
class BaseChain:
    """A chain that the kernel calls for every packet at a hook."""

    table: TableName
    name: str
    priority: int
    kind: str = "filter"


BASE_CHAINS: dict[str, tuple[BaseChain, ...]] = {
    # frames on a bridge
    "bridge prerouting": (
        BaseChain(ADMISSION, "sending", -310),  # before other chains use the addresses of a packet
        BaseChain(PORTS, "guard", -300),
        BaseChain(SYN_HOLD, "from_held", -299),  # after the guard has verified the source, and before conntrack
        BaseChain(EGRESS_REDIRECT, "redirect_egress", -290),
        BaseChain(VIP_RETURN_PATH, "redirect_replies", -280),
        BaseChain(EGRESS_REDIRECT, "redirect_dnat", 10),  # after br_netfilter, which does DNAT at priority 0
    ),
    "bridge input": (BaseChain(FLOWS, "input", 100),),
    "bridge forward": (
        BaseChain(ADMISSION, "receiving", -310),
        BaseChain(BRIDGED_ISOLATION, "forward", -200),
        BaseChain(BRIDGED_ISOLATION, "drop_icc", -200),
        BaseChain(FLOWS, "forward", 100),  # after policies: denied packets do not count as connections
    ),
    "bridge output": (
        BaseChain(ADMISSION, "drop_diverted", -310),
        BaseChain(VIP_RETURN_PATH, "clear_next_hop", 0),
        BaseChain(FLOWS, "output", 100),
        BaseChain(PORTS, "unmark_tunnel", 110),
    ),
    "bridge postrouting": (
        BaseChain(ADMISSION, "delivering", -315),
        BaseChain(UNSTEERED, "sending", -310),
        BaseChain(SYN_HOLD, "to_held", -305),  # bridged and routed packets, after DNAT and policy
        BaseChain(EGRESS_REDIRECT, "track_inbound", -100),
    ),
    # frames at one device, such as the bridge port of a container
    "netdev ingress": (
        BaseChain(STEERING, "leaving", 0),
        BaseChain(STEERING, "leaving_foreign", 0),  # at the ports of Docker's and Podman's bridges
        BaseChain(STEERING, "calling", 0),  # at the port of the HTTP proxy
        BaseChain(DIRECT, "from_lan", 0),  # at the NIC
    ),
    "netdev egress": (
        BaseChain(STEERING, "entering", -10),  # before a frame leaves the VXLAN device for the LAN
        BaseChain(STEERING, "proxy_input", -10),  # at the port of the HTTP proxy
        BaseChain(DIRECT, "to_lan", 0),  # at the VXLAN devices
    ),
    # packets that the host receives, routes or sends
    "inet prerouting": (
        BaseChain(GUARD, "save_mark", -390),
        BaseChain(OWN, "untracked", -305),
        BaseChain(GUARD, "untracked", -300),  # before connection tracking
        BaseChain(PUBLISHED, "guard_loopback", -300),  # before NAT restores the loopback address in replies
        BaseChain(EGRESS, "set_zone", -300),
        BaseChain(PROXY, "invert_port", -300),  # before connection tracking
        BaseChain(VIP_SNAT, "set_zone", -290),  # before connection tracking
        BaseChain(INBOUND, "set_zone", -285),
        BaseChain(DNS_PORT_REWRITE, "before_dnat_prerouting", -190, "nat"),
        BaseChain(POLICY_HOLD, "hold_clients", -160),  # after connection tracking
        BaseChain(GUARD, "restore_mark", -142),  # after the mangle chains of other programs
        BaseChain(OWN, "proxied", -141),  # after connection tracking, before NAT
        BaseChain(VIP_DNAT, "dnat_prerouting", -110, "nat"),  # before kube-proxy
        BaseChain(FORWARDER, "dnat_clients", -110, "nat"),
        BaseChain(PUBLISHED, "dnat_prerouting", -105, "nat"),  # before netavark: replies take weave's default route
        BaseChain(DNS, "prerouting", -100, "nat"),
        BaseChain(INBOUND, "dnat_prerouting", -100, "nat"),
        BaseChain(SERVICES, "dnat_prerouting", -100, "nat"),  # only in containers
        BaseChain(HOST_PORTS, "dnat_prerouting", -98, "nat"),  # after Docker, netavark and kube-proxy, whose ports win
        BaseChain(PUBLISHED, "mark_hairpin", -95),  # after DNAT
        BaseChain(VIP_SNAT, "mark_hairpin", -95),  # after DNAT
        BaseChain(EGRESS, "learn_dnat", -95),  # after DNAT
        BaseChain(UPLINKS, "mark_prerouting", -90),  # after DNAT: the host's source routing must not see the VIP
        BaseChain(EGRESS, "mark_inbound", -90),  # after NAT, before the reverse path filters
        BaseChain(PROXY, "arriving", -50),  # after NAT
        BaseChain(VIP_SNAT, "hide_source", 9),  # just before firewalld's reverse path filter
        BaseChain(VIP_SNAT, "restore_source", 11),
        BaseChain(EGRESS, "mark_outbound", 20),  # after firewalld's reverse path filter
        BaseChain(UPLINKS, "mark_replies", 20),  # after firewalld's reverse path filter, which would follow the mark
        BaseChain(PRIMARY_IP, "dnat_prerouting", 180, "nat"),  # only in containers; after the container's own DNAT
        BaseChain(DNS_PORT_REWRITE, "after_dnat_prerouting", 190, "nat"),  # all NAT chains run as one hook, at -100
    ),
    "inet input": (
        BaseChain(DRAIN, "requests", -20),  # only in containers
        BaseChain(GUARD, "guard", -10),
        BaseChain(LINKS, "input", -10),
        BaseChain(ROUTED_ISOLATION, "restrict_input", -10),
        BaseChain(POLICY, "stage-host", -10),
        BaseChain(SERVICES, "filter_input", 0),
        BaseChain(VIP_DNAT, "filter_input", 0),
        BaseChain(HOST_PORTS, "filter_input", 0),
        BaseChain(FORWARDER, "filter_input", 0),
        BaseChain(PRIMARY_IP, "reject_unbound", 200),  # only in containers; after the container's firewall
        BaseChain(REPLY_SOURCE, "learn_clients", 210),  # only in containers; a rejected client is not learned
        BaseChain(POLICY, "receiving", 300),  # after the host's firewall and NAT
        BaseChain(DNS_PORT_REWRITE, "queries", 1000),  # after all firewalls
        BaseChain(GUARD, "unmark_input", 1100),
    ),
    "inet forward": (
        BaseChain(OWN, "unmark", -30),  # before policies
        BaseChain(UPLINKS, "clear_mark", -25),
        BaseChain(EGRESS, "clear_mark", -25),
        BaseChain(EGRESS, "drop_misrouted", -20),
        BaseChain(INBOUND, "filter_forward", -15),  # rejects before a firewall drops
        BaseChain(VIP_DNAT, "filter_forward", -15),
        BaseChain(HOST_PORTS, "filter_forward", -15),
        BaseChain(SERVICES, "filter_forward", -15),  # only in containers
        BaseChain(GUARD, "forward", -10),
        BaseChain(LINKS, "forward", -10),
        BaseChain(ROUTED_ISOLATION, "forward", -10),
        BaseChain(ROUTED_ISOLATION, "restrict_forward", -10),
        BaseChain(POLICY, "stage-egress", -10),
        BaseChain(POLICY, "stage-ingress", -9),
        BaseChain(FORWARDER, "filter_forward", 0),
    ),
    "inet output": (
        BaseChain(GUARD, "unmark_output", -390),
        BaseChain(DNS_PORT_REWRITE, "replies", -350),  # before connection tracking
        BaseChain(REPLY_SOURCE, "set_source", -320, "route"),  # only in containers; before connection tracking
        BaseChain(POLICY, "resent", -310),  # before connection tracking
        BaseChain(PROXY, "set_zone", -300),
        BaseChain(DNS_PORT_REWRITE, "before_dnat_output", -190, "nat"),
        BaseChain(UPLINKS, "mark_output", -145, "route"),
        BaseChain(EGRESS, "mark_output", -145, "route"),
        BaseChain(PRIMARY_IP, "mark_replies", -140, "route"),  # only in containers
        BaseChain(VIP_DNAT, "dnat_output", -110, "nat"),
        BaseChain(FORWARDER, "dnat_health_check", -110, "nat"),
        BaseChain(PUBLISHED, "dnat_output", -105, "nat"),
        BaseChain(DNS, "output", -100, "nat"),
        BaseChain(SERVICES, "dnat_output", -100, "nat"),
        BaseChain(HOST_PORTS, "dnat_output", -98, "nat"),  # after Docker, netavark and kube-proxy, whose ports win
        BaseChain(GUARD, "redirects", -10),
        BaseChain(GUARD, "pin_output", -10),
        BaseChain(LINKS, "output", -10),
        BaseChain(ROUTED_ISOLATION, "restrict_output", -10),
        BaseChain(POLICY, "stage-proxied", -10),
        BaseChain(SERVICES, "filter_output", 0),  # a packet that was not DNATed has no backend
        BaseChain(VIP_DNAT, "filter_output", 0),
        BaseChain(FORWARDER, "drop_redirects", 0),
        BaseChain(REPLY_SOURCE, "drop_outbound", 0),  # only in containers; after the DNAT of service IPs
        BaseChain(DNS_PORT_REWRITE, "after_dnat_output", 190, "nat"),
        BaseChain(DRAIN, "answers", 200),  # only in containers
        BaseChain(OWN, "own", 300),  # after NAT
    ),
    "inet postrouting": (
        BaseChain(POLICY_HOLD, "hold_servers", 0),  # bridged, routed and local packets, after DNAT
        BaseChain(FORWARDER, "snat_clients", 50, "nat"),
        BaseChain(SERVICES, "snat_postrouting", 60, "nat"),
        BaseChain(VIP_SNAT, "snat_postrouting", 70, "nat"),  # before weave's masquerading
        BaseChain(DNS, "postrouting", 80, "nat"),
        BaseChain(VIA, "snat_forwarders", 82, "nat"),  # keeps the source port, unlike weave's masquerading
        BaseChain(EGRESS, "snat_egress", 85, "nat"),  # before anything masquerades
        BaseChain(PUBLISHED, "snat_postrouting", 88, "nat"),  # before weave's masquerading
        BaseChain(NAT, "keep_source", 90, "nat"),  # before other programs masquerade packets between containers
        BaseChain(NAT, "snat_inbound", 95, "nat"),  # before a VPN masquerades to an IP of the wrong container network
        BaseChain(PROXY, "leaving", 100, "nat"),
        BaseChain(NAT, "source_nat", 105, "nat"),  # after the host's own SNAT rules
        BaseChain(PRIMARY_IP, "snat_vpn_clients", 180, "nat"),  # only in containers; after the container's own SNAT
        BaseChain(EGRESS, "check_source", 200),  # after NAT
        BaseChain(VIA, "drop_routed", 200),  # after NAT
        BaseChain(VIP_SNAT, "mark_snat", 210),  # after NAT
        BaseChain(NAT, "mark_snat", 210),
        BaseChain(OWN, "restore_source", 290),  # after NAT
        BaseChain(POLICY, "sending", 300),  # after NAT
        BaseChain(GUARD, "unmark_postrouting", 310),
    ),
    "ip prerouting": (
        BaseChain(RELAYS[4], "relay", -140),  # after connection tracking, before NAT
        BaseChain(RELAYS[4], "forward_errors", -80),  # after DNAT
    ),
    "ip6 prerouting": (BaseChain(RELAYS[6], "relay", -140), BaseChain(RELAYS[6], "forward_errors", -80)),
    # packets that a Docker or Podman container sends
    "ip output": (BaseChain(QUERIES[4], "queries", -300), BaseChain(EGRESS_REROUTE, "mark_outbound", -50, "route")),
    "ip input": (BaseChain(QUERIES[4], "block_resolver", -300), BaseChain(EGRESS_REROUTE, "clamp_mss", -150)),
    "ip6 output": (BaseChain(QUERIES[6], "queries", -300),),
    "ip postrouting": (BaseChain(EGRESS_REROUTE, "snat_outbound", 90, "nat"),),
}
"""The chains at each hook, in the order in which the kernel calls them. The order of equal priorities is undefined."""

REROUTE_EXEMPT_SET = "exempt"
"""The set of the table `EGRESS_REROUTE` with the destinations that keep their route, which `weave check` reads."""
DNS_DENIED_SETS = {4: "dns_denied4", 6: "dns_denied6"}
"""The sets of the table `ADMISSION` with the IPs whose egress policies allow no DNS, which the router reads."""
TUNNELS = 6784
"""Device group of the tunnels to other hosts. nftables compares a number faster than a name."""
INGRESS_ZONE = 0x5747
"""Conntrack zone (br_netfilter) for frames with the mark `FROM_EXTERNAL`. It takes precedence over `TRANSIT_ZONE`."""
TRANSIT_ZONE = 6784
"""Conntrack zone (br_netfilter) for frames in transit to the owner of an egress IP. It keeps these frames from matching
NAT entries from a time when this host was the owner."""
HANDOVER_ZONE = 6785
"""Conntrack zone for the tuples of a masqueraded connection that must not match after a handover to another host."""
PROBE_TTLS = range(196, 200)
"""The TTLs of the probes of `weave check`, which start at the highest. A mark would not survive a veth or a tunnel."""
SNAT_TTL = 195
"""The TTL of a packet to a container whose source a host has replaced with its own IP (`snat_marker`)."""
SNAT_PROBE_TTL = PROBE_TTLS[0]
"""The TTL of such a packet if it is a probe."""
HTTP_PROXY = "weave-http"
"""The bridge port of the proxy for HTTP rules."""
HTTP_PROXY_GROUP = 6785
"""The device group of the HTTP proxy's port."""

_BY_NAME = {
    (entry.table, entry.name): (hook.partition(" ")[2], entry)
    for hook, entries in BASE_CHAINS.items()
    for entry in entries
}


def lookup_base_chain(table: TableName, chain: str) -> tuple[str, BaseChain]:
    """Return the netfilter hook that a base chain attaches to, and the chain's `BaseChain` definition."""
    return _BY_NAME[table, chain]


def is_quotable_ifname(interface: str) -> bool:
    """Return whether an interface name is safe to quote for nft, which cannot escape `"` or the wildcard `*`."""
    return interface.isprintable() and not set(interface) & set('"\\*')


def quote_ifname(interface: str) -> str:
    """Return an interface name as an nft string; raise `EnvironmentFailure` if nft would read the name as syntax."""
    if not is_quotable_ifname(interface):
        raise EnvironmentFailure(
            f"nftables cannot match the interface {interface!r}, because its name has a quote, "
            "backslash or asterisk; rename the interface with `ip link set`"
        )
    return f'"{interface}"'


def hook_declaration(table: TableName, chain: str, devices: Sequence[str] = ()) -> str:
    """Return the hook declaration of a base chain in nft's syntax. Only the netdev family has `devices`."""
    hook, entry = lookup_base_chain(table, chain)
    at = f" devices = {{ {', '.join(map(quote_ifname, devices))} }}" if devices else ""
    return f"type {entry.kind} hook {hook}{at} priority {entry.priority}; policy accept;"


def tables_owned_by(*owners: TableOwner) -> list[TableName]:
    """Return the nftables tables that the given weave programs create."""
    return list(dict.fromkeys(table for table, _ in _BY_NAME if table.owner in owners))


def priority_of(table: TableName, chain: str) -> int:
    """Return the priority of one of weave's base chains."""
    return next(
        base_chain.priority
        for items in BASE_CHAINS.values()
        for base_chain in items
        if (base_chain.table, base_chain.name) == (table, chain)
    )

"""For each code with a command: the fault that `test_check_evidence` repairs with that command, or why there is none.

A name in angle brackets is an address, and `<netns NAME>` is the network namespace of a container. Traffic goes from
the container web on h1 to `destination`. `tests/unit/api/test_codes.py` keeps the tables complete.
"""

from dataclasses import dataclass

SERVER = "192.0.2.91"
"""An external server, which h2 plays."""
NO_TABLE = "nft delete table inet fw"
NO_BRIDGE_TABLE = "nft delete table bridge fw"
BRIDGE_NF = "sysctl -w net.bridge.bridge-nf-call-iptables"
DB_VETH = "$(ip -o link | grep -o 'vethwe[^@:]*')"
RESTORE_DB = "ip address replace <db6>/64 dev ethwe nodad; ip route replace default via <h2>"
EXTRA_IP = "10.47.255.200"


def rule(hook: str, text: str, family: str = "inet") -> str:
    """Return the commands that add a chain with a rule to the table fw."""
    return (
        f"nft add table {family} fw; nft add chain {family} fw c '{{ type filter hook {hook} priority 0; }}'; "
        f"nft 'add rule {family} fw c {text}'"
    )


def opaque_drop(hook: str, match: str) -> str:
    """Return the commands that drop frames on the bridge, with a match that the check cannot evaluate."""
    return rule(hook, f"ip hdrlength 5 {match} drop", "bridge")


@dataclass(frozen=True, slots=True)
class Fault:
    """A command that breaks the network, and the code of the finding whose command repairs it."""

    code: str
    place: str
    inject: str
    clean_up: str = "true"
    destination: str = "db"
    protocol: str = "tcp"
    checks_path: bool = True
    """The finding comes from `weave check web DESTINATION tcp/80` rather than from plain `weave check`."""
    suspends_router: bool = False
    """A running router repairs the fault by itself, so the check runs on the faulty host with a suspended router."""
    stops_traffic: bool = True
    """If false, traffic continues, and the test requires that the finding disappears."""
    prerequisite: str = "true"
    """What the remedy tells the operator to do on the finding's host before the command."""


FAULTS = [
    # interfaces of containers
    Fault("interface-down", "db", "ip link set ethwe down", RESTORE_DB),
    Fault("arp-disabled", "web", "ip link set ethwe arp off"),
    Fault("mac-changed", "db", "ip link set ethwe address 02:00:00:00:00:77"),
    Fault("address-missing", "db", "ip -4 address flush dev ethwe", RESTORE_DB),
    Fault("mtu-too-large", "web", "ip link set ethwe mtu 9000", protocol="udp"),
    Fault("mtu-too-small", "db", "ip link set ethwe mtu 1300", protocol="udp"),
    Fault("ipv6-disabled", "db", "sysctl -w net.ipv6.conf.ethwe.disable_ipv6=1", destination="db6", checks_path=False),
    Fault(
        "temporary-address",
        "web",
        "sysctl -w net.ipv6.conf.ethwe.use_tempaddr=2 net.ipv6.conf.ethwe.accept_dad=0; "
        "ip address change <web6>/64 dev ethwe mngtmpaddr nodad",
        "ip address change <web6>/64 dev ethwe nodad",
        destination="db6",
        checks_path=False,
    ),
    Fault(
        "address-unassigned",
        "web",
        f"ip address add {EXTRA_IP}/12 dev ethwe; ip route add <db> dev ethwe src {EXTRA_IP}",
        "ip route flush <db>",
    ),
    Fault(
        "address-of-other-container",
        "web",
        "ip address add <spare>/12 dev ethwe; ip route add <db> dev ethwe src <spare>",
        "ip route flush <db>",
        prerequisite="weave detach <spare>/12 <netns spare>",
    ),
    Fault("static-neighbour-wrong", "web", "ip neigh replace <db> lladdr 02:00:00:00:00:99 dev ethwe"),
    Fault("default-route-missing", "web", "ip route del default", destination=SERVER),
    Fault(
        "ephemeral-ports-exhausted",
        "web",
        "sysctl -w net.ipv4.ip_local_port_range='40000 40001' net.ipv4.ip_local_reserved_ports=40000-40001",
    ),
    # the host
    Fault("forwarding-disabled", "h1", "sysctl -w net.ipv4.conf.eth0.forwarding=0", destination=SERVER),
    Fault(
        "conntrack-timeout-short",
        "h1",
        "sysctl -w net.netfilter.nf_conntrack_tcp_timeout_established=20",
        destination=SERVER,
        stops_traffic=False,
    ),
    Fault("veth-mtu-too-small", "h2", f"ip link set {DB_VETH} mtu 1300", protocol="udp"),
    Fault("bridge-port-down", "h2", f"ip link set {DB_VETH} down", suspends_router=True),
    Fault("bridge-port-blocked", "h2", f"bridge link set dev {DB_VETH} state 0", suspends_router=True),
    Fault("bridge-port-isolated", "h2", f"bridge link set dev {DB_VETH} isolated on", suspends_router=True),
    Fault("process-stopped", "h2", "true", suspends_router=True, stops_traffic=False),
    Fault("dns-record-stale", "h1", "weave dns add 10.47.255.9 -h db", checks_path=False, stops_traffic=False),
    Fault("host-drained", "h2", "weave drain", destination="shop", checks_path=False),
    Fault("peer-name-unresolved", "h1", "weave connect nosuch.invalid", checks_path=False, stops_traffic=False),
    # firewalls, tc and IPsec
    Fault("firewall-drops", "db", rule("input", "tcp dport 80 drop"), NO_TABLE),
    Fault("firewall-drops", "h1", rule("forward", "ip protocol tcp drop", "bridge"), "nft delete table bridge fw"),
    Fault(
        "firewall-drops",
        "h2",
        f"{BRIDGE_NF}=1; iptables -t raw -A PREROUTING -s 10.0.0.0/8 -j DROP",
        f"iptables -t raw -F; {BRIDGE_NF}=0",
    ),
    Fault("dns-blocked-on-host", "h1", rule("input", "udp dport 53 reject"), NO_TABLE, stops_traffic=False),
    Fault("firewall-drops-routed", "h1", rule("postrouting", "tcp dport 80 drop"), NO_TABLE, SERVER),
    Fault("firewall-limit", "db", rule("input", "tcp dport 80 limit rate over 1/hour burst 1 packets drop"), NO_TABLE),
    Fault(
        "firewall-may-drop", "db", rule("input", "meta mark 7 accept; add rule inet fw c tcp dport 80 drop"), NO_TABLE
    ),
    Fault("qdisc", "web", "tc qdisc add dev ethwe root tbf rate 1mbit burst 2000 limit 10"),
    Fault(
        "tbf-burst-too-small",
        "db",
        "tc qdisc add dev ethwe root tbf rate 10mbit burst 1000 limit 100000",
        stops_traffic=False,
    ),
    Fault(
        "tc-filter",
        "web",
        "tc qdisc add dev ethwe clsact; "
        "tc filter add dev ethwe egress u32 match u32 0 0 action mirred egress redirect dev lo",
    ),
    Fault("ipsec-policy", "web", "ip xfrm policy add dst <db> dir out action block"),
    # these change the link between the hosts or the client's address, so they come last
    Fault("underlay-mtu-too-small", "h1", "ip link set eth0 mtu 1300", checks_path=False, stops_traffic=False),
    Fault("interface-lost", "web", "ip link del ethwe", checks_path=False),
]

TESTED_SEPARATELY = {"guest-bridge-filtered", "ipam-owners-unreachable", "weave-net-dns-unreachable"}
"""Codes whose test removes a host from the lab, or needs Docker."""

NOT_RUNNABLE = {
    "conntrack-full": "nf_conntrack_max belongs to the whole machine, not to a network namespace",
    "disk-read-only": "a file system cannot be remounted read-only while the router has the state file open",
    "router-not-running": "the command starts the machine's own router, by systemctl or `weave launch`",
    "router-exited": "the command starts the machine's own router, by systemctl or `weave launch`",
    "router-hung": "the command starts the machine's own router, by systemctl or `weave launch`",
    "peer-replaced": "no traffic fails; `weave rmpeer` is tested with ipam-owners-unreachable",
    "range-owner-revoked": "no traffic fails; `weave rmpeer` is tested with ipam-owners-unreachable",
    "subnet-owners-unreachable": "it needs a runtime; `weave rmpeer` is tested with ipam-owners-unreachable",
    "bridge-address-missing": "the router restores the address before a check can report it",
    "interface-missing": "it lasts only until the router notices the deletion, and reports interface-lost",
    "address-unknown": "the command has a placeholder, because only the operator knows the container",
    "dns-upstream-blocked": "this lab has no upstream DNS server; the command is that of firewall-drops",
}

SHOW_ONLY = {
    "address-in-no-cluster",
    "client-policy-not-evaluated",
    "cluster-not-traced",
    "connections-denied",
    "containers-misrouted",
    "containers-unroutable",
    "dnat-by-host",
    "egress-ip-ownerless",
    "egress-owner-unreachable",
    "firewall-drops-routed-source",
    "firewall-drops-source",
    "host-no-external-route",
    "http-proxy-down",
    "http-requests-not-tested",
    "imported-service-down",
    "not-admitted",
    "peer-misrouted",
    "peer-unroutable",
    "policy-denies",
    "probes-failed",
    "probes-partly-lost",
    "probes-rejected",
    "process-blocked",
    "redirected-by-host",
    "reverse-path-filter",
    "route-conflict",
    "route-rejects",
    "router-unresponsive",
    "trace-host-unreachable",
}
"""Codes whose command repairs nothing: it shows the route, the rules or the status that the operator must judge."""

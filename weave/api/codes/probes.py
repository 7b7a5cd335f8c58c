"""The codes for the results of probes."""

from weave.api.diagnosis.findings import Basis, Failure, Pass, Risk

PROBES_REJECTED_IN_SENDER = Failure(
    "probes-rejected-in-sender",
    "packets",
    "{flow}: the packets are rejected before they leave {source}",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
    basis=Basis.MEASURED,
)
CONNECTION_REFUSED = Failure(
    "connection-refused",
    "packets",
    "{flow}: {destination} refuses the connections",
    remedy="check that the server is running, that it listens on all addresses, and that no firewall rule rejects "
    "the port",
    basis=Basis.MEASURED,
)
PROBES_REACHED_ONLY_PROXY = Risk(
    "probes-reached-only-proxy",
    "packets",
    "{flow}: the probes reached only the HTTP proxy on {host}, so the path from the proxy to {destination} "
    "was not tested",
    remedy="send a request from {source} that the HTTP rules allow",
    basis=Basis.NOT_TESTED,
)
ONLY_PROXY_ANSWERED = Failure(
    "only-proxy-answered",
    "packets",
    "{flow}: {destination} received the packets but sent no reply, and only the HTTP proxy answered",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {destination}",
    basis=Basis.MEASURED,
)
PROBES_OK = Pass("probes-ok", "packets", "{flow}: {sent} packets reached {destination}{note}; RTT {rtt}")
PROBES_PARTLY_LOST = Failure(
    "probes-partly-lost",
    "packets",
    "{flow}: {lost} of {sent} probes from {source} to {destination} got no reply",
    remedy="check the links and the backends",
    fix_command="weave status",
    basis=Basis.MEASURED,
)
PROBES_NO_ROUTE = Failure(
    "probes-no-route",
    "route",
    "{flow}: {source} has no route to {destination}",
    remedy="add a route in {source}, such as the default route that `weave attach --default-route` sets",
    basis=Basis.MEASURED,
)
UDP_ARRIVED = Pass("udp-arrived", "packets", "{flow}: {sent} datagrams passed {hop} (UDP requires no reply)")
UDP_UNCONFIRMED = Risk(
    "udp-unconfirmed",
    "packets",
    "{flow}: {sent} datagrams to {destination} got neither a reply nor an error",
    remedy="test with the application's own client",
    basis=Basis.NOT_TESTED,
)
VIP_NO_ARP_REPLY = Failure(
    "vip-no-arp-reply",
    "packets",
    "{flow}: {host} gets no ARP or NDP reply for {address} from its owner {owner}",
    remedy="check the LAN, and the ARP and NDP filters of {owner}",
    basis=Basis.MEASURED,
)
REJECTED_UPSTREAM = Failure(
    "rejected-upstream",
    "packets",
    "{flow}: the packets to {address} leave {host}, and a router or firewall on the path rejects them",
    remedy="check that the upstream router has a route to {address}; for the BGP sessions, see `weave status routes`",
    basis=Basis.MEASURED,
)
VIP_ANSWERED_BY_OTHER = Failure(
    "vip-answered-by-other",
    "packets",
    "{flow}: the probes to {address} were answered, but not through its owner {owner}",
    remedy="find the machine that answers: `ip neigh show {address}` on {host}",
    basis=Basis.MEASURED,
)
NOT_AN_EXTERNAL_IP = Failure(
    "not-an-external-ip",
    "packets",
    "{flow}: {address} is not an external IP, and probes via the gateway got no reply",
    remedy="use a service with --external-ip, or route the container range from the gateway to a host",
    basis=Basis.MEASURED,
)
LARGE_SEGMENTS_LOST = Failure(
    "large-segments-lost",
    "packets",
    "{flow}: connections from {source} to {destination} open, but large packets are lost",
    remedy="check the MTU of the NICs and switches on the path, and firewall rules that match the packet length",
    evidence="a segment with 2 bytes was answered, and segments with {size} bytes were not",
    basis=Basis.MEASURED,
)
EPHEMERAL_PORTS_EXHAUSTED = Failure(
    "ephemeral-ports-exhausted",
    "service",
    "{container} has run out of ephemeral ports ({strerror})",
    remedy="close connections in the container, or widen its port range",
    fix_command="{nsenter}sysctl -w net.ipv4.ip_local_port_range='1024 65535'",
    basis=Basis.MEASURED,
)
PROBES_FAILED = Failure(
    "probes-failed",
    "packets",
    "{flow}: cannot send packets from {container}: {error}",
    remedy="check that the container is running and has its address",
    fix_command="weave ps",
    basis=Basis.NOT_TESTED,
)
PROBES_NOT_SENT = Failure(
    "probes-not-sent",
    "packets",
    "{flow}: the kernel refuses to send the packets from {source} ({error})",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
    basis=Basis.MEASURED,
)
PROBES_REJECTED = Failure(
    "probes-rejected",
    "packets",
    "{flow}: the packets are rejected after {hop} ({error})",
    remedy="check for a `reject` rule in the firewall of {host}",
    fix_command="nft list ruleset",
    basis=Basis.MEASURED,
)
PROBES_BYPASS_WEAVE = Failure(
    "probes-bypass-weave",
    "packets",
    "{flow}: the packets did not pass any weave interface ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
    basis=Basis.MEASURED,
)
PROBES_LOST_OUTSIDE = Failure(
    "probes-lost-outside",
    "packets",
    "{flow}: the packets left {source}{via}, and were not answered ({sent} probes, no reply)",
    remedy="check that {destination} is up and has a return route, and that no firewall on the path drops the packets",
    basis=Basis.MEASURED,
)
PROBES_LOST_UNCOUNTED = Failure(
    "probes-lost-uncounted",
    "packets",
    "{flow}: the packets left {host}, and {remote_host} did not report whether they arrived ({sent} probes, no reply)",
    remedy="check {remote_host} and the firewalls between the hosts",
    basis=Basis.MEASURED,
)
PROBES_LOST_BEFORE_BACKEND = Failure(
    "probes-lost-before-backend",
    "packets",
    "{flow}: the packets were last seen at {hop} ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in the backends of {destination}",
    basis=Basis.MEASURED,
)
PROBES_UNANSWERED = Failure(
    "probes-unanswered",
    "packets",
    "{flow}: {destination} received the packets but sent no reply ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {destination}",
    basis=Basis.MEASURED,
)
REPLIES_DROPPED_BY_CLIENT = Failure(
    "replies-dropped-by-client",
    "packets",
    "{flow}: the replies reached {source}, which dropped them ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
    basis=Basis.MEASURED,
)
PROBES_LOST_IN_SENDER = Failure(
    "probes-lost-in-sender",
    "packets",
    "{flow}: the {packets} were lost inside {sender}, before {hop} ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {sender}, and `ip neigh` for unanswered ARP or NDP "
    "requests",
    basis=Basis.MEASURED,
)
PROBES_LOST_ON_HOST = Failure(
    "probes-lost-on-host",
    "packets",
    "{flow}: the {packets} were lost on {host}, between {first} and {second} ({sent} probes, no reply)",
    remedy="check `nft list ruleset` and `bridge fdb` on {host}",
    basis=Basis.MEASURED,
)
PROBES_LOST_ON_LAN = Failure(
    "probes-lost-on-lan",
    "packets",
    "{flow}: the {packets} were lost between {first} and {second} ({sent} probes, no reply)",
    remedy="check the LAN, and the firewalls and IP forwarding of {before} and {after}",
    basis=Basis.MEASURED,
)
PROBES_LOST_IN_TUNNEL = Failure(
    "probes-lost-in-tunnel",
    "packets",
    "{flow}: the {packets} were lost between the hosts {before} and {after} ({sent} probes, no reply)",
    remedy="check that all firewalls between the hosts allow UDP 6783 and 6784; if ping passes, test without "
    "checksum offload (`ethtool -K DEVICE tx off`)",
    basis=Basis.MEASURED,
)
LARGE_SEGMENTS_OK = Pass("large-segments-ok", "size", "{flow}: segments with {size} bytes pass")
LARGE_REPLIES_LOST = Failure(
    "large-replies-lost",
    "size",
    "large packets from {destination} to {source} are lost, but small packets pass",
    remedy="the path MTU is too small: raise it, or start one router with a smaller --mtu",
    evidence="the replies left {destination}",
    basis=Basis.MEASURED,
)
PROBE_RESPONSE_INVALID = Failure(
    "probe-response-invalid",
    "router",
    "no probe was sent: the router of {host} sent an invalid response ({error})",
    remedy="upgrade weave on {host}",
    basis=Basis.NOT_TESTED,
)
PROBE_ROUTER_UNRESPONSIVE = Failure(
    "probe-router-unresponsive",
    "router",
    "no probe was sent: the router of {host} does not respond",
    remedy="check whether the router of {host} is suspended or overloaded",
    basis=Basis.NOT_TESTED,
)
DNS_NOT_CHECKED = Risk(
    "dns-not-checked",
    "names",
    "the resolv.conf of {source} could not be found, so DNS was not checked",
    basis=Basis.NOT_TESTED,
)
PORT_NOT_FORWARDED = Failure(
    "port-not-forwarded", "service", "{address} ({service}) does not forward {flow}", remedy="{remedy}"
)
CAUSE_UNKNOWN = Failure(
    "cause-unknown",
    "packets",
    "no probe was answered, and the cause is unknown",
    remedy="compare the settings on the path with `weave trace FROM TO`",
    basis=Basis.MEASURED,
)
LARGE_PACKETS_NOT_TESTED = Risk(
    "large-packets-not-tested",
    "probe",
    "{flows}: large packets were not tested, because {target} does not answer ping",
    remedy="allow ICMP in network policy and firewalls, or test with a real client",
    basis=Basis.NOT_TESTED,
)
FRAGMENTS_LOST = Risk(
    "fragments-lost",
    "probe",
    "fragmented pings between {pair} are lost, but full-sized pings pass, so UDP datagrams above the MTU of {mtu} "
    "may be lost too",
    remedy="check both endpoints and their hosts for a firewall rule that drops IP fragments, or keep datagrams "
    "below the MTU",
    basis=Basis.MEASURED,
)
PINGS_LOST = Risk(
    "pings-lost",
    "quality",
    "{flows} works, but some pings to {target} are lost",
    remedy="check for a firewall rule that limits ICMP, and for loss in `weave status links`",
    evidence="{evidence}",
    basis=Basis.MEASURED,
)
PORTS_NOT_LISTED = Risk(
    "ports-not-listed",
    "probe",
    "the ports of {destination} were not tested, because the router of {host} did not list them in time",
    remedy="specify a port",
    basis=Basis.NOT_TESTED,
)
LISTENERS_ON_OTHER_ADDRESSES = Risk(
    "listeners-on-other-addresses",
    "service",
    "{destination} has no server at {address}: it listens on {flows} only at loopback or other addresses",
    remedy="bind the server to all addresses, or to {address}",
    basis=Basis.INFERRED,
)
MTU_BLACK_HOLE = Failure(
    "mtu-black-hole",
    "quality",
    "large packets from {target} are lost, but small packets pass: unless the server filters large pings, the path "
    "MTU is too small, and no ICMP error reports it",
    remedy="raise the MTU of the path, clamp the TCP MSS on its gateway, or attach the container with a smaller "
    "--mtu. If downloads work, the server only filters large pings",
    evidence="{evidence}",
    basis=Basis.MEASURED,
)
REDIRECTED_BY_HOST = Risk(
    "redirected-by-host",
    "packets",
    "{flow}: a NAT rule on {host} redirects the connections to its own port {port}, so the path to {destination} "
    "was not tested",
    remedy="unless that is a transparent proxy, exclude this traffic from the REDIRECT or DNAT rule. To list the "
    "rules, run",
    fix_command="iptables-save -t nat; nft list ruleset",
    basis=Basis.MEASURED,
)
DNAT_BY_HOST = Risk(
    "dnat-by-host",
    "packets",
    "{flow}: a DNAT rule on {host} sends the connections to {target} port {port} instead of {destination}",
    remedy="if that is not intended, correct the rule. To list the rules, run",
    fix_command="iptables-save -t nat; nft list ruleset",
    basis=Basis.MEASURED,
)
SEGMENTS_CLAMPED = Pass("segments-clamped", "size", "{flow}: the MSS is clamped, and segments with {size} bytes pass")


DNAT_IN_CONTAINER = Risk(
    "dnat-in-container",
    "packets",
    "{flow}: a NAT rule in {source} sends the connections to {target} port {port}, so the path to {destination} "
    "was not tested",
    remedy="unless that is a sidecar proxy, correct the rule",
    basis=Basis.MEASURED,
)
LARGE_REPLIES_NOT_TESTED = Risk(
    "large-replies-not-tested",
    "quality",
    "large replies were not tested, because {target} answers only small pings",
    remedy="test a download; if it hangs, check the MTU of the path",
    evidence="{evidence}",
    basis=Basis.NOT_TESTED,
)
LARGE_REPLIES_FRAGMENTED = Risk(
    "large-replies-fragmented",
    "probe",
    "the return path from {target} has an MTU below {mtu}, so downloads work only if ICMP errors reach that server",
    remedy="test a download; if it hangs, allow the ICMP errors of path MTU discovery, or clamp the TCP MSS",
    evidence="the replies to full-sized pings arrive in fragments",
    basis=Basis.MEASURED,
)
DOWNLOADS_NOT_TESTED = Risk(
    "downloads-not-tested",
    "probe",
    "large packets from {target} were not tested, because {target} does not answer ping",
    remedy="test a download; if it hangs, check the MTU of the path",
    basis=Basis.NOT_TESTED,
)
UDP_REPLIES_NOT_TESTED = Risk(
    "udp-replies-not-tested",
    "probe",
    "{flow}: the datagrams arrive, but the replies were not tested, because the server ignores the probes",
    remedy="test with the application's own client; if that fails, check the server's access rules",
    basis=Basis.NOT_TESTED,
)
HTTP_REQUESTS_NOT_TESTED = Risk(
    "http-requests-not-tested",
    "probe",
    "{flow}: connections open, but HTTP rules filter the requests, and no request was tested",
    remedy="TLS passes only with a rule for its server name. To list the allowed requests, run",
    fix_command="weave policy trace {source} {destination} {flow}",
    basis=Basis.NOT_TESTED,
)
HANDSHAKE_INCOMPLETE = Failure(
    "handshake-incomplete",
    "packets",
    "{flow}: connections from {source} to {destination} open, but the segments after the SYN are lost",
    remedy="check for an asymmetric route through a stateful firewall, and route both directions through one gateway",
    evidence="{stalled} of {sent} probes got a SYN-ACK, but no acknowledgement of their next segment",
    basis=Basis.MEASURED,
)
PORT_UNKNOWN = Risk(
    "port-unknown",
    "probe",
    "{destination} was not tested: it answers neither ping nor the default port, and its open ports are unknown",
    remedy="specify a port",
    basis=Basis.NOT_TESTED,
)
NEIGHBOUR_UNRESOLVED = Failure(
    "neighbour-unresolved",
    "packets",
    "{flow}: {source} gets no ARP or NDP reply for {address}",
    remedy="check for ebtables, ip6tables or nftables rules that drop ARP or NDP, on {host} and in both endpoints",
    basis=Basis.MEASURED,
)
SNAT_TO_FOREIGN_ADDRESS = Failure(
    "snat-to-foreign-address",
    "packets",
    "{flow}: the packets were not answered, and a NAT rule on {host} SNATs them to {address}, which that host does "
    "not have",
    remedy="remove or correct the SNAT rule on {host}, unless the network routes {address} to that host",
    basis=Basis.MEASURED,
)
BRIDGE_NOT_MASQUERADED = Risk(
    "bridge-not-masqueraded",
    "forwarding",
    "no NAT rule masquerades the containers on {bridge}, so their outbound connections get no replies",
    remedy="unless the network routes {address} to this host, restore the runtime's NAT rules: restart Docker, or run "
    "`podman network reload --all`",
    basis=Basis.INFERRED,
)
REPLIES_FROM_OTHER_ADDRESS = Failure(
    "replies-from-other-address",
    "packets",
    "{flow}: the replies come from {actual} instead of {address}, so a connected socket ignores them",
    remedy="bind the server to {address}, or use {actual} as the destination",
    basis=Basis.MEASURED,
)
SNAT_BETWEEN_CONTAINERS = Failure(
    "snat-between-containers",
    "packets",
    "{flow}: a NAT rule on {host} changes the source of {source} to {address}, and the probes get no reply; network "
    "policy and firewalls see only that address",
    remedy="exclude traffic within {subnet} from the SNAT or MASQUERADE rule of the other program",
    basis=Basis.MEASURED,
)
ADDRESS_NEEDS_FALLBACK = Risk(
    "address-needs-fallback",
    "probe",
    "{name} fails at {failing}, but works at {working}, so only clients that try the next address connect",
    remedy="repair that address, or remove it from the name",
    basis=Basis.MEASURED,
)
PADDED_SYNS_DROPPED = Risk(
    "padded-syns-dropped",
    "size",
    "{flow}: large packets were not tested, because the path to {destination} drops even a SYN with {size} bytes",
    remedy="test a large transfer; if it hangs, check for firewall rules that match the packet length",
    basis=Basis.NOT_TESTED,
)
GROUP_ADDRESS = Pass("group-address", "address", "{address} is a multicast or broadcast address")
GROUP_NOT_TESTED = Risk(
    "group-not-tested",
    "packets",
    "{address} is a multicast or broadcast address, so delivery to all members was not tested",
    remedy="test with the application's own client",
    evidence="{evidence}",
    basis=Basis.NOT_TESTED,
)
REPLIES_FAIL_RP_FILTER = Failure(
    "replies-fail-rp-filter",
    "packets",
    "{flow}: the packets were not answered, and the reverse path filter of {host} dropped packets at the same time",
    remedy="if the replies of {destination} arrive on another NIC, route {destination} via that NIC, or set its "
    "rp_filter to 2",
    evidence="TcpExtIPReversePathFilter rose by {count}",
    basis=Basis.MEASURED,
)
REPLIES_FROM_OTHER_PORT = Risk(
    "replies-from-other-port",
    "packets",
    "{flow}: the replies come from port {port}, as in TFTP, so a connected socket or a stateful firewall ignores them",
    remedy="test with the application's own client",
    basis=Basis.MEASURED,
)
PASSED_ON_RETRY = Risk(
    "passed-on-retry",
    "probe",
    "only a repeated check passed. In the first attempt: {symptom}",
    remedy="if that recurs, check for a dead LAG member or ECMP path",
    basis=Basis.MEASURED,
)
SOME_FLOWS_LOST = Risk(
    "some-flows-lost",
    "quality",
    "{dead} of {count} flows between {pair} lose all their packets, and the other flows lose none",
    remedy="check for a dead LAG member or ECMP path between the hosts, or an ACL on the tunnel's UDP source ports",
    basis=Basis.MEASURED,
)
INTERCEPTED_BY_HOST = Risk(
    "intercepted-by-host",
    "packets",
    "{flow}: a transparent proxy (TPROXY) on {host} accepts the connections, so the path to {destination} was not "
    "tested",
    remedy="test with the real client; if that fails, read the proxy's log, or exclude this traffic from its rule",
    basis=Basis.MEASURED,
)
CONNECTIONS_SLOW = Risk(
    "connections-slow",
    "probe",
    "{flow}: connections take {seconds:.1f} s to open",
    remedy="unless the path is that slow, check for lost SYNs, a rate limit or a full accept queue",
    basis=Basis.MEASURED,
)

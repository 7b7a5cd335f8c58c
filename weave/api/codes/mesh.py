"""The codes for peers, links and the underlay network."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Risk

ROUTER_STARTING = Risk(
    "router-starting",
    "router",
    "the router is still starting",
    remedy="check the router's log to see what it is waiting for",
)
HOST_DRAINED = Risk(
    "host-drained",
    "router",
    "the host is drained, so it serves no VIP and no service",
    remedy="end the drain after the maintenance",
    fix_command="weave drain --undo",
)
MESH_ISOLATED = Failure(
    "mesh-isolated",
    "mesh",
    "this host cannot reach any peer",
    remedy="check that the other routers are running and that TCP {port} is open",
)
PEER_UNREACHABLE = Failure(
    "peer-unreachable",
    "mesh",
    "the router of {peer} cannot be reached",
    remedy="check that the host is up and reachable, and start its router",
)
PEER_DOWN = Note(
    "peer-down",
    "mesh",
    "{peer} may be off, or has lost its network: neither its router nor its containers answer",
    remedy="check that {peer} is powered on and connected",
)
PEER_REPLACED = Failure(
    "peer-replaced",
    "mesh",
    "{peer} is connected with a new identity, and its former peer {name} has not been removed",
    remedy="if the former peer is another machine, start it; if you have rebuilt {peer}, remove that peer",
    fix_command="weave rmpeer {name}",
)
PEER_RESTARTING = Note(
    "peer-restarting",
    "mesh",
    "the router of {peer} has announced a restart",
    remedy="if the router is not back within a minute, read `weave logs` on {peer}",
)
PEER_STOPPED = Note(
    "peer-stopped",
    "mesh",
    "the router of {peer} was stopped",
    remedy="power on {peer} if it is off, or start the router on {peer}",
)
PEER_TUNNEL_ONLY = Note(
    "peer-tunnel-only", "mesh", "the containers of {peer} answer through the tunnel, and keep getting traffic"
)
LAN_UNREACHABLE = Note(
    "lan-unreachable",
    "mesh",
    "this host is isolated: no gateway or neighbour on its LAN answers",
    remedy="check the NIC and the switch port of this host",
)
RANGE_OWNER_UNREACHABLE = Failure(
    "range-owner-unreachable",
    "mesh",
    "the router of {peer} cannot be reached (it owns {ips} addresses)",
    remedy="check that the host is up and reachable, and start its router; "
    'if the host is gone for good, follow "Remove a host" in the guide',
)
RANGE_OWNER_REVOKED = Risk(
    "range-owner-revoked",
    "mesh",
    "the revoked host {peer} still owns {ips} addresses",
    remedy="reclaim the addresses",
    fix_command="weave rmpeer {name}",
)
NICKNAME_DUPLICATE = Risk(
    "nickname-duplicate",
    "mesh",
    "{hosts} hosts have the nickname {peer}, so options such as --publish select none of them",
    remedy="start each router with a unique --nickname",
    router_option="--nickname",
)
PEER_NAME_UNRESOLVED = Risk(
    "peer-name-unresolved",
    "mesh",
    "no connection to {address}: {reason}",
    remedy="correct the host name, or remove it from the peers",
    fix_command="weave forget {host}",
)
PEER_REFUSES_CONNECTION = Risk(
    "peer-refuses-connection",
    "mesh",
    "no connection {direction} {address}: {reason}",
    remedy="start the router on that host",
    meaning="a peer's address refuses the mesh connection",
)
PEER_NO_ROUTE = Risk(
    "peer-no-route",
    "mesh",
    "no connection {direction} {address}: {reason}",
    remedy="check that the host is up and that no firewall rejects TCP {port}",
    meaning="a peer's address is unreachable",
)
PEER_CONNECT_TIMEOUT = Risk(
    "peer-connect-timeout",
    "mesh",
    "no connection {direction} {address}: {reason}",
    remedy="check that the host is up and that no firewall drops TCP {port}",
    meaning="a peer's address does not answer",
)
PEER_CONNECTION_DEAD = Risk(
    "peer-connection-dead",
    "mesh",
    "no connection {direction} {address}: {reason}",
    remedy="check that the host is up, that the network is not partitioned, and that no firewall drops TCP {port}",
    meaning="an established mesh connection has stopped answering",
)
PEER_CONNECTION_FAILED = Risk(
    "peer-connection-failed",
    "mesh",
    "no connection {direction} {address}: {reason}",
    remedy="{remedy}",
    meaning="a mesh connection fails for another reason, such as a wrong password",
)
PASSWORD_OUTDATED = Risk(
    "password-outdated",
    "mesh",
    "the router was started with a password that a revocation has replaced, and accepts that password again if its "
    "state file is lost",
    remedy="store the output of `weave password` in the password file or the Kubernetes Secret, and restart the router",
)
LINK_DOWN = Failure(
    "link-down",
    "link",
    "there is no data path to {peer}: {reason}",
    remedy="provide /dev/net/tun to both routers (`modprobe tun`) and restart them, so that they can use the sleeve",
)
LINK_LOSS = Failure("link-loss", "link", "{loss_percent:.0f}% of the packets to {peer} are lost", remedy="{remedy}")
LINK_RELAYED = Risk(
    "link-relayed",
    "link",
    "traffic to {peer} is relayed {address}, because the direct path fails",
    remedy="check the network between the hosts, and allow UDP {port} and 6784",
)
LINK_BEHIND_NAT = Note(
    "link-behind-nat",
    "link",
    "traffic to {peer} uses the sleeve tunnel, because one of the two hosts is behind a NAT",
    remedy="no action is needed",
)
LINK_ON_SLEEVE = Risk(
    "link-on-sleeve", "link", "traffic to {peer} uses the slower sleeve tunnel: {reason}", remedy="{remedy}"
)
LINK_NOT_DIRECT = Note(
    "link-not-direct",
    "link",
    "traffic to {peer} is encapsulated, although --direct-subnets allows direct routing ({reason})",
    remedy="if probes are lost, check whether a switch drops packets with container source addresses",
)
LINK_PATH_MTU = Failure(
    "link-path-mtu",
    "link",
    "large packets to {peer} are lost, because the path MTU is smaller than the interface MTU",
    remedy="raise the MTU on the path, or start one router with a smaller --mtu",
    router_option="--mtu",
)
LINK_NO_REPLY = Failure(
    "link-no-reply",
    "link",
    "no reply from {peer} on UDP {port}",
    remedy="allow UDP {port} on both hosts, and check the network between them",
)
DNS_NO_UPSTREAM = Risk(
    "dns-no-upstream",
    "names",
    "this host has no upstream DNS server, so external names do not resolve",
    remedy="unless the network is isolated, add a nameserver to the host's /etc/resolv.conf, or select another "
    "file with --resolv-conf",
    router_option="--resolv-conf",
    basis=Basis.INFERRED,
)
ROUTER_UNRESPONSIVE = Risk(
    "router-unresponsive",
    "router",
    "the router of {host} is connected but does not respond: it is hung, suspended or overloaded, or has just "
    "lost its network",
    remedy="check the router's state and log on that host",
    fix_command="weave status",
    basis=Basis.NOT_TESTED,
)
ROUTER_MUST_RESTART = Risk(
    "router-must-restart",
    "router",
    "{host} was not checked, because its weave package was replaced while its router ran",
    remedy="run `weave restart` on {host}",
    basis=Basis.NOT_TESTED,
)
ROUTER_OUTDATED = Failure(
    "router-outdated",
    "router",
    "{host} runs an unsupported version of weave, older than 4.0.0, and may not enforce the network's policies",
    remedy="upgrade weave on {host} to 4.0.0",
)
CONNECTIONS_DENIED = Note(
    "connections-denied",
    "policy",
    "network policy has denied connections between {pairs} of endpoints, such as {pair} {protocol}/{port}{reason}",
    remedy="to list the connections, run",
    fix_command="weave flows --denied",
)
TC_FILTER = Risk(
    "tc-filter",
    "filter",
    "a tc filter on {device} ({direction}) may drop packets",
    remedy="if the filter is left over from another network plugin, remove it",
    fix_command="tc qdisc del dev {device} clsact",
    basis=Basis.INFERRED,
)
TBF_BURST_TOO_SMALL = Risk(
    "tbf-burst-too-small",
    "queue",
    "the tbf qdisc on {device} drops all packets that exceed its burst of {burst} bytes, which is below the MTU",
    remedy="raise the burst above the MTU, or remove the qdisc",
    fix_command="tc qdisc del dev {device} root",
    basis=Basis.INFERRED,
)
QDISC = Risk(
    "qdisc",
    "queue",
    "the {kind} qdisc on {device} may delay, drop or rate-limit packets",
    remedy="if the qdisc is not intended, remove it",
    fix_command="tc qdisc del dev {device} root",
    basis=Basis.INFERRED,
)
IPSEC_POLICY = Risk(
    "ipsec-policy",
    "filter",
    "an IPsec policy may drop packets ({selector}, {direction}, {action})",
    remedy="if the policy is stale, remove it",
    fix_command="ip xfrm policy delete {selector} dir {direction}",
    basis=Basis.INFERRED,
)
UNDERLAY_ADDRESS_CONFLICT = Failure(
    "underlay-address-conflict",
    "underlay",
    "address conflict: {count} machines answer ARP for {address}, the address of {owner}: {macs}",
    remedy="change the address of the other machine, or disable proxy_arp on that machine",
    basis=Basis.MEASURED,
)
UNDERLAY_MAC_DUPLICATE = Failure(
    "underlay-mac-duplicate",
    "underlay",
    "{first_host} and {second_host} have the same MAC {mac} on the underlay, so packets reach the wrong host",
    remedy="change the MAC of {second_host} in the VM's settings, or with `ip link set DEVICE address ...`",
    basis=Basis.INFERRED,
)
VXLAN_PORT_MISMATCH = Risk(
    "vxlan-port-mismatch",
    "underlay",
    "{peer} uses UDP {remote_port} for VXLAN, but {host} uses UDP {local_port}, so their traffic uses the "
    "slower sleeve tunnel or is lost",
    remedy="start both routers with the same --vxlan-port, such as {local_port}",
    router_option="--vxlan-port",
    basis=Basis.INFERRED,
)
DNS_DOMAIN_MISMATCH = Risk(
    "dns-domain-mismatch",
    "names",
    "{peer} uses the DNS domain {remote_domain}, but {host} uses {local_domain}, so they cannot resolve each "
    "other's containers",
    remedy="start both routers with the same --dns-domain",
    router_option="--dns-domain",
    basis=Basis.INFERRED,
)
PATH_FLAPPING = Failure(
    "path-flapping",
    "link",
    "the path between {pair} is flapping or failing over: {percent}% of the packets are lost, in long runs",
    remedy="check again; if the loss repeats, watch `ip monitor link`",
    evidence="{answered} were answered",
    basis=Basis.MEASURED,
)
PACKET_LOSS = Failure(
    "packet-loss",
    "link",
    "{percent}% of the packets between {pair} are lost",
    remedy="check the NICs, switch ports and load between the hosts",
    evidence="{answered} were answered",
    basis=Basis.MEASURED,
)
LARGE_PINGS_LOST = Failure(
    "large-pings-lost",
    "link",
    "large packets between {pair} are lost, but small packets pass",
    remedy="the path MTU is too small: raise it, or start one router with a smaller --mtu",
    evidence="{answered} and none of {large} large packets were answered",
    router_option="--mtu",
    basis=Basis.MEASURED,
)
BURST_LOSS = Risk(
    "burst-loss",
    "link",
    "packets between {pair} are lost in bursts of traffic",
    remedy="check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`, `nft list ruleset`)",
    evidence="{burst_replies} of {burst} packets in a burst and {small_replies} of {small} paced packets were answered",
    basis=Basis.MEASURED,
)
LOW_BANDWIDTH = Risk(
    "low-bandwidth",
    "link",
    "the path between {pair} carries only {mbit_per_s:.1f} Mbit/s",
    remedy="check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`)",
    evidence="the rate at which {burst_replies} replies to a burst arrived",
    basis=Basis.MEASURED,
)
HIGH_LATENCY = Risk(
    "high-latency",
    "link",
    "the round-trip time between {pair} is high: {rtt}",
    remedy="check for a congested network or an overloaded host",
    evidence="none of {small_replies} round trips was faster",
    basis=Basis.MEASURED,
)
PROXY_ARP = Risk(
    "proxy-arp",
    "underlay",
    "the machine with the MAC {mac} answers ARP for all addresses (proxy ARP), also for {peer} at {address}",
    remedy="unless that machine forwards the packets, disable its proxy_arp, and check why {peer} does not answer ARP",
    basis=Basis.MEASURED,
)
VIP_OWNER_NO_DEFAULT_ROUTE = Risk(
    "vip-owner-no-default-route",
    "route",
    "{owner} owns the VIP {address} but has no default route, so it cannot reply to clients beyond the LAN",
    remedy="add the default route that {peer} has",
    basis=Basis.INFERRED,
)

"""The catalogue of everything that `weave check` and `weave trace` report: findings, warnings and trace steps.

A code is a released interface, so it never changes and is never reused. Messages may change freely, because logic
compares only codes, subjects and severities. The exception is the fragments in `weave.api.legacy_text`, which older
routers compare. docs/troubleshooting.md has a row for each code that reports a problem.
"""

from weave.api.check import FindingType
from weave.api.trace import BROKEN, WARNING


def catalogue() -> dict[str, FindingType]:
    """Return all types of findings by code, in the order of this module."""
    return {value.code: value for value in globals().values() if isinstance(value, FindingType)}


# -- Warnings of the router --------------------------------------------------------------------------------------------

RECONCILE_FAILED = FindingType("reconcile-failed", "router", BROKEN, "{message}")
HOST_CLONED = FindingType("host-cloned", "router", BROKEN, "{message}")
PEER_CLONED = FindingType("peer-cloned", "router", BROKEN, "{message}")
STATE_OUTDATED = FindingType("state-outdated", "router", WARNING, "{message}")
STATE_NOT_STORED = FindingType("state-not-stored", "router", BROKEN, "{message}")
CONTAINER_NOT_RECOVERED = FindingType("container-not-recovered", "router", BROKEN, "{message}")
RANGE_OVERLAPS_ROUTE = FindingType("range-overlaps-route", "router", BROKEN, "{message}")
SLEEVE_FAILED = FindingType("sleeve-failed", "router", BROKEN, "{message}")
DIRECT_ROUTING_FAILED = FindingType("direct-routing-failed", "router", BROKEN, "{message}")
DNS_NOT_LISTENING = FindingType("dns-not-listening", "router", BROKEN, "{message}")
SECOND_ROUTER = FindingType(
    "second-router",
    "router",
    WARNING,
    "a second router tried to start on this host and was refused",
    remedy="if a service or container keeps starting that router, stop it",
)
POLICY_NOT_LOADED = FindingType(
    "policy-not-loaded",
    "router",
    BROKEN,
    "all containers on this host are blocked, because weave-npc has not loaded its rules since the boot",
    remedy="start weave-npc, and fix what `weave policy status` reports; to stop using policy, run `weave-npc --wipe`",
)
TOO_MANY_HOST_ADDRESSES = FindingType(
    "too-many-host-addresses",
    "router",
    WARNING,
    "this host has {count} IP addresses, but publishes only {limit}; network policy on other hosts treats the "
    "remaining addresses as external",
)
INTERFACE_NOT_REMOVED = FindingType("interface-not-removed", "router", WARNING, "{message}")
SERVICE_LABEL_INVALID = FindingType("service-label-invalid", "router", BROKEN, "{message}")
DOCKER_SUBNET_MISMATCH = FindingType("docker-subnet-mismatch", "router", BROKEN, "{message}")
COMPOSE_CONFIG_DIFFERS = FindingType("compose-config-differs", "router", WARNING, "{message}")
SERVICE_FAULT = FindingType("service-fault", "router", BROKEN, "{message}")
VIP_FAULT = FindingType("vip-fault", "router", BROKEN, "{message}")
EGRESS_FAULT = FindingType("egress-fault", "router", BROKEN, "{message}")
BGP_FAULT = FindingType("bgp-fault", "router", BROKEN, "{message}")
CLUSTER_FAULT = FindingType("cluster-fault", "router", BROKEN, "{message}")
EXPORT_FAULT = FindingType("export-fault", "router", BROKEN, "{message}")

# -- Hosts -------------------------------------------------------------------------------------------------------------

FORWARDING_DISABLED = FindingType(
    "forwarding-disabled",
    "settings",
    BROKEN,
    "net.{name} is 0, so this host does not forward between containers and external networks",
    command="sysctl -w net.{name}=1",
    is_safe=True,
)
CONNTRACK_FULL = FindingType(
    "conntrack-full",
    "settings",
    BROKEN,
    "the conntrack table has {count} of at most {limit} entries, and the kernel drops new connections when it is full",
    command="sysctl -w net.netfilter.nf_conntrack_max={raised_limit}",
    is_safe=True,
)
CONTAINERS_MISROUTED = FindingType(
    "containers-misrouted",
    "route",
    BROKEN,
    "this host routes container addresses such as {address} via {device} instead of via the bridge {bridge}",
    remedy="remove the conflicting route. To show the route, run",
    command="ip route get {address}",
)
CONTAINERS_UNROUTABLE = FindingType(
    "containers-unroutable",
    "route",
    BROKEN,
    "a route of this host rejects container addresses such as {address} ({error})",
    remedy="remove the conflicting route. To show the route, run",
    command="ip route get {address}",
)
VXLAN_SOURCE_MISMATCH = FindingType(
    "vxlan-source-mismatch",
    "route",
    WARNING,
    "this host sends to {peer} from {source}, but {peer} accepts its VXLAN packets only from {own}, so "
    "traffic uses the slower sleeve tunnel",
    remedy="set `src {own}` on the route, or start this router with --advertise-address {source}",
)
UNDERLAY_MTU_TOO_SMALL = FindingType(
    "underlay-mtu-too-small",
    "mtu",
    WARNING,
    "{device} has MTU {mtu}, but VXLAN needs {needed}, so large container packets are slow or lost",
    remedy="start one router with a smaller --mtu, or raise the MTU of {device}",
    command="ip link set {device} mtu {needed}",
)
PEER_UNROUTABLE = FindingType(
    "peer-unroutable",
    "route",
    BROKEN,
    "this host has no usable route to {host} ({error})",
    remedy="add or correct the route. To show the route, run",
    command="ip route get {remote}",
)
PEER_MISROUTED = FindingType(
    "peer-misrouted",
    "route",
    BROKEN,
    "this host routes packets for {host} via {device}{on_link}",
    remedy="remove the conflicting route. To show the route, run",
    command="ip route get {remote}",
)
BRIDGE_PORT_ISOLATED = FindingType(
    "bridge-port-isolated",
    "forwarding",
    BROKEN,
    "the bridge port {port} is isolated, so {container} cannot reach containers on other hosts",
    command="bridge link set dev {port} isolated off",
    is_safe=True,
)
BRIDGE_PORT_DOWN = FindingType(
    "bridge-port-down",
    "container",
    BROKEN,
    "the bridge port {port} is down, so {affected} unreachable",
    command="ip link set {port} up",
    is_safe=True,
)
BRIDGE_PORT_BLOCKED = FindingType(
    "bridge-port-blocked",
    "container",
    BROKEN,
    "the bridge port {port} is not forwarding, so {affected} unreachable",
    command="bridge link set dev {port} state 3",
    is_safe=True,
)
DISK_READ_ONLY = FindingType(
    "disk-read-only",
    "disk",
    BROKEN,
    "the file system of {path} is read-only, so no address can be allocated",
    remedy="check `dmesg` for disk errors, then remount the file system",
    command="mount -o remount,rw $(findmnt -nT {path} -o TARGET)",
)
DISK_FULL = FindingType(
    "disk-full",
    "disk",
    BROKEN,
    "the disk of {path} is full ({free_mib} MiB free), so no address can be allocated",
    remedy="free some disk space",
)
CPU_STARVED = FindingType(
    "cpu-starved",
    "cpu",
    WARNING,
    "the router waited {delay_s:.1f} s for CPU time",
    remedy="add CPU capacity to this host, or raise the priority of the router",
)
NPC_STOPPED = FindingType(
    "npc-stopped",
    "policy",
    BROKEN,
    "weave-npc is not running on this host, so policy changes have no effect and new containers stay blocked",
    remedy="start weave-npc",
)
PROCESS_STOPPED = FindingType(
    "process-stopped",
    "router",
    BROKEN,
    "the {name} process {pid} is stopped (state T), for example by SIGSTOP",
    remedy="`kill -CONT {pid}` resumes it",
    command="kill -CONT {pid}",
    is_safe=True,
)
PROCESS_BLOCKED = FindingType(
    "process-blocked",
    "router",
    WARNING,
    "the {name} process {pid} is blocked on disk I/O or in the kernel (state D)",
    remedy="check the kernel log",
    command="dmesg",
)
FILE_LIMIT_REACHED = FindingType(
    "file-limit-reached",
    "router",
    BROKEN,
    "the {name} process {pid} has {open_files} of at most {file_limit} file descriptors open",
    remedy="raise the limit (LimitNOFILE in the systemd unit, or `ulimit -n`) and restart the router",
)
HOST_NOT_CHECKED = FindingType("host-not-checked", "router", WARNING, "cannot check this host: {error}")
ROUTER_NOT_RUNNING = FindingType(
    "router-not-running",
    "router",
    BROKEN,
    "the router is not running: nothing listens at {socket}",
    remedy="select another socket with `weave --socket`, or start the router",
    command="{command}",
)
ROUTER_EXITED = FindingType(
    "router-exited",
    "router",
    BROKEN,
    "the router is not running. It exited with: {reason}",
    remedy="fix that error, then start the router",
    command="{command}",
    evidence="the end of {log}",
)
ROUTER_BUSY = FindingType(
    "router-busy",
    "router",
    WARNING,
    "the router process {pid} is busy and has not responded yet",
    remedy="try again later, or add CPU capacity to this host",
    evidence="{evidence}",
)
ROUTER_HUNG = FindingType(
    "router-hung",
    "router",
    BROKEN,
    "the router process {pid} does not respond, although it is idle (state {process_state})",
    remedy="check its log, then restart the router",
    command="kill {pid}; {start}",
    evidence="{evidence}",
)
BRIDGE_MISSING = FindingType(
    "bridge-missing",
    "bridge",
    WARNING,
    "this host has no weave bridge with containers; the router creates the bridge when it starts",
)
FORWARDING_WITHOUT_ROUTER = FindingType(
    "forwarding-without-router",
    "bridge",
    WARNING,
    "this host still forwards traffic for {containers}, but applies no changes from the mesh while the router is down",
)
KERNEL_NOT_CHECKED = FindingType("kernel-not-checked", "bridge", WARNING, "{message}")

# -- Containers --------------------------------------------------------------------------------------------------------

SPOOFED_MAC = FindingType(
    "spoofed-mac",
    "container",
    BROKEN,
    "{container} sends from the MAC {mac}, which weave did not assign to it, so the source guard drops these packets",
    remedy="if the container runs a bridge, macvlan or VM, masquerade that traffic, or start this host's router with "
    "--no-source-guard",
)
SPOOFED_ADDRESS = FindingType(
    "spoofed-address",
    "container",
    BROKEN,
    "{container} sends from {address}, which {status}, so the source guard drops these packets",
    remedy="assign the address to {container} with `weave attach`, or masquerade the traffic that {container} forwards",
)
INTERFACE_DOWN = FindingType(
    "interface-down",
    "container",
    BROKEN,
    "{interface} is down in {container}",
    command="{nsenter}ip link set {interface} up",
    is_safe=True,
)
ARP_DISABLED = FindingType(
    "arp-disabled",
    "container",
    BROKEN,
    "{interface} of {container} has ARP disabled (NOARP), so it cannot reach other containers",
    command="{nsenter}ip link set {interface} arp on",
    is_safe=True,
)
MAC_CHANGED = FindingType(
    "mac-changed",
    "container",
    BROKEN,
    "{interface} of {container} has the MAC {actual_mac} instead of {mac}, so the source guard drops its packets",
    command="{nsenter}ip link set {interface} address {mac}",
    is_safe=True,
)
MTU_TOO_LARGE = FindingType(
    "mtu-too-large",
    "container",
    BROKEN,
    "{interface} of {container} has MTU {actual_mtu}, but the weave network has MTU {mtu}, so larger packets are lost",
    command="{nsenter}ip link set {interface} mtu {mtu}",
    is_safe=True,
)
VETH_MTU_TOO_SMALL = FindingType(
    "veth-mtu-too-small",
    "container",
    BROKEN,
    "the host-side veth {port} of {container} has MTU {port_mtu} instead of {actual_mtu}, so large packets are lost",
    command="ip link set {port} mtu {actual_mtu}",
    is_safe=True,
)
IPV6_DISABLED = FindingType(
    "ipv6-disabled",
    "container",
    BROKEN,
    "IPv6 is disabled on {interface} in {container}, so it lost its address {ip}",
    command="{nsenter}sh -c 'sysctl -w net.ipv6.conf.{interface}.disable_ipv6=0; ip address add {address} dev "
    "{interface}'",
    is_safe=True,
)
ADDRESS_MISSING = FindingType(
    "address-missing",
    "container",
    BROKEN,
    "{interface} in {container} is missing the address {ip}",
    command="{nsenter}ip address add {address} dev {interface}",
    is_safe=True,
)
TEMPORARY_ADDRESS = FindingType(
    "temporary-address",
    "container",
    BROKEN,
    "{container} sends from the temporary (privacy) IPv6 address {ip}, so the source guard drops its packets",
    remedy="disable temporary addresses",
    command="{nsenter}sysctl -w net.ipv6.conf.{interface}.use_tempaddr=0",
    is_safe=True,
)
ADDRESS_OF_OTHER_CONTAINER = FindingType(
    "address-of-other-container",
    "container",
    BROKEN,
    "{container} uses {ip}, which is assigned to {owner}, so the source guard drops packets from this address",
    remedy="detach {cidr} from {owner}, then assign it to {container}",
    command="weave attach {cidr} {container_id}",
)
ADDRESS_UNASSIGNED = FindingType(
    "address-unassigned",
    "container",
    WARNING,
    "{container} has the address {ip}, which weave did not assign to it, so the source guard drops packets "
    "from this address",
    remedy="remove the address, or assign it to the container",
    command="weave attach {cidr} {container_id}",
)
SERVER_NOT_ACCEPTING = FindingType(
    "server-not-accepting",
    "service",
    BROKEN,
    "the process that listens on tcp/{port} in {container} is not accepting connections ({waiting} are queued)",
    remedy="restart the process, or find out why it is blocked",
    evidence="{waiting} connections were not accepted for one second",
)
SERVER_NOT_READING = FindingType(
    "server-not-reading",
    "service",
    BROKEN,
    "the process that listens on udp/{port} in {container} is not reading its socket, and the receive queue is full",
    remedy="restart the process, or find out why it is blocked",
    evidence="{waiting} bytes were not read for one second",
)
INTERFACE_LOST = FindingType(
    "interface-lost",
    "container",
    BROKEN,
    "{name} has lost its interface {interface} and is no longer attached (it had {addresses})",
    command="weave attach {container}",
    is_safe=True,
)
RUNTIME_INTERFACE_LOST = FindingType(
    "runtime-interface-lost",
    "container",
    BROKEN,
    "{name} has lost its interface {interface} and is no longer attached (it had {addresses})",
    remedy="restart the container, so that its runtime attaches it again",
)

# -- Peers and links ---------------------------------------------------------------------------------------------------

ROUTER_STARTING = FindingType(
    "router-starting",
    "router",
    WARNING,
    "the router is still starting",
    remedy="check the router's log to see what it is waiting for",
)
HOST_DRAINED = FindingType(
    "host-drained",
    "router",
    WARNING,
    "the host is drained, so it serves no VIP and no service",
    remedy="end the drain after the maintenance",
    command="weave drain --undo",
)
MESH_ISOLATED = FindingType(
    "mesh-isolated",
    "mesh",
    BROKEN,
    "this host cannot reach any peer",
    remedy="check that the other routers are running and that TCP {port} is open",
)
PEER_UNREACHABLE = FindingType(
    "peer-unreachable", "mesh", BROKEN, "the router of {peer} cannot be reached", remedy="start that router"
)
RANGE_OWNER_UNREACHABLE = FindingType(
    "range-owner-unreachable",
    "mesh",
    BROKEN,
    "the router of {peer} cannot be reached (it owns {ips} addresses)",
    remedy='start that router; if the host is gone for good, follow "Remove a host" in the guide',
)
RANGE_OWNER_REVOKED = FindingType(
    "range-owner-revoked",
    "mesh",
    WARNING,
    "the revoked host {peer} still owns {ips} addresses",
    remedy="reclaim the addresses",
    command="weave rmpeer {name}",
)
NICKNAME_DUPLICATE = FindingType(
    "nickname-duplicate",
    "mesh",
    WARNING,
    "{hosts} hosts have the nickname {peer}, so their findings are ambiguous",
    remedy="start each router with a unique --nickname",
)
PEER_NAME_UNRESOLVED = FindingType(
    "peer-name-unresolved",
    "mesh",
    WARNING,
    "no connection to {address}: {reason}",
    remedy="correct the host name, or remove it from the peers",
    command="weave forget {host}",
)
PEER_REFUSES_CONNECTION = FindingType(
    "peer-refuses-connection",
    "mesh",
    WARNING,
    "no connection {direction} {address}: {reason}",
    remedy="start the router on that host",
)
PEER_NO_ROUTE = FindingType(
    "peer-no-route",
    "mesh",
    WARNING,
    "no connection {direction} {address}: {reason}",
    remedy="check that the host is up and that no firewall rejects TCP {port}",
)
PEER_CONNECT_TIMEOUT = FindingType(
    "peer-connect-timeout",
    "mesh",
    WARNING,
    "no connection {direction} {address}: {reason}",
    remedy="check that the host is up and that no firewall drops TCP {port}",
)
PEER_CONNECTION_DEAD = FindingType(
    "peer-connection-dead",
    "mesh",
    WARNING,
    "no connection {direction} {address}: {reason}",
    remedy="check that the host is up, that the network is not partitioned, and that no firewall drops TCP {port}",
)
PEER_CONNECTION_FAILED = FindingType(
    "peer-connection-failed", "mesh", WARNING, "no connection {direction} {address}: {reason}", remedy="{remedy}"
)
LINK_DOWN = FindingType("link-down", "link", BROKEN, "there is no data path to {peer}: {reason}")
LINK_LOSS = FindingType(
    "link-loss", "link", BROKEN, "{loss_percent:.0f}% of the packets to {peer} are lost", remedy="{remedy}"
)
LINK_RELAYED = FindingType(
    "link-relayed",
    "link",
    WARNING,
    "traffic to {peer} is relayed {address}, because the direct path fails",
    remedy="check the network between the hosts, and allow UDP {port} and 6784",
)
LINK_BEHIND_NAT = FindingType(
    "link-behind-nat",
    "link",
    "note",
    "traffic to {peer} uses the sleeve tunnel, because one of the two hosts is behind a NAT",
    remedy="no action is needed",
)
LINK_ON_SLEEVE = FindingType(
    "link-on-sleeve", "link", WARNING, "traffic to {peer} uses the slower sleeve tunnel: {reason}", remedy="{remedy}"
)
LINK_NOT_DIRECT = FindingType(
    "link-not-direct",
    "link",
    "note",
    "traffic to {peer} is encapsulated, although --direct-subnets allows direct routing: {reason}",
    remedy="if probes are lost, check whether a switch drops packets with container source addresses",
)
LINK_PATH_MTU = FindingType(
    "link-path-mtu",
    "link",
    BROKEN,
    "large packets to {peer} are lost, because the path MTU is smaller than the interface MTU",
    remedy="raise the MTU on the path, or start one router with a smaller --mtu",
)
LINK_NO_REPLY = FindingType(
    "link-no-reply",
    "link",
    BROKEN,
    "no reply from {peer} on UDP {port}",
    remedy="allow UDP {port} on both hosts, and check the network between them",
)
DNS_NO_UPSTREAM = FindingType(
    "dns-no-upstream",
    "names",
    BROKEN,
    "this host has no upstream DNS server, so external names do not resolve",
    remedy="add a nameserver to the host's /etc/resolv.conf, or select another file with --resolv-conf",
)
ROUTER_UNRESPONSIVE = FindingType(
    "router-unresponsive",
    "router",
    WARNING,
    "the router of {host} is connected but does not respond: it is hung, suspended or overloaded, or has just "
    "lost its network",
    remedy="check the router's state and log on that host",
    command="weave status",
)
ROUTER_OUTDATED = FindingType(
    "router-outdated",
    "router",
    WARNING,
    "{host} was not checked, because its version of weave is too old",
    remedy="upgrade weave on {host}",
)
CONNECTIONS_DENIED = FindingType(
    "connections-denied",
    "policy",
    "note",
    "network policy has denied connections between {pairs} of endpoints, such as {pair} {protocol}/{port}{reason}",
    remedy="this includes denied probes. To list the connections, run",
    command="weave flows --denied",
)
TC_FILTER = FindingType(
    "tc-filter",
    "filter",
    WARNING,
    "a tc filter on {device} ({direction}) may drop packets",
    remedy="if the filter is left over from another network plugin, remove it",
    command="tc qdisc del dev {device} clsact",
)
QDISC = FindingType(
    "qdisc",
    "queue",
    WARNING,
    "the {kind} qdisc on {device} may delay, drop or rate-limit packets",
    remedy="if the qdisc is not intended, remove it",
    command="tc qdisc del dev {device} root",
)
IPSEC_POLICY = FindingType(
    "ipsec-policy",
    "filter",
    WARNING,
    "an IPsec policy may drop packets ({selector}, {direction}, {action})",
    remedy="if the policy is stale, remove it",
    command="ip xfrm policy delete {selector} dir {direction}",
)
UNDERLAY_ADDRESS_CONFLICT = FindingType(
    "underlay-address-conflict",
    "underlay",
    BROKEN,
    "address conflict: {count} machines answer ARP for {address}, the address of {owner}: {macs}",
    remedy="change the address of the other machine, or disable proxy_arp on that machine",
)
UNDERLAY_MAC_DUPLICATE = FindingType(
    "underlay-mac-duplicate",
    "underlay",
    BROKEN,
    "{first_host} and {second_host} have the same MAC {mac} on the underlay, so packets reach the wrong host",
    remedy="change the MAC of {second_host} in the VM's settings, or with `ip link set DEVICE address ...`",
)
VXLAN_PORT_MISMATCH = FindingType(
    "vxlan-port-mismatch",
    "underlay",
    BROKEN,
    "{peer} uses UDP {remote_port} for VXLAN, but {host} uses UDP {local_port}, so their traffic uses the "
    "slower sleeve tunnel or is lost",
    remedy="start both routers with the same --vxlan-port, such as {local_port}",
)
DNS_DOMAIN_MISMATCH = FindingType(
    "dns-domain-mismatch",
    "names",
    BROKEN,
    "{peer} uses the DNS domain {remote_domain}, but {host} uses {local_domain}, so they cannot resolve each "
    "other's containers",
    remedy="start both routers with the same --dns-domain",
)
PATH_FLAPPING = FindingType(
    "path-flapping",
    "link",
    BROKEN,
    "the path between {pair} is flapping or failing over: {percent}% of the packets are lost, in long runs",
    remedy="check again; if the loss repeats, watch `ip monitor link`",
    evidence="{answered} were answered",
)
PACKET_LOSS = FindingType(
    "packet-loss",
    "link",
    BROKEN,
    "{percent}% of the packets between {pair} are lost",
    remedy="check the NICs, switch ports and load between the hosts",
    evidence="{answered} were answered",
)
LARGE_PINGS_LOST = FindingType(
    "large-pings-lost",
    "link",
    BROKEN,
    "large packets between {pair} are lost, but small packets pass",
    remedy="the path MTU is too small: raise it, or start one router with a smaller --mtu",
    evidence="{answered} and none of {large} large packets were answered",
)
BURST_LOSS = FindingType(
    "burst-loss",
    "link",
    WARNING,
    "packets between {pair} are lost in bursts of traffic",
    remedy="check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`, `nft list ruleset`)",
    evidence="{burst_replies} of {burst} packets in a burst and {small_replies} of {small} paced packets were answered",
)
LOW_BANDWIDTH = FindingType(
    "low-bandwidth",
    "link",
    WARNING,
    "the path between {pair} carries only {mbit_per_s:.1f} Mbit/s",
    remedy="check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`)",
    evidence="the rate at which {burst_replies} replies to a burst arrived",
)
HIGH_LATENCY = FindingType(
    "high-latency",
    "link",
    WARNING,
    "the round-trip time between {pair} is high: {rtt}",
    remedy="check for a congested network or an overloaded host",
    evidence="none of {small_replies} round trips was faster",
)
PROXY_ARP = FindingType(
    "proxy-arp",
    "underlay",
    WARNING,
    "the machine with the MAC {mac} answers ARP for all addresses (proxy ARP), also for {peer} at {address}",
    remedy="unless that machine forwards the packets, disable its proxy_arp, and check why {peer} does not answer ARP",
)
VIP_OWNER_NO_DEFAULT_ROUTE = FindingType(
    "vip-owner-no-default-route",
    "route",
    WARNING,
    "{owner} owns the VIP {address} but has no default route, so it cannot reply to clients beyond the LAN",
    remedy="add the default route that {peer} has",
)

# -- IP allocation -----------------------------------------------------------------------------------------------------

IPAM_CONFLICT = FindingType("ipam-conflict", "addresses", BROKEN, "{conflict}")
IPAM_OWNERS_UNREACHABLE = FindingType(
    "ipam-owners-unreachable",
    "addresses",
    BROKEN,
    "the free addresses of {range} belong to unreachable hosts ({hosts})",
    remedy="start their routers; if the hosts were removed permanently, run",
    command="weave rmpeer {hosts}",
)
IPAM_REQUEST_UNANSWERED = FindingType(
    "ipam-request-unanswered",
    "addresses",
    BROKEN,
    "this host has requested address space from {awaited}, and has no answer yet",
    remedy="if this lasts, read the router's log on {awaited}",
)
IPAM_SUBNET_FULL = FindingType(
    "ipam-subnet-full",
    "addresses",
    BROKEN,
    "{subnet} is full: {wait} for an address",
    remedy="detach unused containers, or {larger}",
)
IPAM_AWAITING_NETWORK = FindingType(
    "ipam-awaiting-network",
    "addresses",
    BROKEN,
    "this host has lost its state file, and waits for its peers before it allocates from {range}",
    remedy="start the other hosts, or run `weave connect HOST`; if this host is really alone, restart its router with "
    "`--ipalloc-init consensus=1`",
)
IPAM_ONLY_OBSERVERS = FindingType(
    "ipam-only-observers",
    "addresses",
    BROKEN,
    "the range {range} is not initialised, because all reachable routers are observers",
    remedy="start one router without `--ipalloc-init observer`",
)
IPAM_NO_QUORUM = FindingType(
    "ipam-no-quorum",
    "addresses",
    BROKEN,
    "the range {range} is not initialised, because consensus needs {quorum} routers and has only {known_nodes}",
    remedy="start more routers, or lower `--ipalloc-init consensus=N`",
)

# -- Firewalls ---------------------------------------------------------------------------------------------------------

FIREWALL_LIMIT = FindingType(
    "firewall-limit", "limit", WARNING, "{cause}", remedy="allow this traffic", command="{command}"
)
FIREWALL_MAY_DROP = FindingType(
    "firewall-may-drop", "firewall", WARNING, "perhaps: {cause}", remedy="allow this traffic", command="{command}"
)
FIREWALL_NOTRACK = FindingType(
    "firewall-notrack", "firewall", BROKEN, "{cause}", remedy="remove the rule, or exclude this traffic from it"
)
FIREWALL_FOREIGN_NAT = FindingType(
    "firewall-foreign-nat", "firewall", BROKEN, "{cause}", remedy="remove the rule, or exclude this traffic from it"
)
FIREWALL_DROPS_ROUTED_SOURCE = FindingType(
    "firewall-drops-routed-source",
    "firewall",
    BROKEN,
    "{cause}, because of the client's source address",
    remedy="if {source} should have access, change the rules. To list them, run",
    command="{command}",
)
FIREWALL_DROPS_SOURCE = FindingType(
    "firewall-drops-source",
    "firewall",
    BROKEN,
    "{cause}, because of the client's source address",
    remedy="if {source} should have access, change the rules. To list them, run",
    command="{command}",
)
FIREWALL_DROPS_ROUTED = FindingType(
    "firewall-drops-routed", "firewall", BROKEN, "{cause}", remedy="allow this traffic", command="{command}"
)
FIREWALL_DROPS = FindingType(
    "firewall-drops", "firewall", BROKEN, "{cause}", remedy="allow this traffic", command="{command}"
)
FIREWALL_NOT_CHECKED = FindingType(
    "firewall-not-checked", "firewall", WARNING, "the firewall rules could not be read, so they were not checked"
)
FIREWALL_OK = FindingType("firewall-ok", "firewall", "ok", "no rule in {source} or on this host drops the packet")
CONNECTION_LIMIT = FindingType(
    "connection-limit",
    "limit",
    WARNING,
    "the probes may have tripped a rate limit for new connections: {cause}",
    remedy="wait until the limit has expired, then test with a real client",
)

# -- DNS ---------------------------------------------------------------------------------------------------------------

HOSTS_FILE_CONFLICT = FindingType(
    "hosts-file-conflict",
    "names",
    BROKEN,
    "/etc/hosts of {container} maps {name} to {conflicting}, but its address is {known}",
    remedy="remove the entry for {entry} from that file",
)
HOSTS_FILE_OK = FindingType("hosts-file-ok", "names", "ok", "/etc/hosts of {container} maps {name} to {listed}")
DNS_DISABLED = FindingType(
    "dns-disabled",
    "names",
    BROKEN,
    "DNS is disabled in /etc/nsswitch.conf of {container}",
    remedy="add `dns` to the `hosts:` line",
)
DNS_NO_NAMESERVER = FindingType(
    "dns-no-nameserver",
    "names",
    WARNING,
    "the resolv.conf of {container} lists no nameserver",
    remedy="start the container with the options that `weave dns-args` prints",
)
DNS_FOREIGN_SERVER_DOWN = FindingType(
    "dns-foreign-server-down",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: its nameserver {server} does not respond ({failure}), and it is not "
    "weave DNS ({expected})",
    remedy="start the container with the options that `weave dns-args` prints",
)
DNS_HOST_UNREACHABLE = FindingType(
    "dns-host-unreachable",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: its host {lost} is unreachable, and weave DNS omits the records of "
    "unreachable hosts",
    remedy="start the router of {lost}, or restore its network",
)
DNS_FOREIGN_SERVER = FindingType(
    "dns-foreign-server",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: its nameserver {servers} has no record for {queried}, and it is not "
    "weave DNS ({expected})",
    remedy="start the container with the options that `weave dns-args` prints",
)
DNS_NO_RECORD = FindingType(
    "dns-no-record",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: its nameserver {servers} has no record for {queried}",
    remedy="use the fully qualified name, or add its domain to `search` in resolv.conf",
)
DNS_QUERY_DENIED = FindingType(
    "dns-query-denied", "names", BROKEN, "{container} cannot resolve {name}: {cause}", remedy="{remedy}"
)
DNS_UPSTREAM_FAILED = FindingType(
    "dns-upstream-failed",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: the host's upstream DNS server {upstream} does not respond or has no "
    "such record",
    remedy="correct the host's /etc/resolv.conf, or select another file with --resolv-conf",
)
DNS_SERVER_UNROUTABLE = FindingType(
    "dns-server-unroutable",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: its nameserver {server} does not respond ({failure})",
    remedy="run `weave expose net:SUBNET` for the container's subnet, and use that address as its nameserver",
)
DNS_SERVER_DOWN = FindingType(
    "dns-server-down",
    "names",
    BROKEN,
    "{container} cannot resolve {name}: its nameserver {server} does not respond ({failure})",
    remedy="allow udp/53 from the bridge in the firewall of the container's host",
)
DNS_SERVER_SLOW = FindingType(
    "dns-server-slow",
    "names",
    WARNING,
    "the DNS server {server} takes {seconds:.1f} s to respond to {container}",
    remedy="check that server, or use another",
)
DNS_FIRST_SERVER_DOWN = FindingType(
    "dns-first-server-down",
    "names",
    WARNING,
    "the first nameserver of {container}, {dead}, does not respond, so every lookup takes seconds",
    remedy="remove it from the container's resolv.conf, or list {server} first",
)
DNS_UPSTREAM_DOWN = FindingType(
    "dns-upstream-down",
    "names",
    BROKEN,
    "the upstream DNS server {dead} of {host} does not respond, so {effect}",
    remedy="correct the host's /etc/resolv.conf, or select another file with --resolv-conf",
    evidence="weave DNS has forwarded client queries upstream, and a test query got no response",
)
DNS_UPSTREAM_SLOW = FindingType(
    "dns-upstream-slow",
    "names",
    WARNING,
    "the upstream DNS server {server} of {host} takes {seconds:.1f} s to respond",
    remedy="correct the host's /etc/resolv.conf, or select another file with --resolv-conf",
)
DNS_WRONG_ANSWER = FindingType(
    "dns-wrong-answer",
    "names",
    BROKEN,
    "{container} resolves {name} to {conflicting} via {server}, but its address on the weave network is {known}",
    remedy="remove the conflicting record, or use the fully qualified name",
)
DNS_OK = FindingType("dns-ok", "names", "ok", "{container} resolves {name} to {addresses} via {server}")
DOMAIN_RULES_UNTRUSTED_DNS = FindingType(
    "domain-rules-untrusted-dns",
    "policy",
    WARNING,
    "{container} has domain name rules, but queries the nameserver {server} instead of weave DNS, so those "
    "rules allow nothing",
    remedy="start the container with the options that `weave dns-args` prints",
)

# -- Settings on a path ------------------------------------------------------------------------------------------------

NOT_ADMITTED = FindingType(
    "not-admitted",
    "admission",
    BROKEN,
    "weave-npc has not admitted {source} yet, so all its traffic is blocked",
    remedy="to see the reason, run",
    command="weave policy status",
)
SAME_HOST = FindingType(
    "same-host", "forwarding", "ok", "{destination} is also on this host, so the bridge forwards to it directly"
)
BRIDGE_OK = FindingType("bridge-ok", "host", "ok", "the bridge {bridge} has {address} and MTU {mtu}")
BRIDGE_ADDRESS_MISSING = FindingType(
    "bridge-address-missing",
    "host",
    BROKEN,
    "the bridge {bridge} is missing the address {address}",
    remedy="restore the address",
    command="weave expose {address}/{prefix_length}",
)
CONTAINER_NOT_INSPECTED = FindingType(
    "container-not-inspected", "container", WARNING, "cannot inspect {source}: {read_error}"
)
INTERFACE_MISSING = FindingType(
    "interface-missing",
    "container",
    BROKEN,
    "{interface} is missing in {source}, or belongs to another network",
    remedy="detach the container and attach it again",
    command="weave detach {container_id}; weave attach {container_id}",
)
INTERFACE_OK = FindingType(
    "interface-ok", "container", "ok", "{interface} is up, on the bridge, with {address}, {mac} and MTU {actual_mtu}"
)
VETH_NOT_ON_BRIDGE = FindingType(
    "veth-not-on-bridge",
    "container",
    BROKEN,
    "the host-side veth {host_interface} of {source} is not a port of the bridge",
    remedy="wait for the router to add the port again",
)
MTU_TOO_SMALL = FindingType(
    "mtu-too-small",
    "container",
    WARNING,
    "{interface} has MTU {actual_mtu} instead of {mtu}, so larger incoming packets are lost",
    remedy="unless the MTU is intended, raise it",
    command="{nsenter}ip link set {interface} mtu {mtu}",
)
STATIC_NEIGHBOUR_WRONG = FindingType(
    "static-neighbour-wrong",
    "neighbour",
    BROKEN,
    "{source} has a permanent neighbour entry that maps {address} to {actual_mac}, but {destination} has the MAC {mac}",
    remedy="remove the entry",
    command="{nsenter}ip neigh del {address} dev {device}",
    is_safe=True,
)
NEIGHBOUR_MISSING = FindingType(
    "neighbour-missing",
    "neighbour",
    WARNING,
    "this host has no proxy {protocol} entry for {address}, so requests are flooded to all hosts",
)
NEIGHBOUR_WRONG = FindingType(
    "neighbour-wrong",
    "neighbour",
    BROKEN,
    "this host answers {protocol} for {address} with {neighbour}, but {destination} has the MAC {mac}",
    remedy="check whether two containers have that address",
)
NEIGHBOUR_OK = FindingType("neighbour-ok", "neighbour", "ok", "this host answers {protocol}: {address} is at {mac}")
FDB_ENTRY_MISSING = FindingType(
    "fdb-entry-missing",
    "forwarding",
    WARNING,
    "the bridge has no FDB entry for {mac}, so its packets are flooded to all hosts",
)
FDB_MODE_MISMATCH = FindingType(
    "fdb-mode-mismatch",
    "forwarding",
    WARNING,
    "{mac} is forwarded via {device}, but the link mode is {mode}",
    remedy="try again: the link may be changing its mode",
)
FDB_ENTRY_WRONG = FindingType(
    "fdb-entry-wrong",
    "forwarding",
    BROKEN,
    "the FDB entry for {mac} points to {vtep}, but {host} is at {expected}, so another process has changed the entry",
    remedy="stop that process; the router restores the entry at its next resync",
)
FDB_OK = FindingType("fdb-ok", "forwarding", "ok", "{mac} is forwarded via {device}{towards}")
PEER_LEFT = FindingType(
    "peer-left",
    "link",
    BROKEN,
    "{host} is no longer part of the mesh",
    remedy="check that the router of {host} is running",
)
NO_LINK = FindingType("no-link", "link", BROKEN, "there is no link to {host}: {reason}")
LINK_WITHOUT_ROUTER = FindingType(
    "link-without-router",
    "link",
    WARNING,
    "the router of {host} cannot be reached, but the existing data path stays in use: {summary}",
)
LINK_LOSSY = FindingType(
    "link-lossy",
    "link",
    WARNING,
    "{loss_percent:.0f}% of the packets to {host} are lost",
    remedy="check the NICs, switch ports and load between the hosts",
    evidence="{summary}",
)
LINK_OK = FindingType("link-ok", "link", "ok", "{summary}")
LISTENER_OK = FindingType("listener-ok", "service", "ok", "a process in {container} listens on {flow}")
LISTENER_WRONG_ADDRESS = FindingType(
    "listener-wrong-address",
    "service",
    BROKEN,
    "{container} listens on {flow} only at {addresses}",
    remedy="bind the server to all addresses, or to {address}",
)
LISTENER_MISSING = FindingType(
    "listener-missing",
    "service",
    BROKEN,
    "nothing listens on {flow} in {container}{open_ports}",
    remedy="start the server, or specify the port that it listens on",
)
ROUTE_ON_LINK = FindingType("route-on-link", "route", "ok", "{address} is on-link{in_subnet}")
SUBNET_ISOLATED = FindingType(
    "subnet-isolated",
    "route",
    BROKEN,
    "{address} is not in the subnet of {container} ({network}), and subnets are isolated by default",
    remedy="{remedy}",
)
DEFAULT_ROUTE_MISSING = FindingType(
    "default-route-missing",
    "route",
    BROKEN,
    "{container} has no route to the external address {address}",
    remedy="run `weave expose` on the host, and add a default route, as `weave attach --default-route` does",
    command="{nsenter}ip route add default via {gateway}",
)
ROUTE_REJECTS = FindingType(
    "route-rejects",
    "route",
    BROKEN,
    "the routes or ip rules of {container} reject {flow} to {address} ({error})",
    remedy="restore the route, or remove the rule. To test the route, run",
    command="{command}",
)
ROUTE_CONFLICT = FindingType(
    "route-conflict",
    "route",
    BROKEN,
    "{container} routes packets for {address} via {device} instead of {interface}{rule}",
    remedy="remove the conflicting {culprit}. To show the route, run",
    command="{command}",
)
ROUTE_OUTSIDE_WEAVE = FindingType(
    "route-outside-weave", "route", "ok", "{container} routes {address} via {device}, outside the weave network"
)
ROUTE_VIA_OTHER_GATEWAY = FindingType(
    "route-via-other-gateway", "route", WARNING, "{address} is routed via the gateway {gateway}, which is not this host"
)
ROUTE_VIA_HOST = FindingType(
    "route-via-host", "route", "ok", "{address} is routed via the gateway {gateway} (this host)"
)
ADDRESS_OF_HOST = FindingType("address-of-host", "forward", "ok", "{address} is an address of this host")
REVERSE_PATH_FILTER = FindingType(
    "reverse-path-filter",
    "forward",
    BROKEN,
    "this host does not forward {packets} from {sender} to {address} ({error})",
    remedy="correct the route to {source} for the reverse path filter (rp_filter)",
    command="ip route get {source}",
)
HOST_NO_EXTERNAL_ROUTE = FindingType(
    "host-no-external-route",
    "forward",
    BROKEN,
    "this host does not forward {packets} from {sender} to {address} ({error})",
    remedy="correct the route to {address}",
    command="ip route get {address}",
)
HOST_ROUTE_OK = FindingType("host-route-ok", "forward", "ok", "this host has a route to {address} via {device}")
ADDRESS_EXTERNAL = FindingType(
    "address-external",
    "address",
    "ok",
    "{address} is outside the weave network; the path beyond the gateway is not traced",
)
ADDRESS_UNKNOWN = FindingType(
    "address-unknown",
    "address",
    BROKEN,
    "no container or host has {address}{owner}",
    remedy="check that the container is running, and attach it on its host",
    command="weave attach CONTAINER",
)
TRACE_HOST_UNREACHABLE = FindingType(
    "trace-host-unreachable",
    "router",
    WARNING,
    "the router of {nickname} is unreachable, so this direction was not traced",
    remedy="check on that host that the router is running",
    command="weave status",
)
TRACE_RESPONSE_INVALID = FindingType(
    "trace-response-invalid", "router", WARNING, "the router of {nickname} sent an invalid response: {error}"
)
ENDPOINT_MOVED = FindingType("endpoint-moved", "router", BROKEN, "{address} is not on this host{where}")
TRACE_FAILED = FindingType("trace-failed", "router", WARNING, "cannot read the kernel state of this host: {error}")
REPAIRED = FindingType("repaired", "repaired", "ok", "{component}: until {seconds:.0f} s ago, {text}")

# -- Network policy ----------------------------------------------------------------------------------------------------

POLICY_BLOCKS_DNS = FindingType(
    "policy-blocks-dns",
    "names",
    WARNING,
    "network policy blocks DNS queries from {client} to {server} (udp/53): {policies}",
    remedy="allow udp/53 in an egress rule",
)
SELECTOR_UNMATCHED = FindingType(
    "selector-unmatched",
    "selector",
    WARNING,
    "{selector} in policy {policy} matches no container or node",
    remedy="if that is not intended, correct its labels",
)
MORE_SELECTORS_UNMATCHED = FindingType(
    "more-selectors-unmatched", "selector", WARNING, "{more} more selectors match no container or node"
)
POLICY_ALLOWS = FindingType(
    "policy-allows", "policy", "ok", "{flow}: the {direction} rules on this host allow the packet"
)
POLICY_DENIES = FindingType(
    "policy-denies",
    "policy",
    BROKEN,
    "{flow}: {direction} is denied: {error}",
    remedy="to allow the connection, change the policy. To show the matching rules, run",
    command="weave policy trace {request}",
)
NPC_UNRESPONSIVE = FindingType("npc-unresponsive", "policy", WARNING, "cannot query weave-npc on this host: {error}")
POLICY_DENIES_CONNECTION = FindingType("policy-denies-connection", "policy", BROKEN, "{port}: {reason}")
POLICY_ALLOWS_CONNECTION = FindingType(
    "policy-allows-connection", "policy", "ok", "{port} is allowed; `weave policy trace` shows why"
)
NPC_TIMED_OUT = FindingType(
    "npc-timed-out",
    "policy",
    WARNING,
    "network policy was not checked, because weave-npc did not respond in time",
    remedy="try again; if the timeout repeats, check the load of this host and the log of weave-npc",
)

# -- Probes ------------------------------------------------------------------------------------------------------------

PROBES_REJECTED_IN_SENDER = FindingType(
    "probes-rejected-in-sender",
    "packets",
    BROKEN,
    "{flow}: the packets are rejected before they leave {source}",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
)
CONNECTION_REFUSED = FindingType(
    "connection-refused",
    "packets",
    BROKEN,
    "{flow}: {destination} refuses the connections",
    remedy="check that the server is running, that it listens on all addresses, and that no firewall rule rejects "
    "the port",
)
PROBES_REACHED_ONLY_PROXY = FindingType(
    "probes-reached-only-proxy",
    "packets",
    WARNING,
    "{flow}: the probes reached only the HTTP proxy on {host}, so the path from the proxy to {destination} "
    "was not tested",
    remedy="send a request from {source} that the HTTP rules allow",
)
ONLY_PROXY_ANSWERED = FindingType(
    "only-proxy-answered",
    "packets",
    BROKEN,
    "{flow}: {destination} received the packets but sent no reply, and only the HTTP proxy answered",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {destination}",
)
PROBES_OK = FindingType("probes-ok", "packets", "ok", "{flow}: {sent} packets reached {destination}{note}; RTT {rtt}")
PROBES_PARTLY_LOST = FindingType(
    "probes-partly-lost",
    "packets",
    BROKEN,
    "{flow}: {lost} of {sent} probes from {source} to {destination} got no reply",
    remedy="check the links and the backends",
    command="weave status",
)
PROBES_NO_ROUTE = FindingType(
    "probes-no-route",
    "route",
    BROKEN,
    "{flow}: {source} has no route to {destination}",
    remedy="add a route in {source}, such as the default route that `weave attach --default-route` sets",
)
UDP_ARRIVED = FindingType(
    "udp-arrived", "packets", "ok", "{flow}: {sent} datagrams passed {hop} (UDP requires no reply)"
)
UDP_UNCONFIRMED = FindingType(
    "udp-unconfirmed",
    "packets",
    WARNING,
    "{flow}: {sent} empty datagrams to {destination} got neither a reply nor an error",
    remedy="test with the application's own client",
)
VIP_NO_ARP_REPLY = FindingType(
    "vip-no-arp-reply",
    "packets",
    BROKEN,
    "{flow}: {host} gets no ARP or NDP reply for {address} from its owner {owner}",
    remedy="check the LAN, and the ARP and NDP filters of {owner}",
)
VIP_ANSWERED_BY_OTHER = FindingType(
    "vip-answered-by-other",
    "packets",
    BROKEN,
    "{flow}: the probes to {address} were answered, but not through its owner {owner}",
    remedy="find the machine that answers: `ip neigh show {address}` on {host}",
)
NOT_AN_EXTERNAL_IP = FindingType(
    "not-an-external-ip",
    "packets",
    BROKEN,
    "{flow}: {address} is not an external IP, and probes via the gateway got no reply",
    remedy="use a service with --external-ip, or route the container range from the gateway to a host",
)
LARGE_SEGMENTS_LOST = FindingType(
    "large-segments-lost",
    "packets",
    BROKEN,
    "{flow}: connections from {source} to {destination} open, but large packets are lost",
    remedy="check the MTU of the NICs and switches on the path, and firewall rules that match the packet length",
    evidence="a segment with 2 bytes was answered, and segments with {size} bytes were not",
)
EPHEMERAL_PORTS_EXHAUSTED = FindingType(
    "ephemeral-ports-exhausted",
    "service",
    BROKEN,
    "{container} has run out of ephemeral ports ({strerror})",
    remedy="close connections in the container, or widen its port range",
    command="sysctl -w net.ipv4.ip_local_port_range='1024 65535'",
)
PROBES_FAILED = FindingType(
    "probes-failed",
    "packets",
    BROKEN,
    "{flow}: cannot send packets from {container}: {error}",
    remedy="check that the container is running and has its address",
    command="weave ps",
)
PROBES_NOT_SENT = FindingType(
    "probes-not-sent",
    "packets",
    BROKEN,
    "{flow}: the kernel refuses to send the packets from {source} ({error})",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
)
PROBES_REJECTED = FindingType(
    "probes-rejected",
    "packets",
    BROKEN,
    "{flow}: the packets are rejected after {hop} ({error})",
    remedy="check for a `reject` rule in the firewall of {host}",
    command="nft list ruleset",
)
PROBES_BYPASS_WEAVE = FindingType(
    "probes-bypass-weave",
    "packets",
    BROKEN,
    "{flow}: the packets did not pass any weave interface ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
)
PROBES_LOST_OUTSIDE = FindingType(
    "probes-lost-outside",
    "packets",
    BROKEN,
    "{flow}: the packets left {source}{via}, and were not answered ({sent} probes, no reply)",
    remedy="check that {destination} is up and has a return route, and that no firewall on the path drops the packets",
)
PROBES_LOST_UNCOUNTED = FindingType(
    "probes-lost-uncounted",
    "packets",
    BROKEN,
    "{flow}: the packets left {host}, and {remote_host} did not report whether they arrived ({sent} probes, no reply)",
    remedy="check {remote_host} and the firewalls between the hosts",
)
PROBES_LOST_BEFORE_BACKEND = FindingType(
    "probes-lost-before-backend",
    "packets",
    BROKEN,
    "{flow}: the packets were last seen at {hop} ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in the backends of {destination}",
)
PROBES_UNANSWERED = FindingType(
    "probes-unanswered",
    "packets",
    BROKEN,
    "{flow}: {destination} received the packets but sent no reply ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {destination}",
)
REPLIES_DROPPED_BY_CLIENT = FindingType(
    "replies-dropped-by-client",
    "packets",
    BROKEN,
    "{flow}: the replies reached {source}, which dropped them ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {source}",
)
PROBES_LOST_IN_SENDER = FindingType(
    "probes-lost-in-sender",
    "packets",
    BROKEN,
    "{flow}: the {packets} were lost inside {sender}, before {hop} ({sent} probes, no reply)",
    remedy="check `nft list ruleset`, `ip rule` and `ip route` in {sender}, and `ip neigh` for unanswered ARP or NDP "
    "requests",
)
PROBES_LOST_ON_HOST = FindingType(
    "probes-lost-on-host",
    "packets",
    BROKEN,
    "{flow}: the {packets} were lost on {host}, between {first} and {second} ({sent} probes, no reply)",
    remedy="check `nft list ruleset` and `bridge fdb` on {host}",
)
PROBES_LOST_ON_LAN = FindingType(
    "probes-lost-on-lan",
    "packets",
    BROKEN,
    "{flow}: the {packets} were lost between {first} and {second} ({sent} probes, no reply)",
    remedy="check the LAN, and the firewalls and IP forwarding of {before} and {after}",
)
PROBES_LOST_IN_TUNNEL = FindingType(
    "probes-lost-in-tunnel",
    "packets",
    BROKEN,
    "{flow}: the {packets} were lost between the hosts {before} and {after} ({sent} probes, no reply)",
    remedy="check that all firewalls between the hosts allow UDP 6783 and 6784; if ping passes, test without "
    "checksum offload (`ethtool -K DEVICE tx off`)",
)
LARGE_SEGMENTS_OK = FindingType("large-segments-ok", "size", "ok", "{flow}: segments with {size} bytes pass")
LARGE_REPLIES_LOST = FindingType(
    "large-replies-lost",
    "size",
    BROKEN,
    "large packets from {destination} to {source} are lost, but small packets pass",
    remedy="the path MTU is too small: raise it, or start one router with a smaller --mtu",
    evidence="the replies left {destination}",
)
PROBE_RESPONSE_INVALID = FindingType(
    "probe-response-invalid",
    "router",
    BROKEN,
    "no probe was sent: the router of {host} sent an invalid response ({error})",
    remedy="upgrade weave on {host}",
)
PROBE_ROUTER_UNRESPONSIVE = FindingType(
    "probe-router-unresponsive",
    "router",
    BROKEN,
    "no probe was sent: the router of {host} does not respond",
    remedy="check whether the router of {host} is suspended, overloaded or of an older version",
)
DNS_NOT_CHECKED = FindingType(
    "dns-not-checked", "names", WARNING, "the resolv.conf of {source} could not be found, so DNS was not checked"
)
PORT_NOT_FORWARDED = FindingType(
    "port-not-forwarded", "service", BROKEN, "{address} ({service}) does not forward {flow}", remedy="{remedy}"
)
CAUSE_UNKNOWN = FindingType(
    "cause-unknown",
    "packets",
    BROKEN,
    "no probe was answered, and the cause is unknown",
    remedy="compare the settings on the path with `weave trace FROM TO`",
)
LARGE_PACKETS_NOT_TESTED = FindingType(
    "large-packets-not-tested",
    "probe",
    WARNING,
    "{flows}: large packets were not tested, because {target} does not answer ping",
    remedy="allow ICMP in network policy and firewalls, or test with a real client",
)
PINGS_LOST = FindingType(
    "pings-lost",
    "quality",
    WARNING,
    "{flows} works, but some pings to {target} are lost",
    remedy="check for a firewall rule that limits ICMP, and for loss in `weave status links`",
    evidence="{evidence}",
)
PORTS_NOT_LISTED = FindingType(
    "ports-not-listed",
    "probe",
    WARNING,
    "the ports of {destination} were not tested, because the router of {host} did not list them in time",
    remedy="specify a port",
)
MTU_BLACK_HOLE = FindingType(
    "mtu-black-hole",
    "quality",
    BROKEN,
    "large packets from {target} are lost, but small packets pass: the path MTU is too small, and no ICMP "
    "error reports it",
    remedy="raise the MTU of the path, clamp the TCP MSS on its gateway, or attach the container with a smaller "
    "--mtu. If downloads work, the server only filters large pings",
    evidence="{evidence}",
)
REDIRECTED_BY_HOST = FindingType(
    "redirected-by-host",
    "packets",
    BROKEN,
    "{flow}: a NAT rule on {host} redirects the connections to its own port {port}, so they do not reach {destination}",
    remedy="restrict the REDIRECT or DNAT rule to an interface or a destination. To list the rules, run",
    command="iptables-save -t nat; nft list ruleset",
)
DNAT_BY_HOST = FindingType(
    "dnat-by-host",
    "packets",
    WARNING,
    "{flow}: a DNAT rule on {host} sends the connections to {target} port {port} instead of {destination}",
    remedy="if that is not intended, correct the rule. To list the rules, run",
    command="iptables-save -t nat; nft list ruleset",
)
SEGMENTS_CLAMPED = FindingType(
    "segments-clamped", "size", "ok", "{flow}: the MSS is clamped, and segments with {size} bytes pass"
)

# -- Services, VIPs and egress IPs -------------------------------------------------------------------------------------

LAN_NOT_TESTED = FindingType(
    "lan-not-tested",
    "lan",
    WARNING,
    "the LAN was not tested: no other host can reach {address} through the LAN, so {host} sent the probes itself",
    remedy="test from an external machine",
)
CLIENT_DENIED = FindingType("client-denied", "packets", BROKEN, "{flow}: policy denies {client}")
ONLY_PROBES_BLOCKED = FindingType(
    "only-probes-blocked",
    "packets",
    WARNING,
    "{flow}: the probes came from {sender}, not from {client}, and {host} blocks only {sender}",
    remedy="test from the client",
)
CLIENT_POLICY_NOT_EVALUATED = FindingType(
    "client-policy-not-evaluated",
    "router",
    WARNING,
    "{flow}: policy was not evaluated for {client}, because the router or weave-npc on {peer} did not respond",
    remedy="check both processes on that host",
    command="weave policy status",
)
EGRESS_NOT_TESTED = FindingType(
    "egress-not-tested",
    "probe",
    WARNING,
    "{target} was not tested, because the default gateway of {host} is missing, is link-local or does not answer ping",
    remedy="test a connection from {source} to an external server",
)
ADDRESS_NOT_TESTED = FindingType("address-not-tested", "probe", WARNING, "{target} was not tested: {error}")
ADDRESS_TIMED_OUT = FindingType(
    "address-timed-out",
    "probe",
    WARNING,
    "{target} was not tested, because the probes did not finish in {deadline_s:g} s",
    remedy="test that address alone, with {sender} as FROM and {address} as TO",
)
TOO_MANY_ADDRESSES = FindingType(
    "too-many-addresses",
    "probe",
    "note",
    "only {max_addresses} of {count} VIPs and service IPs were probed",
    remedy="to probe another address, specify FROM and TO",
)
PROBES_NOT_ALLOWED = FindingType("probes-not-allowed", "firewall", WARNING, "{target} was not tested")
PORT_RANGE_NOT_TESTED = FindingType(
    "port-range-not-tested",
    "probe",
    WARNING,
    "only the first port of {protocol}/{first_port}-{last_port} was tested",
    remedy="to test another port, specify it",
)
EGRESS_IP_OWNERLESS = FindingType(
    "egress-ip-ownerless",
    "forward",
    BROKEN,
    "the container must use the egress IP {address}, but no host owns that address",
    remedy="to see the reason, run",
    command="weave status",
)
EGRESS_OWNER_UNREACHABLE = FindingType(
    "egress-owner-unreachable",
    "forward",
    BROKEN,
    "the container must use the egress IP {address}, but its owner {owner} is unreachable",
    remedy="to see the reason, run",
    command="weave status connections",
)
EGRESS_IP_OK = FindingType("egress-ip-ok", "forward", "ok", "an egress rule assigns the egress IP {address} on {owner}")
CLIENT_BLOCKED = FindingType(
    "client-blocked",
    "packets",
    BROKEN,
    "{flow}: the probes came from {sender}, not from {client}",
    remedy="on {host}, {text}",
)
SERVICES_UNSUPPORTED = FindingType(
    "services-unsupported",
    "service",
    BROKEN,
    "the weave version on {peer} has no services, so its containers cannot use the service {service}",
    remedy="upgrade weave on {peer}",
)
SERVICE_IN_OTHER_SUBNET = FindingType(
    "service-in-other-subnet",
    "service",
    BROKEN,
    "the service {service} has no {missing} in the client's subnet ({subnets}), and subnets are isolated",
    remedy="attach the client to the subnet of the backends, or add backends and a service IP (`--address "
    "net:SUBNET`) in the client's subnet",
)
SERVICE_EMPTY = FindingType(
    "service-empty",
    "service",
    WARNING,
    "the service {service} has no backends, so it refuses connections",
    remedy="start containers {selector}, or remove the service: `weave service rm {service}`",
)
SERVICE_DRAINING = FindingType(
    "service-draining",
    "service",
    WARNING,
    "all healthy backends of the service {service} are draining, so it refuses new connections",
    remedy="start another backend, or run `weave service drain --undo {service} CONTAINER`; on a drained host, run "
    "`weave drain --undo`",
)
SERVICE_DOWN = FindingType(
    "service-down",
    "service",
    BROKEN,
    "the service {service} has no healthy backend, so it refuses connections",
    remedy="check the backends that `weave service ls` lists; if they work, correct the ports or --check with `weave "
    "service add`",
    evidence="{evidence}",
)
IMPORTED_SERVICE_DOWN = FindingType(
    "imported-service-down",
    "service",
    BROKEN,
    "the imported service {service} has no ready backend that this host can use",
    remedy="check the backends in the exporting clusters ({clusters}), and the state of those clusters",
    command="weave cluster ls",
)
VIP_OWNERLESS = FindingType(
    "vip-ownerless",
    "vip",
    BROKEN,
    "no host owns the VIP {address} ({reasons})",
    remedy="remove that cause, or choose another address",
)
RETURN_ROUTE_BYPASSES_WEAVE = FindingType(
    "return-route-bypasses-weave",
    "route",
    BROKEN,
    "{backend} routes its replies to {client} via another interface than weave's, so the VIP's owner cannot "
    "translate them",
    remedy="remove the conflicting route in {backend}",
)

# -- Clusters and container networks -----------------------------------------------------------------------------------

CLUSTER_PEER_FAILED = FindingType("cluster-peer-failed", "clusters", WARNING, "{message}")
CLUSTER_UNREACHABLE = FindingType("cluster-unreachable", "clusters", BROKEN, "{message}")
CLUSTER_UNROUTED = FindingType("cluster-unrouted", "clusters", BROKEN, "{message}")
CLUSTER_NOT_TRACED = FindingType(
    "cluster-not-traced",
    "address",
    WARNING,
    "{address} is in the cluster {name}, whose hosts and policies are not traced",
    remedy="to see whether a policy denies the connection, run on a host of {name}",
    command="weave flows --denied",
)
CLUSTER_SUBNET_ISOLATED = FindingType(
    "cluster-subnet-isolated",
    "clusters",
    BROKEN,
    "{destination} is in the cluster {cluster}, and only the default subnet {default} reaches other clusters",
    remedy="attach the client to the default subnet",
)
CLUSTERS_JOINED = FindingType(
    "clusters-joined",
    "clusters",
    "note",
    "{message}",
    remedy="the other clusters were not checked; check each from one of its hosts",
)
ADDRESS_IN_NO_CLUSTER = FindingType(
    "address-in-no-cluster",
    "clusters",
    BROKEN,
    "{destination} is in --network-range, but in no joined cluster",
    remedy="to list the clusters, run",
    command="weave cluster ls",
)
CLUSTER_IGNORED = FindingType(
    "cluster-ignored", "clusters", BROKEN, "this host ignores the cluster {cluster}: {reason}"
)
CLUSTER_ADDRESS_UNKNOWN = FindingType(
    "cluster-address-unknown",
    "clusters",
    BROKEN,
    "no container or host of the cluster {cluster} has {destination}",
    remedy="check in that cluster that the container is running",
)
CLUSTER_HOSTS_UNREACHABLE = FindingType(
    "cluster-hosts-unreachable",
    "clusters",
    WARNING,
    "cannot reach {down} in the cluster {cluster}",
    remedy="for the cause, run `weave status connections` on a host of that cluster",
)
CLUSTER_LINK_DOWN = FindingType(
    "cluster-link-down",
    "clusters",
    BROKEN,
    "there is no data path to {dead} in the cluster {cluster}",
    remedy="allow UDP on the router's port between the sites, or to a relay; `weave status links` shows the reason",
)
NETWORKS_ISOLATED = FindingType(
    "networks-isolated",
    "isolation",
    BROKEN,
    "{destination} is in the network {network}, the client is in {client_network}, and networks are isolated "
    "from each other",
    remedy="to allow the traffic, connect the client to {network} with `docker network connect` or `podman network "
    "connect`",
)

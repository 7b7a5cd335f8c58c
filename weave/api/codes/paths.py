"""The codes for the settings on the path between two endpoints."""

from weave.api.diagnosis.findings import Basis, Failure, Pass, Risk

NOT_ADMITTED = Failure(
    "not-admitted",
    "admission",
    "weave-npc has not admitted {source} yet, so all its traffic is blocked",
    remedy="to see the reason, run",
    fix_command="weave policy status",
    basis=Basis.INFERRED,
)
SAME_HOST = Pass("same-host", "forwarding", "{destination} is also on this host, so the bridge forwards to it directly")
BRIDGE_OK = Pass("bridge-ok", "host", "the bridge {bridge} has {address} and MTU {mtu}")
BRIDGE_ADDRESS_MISSING = Failure(
    "bridge-address-missing",
    "host",
    "the bridge {bridge} is missing the address {address}",
    remedy="restore the address",
    fix_command="weave expose {address}/{prefix_length}",
    basis=Basis.INFERRED,
)
CONTAINER_NOT_INSPECTED = Risk(
    "container-not-inspected", "container", "cannot inspect {source}: {read_error}", basis=Basis.NOT_TESTED
)
INTERFACE_MISSING = Failure(
    "interface-missing",
    "container",
    "{interface} is missing in {source}, or belongs to another network",
    remedy="detach the container and attach it again",
    fix_command="weave detach {container_id}; weave attach {container_id}",
    basis=Basis.INFERRED,
)
INTERFACE_OK = Pass(
    "interface-ok", "container", "{interface} is up, on the bridge, with {address}, {mac} and MTU {actual_mtu}"
)
VETH_NOT_ON_BRIDGE = Failure(
    "veth-not-on-bridge",
    "container",
    "the host-side veth {host_interface} of {source} is not a port of the bridge",
    remedy="wait for the router to add the port again",
    basis=Basis.INFERRED,
)
MTU_TOO_SMALL = Risk(
    "mtu-too-small",
    "container",
    "{interface} has MTU {actual_mtu} instead of {mtu}, so larger incoming packets are lost",
    remedy="unless the MTU is intended, raise it",
    fix_command="{nsenter}ip link set {interface} mtu {mtu}",
    basis=Basis.INFERRED,
)
STATIC_NEIGHBOUR_WRONG = Failure(
    "static-neighbour-wrong",
    "neighbour",
    "{source} has a permanent neighbour entry that maps {address} to {actual_mac}, but {destination} has the MAC {mac}",
    remedy="remove the entry",
    fix_command="{nsenter}ip neigh del {address} dev {device}",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
NEIGHBOUR_MISSING = Risk(
    "neighbour-missing",
    "neighbour",
    "this host has no proxy {protocol} entry for {address}, so requests are flooded to all hosts",
    basis=Basis.INFERRED,
)
NEIGHBOUR_WRONG = Failure(
    "neighbour-wrong",
    "neighbour",
    "this host answers {protocol} for {address} with {neighbour}, but {destination} has the MAC {mac}",
    remedy="check whether two containers have that address",
    basis=Basis.INFERRED,
)
NEIGHBOUR_OK = Pass("neighbour-ok", "neighbour", "this host answers {protocol}: {address} is at {mac}")
FDB_ENTRY_MISSING = Risk(
    "fdb-entry-missing",
    "forwarding",
    "the bridge has no FDB entry for {mac}, so its packets are flooded to all hosts",
    basis=Basis.INFERRED,
)
FDB_MODE_MISMATCH = Risk(
    "fdb-mode-mismatch",
    "forwarding",
    "{mac} is forwarded via {device}, but the link mode is {mode}",
    remedy="try again: the link may be changing its mode",
    basis=Basis.INFERRED,
)
FDB_ENTRY_WRONG = Failure(
    "fdb-entry-wrong",
    "forwarding",
    "the FDB entry for {mac} points to {vtep}, but {host} is at {expected}, so another process has changed the entry",
    remedy="stop that process; the router restores the entry at its next resync",
    basis=Basis.INFERRED,
)
FDB_OK = Pass("fdb-ok", "forwarding", "{mac} is forwarded via {device}{towards}")
PEER_LEFT = Failure(
    "peer-left", "link", "{host} is no longer part of the mesh", remedy="check that the router of {host} is running"
)
NO_LINK = Failure(
    "no-link",
    "link",
    "there is no link to {host}: {reason}",
    remedy="provide /dev/net/tun to both routers (`modprobe tun`) and restart them, so that they can use the sleeve",
)
LINK_WITHOUT_ROUTER = Risk(
    "link-without-router",
    "link",
    "the router of {host} cannot be reached, but the existing data path stays in use: {summary}",
)
LINK_LOSSY = Risk(
    "link-lossy",
    "link",
    "{loss_percent:.0f}% of the packets to {host} are lost",
    remedy="{remedy}",
    evidence="{summary}",
    basis=Basis.MEASURED,
)
LINK_OK = Pass("link-ok", "link", "{summary}")
LISTENER_OK = Pass("listener-ok", "service", "a process in {container} listens on {flow}")
LISTENER_WRONG_ADDRESS = Failure(
    "listener-wrong-address",
    "service",
    "{container} listens on {flow} only at {addresses}",
    remedy="bind the server to all addresses, or to {address}",
    basis=Basis.INFERRED,
)
LISTENER_MISSING = Failure(
    "listener-missing",
    "service",
    "nothing listens on {flow} in {container}{open_ports}",
    remedy="start the server, or specify the port that it listens on",
    basis=Basis.INFERRED,
)
ROUTE_ON_LINK = Pass("route-on-link", "route", "{address} is on-link{in_subnet}")
SUBNET_ISOLATED = Failure(
    "subnet-isolated",
    "route",
    "{address} is not in the subnet of {container} ({network}), and subnets are isolated by default",
    remedy="{remedy}",
    basis=Basis.INFERRED,
)
DEFAULT_ROUTE_MISSING = Failure(
    "default-route-missing",
    "route",
    "{container} has no route to the external address {address}",
    remedy="run `weave expose` on the host, and add a default route, as `weave attach --default-route` does",
    fix_command="{nsenter}ip route add default via {gateway}",
    basis=Basis.INFERRED,
)
ROUTE_REJECTS = Failure(
    "route-rejects",
    "route",
    "the routes or ip rules of {container} reject {flow} to {address} ({error})",
    remedy="restore the route, or remove the rule. To test the route, run",
    fix_command="{command}",
    basis=Basis.INFERRED,
)
ROUTE_CONFLICT = Failure(
    "route-conflict",
    "route",
    "{container} routes packets for {address} via {device} instead of {interface}{rule}",
    remedy="remove the conflicting {culprit}. To show the route, run",
    fix_command="{command}",
    basis=Basis.INFERRED,
)
ROUTE_OUTSIDE_WEAVE = Pass(
    "route-outside-weave", "route", "{container} routes {address} via {device}, outside the weave network"
)
ROUTE_VIA_OTHER_GATEWAY = Risk(
    "route-via-other-gateway",
    "route",
    "{address} is routed via the gateway {gateway}, which is not this host",
    remedy="if the gateway is a container, its host needs --no-source-guard and must not run weave-npc; "
    "both drop the packets that a container forwards",
    router_option="--no-source-guard",
    basis=Basis.INFERRED,
)
ROUTE_VIA_HOST = Pass("route-via-host", "route", "{address} is routed via the gateway {gateway} (this host)")
ADDRESS_OF_HOST = Pass("address-of-host", "forward", "{address} is an address of this host")
REVERSE_PATH_FILTER = Failure(
    "reverse-path-filter",
    "forward",
    "this host does not forward {packets} from {sender} to {address} ({error})",
    remedy="correct the route to {source} for the reverse path filter (rp_filter)",
    fix_command="ip route get {source}",
    basis=Basis.INFERRED,
)
HOST_NO_EXTERNAL_ROUTE = Failure(
    "host-no-external-route",
    "forward",
    "this host does not forward {packets} from {sender} to {address} ({error})",
    remedy="correct the route to {address}",
    fix_command="ip route get {address}",
    basis=Basis.INFERRED,
)
UPLINK_IPV6_DISABLED = Failure(
    "uplink-ipv6-disabled",
    "forward",
    "IPv6 is disabled on this host's uplink {device}, so the host has no route to {address}",
    remedy="set the sysctl disable_ipv6 of {device} to 0, then restore its IPv6 address and default route",
    basis=Basis.INFERRED,
)
HOST_ROUTE_DEAD = Failure(
    "host-route-dead",
    "forward",
    "this host routes {packets} for {address} via {device}{rule}, but {device} has no carrier or is a bridge "
    "without ports",
    remedy="restore the link, or remove the address or route of {device} that covers {address}, such as that of a "
    "VPN or an unused Docker network",
    basis=Basis.INFERRED,
)
RETURN_ROUTE_OVERLAPS = Risk(
    "return-route-overlaps",
    "forward",
    "this host routes replies for {address} to the container bridge {device}",
    remedy="unless the client is a container on that bridge, give the bridge a subnet that does not cover {address}",
    basis=Basis.INFERRED,
)
HOST_ROUTE_OVERLAPS = Risk(
    "host-route-overlaps",
    "forward",
    "this host routes packets for {address} to the container bridge {device}",
    remedy="unless the server is a container on that bridge, give the bridge a subnet that does not cover {address}",
    basis=Basis.INFERRED,
)
RETURN_ROUTE_ASYMMETRIC = Risk(
    "return-route-asymmetric",
    "forward",
    "this host routes replies for {address} via {device}, but the VIP is on {vip_device}",
    remedy="unless the network accepts the VIP as a source on {device}, add a route to {address} via {vip_device}",
    basis=Basis.INFERRED,
)
TTL_TOO_LOW = Failure(
    "ttl-too-low",
    "route",
    "the default TTL of {container} is 1, so its packets expire at the gateway {gateway}",
    remedy="set the sysctl net.ipv4.ip_default_ttl to 64 in {container}",
    basis=Basis.INFERRED,
)
HOST_ROUTE_OK = Pass("host-route-ok", "forward", "this host has a route to {address} via {device}{rule}")
LOOPBACK_OF_CLIENT = Risk(
    "loopback-of-client",
    "address",
    "{address} is the loopback address of {container} itself, not of its host or of another container",
    remedy="connect to the name of the server's container, or to an address of the host",
    basis=Basis.INFERRED,
)
ADDRESS_EXTERNAL = Pass(
    "address-external", "address", "{address} is outside the weave network; the path beyond the gateway is not traced"
)
ADDRESS_UNKNOWN = Failure(
    "address-unknown",
    "address",
    "no container or host has {address}{owner}",
    remedy="if that is an external machine, its network overlaps --ipalloc-range, so choose another range. Otherwise "
    "check that the container is running, and attach it on its host",
    fix_command="weave attach CONTAINER",
    router_option="--ipalloc-range",
    basis=Basis.INFERRED,
)
TRACE_HOST_UNREACHABLE = Risk(
    "trace-host-unreachable",
    "router",
    "the router of {nickname} is unreachable, so this direction was not traced",
    remedy="check on that host that the router is running",
    fix_command="weave status",
    basis=Basis.NOT_TESTED,
)
TRACE_RESPONSE_INVALID = Risk(
    "trace-response-invalid",
    "router",
    "the router of {nickname} sent an invalid response: {error}",
    basis=Basis.NOT_TESTED,
)
ENDPOINT_MOVED = Failure(
    "endpoint-moved",
    "router",
    "{address} is not on this host{where}",
    remedy="the container has just stopped or moved; repeat the command",
)
TRACE_FAILED = Risk(
    "trace-failed", "router", "cannot read the kernel state of this host: {error}", basis=Basis.NOT_TESTED
)
REPAIRED = Pass("repaired", "repaired", "{component}: until {seconds:.0f} s ago, {text}")

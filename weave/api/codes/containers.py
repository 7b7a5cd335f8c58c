"""The codes for the interfaces, addresses and sockets of containers."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Risk

SPOOFED_MAC = Risk(
    "spoofed-mac",
    "container",
    "{container} sends from the MAC {mac}, which weave did not assign to it, so the source guard drops these packets",
    remedy="if the container runs a bridge, macvlan or VM, masquerade that traffic, or start this host's router with "
    "--no-source-guard",
    router_option="--no-source-guard",
    basis=Basis.MEASURED,
)
SPOOFED_ADDRESS = Risk(
    "spoofed-address",
    "container",
    "{container} sends from {address}, which {status}, so the source guard drops these packets",
    remedy="assign the address to {container} with `weave attach CIDR CONTAINER`, or masquerade the traffic that "
    "{container} forwards",
    basis=Basis.MEASURED,
)
CNI_CONFIG_OVERRIDDEN = Failure(
    "cni-config-overridden",
    "container",
    "new pods bypass weave and its network policies, or do not start, because the container runtime uses the CNI "
    "configuration {file}",
    remedy="uninstall the other pod network, remove {file} from the node's /etc/cni/net.d, and reboot the node",
)
PODS_NOT_ATTACHED = Failure(
    "pods-not-attached",
    "container",
    "running pods are not attached to weave, so its network policies do not apply to them: {pods}",
    remedy="delete these pods, so that they are recreated on the weave network",
)
CONTAINER_NOT_RUNNING = Failure(
    "container-not-running", "container", "the container {container} is stopped or restarting: {status}"
)
STILL_STARTING = Note(
    "still-starting",
    "container",
    "{target} is still starting: its health check has not passed yet",
    basis=Basis.NOT_TESTED,
    meaning="a container or a service is starting, and its health check has not passed yet",
)
SERVER_GONE = Failure(
    "server-gone",
    "container",
    "no reachable host has that server, whose last IP was {address}",
    remedy="start the server again; if the client no longer needs the server, read the client's log",
    basis=Basis.INFERRED,
    meaning="a failing container has used a server that no reachable host has",
)
SERVER_UNREADY = Failure(
    "server-unready",
    "container",
    "the container {container} is {state}",
    meaning="a failing container uses a server that is paused, or that fails its health check",
)
SERVER_MOVED = Failure(
    "server-moved",
    "container",
    "the server has moved from {address} to {current}, and the client has not connected to the new IP",
    remedy="restart or reload the client, which may have cached the old IP; to keep the IP stable, use a service",
    basis=Basis.INFERRED,
    meaning="a failing container has only ever connected to a former IP of its server",
)
CONTAINER_OUTSIDE_WEAVE = Failure(
    "container-outside-weave",
    "container",
    "the container {container} is not on a weave network: it uses {networks}",
    remedy="connect the container to a weave network; in Compose, set `driver: weave` for its network on each host",
)
INTERFACE_DOWN = Failure(
    "interface-down",
    "container",
    "{interface} is down in {container}",
    fix_command="{nsenter}ip link set {interface} up",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
ARP_DISABLED = Failure(
    "arp-disabled",
    "container",
    "{interface} of {container} has ARP disabled (NOARP), so it cannot reach other containers",
    fix_command="{nsenter}ip link set {interface} arp on",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
MAC_CHANGED = Failure(
    "mac-changed",
    "container",
    "{interface} of {container} has the MAC {actual_mac} instead of {mac}, so the source guard drops its packets",
    fix_command="{nsenter}ip link set {interface} address {mac}",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
MTU_TOO_LARGE = Risk(
    "mtu-too-large",
    "container",
    "{interface} of {container} has MTU {actual_mtu}, but the weave network has MTU {mtu}, so larger packets are lost",
    fix_command="{nsenter}ip link set {interface} mtu {mtu}",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
VETH_MTU_TOO_SMALL = Failure(
    "veth-mtu-too-small",
    "container",
    "the host-side veth {port} of {container} has MTU {port_mtu} instead of {actual_mtu}, so large packets are lost",
    fix_command="ip link set {port} mtu {actual_mtu}",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
IPV6_DISABLED = Failure(
    "ipv6-disabled",
    "container",
    "IPv6 is disabled on {interface} in {container}, so it lost its address {ip}",
    fix_command="{nsenter}sh -c 'sysctl -w net.ipv6.conf.{interface}.disable_ipv6=0; ip address add {address} dev "
    "{interface}'",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
ADDRESS_MISSING = Failure(
    "address-missing",
    "container",
    "{interface} in {container} is missing the address {ip}",
    fix_command="{nsenter}ip address add {address} dev {interface}",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
TEMPORARY_ADDRESS = Risk(
    "temporary-address",
    "container",
    "{container} sends from the temporary (privacy) IPv6 address {ip}, so the source guard drops its packets",
    remedy="disable temporary addresses",
    fix_command="{nsenter}sysctl -w net.ipv6.conf.{interface}.use_tempaddr=0",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
ADDRESS_OF_OTHER_CONTAINER = Risk(
    "address-of-other-container",
    "container",
    "{container} uses {ip}, which is assigned to {owner}, so the source guard drops packets from this address",
    remedy="detach {cidr} from {owner}, then assign it to {container}",
    fix_command="weave attach {cidr} {container_id}",
    basis=Basis.INFERRED,
)
ADDRESS_UNASSIGNED = Risk(
    "address-unassigned",
    "container",
    "{container} has the address {ip}, which weave did not assign to it, so the source guard drops packets "
    "from this address",
    remedy="remove the address, or assign it to the container",
    fix_command="weave attach {cidr} {container_id}",
    basis=Basis.INFERRED,
)
SERVER_NOT_ACCEPTING = Failure(
    "server-not-accepting",
    "service",
    "the process that listens on tcp/{port} in {container} is not accepting connections ({waiting} are queued)",
    evidence="{waiting} connections were not accepted for two seconds",
    basis=Basis.MEASURED,
)
SERVER_NOT_READING = Failure(
    "server-not-reading",
    "service",
    "the process that listens on udp/{port} in {container} is not reading its socket, and the receive queue is full",
    evidence="{waiting} bytes were not read for two seconds",
    basis=Basis.MEASURED,
)
REQUESTS_UNREAD = Risk(
    "requests-unread",
    "service",
    "the process that listens on tcp/{port} in {container} has accepted connections, but has not read their requests",
    evidence="{count} connections that their clients have closed are in CLOSE_WAIT with unread data",
    basis=Basis.MEASURED,
)
INTERFACE_LOST = Failure(
    "interface-lost",
    "container",
    "{name} has lost its interface {interface} and is no longer attached (it had {addresses})",
    fix_command="weave attach {container}",
    is_safe_to_fix=True,
)
RUNTIME_INTERFACE_LOST = Failure(
    "runtime-interface-lost",
    "container",
    "{name} has lost its interface {interface} and is no longer attached (it had {addresses})",
    remedy="restart the container, so that its runtime attaches it again",
)
CONNECTS_TO_UNASSIGNED_IP = Risk(
    "connects-to-unassigned-ip",
    "traffic",
    "{container} is connecting to {addresses}, which no container, host or service has",
    remedy="if the application has cached the IP of a removed container, reload the application; to keep the IP "
    "stable, use a service",
    basis=Basis.MEASURED,
)
CONNECTIONS_STALLED = Risk(
    "connections-stalled",
    "traffic",
    "new connections work, but existing connections of {source} to {address} port {port} get no reply to their "
    "retransmissions ({count} stalled)",
    remedy="reconnect; if a NAT gateway or firewall expires idle connections, set TCP keep-alive below its timeout",
    basis=Basis.MEASURED,
)
CONNECTIONS_UNANSWERED = Risk(
    "connections-unanswered",
    "traffic",
    "a process in {container} is connecting to {destinations}, and gets no reply to its SYNs",
    remedy="if the application needs that connection, test it with that address as TO; otherwise check the "
    "application's configuration, and the redirects that it follows",
    basis=Basis.MEASURED,
)
ACCEPT_QUEUE_OVERFLOW = Risk(
    "accept-queue-overflow",
    "traffic",
    "a TCP server in {place} has dropped {count} handshake packets {period}, because its accept queue was full",
    remedy="raise the server's listen backlog and net.core.somaxconn, or add workers",
    evidence="{counters}",
    basis=Basis.MEASURED,
)
UDP_BUFFER_OVERFLOW = Risk(
    "udp-buffer-overflow",
    "traffic",
    "UDP sockets in {place} have dropped {count} datagrams {period}, because a receive buffer was full",
    remedy="make the process read faster, or raise its SO_RCVBUF and net.core.rmem_max",
    evidence="{counters}",
    basis=Basis.MEASURED,
)
CHECKSUM_ERRORS = Risk(
    "checksum-errors",
    "traffic",
    "{place} has dropped {count} packets with a bad checksum {period}",
    remedy="check the NICs on the path, and test without checksum offload (`ethtool -K DEVICE tx off`) on the senders",
    evidence="{counters}",
    basis=Basis.MEASURED,
)
REASSEMBLY_FAILURES = Risk(
    "reassembly-failures",
    "traffic",
    "{place} has failed to reassemble {count} fragmented packets {period}",
    remedy="check for a firewall that drops IP fragments, or keep datagrams below the MTU",
    evidence="{counters}",
    basis=Basis.MEASURED,
)
FORWARDS_WITHOUT_SNAT = Risk(
    "forwards-without-snat",
    "traffic",
    "{container} forwards packets without SNAT, and weave drops packets whose source is not the container's address",
    remedy="if that traffic enters the weave network, masquerade it in {container}",
    basis=Basis.MEASURED,
)
LABEL_UNKNOWN = Risk(
    "label-unknown",
    "container",
    "weave does not know the label {key} of container {container}",
    remedy="if you meant {intended}, correct the label and recreate the container",
)
LABEL_VALUE_INVALID = Risk(
    "label-value-invalid",
    "container",
    "the label {key} of container {container} has no effect, because its value is invalid",
    remedy="use only letters, digits, '-', '_' and '.', and recreate the container",
)
POD_LABEL_IGNORED = Risk(
    "pod-label-ignored",
    "container",
    "{key} has no effect on pod {pod}, because the label {intended} works only without Kubernetes",
    remedy="remove it, and use an object of Kubernetes, such as a NetworkPolicy or a Service",
)
POD_ANNOTATION_INTENDED = Risk(
    "pod-annotation-intended",
    "container",
    "{key} has no effect on pod {pod}, because it is a label or an unknown annotation",
    remedy="if you meant the annotation {intended}, correct the pod's template",
)
CONTAINER_START_FAILED = Failure(
    "container-start-failed",
    "container",
    "Docker cannot start the container {container} in {networks}: {error}",
    remedy="correct that error and start the container again, or remove the container",
)
DOCKER_NETWORK_UNUSABLE = Failure(
    "docker-network-unusable",
    "network",
    "no container can join the Docker network {network}: {reason}",
    remedy="remove the network, and create it again with another subnet, or without one",
)
DOCKER_NETWORK_REFUSED = Risk(
    "docker-network-refused", "network", "the last attempt to create a Docker network has failed: {error}"
)
DOCKER_JOIN_REFUSED = Risk(
    "docker-join-refused", "network", "the last attempt to connect a container to {network} has failed: {error}"
)

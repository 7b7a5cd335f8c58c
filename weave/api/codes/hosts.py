"""The codes for a host's sysctls, routes, bridge ports, processes and disk."""

from weave.api.diagnosis.findings import Basis, Failure, Risk

FORWARDING_DISABLED = Failure(
    "forwarding-disabled",
    "settings",
    "net.{name} is 0, so this host does not forward between containers and external networks",
    fix_command="sysctl -w net.{name}=1",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
CONNTRACK_FULL = Failure(
    "conntrack-full",
    "settings",
    "the conntrack table has {count} of at most {limit} entries, and the kernel drops new connections when it is full",
    fix_command="sysctl -w net.netfilter.nf_conntrack_max={raised_limit}",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
CONNTRACK_TIMEOUT_SHORT = Risk(
    "conntrack-timeout-short",
    "settings",
    "conntrack on {where} forgets a TCP connection after {seconds} s without traffic, so idle connections through NAT "
    "or a stateful firewall break",
    fix_command="sysctl -w net.netfilter.nf_conntrack_tcp_timeout_established=432000",
    basis=Basis.INFERRED,
)
CONTAINERS_MISROUTED = Risk(
    "containers-misrouted",
    "route",
    "this host routes container addresses such as {address} via {device} instead of via the bridge {bridge}{rule}",
    remedy="remove the conflicting route. To show the route, run",
    fix_command="ip route get {address}",
    basis=Basis.INFERRED,
)
CONTAINERS_UNROUTABLE = Risk(
    "containers-unroutable",
    "route",
    "a route of this host rejects container addresses such as {address} ({error})",
    remedy="remove the conflicting route. To show the route, run",
    fix_command="ip route get {address}",
    basis=Basis.INFERRED,
)
VXLAN_SOURCE_MISMATCH = Risk(
    "vxlan-source-mismatch",
    "route",
    "this host sends to {peer} from {source}, but {peer} expects {own}. If a password is set or {source} is not "
    "advertised, {peer} drops those VXLAN packets, and traffic uses the slower sleeve tunnel",
    remedy="set `src {own}` on the route, or start this router with --advertise-address {source}",
    router_option="--advertise-address",
    basis=Basis.INFERRED,
)
UNDERLAY_MTU_TOO_SMALL = Risk(
    "underlay-mtu-too-small",
    "mtu",
    "{device} has MTU {mtu}, but VXLAN needs {needed}, so large container packets are slow or lost",
    remedy="start one router with a smaller --mtu, or raise the MTU of {device}",
    fix_command="ip link set {device} mtu {needed}",
    router_option="--mtu",
    basis=Basis.INFERRED,
)
PEER_UNROUTABLE = Failure(
    "peer-unroutable",
    "route",
    "this host has no usable route to {host} ({error})",
    remedy="add or correct the route. To show the route, run",
    fix_command="ip route get {remote}",
    basis=Basis.INFERRED,
)
PEER_MISROUTED = Failure(
    "peer-misrouted",
    "route",
    "this host routes packets for {host} via {device}{on_link}",
    remedy="remove the conflicting route. To show the route, run",
    fix_command="ip route get {remote}",
    basis=Basis.INFERRED,
)
BRIDGE_PORT_ISOLATED = Failure(
    "bridge-port-isolated",
    "forwarding",
    "the bridge port {port} is isolated, so {container} cannot reach containers on other hosts",
    fix_command="bridge link set dev {port} isolated off",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
BRIDGE_PORT_DOWN = Failure(
    "bridge-port-down",
    "container",
    "the bridge port {port} is down, so {affected} unreachable",
    fix_command="ip link set {port} up",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
BRIDGE_PORT_BLOCKED = Failure(
    "bridge-port-blocked",
    "container",
    "the bridge port {port} is not forwarding, so {affected} unreachable",
    fix_command="bridge link set dev {port} state 3",
    is_safe_to_fix=True,
    basis=Basis.INFERRED,
)
DISK_READ_ONLY = Failure(
    "disk-read-only",
    "disk",
    "the file system of {path} is read-only, so no address can be allocated",
    remedy="check `dmesg` for disk errors, then remount the file system",
    fix_command="mount -o remount,rw $(findmnt -nT {path} -o TARGET)",
    basis=Basis.INFERRED,
)
DISK_FULL = Failure(
    "disk-full",
    "disk",
    "the disk of {path} has {free_mib} MiB free, and no address can be allocated when it is full",
    remedy="free some disk space",
    basis=Basis.INFERRED,
)
CPU_STARVED = Risk(
    "cpu-starved",
    "cpu",
    "the router waited {delay_s:.1f} s for CPU time",
    remedy="add CPU capacity to this host, or raise the priority of the router",
    basis=Basis.MEASURED,
)
NPC_STOPPED = Failure(
    "npc-stopped",
    "policy",
    "weave-npc is not running on this host, so policy changes have no effect and new containers stay blocked",
    remedy="start weave-npc",
)
PROCESS_STOPPED = Failure(
    "process-stopped",
    "router",
    "the {name} process {pid} is stopped (state T), for example by SIGSTOP",
    remedy="`kill -CONT {pid}` resumes it",
    fix_command="kill -CONT {pid}",
    is_safe_to_fix=True,
)
PROCESS_BLOCKED = Risk(
    "process-blocked",
    "router",
    "the {name} process {pid} is blocked on disk I/O or in the kernel (state D)",
    remedy="check the kernel log",
    fix_command="dmesg",
)
FILE_LIMIT_REACHED = Failure(
    "file-limit-reached",
    "router",
    "the {name} process {pid} has {open_files} of at most {file_limit} file descriptors open",
    remedy="raise the limit (LimitNOFILE in the systemd unit, or `ulimit -n`) and restart the router",
)
HOST_NOT_CHECKED = Risk(
    "host-not-checked", "router", "cannot check {what} on this host: {error}", basis=Basis.NOT_TESTED
)
HOST_CHECK_TIMED_OUT = Risk(
    "host-check-timed-out",
    "probe",
    "cannot check {what} on this host in time: {error}",
    remedy="reduce the CPU load of this host",
    basis=Basis.NOT_TESTED,
)
ROUTER_NOT_RUNNING = Failure(
    "router-not-running",
    "router",
    "the router is not running: nothing listens at {socket}",
    remedy="select another socket with `weave --socket`, run this command on a host through `ssh -t HOST sudo`, "
    "or start the router",
    fix_command="{command}",
)
ROUTER_EXITED = Failure(
    "router-exited",
    "router",
    "the router is not running. It exited with: {reason}",
    remedy="fix that error, then start the router",
    fix_command="{command}",
    evidence="the end of {log}",
)
ROUTER_BUSY = Risk(
    "router-busy",
    "router",
    "the router process {pid} is busy and has not responded yet",
    remedy="try again later, or add CPU capacity to this host",
    evidence="{evidence}",
)
ROUTER_HUNG = Failure(
    "router-hung",
    "router",
    "the router process {pid} does not respond, although it is idle (state {process_state})",
    remedy="check its log, then restart the router",
    fix_command="kill {pid}; {start}",
    evidence="{evidence}",
)
BRIDGE_MISSING = Risk(
    "bridge-missing",
    "bridge",
    "this host has no weave bridge with containers; the router creates the bridge when it starts",
    basis=Basis.INFERRED,
)
FORWARDING_WITHOUT_ROUTER = Risk(
    "forwarding-without-router",
    "bridge",
    "this host still forwards traffic for {containers}, but applies no changes from the mesh while the router is down",
    basis=Basis.INFERRED,
)
KERNEL_NOT_CHECKED = Risk(
    "kernel-not-checked",
    "bridge",
    "{message}",
    basis=Basis.NOT_TESTED,
    meaning="the router is down, and the kernel's state could not be read",
)

"""Read routes, firewall rules, sockets and settings in the network namespace of the calling thread. Blocking."""

import errno
import os
import re
import socket
import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from weave.diagnosis.facts import (
    ICMP_RATE_MASK,
    TCP_IDLE_TIMEOUT,
    BridgePort,
    HostNetnsFacts,
    InterfaceState,
    ListeningSocket,
    NetnsFactsForDestination,
    PermanentNeighbour,
    RouteLookup,
    interface_forwarding_sysctl,
)
from weave.diagnosis.findings.hosts.host import BRIDGE_NF_CALL, EXTERNAL
from weave.errors import WeaveError
from weave.model.addresses import IPAddress, IPInterface
from weave.net.host import inspection
from weave.netlink import messages, policy_routing, sock_diag
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import IFLA_BRPORT_ISOLATED, IFLA_BRPORT_STATE, NETLINK_NETFILTER, NUD_PERMANENT
from weave.netlink.netfilter import conntrack
from weave.netlink.replies import NetworkDevice, read_neighbour, read_route
from weave.nft.foreign.reader import read_ruleset
from weave.nft.foreign.ruleset import FirewallRuleset
from weave.nft.hooks import EGRESS_REROUTE, REROUTE_EXEMPT_SET
from weave.nft.kernel import Nftables
from weave.nft.marks import VIA_EGRESS_IP
from weave.system.linux.proc_net import (
    TCP_CLOSE_WAIT,
    TCP_ESTABLISHED,
    TCP_LISTEN,
    UDP_UNCONNECTED,
    parse_counters,
    parse_socket_address,
    parse_socket_row,
)
from weave.system.readings import THREAD_NET, read_text, run_command
from weave.system.shared_readings import read_once

QUEUE_POLLS, QUEUE_POLL_S = 8, 0.25
"""The number and interval of the polls of a long receive queue. A socket is stuck only if no poll shows progress."""
UNREAD_POLLS = 2
"""The number of polls of unread requests. It is lower, because all replicas of a server may leak sockets for ever."""
_SETTINGS = Path("/proc/sys/net")
HOST_SETTINGS = (
    "ipv4.ip_forward",
    "ipv6.conf.all.forwarding",
    "bridge.bridge-nf-call-iptables",
    "bridge.bridge-nf-call-ip6tables",
    "netfilter.nf_conntrack_count",
    "netfilter.nf_conntrack_max",
    TCP_IDLE_TIMEOUT,
    ICMP_RATE_MASK,
)
PROTOCOLS = {"tcp": 6, "udp": 17}
_IP_MTU = 14
_IPV6_MTU = 24
"""The socket options of linux/in.h and linux/in6.h."""
_DISCARD_PORT = 9
_FORWARDING = b"\3"
"""BR_STATE_FORWARDING of linux/if_bridge.h."""
"""In these states, only a connection in an accept queue has no inode."""


def read_netns_facts_for_destination(
    destination: IPAddress,
    protocol: str,
    port: int,
    *,
    reads_rules: bool,
    reads_sockets: bool,
    server: tuple[IPAddress, int] | None = None,
) -> NetnsFactsForDestination:
    """Return the state of this network namespace that affects packets to an address and port (0: any port).

    For replies to an external client, `server` has their source address and port, which the reply routes match.
    """
    with Netlink() as netlink:
        lookup = _build_flow_lookup(destination, protocol, port)
        if server is not None and protocol in PROTOCOLS:
            lookup = messages.get_reply_route(destination, server[0], PROTOCOLS[protocol], server[1])
        elif _is_rerouted(netlink, lookup, destination):
            lookup = policy_routing.with_mark(lookup, VIA_EGRESS_IP.value)
        return NetnsFactsForDestination(
            _look_up_route(netlink, lookup),
            _read_ruleset_or_nothing() if reads_rules else FirewallRuleset(),
            read_listeners() if reads_sockets else (),
            permanent_neighbours(netlink),
            int(read_text(_SETTINGS / "ipv4/ip_default_ttl") or 0),
            int(read_sysctls([TCP_IDLE_TIMEOUT]).get(TCP_IDLE_TIMEOUT, 0)),
            _read_routes_by_uid(netlink, lookup, destination.version),
        )


def _read_ruleset_or_nothing() -> FirewallRuleset:
    """Return an incomplete ruleset if the firewall cannot be read, so that the caller keeps its other facts."""
    try:
        return read_ruleset()
    except WeaveError:
        return FirewallRuleset(is_incomplete=True)


@read_once
def read_links() -> Sequence[NetworkDevice]:
    """Return all network devices."""
    with Netlink() as netlink:
        return inspection.list_links(netlink)


def find_route_of_flow(destination: IPAddress, protocol: str, port: int) -> RouteLookup | None:
    """Return the route to an address and port (0: any port); None if weave reroutes the flow to an egress IP."""
    with Netlink() as netlink:
        lookup = _build_flow_lookup(destination, protocol, port)
        return None if _is_rerouted(netlink, lookup, destination) else _look_up_route(netlink, lookup)


def find_outgoing_route(destination: IPAddress, protocol: str, port: int) -> RouteLookup:
    """Return the route by which a flow leaves this network namespace, also if weave reroutes it to an egress IP."""
    with Netlink() as netlink:
        lookup = _build_flow_lookup(destination, protocol, port)
        if _is_rerouted(netlink, lookup, destination):
            lookup = policy_routing.with_mark(lookup, VIA_EGRESS_IP.value)
        return _look_up_route(netlink, lookup)


def _build_flow_lookup(destination: IPAddress, protocol: str, port: int) -> Message:
    return messages.get_route(destination, port=(PROTOCOLS[protocol], port) if port and protocol in PROTOCOLS else None)


def _is_rerouted(netlink: Netlink, lookup: Message, destination: IPAddress) -> bool:
    """Return whether this container marks its connections to an address, so that they use its egress IP."""
    if destination.version != 4 or _look_up_route(netlink, lookup).gateway is None:
        return False
    bounds = Nftables().element_keys(EGRESS_REROUTE, REROUTE_EXEMPT_SET)  # the starts and ends of the intervals
    return bool(bounds) and sum(bound <= destination.packed for bound in bounds) % 2 == 0


def _read_routes_by_uid(netlink: Netlink, lookup: Message, version: int) -> dict[int, RouteLookup]:
    try:
        rules = list(netlink.dump(policy_routing.dump_rules(version), "list ip rules"))
    except NetlinkFailure:  # the kernel has no policy routing
        return {}
    uids = filter(None, map(policy_routing.read_uid_unlike_root, rules))
    return {uid: _look_up_route(netlink, policy_routing.with_uid(lookup, uid)) for uid in uids}


def read_counters() -> Counter[str]:
    """Return the kernel's IP, TCP and UDP counters, by the names that nstat(8) uses."""
    tables = (parse_counters(read_text(THREAD_NET / name)) for name in ("snmp", "netstat", "snmp6"))
    return Counter({name: count for table in tables for name, count in table.items()})


def read_reverse_path_drop_count() -> int:
    """Return the number of IPv4 packets that the reverse path filter has dropped."""
    return read_counters()["TcpExtIPReversePathFilter"]


def find_route(destination: IPAddress) -> RouteLookup:
    """Return the route to an address."""
    with Netlink() as netlink:
        return query_route(netlink, destination)


def find_routes(addresses: Iterable[IPAddress]) -> Mapping[IPAddress, RouteLookup]:
    """Return the route to each address, together with the interface on which the address is on-link."""
    with Netlink() as netlink:
        return {address: _query_route_to_host(netlink, address, read_links()) for address in addresses}


def path_mtu(destination: IPAddress) -> int:
    """Return the path MTU that the kernel has learned from ICMP errors, or else the MTU of the route."""
    is_v4 = destination.version == 4
    with socket.socket(socket.AF_INET if is_v4 else socket.AF_INET6, socket.SOCK_DGRAM) as sock:
        sock.connect((str(destination), _DISCARD_PORT))
        return sock.getsockopt(socket.IPPROTO_IP, _IP_MTU) if is_v4 else sock.getsockopt(socket.IPPROTO_IPV6, _IPV6_MTU)


def find_conntrack_entry(connection: conntrack.FiveTuple) -> conntrack.NatEntry | None:
    """Return the conntrack entry of a connection; None if it is not tracked, or if the kernel lacks ctnetlink."""
    try:
        with Netlink(NETLINK_NETFILTER) as netfilter:
            return conntrack.read_entry(netfilter.query(conntrack.get_entry(connection), "look up a connection"))
    except NetlinkFailure:
        return None


def dnat_target(connection: conntrack.FiveTuple) -> tuple[IPAddress, int] | None:
    """Return the address and port to which conntrack has translated a connection; None if it has the same address."""
    entry = find_conntrack_entry(connection)
    _, destination, *_ = connection
    return (
        None
        if entry is None or entry.server_address.packed == destination
        else (entry.server_address, entry.server_port)
    )


def device_mtus() -> Mapping[str, int]:
    """Return the MTU of each network device."""
    return {link.name: link.mtu for link in read_links()}


def read_host_netns_facts(
    bridge: str,
    source: IPAddress | None = None,
    underlay: IPAddress | None = None,
    external: IPAddress | None = None,
    *,
    vip: IPAddress | None = None,
    reads_rules: bool = True,
) -> HostNetnsFacts:
    """Read the host's firewall, sysctls and bridge ports, and its routes to a peer's IP and to an external IP."""
    with Netlink() as netlink:
        links = read_links()
        index = next((link.index for link in links if link.name == bridge), 0)
        egress = None if external is None else query_route(netlink, external, source, index if source else 0)
        lacks_ipv6_route = bool(external and external.version == 6 and egress and egress.errno == errno.ENETUNREACH)
        devices = (bridge, *([egress.device] if egress and egress.device not in ("", "lo") else []))
        names = (*HOST_SETTINGS, *map(interface_forwarding_sysctl, devices))
        port_kinds = {
            link.name: {port.kind for port in links if port.master == link.index}
            for link in links
            if link.kind == "bridge" and link.index != index
        }
        return HostNetnsFacts(
            _read_ruleset_or_nothing() if reads_rules else FirewallRuleset(),
            _read_effective_sysctls(names, next((link for link in links if link.index == index), None)),
            _read_bridge_ports(index),
            None if underlay is None else _query_route_to_host(netlink, underlay, links),
            egress,
            frozenset(link.name for link in links if not link.has_carrier or port_kinds.get(link.name) == set()),
            frozenset(name for name, kinds in port_kinds.items() if kinds == {"veth"}),
            frozenset(() if vip is None else _connected_subnet_devices(vip, links)),
            parse_conntrack_drop_count(read_text(THREAD_NET / "stat/nf_conntrack")),
            _find_uplink_without_ipv6(netlink) if lacks_ipv6_route else "",
        )


def _read_effective_sysctls(names: Iterable[str], bridge: NetworkDevice | None) -> Mapping[str, str]:
    """Return sysctls as they apply to a bridge, whose own `nf_call_iptables` overrides the host's setting."""
    overridden = {name for version, name in BRIDGE_NF_CALL.items() if bridge and bridge.has_nf_call_option(version)}
    return {name: "1" if name in overridden else value for name, value in read_sysctls(names).items()}


def _find_uplink_without_ipv6(netlink: Netlink) -> str:
    """Return the interface of the IPv4 default route if IPv6 is disabled on it, which also removes its IPv6 routes."""
    device = query_route(netlink, EXTERNAL[4]).device
    return device if device and read_text(_SETTINGS / "ipv6/conf" / device / "disable_ipv6") == "1" else ""


def parse_conntrack_drop_count(statistics: str) -> int:
    """Return the sum of the column `drop` of `/proc/net/stat/nf_conntrack`, which has a row for each CPU."""
    header, *rows = [line.split() for line in statistics.splitlines()] or [[]]
    return sum(int(row[header.index("drop")], 16) for row in rows)


def _query_route_to_host(netlink: Netlink, host: IPAddress, links: Iterable[NetworkDevice]) -> RouteLookup:
    """Return the route to a host, with `connected_subnet_device`. Of several such devices, prefer the route's."""
    route = query_route(netlink, host)
    names = _connected_subnet_devices(host, links)
    return replace(route, connected_subnet_device=min(names, key=route.device.__ne__, default=""))


def is_on_lan(address: IPAddress) -> bool:
    """Return whether an address is in the subnet of an interface that resolves neighbours, unlike a VPN's tunnel."""
    return bool(_connected_subnet_devices(address, [link for link in read_links() if link.has_arp]))


def _connected_subnet_devices(address: IPAddress, links: Iterable[NetworkDevice]) -> list[str]:
    """Return the interfaces with a carrier that have another address in a subnet that contains `address`."""
    on_link = {index for index, local in _read_addresses() if address in local.network and address != local.ip}
    return [link.name for link in links if link.index in on_link and link.has_carrier and not link.is_loopback]


@read_once
def _read_addresses() -> Sequence[tuple[int, IPInterface]]:
    with Netlink() as netlink:
        return [(local.ifindex, local.cidr) for local in inspection.list_addresses(netlink)]


@read_once
def _read_bridge_ports(index: int) -> Mapping[str, BridgePort]:
    return {link.name: _parse_bridge_port(link) for link in read_links() if index and link.master == index}


def _parse_bridge_port(link: NetworkDevice) -> BridgePort:
    state = link.bridge_port_options.get(IFLA_BRPORT_STATE, _FORWARDING)
    is_forwarding = state == _FORWARDING or not link.has_carrier  # without a carrier, the kernel disables a port itself
    return BridgePort(link.name, link.is_up, link.bridge_port_options.get(IFLA_BRPORT_ISOLATED) == b"\1", is_forwarding)


def query_route(
    netlink: Netlink,
    destination: IPAddress,
    source: IPAddress | None = None,
    iif: int = 0,
    port: tuple[int, int] | None = None,
) -> RouteLookup:
    """Return the route to an address. For a forwarded packet, pass its `source` and its input interface `iif`."""
    return _look_up_route(netlink, messages.get_route(destination, source, iif, port))


def _look_up_route(netlink: Netlink, lookup: Message) -> RouteLookup:
    try:
        route = read_route(netlink.query(lookup, "look up a route"))
    except NetlinkFailure as exc:
        return RouteLookup(error=os.strerror(exc.code) if exc.code else str(exc), errno=exc.code or 0)
    if route is None:
        return RouteLookup(error="the kernel returned no route")
    return RouteLookup(device_name(netlink, route.ifindex), route.gateway, route.table, source=route.preferred_source)


def find_device_name(index: int) -> str:
    """Return the name of the device with an ifindex."""
    with Netlink() as netlink:
        return device_name(netlink, index)


def device_name(netlink: Netlink, index: int) -> str:
    """Return the name of a device, or its index if it has just been removed."""
    try:
        return inspection.link_by_index(netlink, index).name
    except NetlinkFailure:
        return str(index)


def is_neighbour_unresolved(address: IPAddress) -> bool:
    """Return whether the kernel has asked for the MAC of an address, and has received no reply."""
    with Netlink() as netlink:
        entries = map(read_neighbour, netlink.dump(messages.dump_neighbours(address.version), "list neighbours"))
        return any(entry is not None and entry.address == address and not entry.mac for entry in entries)


def permanent_neighbours(netlink: Netlink) -> tuple[PermanentNeighbour, ...]:
    """Return the permanent neighbour entries that the router did not add."""
    bodies = [body for version in (4, 6) for body in netlink.dump(messages.dump_neighbours(version), "list neighbours")]
    entries = [
        entry
        for entry in map(read_neighbour, bodies)
        if entry is not None and entry.state & NUD_PERMANENT and entry.origin_protocol != messages.PROTOCOL
    ]
    return tuple(PermanentNeighbour(device_name(netlink, entry.ifindex), entry.address, entry.mac) for entry in entries)


def read_interface_state(interface: str, *, reads_sockets: bool = False) -> InterfaceState | None:
    """Return an interface's state; None if it does not exist.

    With `reads_sockets`, include the namespace's sockets that seem stuck. Only `poll_queues` can confirm that.
    """
    with Netlink() as netlink:
        links = inspection.list_links(netlink)
        usable = [assigned for assigned in inspection.list_addresses(netlink) if not assigned.cidr.ip.is_link_local]
    if (link := next((link for link in links if link.name == interface), None)) is None:
        return None
    local = {assigned.cidr for assigned in usable if assigned.ifindex == link.index}
    attached = {link.index for link in links if link.kind == "veth"}  # other attachments, with their own addresses
    on_link = {
        assigned.cidr
        for assigned in usable
        if assigned.ifindex not in attached and any(assigned.cidr.ip in address.network for address in local)
    }
    sockets = _read_proc_sockets([*list_busy_tcp_tables(), "udp", "udp6"]) if reads_sockets else ()
    stuck = tuple(listener for listener in sockets if listener.is_stuck)
    temporary, disabled = (
        read_text(_SETTINGS / "ipv6/conf" / interface / name) for name in ("use_tempaddr", "disable_ipv6")
    )
    return InterfaceState(
        link.mac,
        link.mtu,
        link.is_up,
        frozenset(local | on_link),
        temporary in ("1", "2"),
        stuck,
        link.has_arp,
        disabled != "1",
    )


# -- sockets and settings ---------------------------------------------------------------------------------------------


def read_listeners(*, polls_queues: bool = True) -> tuple[ListeningSocket, ...]:
    """Return the listening TCP sockets and the unconnected UDP sockets.

    With `polls_queues`, apply `poll_queues`.
    """
    listeners = _read_proc_sockets()
    if any(listener.address.is_unspecified and listener.address.version == 6 for listener in listeners):
        only = parse_v6_only_ports(run_command("ss", "-Hltune6"))
        listeners = tuple(
            replace(listener, is_v6_only=listener.address.version == 6 and (listener.protocol, listener.port) in only)
            for listener in listeners
        )
    return poll_queues(listeners) if polls_queues else listeners


def poll_queues(listeners: tuple[ListeningSocket, ...]) -> tuple[ListeningSocket, ...]:
    """Poll the long receive queues of listeners. A queue counts as empty if the server makes progress."""
    for poll in range(QUEUE_POLLS):
        if not any(
            listener.is_stuck if poll < UNREAD_POLLS else listener.is_recv_queue_stuck for listener in listeners
        ):
            break
        time.sleep(QUEUE_POLL_S)
        later = {listener.inode: listener for listener in _read_proc_sockets()}
        listeners = tuple(listener.with_later_sample(later.get(listener.inode)) for listener in listeners)
    return listeners


def _read_proc_sockets(tables: Iterable[str] = ("tcp", "tcp6", "udp", "udp6")) -> tuple[ListeningSocket, ...]:
    counts = _count_open_sockets()
    return tuple(
        listener
        for name in tables
        if counts.get(name) != 0
        for listener in parse_socket_table(read_text(THREAD_NET / name), name.removesuffix("6"))
    )


def _count_open_sockets() -> dict[str, int]:
    """Return the number of open sockets in each table of `/proc/net`."""
    statistics = "\n".join(read_text(THREAD_NET / name) for name in ("sockstat", "sockstat6")).lower()
    return {name: int(count) for name, count in re.findall(r"^(\w+): inuse (\d+)", statistics, re.MULTILINE)}


def list_busy_tcp_tables() -> list[str]:
    """Return those of tcp and tcp6 in `/proc/net` that have more than listeners with an empty accept queue.

    Even an empty TCP table takes milliseconds, because the kernel walks the connections of all network namespaces.
    """
    counts, families = _count_open_sockets(), {"tcp": socket.AF_INET, "tcp6": socket.AF_INET6}
    used = [name for name in families if counts.get(name) != 0]
    return [name for name in used if counts.get(name) != _count_idle_listeners(families[name])]


def _count_idle_listeners(family: int) -> int:
    try:
        with Netlink(conntrack.NETLINK_SOCK_DIAG) as netlink:
            listeners = netlink.dump(sock_diag.dump_listeners(family, socket.IPPROTO_TCP), "list the listeners")
    except NetlinkFailure:  # the kernel lacks sock_diag, so the caller reads the table
        return 0
    return sum(not sock_diag.read_accept_queue_length(listener) for listener in listeners)


def parse_socket_table(table: str, protocol: str) -> Iterable[ListeningSocket]:
    """Return the listening sockets in a file such as `/proc/net/tcp` (proc(5))."""
    listeners: list[ListeningSocket] = []
    queued: dict[int, set[str]] = {}
    abandoned_ports: set[int] = set()
    unread: dict[int, set[tuple[str, int]]] = {}
    for line in table.splitlines()[1:]:
        row = parse_socket_row(line, protocol)
        length = row.recv_queue_length
        has_unread_request = row.state == TCP_CLOSE_WAIT and length > 1  # the FIN counts as one byte
        if row.state == (TCP_LISTEN if protocol == "tcp" else UDP_UNCONNECTED):
            address, port = parse_socket_address(row.local)
            listeners.append(
                ListeningSocket(protocol, address, port, length, inode=row.inode, drop_count=row.udp_drop_count)
            )
        elif protocol == "tcp" and row.state in (TCP_ESTABLISHED, TCP_CLOSE_WAIT) and not row.inode:
            _, port = parse_socket_address(row.local)
            queued.setdefault(port, set()).add(row.remote)
            if has_unread_request:
                abandoned_ports.add(port)
        elif has_unread_request:
            _, port = parse_socket_address(row.local)
            unread.setdefault(port, set()).add((row.remote, length))
    return [
        replace(
            listener,
            queued_clients=frozenset(queued.get(listener.port, ())),
            has_abandoned_request=listener.port in abandoned_ports,
            unread_requests=frozenset(unread.get(listener.port, ())),
        )
        for listener in listeners
    ]


def parse_v6_only_ports(listed: str) -> Collection[tuple[str, int]]:
    """Return the protocols and ports of the sockets that accept only IPv6, according to `ss`."""
    rows = [line.split() for line in listed.splitlines() if "v6only:1" in line]
    return {(row[0], int(port)) for row in rows if (port := row[4].rpartition(":")[2]).isdecimal()}


def read_sysctls(names: Iterable[str]) -> Mapping[str, str]:
    """Return the values of sysctls such as `ipv4.ip_forward`. Omit missing ones. `eth0/7` means `eth0.7`."""
    values = {name: read_text(_SETTINGS / name.translate(str.maketrans("./", "/."))) for name in names}
    return {name: value for name, value in values.items() if value}

"""Find the problems of one host: sysctls, firewall, routes, bridge ports, processes and disk. No I/O."""

import errno
from collections.abc import Iterator
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.report import MODE_SLEEVE, PLAIN, LinkCondition
from weave.diagnosis.facts import (
    ICMP_RATE_MASK,
    TCP_IDLE_TIMEOUT,
    BridgePort,
    HostFacts,
    HostNetnsFacts,
    ProcessFacts,
    RouteLookup,
)
from weave.diagnosis.firewall import explanation
from weave.diagnosis.firewall.required_flows import (
    RequiredFlow,
    firewall_findings,
    forward_hooks,
    input_hooks,
    output_hooks,
    tunnel_flows,
    wireguard_flows,
)
from weave.diagnosis.status import PeerLink, RouterStatus
from weave.model.addresses import IPAddress, IPNetwork, int_to_address, ip_address
from weave.nft.foreign.evaluator import HookPoint, TracedPacket, find_rule_limiting_pings

MAX_USAGE = 0.9
FULL_USAGE = 0.99
"""The usage of the conntrack table or of file descriptors from which connections fail. Less is only a warning."""
SHORT_IDLE_TIMEOUT_S = 300
"""The conntrack timeout below which the idle connections of a connection pool break."""
FULL_FREE_BYTES = 1 << 20
"""The free disk space below which writes to the state file begin to fail."""
MIN_FREE_BYTES = 16 << 20
"""The minimum free disk space for the state file and SQLite's write-ahead log."""
MAX_DELAY_S = 2.0
"""The warning threshold for the router's scheduling latency. Peers declare a router dead after 8 s of silence."""
CONTAINER_PORT = "vethwe"
"""The name prefix of the bridge ports of containers."""
BRIDGE_NF_CALL = {4: "bridge.bridge-nf-call-iptables", 6: "bridge.bridge-nf-call-ip6tables"}
VXLAN_BYTES = {4: 50, 6: 70}
"""The VXLAN overhead in bytes, by the IP version of the underlay."""
EXTERNAL = {4: ip_address("192.0.2.1"), 6: ip_address("2001:db8::1")}
"""Documentation addresses (RFC 5737, RFC 3849) that stand for any external address. No packet is sent to them."""
UNUSUAL_PORT = 29_173
"""A port that no firewall rule is likely to name."""
LOCAL_TABLE = 255
"""The number of the kernel's `local` routing table."""
MAX_PEERS = 64
"""The maximum number of peers whose links are checked."""


def host_findings(status: RouterStatus, facts: HostFacts, *, vxlan_port: int, is_gateway: bool) -> Iterator[Finding]:
    """Yield the findings about a host's sysctls, firewall, routes, MTU, bridge ports and processes.

    `is_gateway` is true if the host is the default gateway of its containers.
    """
    host = status.host
    flows = [
        *_required_underlay_flows(status, facts, vxlan_port),
        *_required_container_flows(status, facts, is_gateway),
    ]
    versions = {address.version for address in status.bridge.addresses}
    ports = [
        finding
        for port in facts.host_netns.bridge_ports.values()
        for finding in bridge_port_findings(port, facts.containers_by_bridge_port.get(port.name, "a container"))
    ]
    for finding in (
        *_sysctl_findings(facts, routes_ipv4=is_gateway and 4 in versions),
        *idle_timeout_findings(int(facts.host_netns.sysctls.get(TCP_IDLE_TIMEOUT, 0)), "this host"),
        *firewall_findings(facts.host_netns.firewall_ruleset, flows),
        *_ping_limit_findings(status, facts),
        *_route_findings(status, facts),
        *_underlay_mtu_findings(status, facts),
        *ports,
        *process_and_disk_findings(facts, is_sleeve_in_use=any(link.mode == MODE_SLEEVE for link in status.links)),
    ):
        yield replace(finding, host=host)


def forwarding_findings(network: HostNetnsFacts, version: int) -> list[Finding]:
    """Return a finding if IP forwarding is disabled: on the whole host, on the bridge, or on the uplink."""
    return [
        codes.FORWARDING_DISABLED.finding(name=name)
        for name, value in network.sysctls.items()
        if value == "0" and name.startswith(f"ipv{version}.") and "forward" in name
    ][:1]


def idle_timeout_findings(timeout_s: int, where: str) -> list[Finding]:
    """Return a warning if conntrack expires established TCP connections early. Only idle connections break."""
    if not 0 < timeout_s < SHORT_IDLE_TIMEOUT_S:
        return []
    return [codes.CONNTRACK_TIMEOUT_SHORT.finding(where=where, seconds=timeout_s)]


def _sysctl_findings(facts: HostFacts, *, routes_ipv4: bool) -> Iterator[Finding]:
    for finding in forwarding_findings(facts.host_netns, 4) if routes_ipv4 else ():
        yield finding.qualified(Qualifier.UNCONFIRMED)  # the containers may send nothing via that interface
    count, limit = (int(facts.host_netns.sysctls.get(f"netfilter.nf_conntrack_{name}", 0)) for name in ("count", "max"))
    if limit and count >= MAX_USAGE * limit:
        is_dropping = count >= FULL_USAGE * limit and facts.host_netns.conntrack_drop_count > 0
        yield codes.CONNTRACK_FULL.finding(count=count, limit=limit, raised_limit=2 * limit).qualified_if(
            not is_dropping, Qualifier.DEGRADED
        )


# -- packets ----------------------------------------------------------------------------------------------------------


def _required_underlay_flows(status: RouterStatus, facts: HostFacts, vxlan_port: int) -> Iterator[RequiredFlow]:
    """Yield the host-to-host flows that this host's firewall must accept."""
    port = status.control_port
    is_connected = any(connection.state == "established" for connection in status.connections)
    for link in status.links[:MAX_PEERS]:
        remote = link.remote_ip
        if remote is None:
            continue
        route = facts.routes_by_destination.get(remote, RouteLookup())
        yield from tunnel_flows(link, remote, route, port, vxlan_port)
        yield from wireguard_flows(link, status.peer_name, vxlan_port)
        yield RequiredFlow(
            TracedPacket("tcp", port, remote, route.source or int_to_address(remote.version, 0)),
            input_hooks(remote.version, route.device),
            f"mesh connections from {link.nickname} (TCP {port})",
            is_needed_for_connectivity=not is_connected,
            is_observed_to_pass=status.is_reachable(link.peer),
            other_host=link.host,
        )


def _required_container_flows(status: RouterStatus, facts: HostFacts, is_gateway: bool) -> Iterator[RequiredFlow]:
    """Yield the container flows that the host firewall must accept: to other containers, and to weave DNS."""
    bridge = status.bridge.name
    for address in status.bridge.addresses:
        local, remote = address.network[1], address.network[2]
        is_in_use = _is_subnet_in_use(status, address.network)
        between = TracedPacket("tcp", 80, local, remote)
        second_sample = TracedPacket("tcp", UNUSUAL_PORT, address.network[-3], address.network[-2])
        for packet in (between, between.reply_packet):
            yield RequiredFlow(
                packet,
                (HookPoint(("bridge",), "prerouting"), HookPoint(("bridge",), "forward")),
                "packets between containers",
                is_needed_for_connectivity=is_in_use,
                bridged_subnet=address.network,
                second_sample=second_sample,
            )
            if facts.host_netns.is_sysctl_enabled(BRIDGE_NF_CALL[address.version]):
                yield RequiredFlow(
                    packet,
                    forward_hooks(address.version, bridge, bridge),
                    "packets between containers",
                    f", and {BRIDGE_NF_CALL[address.version].partition('.')[2]} is 1",
                    is_needed_for_connectivity=is_in_use,
                    iif=bridge,
                    oif=bridge,
                    bridged_subnet=address.network,
                    second_sample=second_sample,
                )
        if is_gateway:
            yield RequiredFlow(
                TracedPacket("tcp", 80, local, EXTERNAL[address.version], is_masqueraded=True),
                forward_hooks(address.version, bridge, "")[:1],
                "outbound container traffic",
                is_needed_for_connectivity=False,  # the containers may use a proxy, a routed range, or no server
                iif=bridge,
            )
        if status.dns is not None:
            query = TracedPacket("udp", 53, remote, address.ip)
            yield RequiredFlow(
                query,
                (HookPoint(("bridge",), "input"), *input_hooks(address.version, bridge)),
                "DNS queries from containers (udp/53)",
                is_needed_for_connectivity=False,  # real queries show whether containers depend on weave DNS
                iif=bridge,
                is_weave_dns_query=True,
            )


def _is_subnet_in_use(status: RouterStatus, subnet: IPNetwork) -> bool:
    """Return whether a local container depends on a subnet. A dual-stack container may use only IPv4."""
    containers = (endpoint.addresses for endpoint in status.endpoints if endpoint.is_local and not endpoint.is_host)
    return any(
        address.ip in subnet and address.version == min(other.version for other in addresses)
        for addresses in containers
        for address in addresses
    )


def _route_findings(status: RouterStatus, facts: HostFacts) -> Iterator[Finding]:
    """Yield a finding for each missing or conflicting route to another host or a container."""
    bridge = status.bridge.name
    for remote, name in peer_hosts_by_underlay_ip(status).items():
        if remote in facts.routes_by_destination:
            yield from peer_route_findings(status, remote, facts.routes_by_destination[remote], name)
    yield from _vxlan_source_findings(status, facts)
    reported: set[str] = set()
    misrouted = {
        str(ip): route for ip, route in facts.routes_by_destination.items() if route.device not in (bridge, "lo")
    }
    for endpoint in status.endpoints:
        for address in endpoint.ips:
            route = misrouted.get(address)
            if route is not None and route.device not in reported:
                reported.add(route.device)
                if route.device:
                    yield codes.CONTAINERS_MISROUTED.finding(
                        address=address, device=route.device, bridge=bridge, rule=describe_ip_rule(route)
                    )
                else:
                    yield codes.CONTAINERS_UNROUTABLE.finding(address=address, error=route.error)


def describe_ip_rule(route: RouteLookup) -> str:
    """Return the clause that a message adds to a route which an ip rule has selected, as that of a VPN."""
    return f", because an ip rule selects table {route.table}" if route.is_policy_routed else ""


def _vxlan_source_findings(status: RouterStatus, facts: HostFacts) -> Iterator[Finding]:
    """Yield a finding for each failed VXLAN link on which this host sends from an IP that the peer does not expect."""
    known = local_underlay_ips(status)
    for link in status.links:
        remote, own = link.remote_ip, known.get(link.peer)
        if remote is None or own is None or LinkCondition.VXLAN_FAILED not in link.condition_codes:
            continue
        source = facts.routes_by_destination.get(remote, RouteLookup()).source
        if (
            source not in (None, own) and facts.routes_by_destination.get(own, RouteLookup()).device == "lo"
        ):  # otherwise it is NAT
            yield codes.VXLAN_SOURCE_MISMATCH.finding(other_host=link.host, peer=link.nickname, source=source, own=own)


def local_underlay_ips(status: RouterStatus) -> dict[str, IPAddress]:
    """Return this host's address in the mesh connection of each peer, by peer name."""
    return {
        peer.name: peer.local_ip_seen_by_peer
        for peer in status.peers[:MAX_PEERS]
        if peer.local_ip_seen_by_peer is not None
    }


def _underlay_mtu_findings(status: RouterStatus, facts: HostFacts) -> Iterator[Finding]:
    """Yield the underlay interfaces whose MTU is too small for VXLAN."""
    reported: set[str] = set()
    for link in status.links:
        remote = link.remote_ip
        device = facts.routes_by_destination.get(remote, RouteLookup()).device if remote is not None else ""
        needed = status.bridge.mtu + VXLAN_BYTES[4 if remote is None else remote.version]
        if (
            device in reported
            or not 0 < facts.mtu_by_device.get(device, 0) < needed
            or not (LinkCondition.VXLAN_FAILED in link.condition_codes or link.mode in PLAIN)
        ):
            continue
        reported.add(device)
        yield codes.UNDERLAY_MTU_TOO_SMALL.finding(device=device, mtu=facts.mtu_by_device[device], needed=needed)


def peer_hosts_by_underlay_ip(status: RouterStatus) -> dict[IPAddress, Host]:
    """Return the hosts that this host has a link or a mesh connection to, by underlay IP.

    Failing outbound connections count, because a relayed link does not show the peer's underlay IP. Rejected inbound
    connections are skipped, because any client, including a container, can cause them.
    """
    candidates = [(link.remote_ip, link.host) for link in status.links]
    candidates += [
        (connection.remote_ip, status.find_host(connection.nickname))
        for connection in status.connections
        if connection.is_outbound or connection.state != "failed"
    ]
    hosts: dict[IPAddress, Host] = {}
    for remote_ip, host in candidates:
        if remote_ip is not None and len(hosts) < MAX_PEERS:
            hosts[remote_ip] = hosts.get(remote_ip) or host
    return hosts


def hosts_by_underlay_ip(status: RouterStatus) -> dict[IPAddress, Host]:
    """Return each host, including this host, by underlay IP."""
    return peer_hosts_by_underlay_ip(status) | dict.fromkeys(local_underlay_ips(status).values(), status.host)


def peer_route_findings(status: RouterStatus, remote: IPAddress, route: RouteLookup, name: Host) -> Iterator[Finding]:
    """Yield a finding if the route to another host is missing, or uses the weave bridge or an unexpected interface.

    Neither is an error while traffic flows: a peer may have unroutable addresses, and a VPN may carry a link.
    """
    host = f"{name} at {remote}" if name else f"{remote}"
    link = next((link for link in status.links if link.remote_ip == remote), None)
    if not route.device:
        is_connected = len(status.peers) > 1 and all(peer.is_reachable for peer in status.peers)
        is_unused = link is None and route.errno == errno.ENETUNREACH and is_connected
        yield codes.PEER_UNROUTABLE.finding(other_host=name, host=host, error=route.error, remote=remote).qualified_if(
            is_unused, Qualifier.HARMLESS
        )
        return
    is_local = route.device == "lo" and route.table == LOCAL_TABLE
    if route.device == status.bridge.name or (route.connected_subnet_device not in ("", route.device) and not is_local):
        on_link = (
            f", although the peer is on-link on {route.connected_subnet_device}"
            if route.connected_subnet_device
            else ""
        )
        is_harmless = route.device not in (status.bridge.name, "lo") and _is_link_healthy(status, link)
        yield codes.PEER_MISROUTED.finding(
            other_host=name, host=host, device=route.device, on_link=on_link, remote=remote
        ).qualified_if(is_harmless, Qualifier.HARMLESS)


def _is_link_healthy(status: RouterStatus, link: PeerLink | None) -> bool:
    return (
        link is not None
        and link.is_tunnel_up
        and status.is_reachable(link.peer)
        and LinkCondition.VXLAN_FAILED not in link.condition_codes
    )


def _ping_limit_findings(status: RouterStatus, facts: HostFacts) -> Iterator[Finding]:
    """Yield a finding if the host's firewall or kernel would distort the measurement of its links, which uses ping."""
    rules = facts.host_netns.firewall_ruleset
    if int(facts.host_netns.sysctls.get(ICMP_RATE_MASK, 0)) & 1:
        yield codes.PING_LIMITED.finding(cause=f"net.{ICMP_RATE_MASK} limits the rate of echo replies")
    for address in status.bridge.addresses:
        ping = TracedPacket("icmp", 0, int_to_address(address.version, 0), address.ip)
        inbound = (HookPoint(("bridge",), "input"), *input_hooks(address.version, status.bridge.name))
        outbound = output_hooks(address.version, status.bridge.name)
        if limit := (
            find_rule_limiting_pings(rules, ping, inbound)
            or find_rule_limiting_pings(
                rules, replace(ping, source=ping.destination, destination=ping.source), outbound
            )
            or find_rule_limiting_pings(rules, ping.reply_packet, outbound)
        ):
            yield codes.PING_LIMITED.finding(cause=explanation.describe_drop(limit, "some pings"))


def bridge_port_findings(port: BridgePort, container: str) -> Iterator[Finding]:
    """Yield a finding if a bridge port does not forward. `container` is the name to use if the port is a veth."""
    is_veth = port.name.startswith(CONTAINER_PORT)
    if is_veth and port.is_isolated:
        yield codes.BRIDGE_PORT_ISOLATED.finding(port=port.name, container=container)
        return
    category = "container" if is_veth else "forwarding"
    affected = f"{container} is" if is_veth else "other hosts are"
    if not port.is_up:
        yield codes.BRIDGE_PORT_DOWN.finding(category=category, port=port.name, affected=affected)
    elif not port.is_forwarding:
        yield codes.BRIDGE_PORT_BLOCKED.finding(category=category, port=port.name, affected=affected)


# -- processes and disk -----------------------------------------------------------------------------------------------


def process_and_disk_findings(facts: HostFacts, *, is_sleeve_in_use: bool = True) -> Iterator[Finding]:
    """Yield the findings about weave's processes: state, file descriptors, disk and CPU."""
    if facts.router_process is not None:
        yield from _process_findings("router", facts.router_process)
    if facts.sleeve_process is not None:
        for finding in _process_findings("sleeve", facts.sleeve_process):
            yield finding.qualified_if(not is_sleeve_in_use, Qualifier.UNUSED)
    if facts.disk is not None and facts.disk.is_read_only:
        yield codes.DISK_READ_ONLY.finding(path=facts.disk.path)
    elif facts.disk is not None and facts.disk.free_bytes < MIN_FREE_BYTES:
        yield codes.DISK_FULL.finding(path=facts.disk.path, free_mib=facts.disk.free_bytes >> 20).qualified_if(
            facts.disk.free_bytes >= FULL_FREE_BYTES, Qualifier.DEGRADED
        )
    if facts.router_scheduling_delay_s > MAX_DELAY_S:
        yield codes.CPU_STARVED.finding(delay_s=facts.router_scheduling_delay_s)
    if facts.is_npc_stopped:
        yield codes.NPC_STOPPED.finding()


def _process_findings(name: str, process: ProcessFacts) -> Iterator[Finding]:
    if process.state in ("T", "t"):
        yield codes.PROCESS_STOPPED.finding(category=name, name=name, pid=process.pid)
    elif process.state == "D":
        yield codes.PROCESS_BLOCKED.finding(category=name, name=name, pid=process.pid)
    if process.open_file_limit and process.open_files >= MAX_USAGE * process.open_file_limit:
        yield codes.FILE_LIMIT_REACHED.finding(
            category=name, name=name, pid=process.pid, open_files=process.open_files, file_limit=process.open_file_limit
        ).qualified_if(process.open_files < FULL_USAGE * process.open_file_limit, Qualifier.DEGRADED)

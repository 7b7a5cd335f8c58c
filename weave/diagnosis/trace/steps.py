"""Check each setting on the path of a packet from a local endpoint, one step at a time. No I/O.

Each step compares the desired state, which gossip describes, with the actual state of the kernel. A failed step is
`BROKEN` and has a fix. A step that is degraded, or that this host cannot verify, is a `WARNING`.

    container -> admission -> route -> neighbour -> forwarding -> firewall -> link -> service
"""

from collections.abc import Iterator
from dataclasses import replace
from shlex import quote

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Finding, Qualifier
from weave.api.report import MODE_NONE, MODE_SLEEVE, PLAIN, LinkCondition
from weave.diagnosis.facts import TCP_IDLE_TIMEOUT, HostFacts, NetnsFactsForDestination
from weave.diagnosis.findings.containers import container_findings, containers_by_ip, stuck_recv_queue_finding
from weave.diagnosis.findings.hosts.host import idle_timeout_findings, process_and_disk_findings
from weave.diagnosis.findings.hosts.mesh import WARNING_LOSS_PERCENT, link_loss_remedy, sleeve_no_reply_finding
from weave.diagnosis.findings.hosts.underlay import tc_and_xfrm_findings
from weave.diagnosis.status import PeerLink
from weave.diagnosis.trace.endpoints import underlay_ip_of
from weave.diagnosis.trace.filters import packet_filter_steps
from weave.diagnosis.trace.path import TraceContext
from weave.diagnosis.trace.routes import route_steps, unassigned_address_step
from weave.model.addresses import ip_network
from weave.net.bridge import dns_port
from weave.net.model import ContainerLinkState, NextHop

MAX_PORTS_SHOWN = 8


def trace_steps(path: TraceContext) -> Iterator[Finding]:
    """Yield all trace steps, in the order of the packet's path."""
    kernel, src, dst = path.kernel_state, path.src, path.dst
    yield from [_bridge_step(path)] if src.is_host else _container_steps(path)
    if not kernel.are_ips_admitted_by_npc:
        yield codes.NOT_ADMITTED.finding(source=src.display_name)
    yield from route_steps(path)
    if dst.overlay_endpoint is None:
        yield unassigned_address_step(path)
    elif kernel.next_hop is not None:
        mac = dst.overlay_endpoint.mac
        yield from _static_neighbour_steps(path, mac)
        if dst.is_local:
            yield codes.SAME_HOST.finding(destination=dst.display_name)
        else:
            yield from (
                _neighbour_step(path, kernel.next_hop, mac),
                _fdb_step(path, kernel.next_hop, mac),
                _peer_link_step(path),
            )
    yield from packet_filter_steps(path)
    yield from _non_firewall_loss_steps(path)
    yield from _idle_timeout_steps(path) if path.flow.protocol == "tcp" else ()
    if kernel.sender_netns_facts is not None and path.flow.expects_local_listener and not path.src.is_forwarder:
        yield _listener_step(path, kernel.sender_netns_facts)


def _idle_timeout_steps(path: TraceContext) -> Iterator[Finding]:
    """Yield a step for a short conntrack timeout on the host, which NATs external traffic, or in the container."""
    host, netns = path.kernel_state.host_netns_facts, path.kernel_state.sender_netns_facts
    if host is not None:
        yield from idle_timeout_findings(int(host.sysctls.get(TCP_IDLE_TIMEOUT, 0)), "this host")
    if netns is not None and not path.src.is_host:
        where = f"the interface of {path.src.display_name}"
        yield from map(path.prefix_command_with_nsenter, idle_timeout_findings(netns.tcp_idle_timeout_s, where))


def _non_firewall_loss_steps(path: TraceContext) -> Iterator[Finding]:
    """Yield the causes of packet loss other than firewalls: a stopped sleeve, tc filters, qdiscs and IPsec."""
    kernel, host = path.kernel_state, path.status.host
    yield from process_and_disk_findings(HostFacts(sleeve_process=kernel.sleeve_process))
    yield from map(path.prefix_command_with_nsenter, tc_and_xfrm_findings(host, kernel.container_tc_and_xfrm))
    yield from tc_and_xfrm_findings(host, kernel.host_tc_and_xfrm)


# -- the interface ----------------------------------------------------------------------------------------------------


def _bridge_step(path: TraceContext) -> Finding:
    bridge, address = path.status.bridge, path.src.address
    if address in path.bridge_addresses:
        return codes.BRIDGE_OK.finding(bridge=bridge.name, address=address, mtu=bridge.mtu)
    return codes.BRIDGE_ADDRESS_MISSING.finding(
        bridge=bridge.name, address=address, prefix_length=(path.src.subnet or ip_network(address)).prefixlen
    )


def _container_steps(path: TraceContext) -> Iterator[Finding]:
    src, inside, name = path.src, path.kernel_state.container_link, path.sender_interface
    container_id = quote(src.overlay_endpoint.container_id if src.overlay_endpoint else "")
    if inside is None and path.kernel_state.read_error:
        yield codes.CONTAINER_NOT_INSPECTED.finding(source=src.display_name, read_error=path.kernel_state.read_error)
    elif inside is None:
        yield codes.INTERFACE_MISSING.finding(interface=name, source=src.display_name, container_id=container_id)
    else:
        yield from list(_interface_misconfiguration_steps(path, inside)) or [
            codes.INTERFACE_OK.finding(interface=name, address=src.address, mac=inside.mac, actual_mtu=inside.mtu)
        ]


def _interface_misconfiguration_steps(path: TraceContext, inside: ContainerLinkState) -> Iterator[Finding]:
    """Yield a trace step, with a fix, for each wrong setting of a container's weave interface."""
    kernel, mtu = path.kernel_state, path.status.bridge.mtu
    if not inside.on_bridge:
        yield codes.VETH_NOT_ON_BRIDGE.finding(host_interface=inside.host_interface, source=path.src.display_name)
    if kernel.container_facts is None or kernel.sender_netns_facts is None:
        return
    same_family = frozenset(
        address for address in kernel.container_facts.addresses if address.version == path.src.address.version
    )
    state = replace(
        kernel.container_facts.interface_state,
        addresses=frozenset(
            address
            for address in kernel.container_facts.interface_state.addresses
            if address.version == path.src.address.version
        ),
    )
    yield from container_findings(
        NO_HOST,
        [replace(kernel.container_facts, addresses=same_family, interface_state=state)],
        containers_by_ip(path.status),
        mtu=mtu,
        is_guarded=kernel.has_source_guard,
        source=kernel.sender_netns_facts.route.source,
    )
    if inside.mtu < min(mtu, kernel.container_facts.host_veth_name_and_mtu[1]):
        yield codes.MTU_TOO_SMALL.finding(
            interface=path.sender_interface, actual_mtu=inside.mtu, mtu=mtu, nsenter=path.nsenter_prefix
        )


# -- neighbour, FDB and link ------------------------------------------------------------------------------------------


def _static_neighbour_steps(path: TraceContext, mac: str) -> Iterator[Finding]:
    """Yield a step for each permanent neighbour entry of the sender that has a wrong MAC."""
    for neighbour in (
        path.kernel_state.sender_netns_facts.neighbours if path.kernel_state.sender_netns_facts is not None else ()
    ):
        if neighbour.address == path.dst.address and neighbour.mac != mac:
            yield codes.STATIC_NEIGHBOUR_WRONG.finding(
                source=path.src.display_name,
                address=neighbour.address,
                actual_mac=neighbour.mac,
                destination=path.dst.display_name,
                mac=mac,
                nsenter=path.nsenter_prefix,
                device=neighbour.device,
            )


def _neighbour_step(path: TraceContext, entries: NextHop, mac: str) -> Finding:
    address = path.dst.address
    protocol = "ARP" if address.version == 4 else "ND"
    if entries.neighbour is None:
        return codes.NEIGHBOUR_MISSING.finding(protocol=protocol, address=address)
    if entries.neighbour != mac:
        return codes.NEIGHBOUR_WRONG.finding(
            protocol=protocol, address=address, neighbour=entries.neighbour, destination=path.dst.display_name, mac=mac
        )
    return codes.NEIGHBOUR_OK.finding(protocol=protocol, address=address, mac=mac)


def _fdb_step(path: TraceContext, entries: NextHop, mac: str) -> Finding:
    link, expected = path.peer_link, underlay_ip_of(path.status, path.dst)
    if entries.device is None:
        return codes.FDB_ENTRY_MISSING.finding(mac=mac)
    by_sleeve = (
        link is not None and link.mode == MODE_SLEEVE and LinkCondition.KERNEL_PATH_KEPT not in link.condition_codes
    )
    if (entries.vtep is None) != by_sleeve:
        mode = "unknown" if link is None else link.mode
        return codes.FDB_MODE_MISMATCH.finding(mac=mac, device=entries.device, mode=mode)
    if link is not None and link.mode in PLAIN and expected is not None and entries.vtep not in (None, expected):
        return codes.FDB_ENTRY_WRONG.finding(mac=mac, vtep=entries.vtep, host=path.dst.host, expected=expected)
    towards = "" if entries.vtep is None else f" to {entries.vtep}"
    return codes.FDB_OK.finding(mac=mac, device=entries.device, towards=towards)


def _peer_link_step(path: TraceContext) -> Finding:
    host, link = path.dst.host, path.peer_link
    if link is None:
        return codes.PEER_LEFT.finding(host=host)
    if link.mode == MODE_NONE:
        return codes.NO_LINK.finding(host=host, reason=link.mode_reason)
    if not link.is_tunnel_up:
        is_starting = LinkCondition.SLEEVE_STARTING in link.condition_codes
        return sleeve_no_reply_finding(link, path.status.control_port).qualified_if(is_starting, Qualifier.UNCONFIRMED)
    summary = _summarise_link(link)
    if not path.status.is_reachable(link.peer):
        return codes.LINK_WITHOUT_ROUTER.finding(host=host, summary=summary)
    if (link.loss_percent or 0) >= WARNING_LOSS_PERCENT:
        remedy = link_loss_remedy(link, path.status.control_port)
        return codes.LINK_LOSSY.finding(loss_percent=link.loss_percent, host=host, summary=summary, remedy=remedy)
    return codes.LINK_OK.finding(summary="; ".join(filter(None, (summary, link.mode_reason))))


def _summarise_link(link: PeerLink) -> str:
    towards = link.address if LinkCondition.RELAYED in link.condition_codes else f"to {link.address}"
    rtt = "" if link.rtt_ms is None else f", RTT {link.rtt_ms:g} ms"
    loss = "" if link.loss_percent is None else f", loss {link.loss_percent:g}%"
    return f"{link.mode} {towards}, MTU {link.mtu}{rtt}{loss}"


def _listener_step(path: TraceContext, netns: NetnsFactsForDestination) -> Finding:
    flow, display_name = path.flow, path.src.display_name
    ports = (flow.port, dns_port.LISTEN_PORT) if path.src.is_host and flow.port == dns_port.PORT else (flow.port,)
    listeners = [
        listener for listener in netns.listeners if listener.protocol == flow.protocol and listener.port in ports
    ]
    stuck = next(
        (listener for listener in listeners if listener.is_stuck and listener.serves_address(path.src.address)), None
    )
    if stuck is not None:
        return stuck_recv_queue_finding(NO_HOST, display_name, stuck)
    if any(listener.serves_address(path.src.address) for listener in listeners):
        return codes.LISTENER_OK.finding(container=display_name, flow=flow.display_name)
    if listeners:
        addresses = ", ".join(
            f"[{listener.address}]" if listener.address.version == 6 else f"{listener.address}"
            for listener in listeners
        )
        return codes.LISTENER_WRONG_ADDRESS.finding(
            container=display_name, flow=flow.display_name, addresses=addresses, address=path.src.address
        )
    others = sorted(
        {
            listener.port
            for listener in netns.listeners
            if listener.protocol == flow.protocol and not listener.address.is_loopback
        }
    )
    known = f" (open ports: {', '.join(map(str, others[:MAX_PORTS_SHOWN]))})" if others else ""
    return codes.LISTENER_MISSING.finding(flow=flow.display_name, container=display_name, open_ports=known)

"""Find the container firewall rules, host firewall rules and bridge port settings that drop a packet. No I/O.

container:  the output and input hooks of its weave interface
host:       the bridge hooks between the two ports; also the IP hooks if bridge-nf-call-iptables is set
underlay:   the tunnel's UDP packets to and from the remote host
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.facts import HostNetnsFacts, RouteLookup
from weave.diagnosis.findings.hosts.host import BRIDGE_NF_CALL, EXTERNAL, bridge_port_findings
from weave.diagnosis.firewall.explanation import build_mark_accept_command, describe_rule
from weave.diagnosis.firewall.owners import defer_to_chain_owner
from weave.diagnosis.firewall.required_flows import (
    IP,
    RequiredFlow,
    client_specific_drop_findings,
    firewall_findings,
    forward_hooks,
    forward_hooks_after_nat,
    input_hooks,
    output_hooks,
    tunnel_flows,
    wireguard_flows,
)
from weave.diagnosis.trace.endpoints import endpoint_at, underlay_ip_of
from weave.diagnosis.trace.path import TraceContext
from weave.nft.foreign.evaluator import (
    HookPoint,
    TracedPacket,
    find_unevaluated_rule,
    is_markless_reverse_path_match,
    is_reverse_path_match,
    is_socket_owner_match,
    is_source_mac_match,
)
from weave.nft.foreign.ruleset import FirewallRuleset
from weave.nft.hooks import EGRESS, VIP_DNAT, VIP_SNAT, priority_of
from weave.nft.marks import RP_FILTER_MARKS

ABOVE_ALL_PRIORITIES = 1 << 31
HTTPS_PORT = 443


def packet_filter_steps(path: TraceContext) -> Iterator[Finding]:
    """Yield a step for each rule or port setting that drops the packet, or one `ok` step if there is none."""
    kernel = path.kernel_state
    if kernel.host_netns_facts is None or (kernel.sender_netns_facts is None and not path.src.is_host):
        yield codes.FIREWALL_NOT_CHECKED.finding()
        return
    steps = [*_bridge_port_steps(path, kernel.host_netns_facts)]
    if kernel.sender_netns_facts is not None and not path.src.is_host:
        rules = kernel.sender_netns_facts.firewall_ruleset
        if not path.flow.all_probes_succeeded:
            inner_flows = _sender_netns_flows(path)
            steps += map(path.prefix_command_with_nsenter, firewall_findings(rules, inner_flows))
            steps += map(path.prefix_command_with_nsenter, client_specific_drop_findings(rules, inner_flows))
        steps += _socket_owner_rule_steps(path, rules)
    uplink = (kernel.host_netns_facts.route_to_external_ip or RouteLookup()).device
    flows: list[RequiredFlow] = []
    if path.dst.overlay_endpoint:
        flows = [*_bridged_flows(path, kernel.host_netns_facts)]
    elif uplink and not _bypasses_host_routing(path):
        flows = [*_external_flows(path, uplink)]
    steps += _reverse_path_steps(path, kernel.host_netns_facts, uplink)
    steps += firewall_findings(
        kernel.host_netns_facts.firewall_ruleset, [*flows, *_underlay_flows(path, kernel.host_netns_facts)]
    )
    steps += _source_mac_steps(kernel.host_netns_facts.firewall_ruleset, flows)
    if not path.flow.all_probes_succeeded:
        flows += _host_output_flows(path, uplink)
        steps += client_specific_drop_findings(kernel.host_netns_facts.firewall_ruleset, flows)
    yield from steps or [codes.FIREWALL_OK.finding(source=path.src.display_name)]


def _bypasses_host_routing(path: TraceContext) -> bool:
    """Return whether a container sends the request to another container, or not to a bridge of this host."""
    netns = path.kernel_state.sender_netns_facts
    if netns is None or path.src.is_host or path.flow.is_return_path or path.kernel_state.foreign_interface:
        return False
    next_hop = netns.route.gateway and endpoint_at(path.status, netns.route.gateway).overlay_endpoint
    return netns.route.device not in ("", path.sender_interface) or bool(next_hop and not next_hop.is_host)


def _host_output_flows(path: TraceContext, uplink: str) -> list[RequiredFlow]:
    """Return the packet that a process of this host sends to an external address, if this host is the client."""
    if not (path.src.is_host and uplink) or path.flow.is_return_path or path.flow.transit_container_ip:
        return []
    return [RequiredFlow(path.packet, output_hooks(path.src.address.version, uplink), path.packet.display_name)]


def _socket_owner_rule_steps(path: TraceContext, rules: FirewallRuleset) -> list[Finding]:
    """Return a warning if a filter or NAT rule of the client may treat its processes and the probes differently."""
    hook = HookPoint(
        IP[path.src.address.version], "output", oif=path.sender_interface, weave_nat_priority=ABOVE_ALL_PRIORITIES
    )
    if path.flow.is_return_path or not (
        rule := find_unevaluated_rule(rules, path.packet, [hook], is_socket_owner_match)
    ):
        return []
    return [
        codes.FIREWALL_MATCHES_USER.finding(
            container=path.src.display_name, flow=path.flow.display_name, rule=describe_rule(rule)
        )
    ]


def _source_mac_steps(rules: FirewallRuleset, flows: Iterable[RequiredFlow]) -> list[Finding]:
    """Return a warning if the host filters the requests of external clients by source MAC."""
    for flow in flows:
        if flow.has_non_container_source and (
            rule := find_unevaluated_rule(rules, flow.packet, flow.hooks, is_source_mac_match)
        ):
            return [codes.FIREWALL_FILTERS_MAC.finding(rule=describe_rule(rule))]
    return []


def _reverse_path_steps(path: TraceContext, host: HostNetnsFacts, uplink: str) -> list[Finding]:
    """Return a warning if a reverse path filter may drop what the owner of a VIP or an egress IP bridges to this host.

    The router's ip rules let these packets pass only a filter that uses the packet mark. No ip rule helps the
    LAN probes of this host itself, which come back over the bridge with a local source.
    """
    flow, version = path.flow, path.src.address.version
    if flow.all_probes_succeeded or path.src.is_host or path.dst.overlay_endpoint:
        return []
    is_bridged = not (flow.lan_ingress_ip_and_port or flow.transit_container_ip) and (
        flow.is_return_path or path.egress_ip
    )
    if not is_bridged or not host.is_sysctl_enabled(BRIDGE_NF_CALL[version]):
        return []
    packet = replace(path.packet.reply_packet, is_asymmetric=True)
    hook = HookPoint(IP[version], "prerouting", path.bridge_name)
    if rule := find_unevaluated_rule(host.firewall_ruleset, packet, [hook], is_markless_reverse_path_match):
        cause = (
            f"the reverse path filter {describe_rule(rule)} ignores the packet mark, and drops "
            f"{packet.display_name} from {packet.source} that another host forwards"
        )
        command = build_mark_accept_command(rule, sum(mark.bits for mark in RP_FILTER_MARKS[version]), path.bridge_name)
        return [defer_to_chain_owner(codes.FIREWALL_MAY_DROP.finding(cause=cause, command=command), rule)]
    rule = find_unevaluated_rule(host.firewall_ruleset, packet, [hook], is_reverse_path_match)
    if rule is None or uplink != "lo":
        return []
    if version == 6 and priority_of(VIP_SNAT, "hide_source") < rule.chain.priority < priority_of(
        VIP_SNAT, "restore_source"
    ):
        return []
    return [
        codes.FIREWALL_MATCHES_CLIENT.finding(
            place="the host's firewall",
            flow=packet.display_name,
            rule=f"the reverse path filter {describe_rule(rule)} drops the host's own address {packet.source}",
        )
    ]


def _sender_netns_flows(path: TraceContext) -> list[RequiredFlow]:
    """Return the packet that leaves the container or host, and the reply that enters it."""
    packet, version, peer = path.packet, path.src.address.version, path.dst.display_name
    device, container = (path.bridge_name, "") if path.src.is_host else ("", path.src.display_name)
    foreign = path.kernel_state.foreign_interface
    interface = path.sender_interface if foreign is None else foreign.name
    return [
        RequiredFlow(
            packet,
            output_hooks(version, interface),
            f"{packet.display_name} to {peer}",
            oif=device,
            container=container,
        ),
        RequiredFlow(
            packet.reply_packet,
            input_hooks(version, interface),
            f"{packet.reply_packet.display_name} from {peer}",
            iif=device,
            container=container,
            has_non_container_source=path.flow.is_return_path and (path.dst.is_host or not path.dst.is_on_overlay),
        ),
    ]


# -- through the host -------------------------------------------------------------------------------------------------


def _bridged_flows(path: TraceContext, host: HostNetnsFacts) -> Iterator[RequiredFlow]:
    """Yield the simulated request and reply packets that traverse this host's bridge."""
    iif_port = (
        path.bridge_name
        if path.kernel_state.container_link is None
        else path.kernel_state.container_link.host_interface
    )
    oif_port, version = path.kernel_state.output_bridge_port, path.src.address.version
    subnet = path.src.subnet if path.dst.address in (path.src.subnet or ()) else None
    yield from _sender_netns_flows(path) if path.src.is_host else ()
    for packet, iif, oif in ((path.packet, iif_port, oif_port), (path.packet.reply_packet, oif_port, iif_port)):
        what = f"{packet.display_name} between containers"
        hook = "input" if oif == path.bridge_name else "forward"
        if iif == path.bridge_name:
            hook = "output"
        yield RequiredFlow(
            packet,
            (
                HookPoint(("netdev",), "ingress", iif=iif),
                HookPoint(("bridge",), "prerouting", iif=iif),
                HookPoint(("bridge",), hook, iif=iif, oif=oif),
                HookPoint(("bridge",), "postrouting", oif=oif),
            ),
            what,
            bridged_subnet=subnet,
        )
        if hook == "forward" and host.is_sysctl_enabled(BRIDGE_NF_CALL[version]):
            yield RequiredFlow(
                packet,
                forward_hooks(version, path.bridge_name, path.bridge_name),
                what,
                f", and {BRIDGE_NF_CALL[version].partition('.')[2]} is 1",
                iif=path.bridge_name,
                oif=path.bridge_name,
                bridged_subnet=subnet,
            )


def _external_flows(path: TraceContext, uplink: str) -> Iterator[RequiredFlow]:
    """Yield the simulated packets between an external address and this host, or a container behind this host."""
    flow, version, bridge = path.flow, path.src.address.version, path.bridge_name
    outbound = replace(path.packet, source=flow.transit_container_ip or path.packet.source, is_masqueraded=True)
    # A firewall may block the LAN or the probes' port, and still allow what containers use an egress IP for.
    is_egress_sample = not (flow.is_explicit_port or flow.is_return_path) and bool(
        flow.transit_container_ip or path.egress_ip
    )
    egress_subnet = path.src.subnet if is_egress_sample else None
    https = TracedPacket("tcp", HTTPS_PORT, outbound.source, EXTERNAL[version], is_masqueraded=True)
    if flow.lan_ingress_ip_and_port is not None:
        request = TracedPacket(
            flow.protocol, flow.lan_ingress_ip_and_port[1], path.dst.address, flow.lan_ingress_ip_and_port[0]
        )
        before_dnat = (
            HookPoint(("netdev",), "ingress", uplink),
            HookPoint(IP[version], "prerouting", uplink, weave_nat_priority=priority_of(VIP_DNAT, "dnat_prerouting")),
        )
        yield RequiredFlow(
            request,
            before_dnat if flow.transit_container_ip else input_hooks(version, uplink),
            f"{request.display_name} to {request.destination}",
            iif=uplink,
            has_non_container_source=True,
        )
    elif flow.transit_container_ip is not None:
        hooks = (
            HookPoint(IP[version], "postrouting", oif=uplink, weave_nat_priority=priority_of(EGRESS, "snat_egress")),
        )
        yield RequiredFlow(outbound, hooks, f"{outbound.display_name} from {flow.transit_container_ip}", oif=uplink)
    if uplink == "lo" and not path.src.is_host:
        yield RequiredFlow(
            path.packet,
            input_hooks(version, bridge),
            f"{outbound.display_name} from {path.src.display_name}",
            iif=bridge,
        )
    elif (
        flow.transit_container_ip or not path.src.is_host or (flow.is_return_path and not flow.lan_ingress_ip_and_port)
    ):
        for packet, sample, iif, oif in (
            (outbound, https, bridge, uplink),
            (replace(outbound.reply_packet, is_masqueraded=True), https.reply_packet, uplink, bridge),
        ):
            is_to_runtime_bridge = packet.is_reply and path.kernel_state.foreign_interface is not None
            yield RequiredFlow(
                packet,
                (forward_hooks_after_nat if is_to_runtime_bridge else forward_hooks)(version, iif, oif),
                f"{packet.display_name} that this host forwards",
                is_routed_via_uplink=True,
                iif=iif,
                oif=oif,
                has_non_container_source=flow.is_return_path and not packet.is_reply,
                second_sample=None if egress_subnet is None else sample,
                egress_subnet=egress_subnet,
            )


def _bridge_port_steps(path: TraceContext, host: HostNetnsFacts) -> Iterator[Finding]:
    """Yield a step for each bridge port on the packet's path that is isolated, down or blocked."""
    if path.kernel_state.container_link is not None and not path.is_interface_down:
        for name, endpoint in (
            (path.kernel_state.container_link.host_interface, path.src),
            (path.kernel_state.output_bridge_port, path.dst),
        ):
            yield from (
                bridge_port_findings(host.bridge_ports[name], endpoint.display_name)
                if name in host.bridge_ports
                else ()
            )


# -- between the hosts ------------------------------------------------------------------------------------------------


def _underlay_flows(path: TraceContext, host: HostNetnsFacts) -> Iterator[RequiredFlow]:
    """Yield the outbound and inbound UDP flows of the tunnel to the remote host."""
    if path.peer_link is not None and (underlay_ip := underlay_ip_of(path.status, path.dst)) is not None:
        yield from tunnel_flows(
            path.peer_link,
            underlay_ip,
            host.peer_route or RouteLookup(),
            path.status.control_port,
            path.kernel_state.vxlan_port,
        )
        yield from wireguard_flows(path.peer_link, path.status.peer_name, path.kernel_state.vxlan_port)

"""Find what stops a host from forwarding for a runtime's bridge, such as `docker_gwbridge`. No I/O.

    container ── eth0, default route ── docker_gwbridge ── host ── uplink

This path carries the outbound connections and the published ports of Docker and Podman containers. An operator may
close a port, a destination or a container on purpose. So a drop is reported only if it is certain, and if it hits all
outbound connections or all published ports. It is an error only if it hits both.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.diagnosis.facts import HostNetnsFacts, RouteLookup, interface_forwarding_sysctl
from weave.diagnosis.findings.hosts.host import UNUSUAL_PORT, forwarding_findings
from weave.diagnosis.firewall import explanation
from weave.diagnosis.firewall.owners import defer_to_chain_owner
from weave.diagnosis.firewall.required_flows import forward_hooks, forward_hooks_after_nat
from weave.model.addresses import IPAddress, int_to_address
from weave.model.containers.runtime_containers import PublishedPort
from weave.nft.foreign.evaluator import FirewallDrop, HookPoint, TracedPacket, find_partial_and_full_drops, may_snat
from weave.nft.foreign.ruleset import FirewallRuleset

ANY_ADDRESS = int_to_address(4, 0)
"""The evaluator treats this address as unknown, so a rule for some external addresses causes no certain drop."""
SAMPLE_PORTS = (443, UNUSUAL_PORT)


@dataclass(frozen=True, slots=True)
class RoutedContainer:
    """A container whose IPv4 default route is this host's address on a runtime's bridge."""

    bridge: str
    address: IPAddress
    gateway: IPAddress
    published_ports: Sequence[PublishedPort] = ()


def runtime_bridge_findings(host: HostNetnsFacts, containers: Sequence[RoutedContainer]) -> list[Finding]:
    """Return a finding if the host does not forward for the containers of one bridge."""
    bridge, uplink = containers[0].bridge, (host.route_to_external_ip or RouteLookup()).device
    if disabled := forwarding_findings(host, 4):
        is_bridge_forwarding = host.is_sysctl_enabled(interface_forwarding_sysctl(bridge))
        return [disabled[0].qualified_if(is_bridge_forwarding, Qualifier.UNCONFIRMED)]
    if uplink in ("", "lo"):
        return []
    rules = host.firewall_ruleset
    return _firewall_findings(rules, containers, bridge, uplink) or _snat_findings(rules, containers, bridge, uplink)


def _snat_findings(
    rules: FirewallRuleset, containers: Sequence[RoutedContainer], bridge: str, uplink: str
) -> list[Finding]:
    address, postrouting = containers[0].address, HookPoint(("ip", "inet"), "postrouting", bridge, uplink)
    if (
        address.is_global
        or bridge == uplink
        or any(may_snat(rules, request, postrouting) for request in _outbound_requests(containers))
    ):
        return []
    return [codes.BRIDGE_NOT_MASQUERADED.finding(bridge=bridge, address=address)]


def _firewall_findings(
    rules: FirewallRuleset, containers: Sequence[RoutedContainer], bridge: str, uplink: str
) -> list[Finding]:
    requests = _outbound_requests(containers)
    inbound_hooks = forward_hooks_after_nat(4, uplink, bridge)
    request_drop = _find_drop_of_all(rules, requests, forward_hooks(4, bridge, uplink))
    reply_drop = _find_drop_of_all(rules, (request.reply_packet for request in requests), inbound_hooks)
    port_drop = _find_drop_of_all(rules, _published_port_requests(containers), inbound_hooks)
    outbound_drop = request_drop or reply_drop
    if port_drop and port_drop.rule is not None and not outbound_drop:
        return []  # a rule may reserve the published ports for a VPN
    drop = outbound_drop or port_drop
    if drop is None:
        return []
    victims = (("outbound connections", outbound_drop), ("published ports", port_drop))
    what = " and the ".join(name for name, own in victims if own and own.chain is drop.chain)
    commands = []
    if request_drop:
        commands.append(explanation.build_interface_accept_command(request_drop, bridge, uplink))
    if reply_drop:
        commands.append(explanation.build_established_accept_command(reply_drop, uplink, bridge))
    if port_drop:
        commands.append(explanation.build_dnat_accept_command(port_drop, uplink, bridge))
    finding = codes.FIREWALL_DROPS_ROUTED.finding(
        cause=explanation.describe_drop(drop, f"the {what} of the containers on {bridge}"), command="; ".join(commands)
    )
    finding = defer_to_chain_owner(finding, request_drop, reply_drop, port_drop)
    return [finding.qualified_if(not (outbound_drop and port_drop), Qualifier.UNCONFIRMED)]


def _outbound_requests(containers: Sequence[RoutedContainer]) -> list[TracedPacket]:
    """Return samples of outbound connections. The gateway's IP stands for the next container of the subnet."""
    sources = (*(container.address for container in containers), containers[0].gateway)
    return [TracedPacket("tcp", port, source, ANY_ADDRESS) for source in sources for port in SAMPLE_PORTS]


def _published_port_requests(containers: Sequence[RoutedContainer]) -> Iterable[TracedPacket]:
    """Return a request after DNAT for each published port. A port that is bound to one IP may not use the uplink."""
    return (
        TracedPacket(port.protocol, port.container_port, ANY_ADDRESS, container.address, is_dnated=True)
        for container in containers
        for port in container.published_ports
        if port.host_ip in (None, ANY_ADDRESS)
    )


def _find_drop_of_all(
    rules: FirewallRuleset, packets: Iterable[TracedPacket], hooks: Sequence[HookPoint]
) -> FirewallDrop | None:
    """Return the drop of the first packet, if the firewall certainly drops every packet."""
    first = None
    for packet in packets:
        _, drop = find_partial_and_full_drops(rules, packet, hooks)
        if drop is None or not drop.is_drop_certain:
            return None
        first = first or drop
    return first

"""Find the host firewall rules that block weave's traffic, and build the fix for each rule. No I/O."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Finding, Host, Qualifier
from weave.api.report import MODE_SLEEVE, MODE_VXLAN, MODE_WIREGUARD, PLAIN, LinkCondition
from weave.diagnosis.categories import LIMIT
from weave.diagnosis.facts import RouteLookup
from weave.diagnosis.firewall import explanation
from weave.diagnosis.firewall.owners import defer_to_chain_owner
from weave.diagnosis.status import PeerLink
from weave.model.addresses import IPAddress, IPNetwork, int_to_address
from weave.model.names import PeerName
from weave.net.crypt.keys import inner_address
from weave.net.model import WIREGUARD_DEVICE
from weave.nft.foreign.evaluator import (
    NAT_VERBS,
    FirewallDrop,
    HookPoint,
    TracedPacket,
    find_client_specific_drop,
    find_partial_and_full_drops,
)
from weave.nft.foreign.ruleset import FirewallRuleset

MAX_COMMANDS = 4
"""The maximum number of commands in one fix, which must fit into a message between routers."""
IP = {4: ("ip", "inet"), 6: ("ip6", "inet")}
_EXCEPTION_VERBS = ("accept", "return", "jump", "goto", "vmap")


@dataclass(frozen=True, slots=True)
class RequiredFlow:
    """A packet that the firewall must accept, with its netfilter hooks and a description for findings."""

    packet: TracedPacket
    hooks: tuple[HookPoint, ...]
    description: str
    impact: str = ""
    """A suffix for the text of the finding, such as the impact of the drop."""
    is_needed_for_connectivity: bool = True
    """Dropping this flow breaks connectivity, rather than degrading it."""
    iif: str = ""
    oif: str = ""
    last_port: int = 0
    """The last port of the range that the fix opens; 0 for a single port."""
    other_host: Host = NO_HOST
    """The other host, if the packet belongs to a link."""
    container: str = ""
    """The container whose firewall the packet passes; empty for the host's firewall."""
    has_non_container_source: bool = False
    """The source is an external client or a host, which the firewall may exclude on purpose."""
    bridged_subnet: IPNetwork | None = None
    """The subnet of both addresses, if the packet is bridged between containers."""
    is_routed_via_uplink: bool = False
    """The host routes the packet between the bridge and its uplink."""
    is_observed_to_pass: bool = False
    """The router sees this traffic pass, which refutes a drop that depends on rules that cannot be evaluated."""
    is_weave_dns_query: bool = False
    """The packet is the query of a container to weave DNS on this host."""
    second_sample: TracedPacket | None = None
    """Set if `packet` is only a sample of the traffic: a packet with another port and other addresses."""
    egress_subnet: IPNetwork | None = None
    """Set if `packet` tests an egress IP at an arbitrary port: the subnet whose outbound traffic the fix accepts."""


def firewall_findings(rules: FirewallRuleset, flows: Iterable[RequiredFlow]) -> Iterator[Finding]:
    """Yield a finding for each firewall rule that drops a flow that weave requires. Each rule is reported once."""
    if rules.is_incomplete:
        yield codes.FIREWALL_NOT_CHECKED.finding()
    dropped: dict[tuple[str, str, bool], list[tuple[FirewallDrop, RequiredFlow]]] = {}
    for flow in flows:
        partial, total = find_partial_and_full_drops(rules, flow.packet, flow.hooks)
        for drop in filter(None, (partial, total)):
            dropped.setdefault((drop.chain.display_name, str(drop.rule), drop is partial), []).append((drop, flow))
    for (_, _, is_partial), victims in dropped.items():
        drop, flow = max(victims, key=lambda victim: victim[1].is_needed_for_connectivity)
        finding = _drop_to_finding(rules, drop, flow, _firewall_accept_commands(rules, victims), is_partial=is_partial)
        yield finding if drop.is_connection_limit else defer_to_chain_owner(finding, drop)


def client_specific_drop_findings(rules: FirewallRuleset, flows: Iterable[RequiredFlow]) -> list[Finding]:
    """Return a warning for the first rule that drops a flow for some clients, which the evaluator cannot identify."""
    for flow in flows:
        if drop := find_client_specific_drop(rules, flow.packet, flow.hooks):
            place = f"in {flow.container}, " if flow.container else ""
            cause = f"{place}{explanation.describe_rule(drop)} drops {flow.description}"
            command = _firewall_accept_commands(rules, [(drop, flow)])
            return [defer_to_chain_owner(codes.FIREWALL_MAY_DROP.finding(cause=cause, command=command), drop)]
    return []


def _firewall_accept_commands(rules: FirewallRuleset, victims: Sequence[tuple[FirewallDrop, RequiredFlow]]) -> str:
    """Return the commands that accept all flows that one rule drops, so that the replies pass too.

    A rule that drops both directions between containers does not depend on the port, so its fix accepts the subnet.
    """
    directions = {(flow.bridged_subnet, flow.packet.is_reply) for _, flow in victims}
    commands = [
        explanation.build_subnet_accept_command(drop, flow.bridged_subnet, flow.iif, flow.oif)
        if flow.bridged_subnet is not None and (flow.bridged_subnet, not flow.packet.is_reply) in directions
        else explanation.build_outbound_accept_command(drop, flow.egress_subnet, flow.packet, flow.iif, flow.oif)
        if flow.egress_subnet is not None and not _spares_second_sample(rules, flow)
        else explanation.build_accept_command(drop, flow.packet, flow.iif, flow.oif, flow.last_port)
        for drop, flow in victims
    ]
    return "; ".join(list(dict.fromkeys(commands))[:MAX_COMMANDS])


def _drop_to_finding(
    rules: FirewallRuleset, drop: FirewallDrop, flow: RequiredFlow, command: str, *, is_partial: bool
) -> Finding:
    what = f"a share of {flow.description}" if is_partial else flow.description
    cause = (f"in {flow.container}, " if flow.container else "") + explanation.describe_drop(drop, what)
    if drop.is_connection_limit:
        return codes.CONNECTION_LIMIT.finding(cause=cause)
    if is_partial:
        return codes.FIREWALL_LIMIT.finding(other_host=flow.other_host, cause=cause, command=command)
    cause += flow.impact
    may_spare_egress = flow.egress_subnet is not None and _spares_second_sample(rules, flow)
    if not drop.is_drop_certain or may_spare_egress:
        return codes.FIREWALL_MAY_DROP.finding(
            category=LIMIT if flow.is_observed_to_pass else "", other_host=flow.other_host, cause=cause, command=command
        )
    if flow.is_weave_dns_query and drop.verdict not in ("notrack", *NAT_VERBS):
        return codes.DNS_BLOCKED_ON_HOST.finding(cause=cause, command=command)
    if drop.verdict in ("snat", "masquerade"):
        return codes.EGRESS_FOREIGN_SNAT.finding(cause=cause)
    is_optional = not flow.is_needed_for_connectivity or _may_be_intended(rules, drop, flow)
    return _certain_drop_finding(rules, drop, flow, cause, command).qualified_if(is_optional, Qualifier.UNUSED)


def _certain_drop_finding(
    rules: FirewallRuleset, drop: FirewallDrop, flow: RequiredFlow, cause: str, command: str
) -> Finding:
    if drop.verdict == "notrack":
        return codes.FIREWALL_NOTRACK.finding(cause=cause)
    if drop.verdict in NAT_VERBS:
        return codes.FIREWALL_FOREIGN_NAT.finding(cause=cause)
    if flow.has_non_container_source and _may_accept_other_source(rules, flow):
        source = flow.packet.source
        listing = f"{drop.chain.iptables_command}-save" if drop.chain.iptables_command else "nft list ruleset"
        if flow.is_routed_via_uplink:
            return codes.FIREWALL_DROPS_ROUTED_SOURCE.finding(cause=cause, source=source, command=listing)
        return codes.FIREWALL_DROPS_SOURCE.finding(cause=cause, source=source, command=listing)
    if flow.is_routed_via_uplink:
        return codes.FIREWALL_DROPS_ROUTED.finding(cause=cause, command=command)
    return codes.FIREWALL_DROPS.finding(other_host=flow.other_host, cause=cause, command=command)


def _may_be_intended(rules: FirewallRuleset, drop: FirewallDrop, flow: RequiredFlow) -> bool:
    """Return whether a rule that drops a sample packet may spare the real traffic.

    Examples are a rule for one port or one container, and the last rule of an allow list.
    """
    if flow.second_sample is None or flow.egress_subnet is not None:
        return False
    earlier = takewhile(lambda rule: rule is not drop.rule, drop.chain.rules)
    has_exceptions = any(verb in expression for rule in earlier for expression in rule for verb in _EXCEPTION_VERBS)
    return has_exceptions or not drop.chain.hook or _spares_second_sample(rules, flow)


def _spares_second_sample(rules: FirewallRuleset, flow: RequiredFlow) -> bool:
    return find_partial_and_full_drops(rules, flow.second_sample or flow.packet, flow.hooks)[1] is None


def _may_accept_other_source(rules: FirewallRuleset, flow: RequiredFlow) -> bool:
    """Return whether the firewall may accept the same packet from another source address."""
    from_any_source = replace(flow.packet, source=int_to_address(flow.packet.source.version, 0))
    return not any(
        drop and drop.is_drop_certain for drop in find_partial_and_full_drops(rules, from_any_source, flow.hooks)
    )


def input_hooks(version: int, device: str) -> tuple[HookPoint, ...]:
    """Return the hooks that a packet to this host traverses."""
    return (
        HookPoint(("netdev",), "ingress", device),
        HookPoint(IP[version], "prerouting", device),
        HookPoint(IP[version], "input", device),
    )


def output_hooks(version: int, device: str) -> tuple[HookPoint, ...]:
    """Return the hooks that a packet from this host traverses."""
    return HookPoint(IP[version], "output", oif=device), HookPoint(IP[version], "postrouting", oif=device)


def forward_hooks(version: int, iif: str, oif: str) -> tuple[HookPoint, ...]:
    """Return the hooks that a forwarded packet traverses."""
    return (
        HookPoint(IP[version], "prerouting", iif),
        HookPoint(IP[version], "forward", iif, oif),
        HookPoint(IP[version], "postrouting", oif=oif),
    )


def forward_hooks_after_nat(version: int, iif: str, oif: str) -> tuple[HookPoint, ...]:
    """Return the hooks at which a packet to a container on a runtime's bridge has the container's IP.

    Docker's raw table drops packets to that IP, which a packet has only after DNAT, or after its SNAT is undone.
    """
    return forward_hooks(version, iif, oif)[1:]


def tunnel_flows(
    link: PeerLink, remote: IPAddress, route: RouteLookup, port: int, vxlan_port: int
) -> Iterator[RequiredFlow]:
    """Yield the UDP flows of a link, in both directions. A link that fell back from VXLAN to sleeve needs both."""
    is_sleeve, peer = link.mode == MODE_SLEEVE, link.host
    local = route.source or int_to_address(remote.version, 0)
    tunnels = [(MODE_SLEEVE, port)] if is_sleeve else []
    if link.mode in PLAIN or (is_sleeve and LinkCondition.VXLAN_FAILED in link.condition_codes):
        tunnels.append((MODE_VXLAN, vxlan_port))
    for name, number in tunnels:
        is_in_use = not is_sleeve or name == MODE_SLEEVE
        note = "" if is_in_use else ", so container traffic uses the slower sleeve tunnel"
        # The sleeve uses one port at both ends, so a stateful firewall passes it if either end may send.
        is_established = name == MODE_SLEEVE and link.rtt_ms is not None
        for source, destination, hooks, direction in (
            (remote, local, input_hooks(remote.version, route.device), "from"),
            (local, remote, output_hooks(remote.version, route.device), "to"),
        ):
            yield RequiredFlow(
                TracedPacket("udp", number, source, destination, is_established=is_established),
                hooks,
                f"UDP {number} ({name}) {direction} {peer}",
                note,
                is_in_use,
                last_port=vxlan_port + 1,
                other_host=peer,
                is_observed_to_pass=is_in_use and link.is_tunnel_up,
            )


def wireguard_flows(link: PeerLink, local_peer: str, vxlan_port: int) -> Iterator[RequiredFlow]:
    """Yield the VXLAN flows inside WireGuard, which pass the host's firewall with the addresses of the tunnel."""
    is_in_use = link.mode == MODE_WIREGUARD
    if not is_in_use and LinkCondition.WIREGUARD_FAILED not in link.condition_codes:
        return
    local = inner_address(PeerName(local_peer))
    remote = inner_address(PeerName(link.peer))
    inbound = RequiredFlow(
        TracedPacket("udp", vxlan_port, remote, local),
        input_hooks(6, WIREGUARD_DEVICE),
        f"UDP {vxlan_port} (VXLAN inside WireGuard) from {link.nickname}",
        "" if is_in_use else f", so the link has fallen back to {link.mode}",
        is_in_use,
        iif=WIREGUARD_DEVICE,
        other_host=link.host,
        is_observed_to_pass=is_in_use,
    )
    yield inbound
    yield replace(
        inbound,
        packet=TracedPacket("udp", vxlan_port, local, remote),
        hooks=output_hooks(6, WIREGUARD_DEVICE),
        description=f"UDP {vxlan_port} (VXLAN inside WireGuard) to {link.nickname}",
        iif="",
        oif=WIREGUARD_DEVICE,
    )

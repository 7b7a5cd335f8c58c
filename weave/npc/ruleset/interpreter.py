"""Simulate what the rules in the kernel do with a packet.

The evaluator in `weave.npc.policy` defines the semantics of policies. This module evaluates the compiled rules
independently of the policies, so that tests can compare the two.
"""

from dataclasses import dataclass

from weave.model.addresses import IPAddress, ip_address
from weave.npc.policy.model import ECHO_REQUEST, Direction, Protocol
from weave.npc.ruleset.model import (
    Accept,
    AddressInSetMatch,
    ConnectionSide,
    CountAndDrop,
    Goto,
    HairpinMatch,
    HttpProxyMarkMatch,
    IcmpTypeMatch,
    Jump,
    LogAction,
    Match,
    NamedPortMatch,
    NftRule,
    NotInSet,
    NotMasqueradedMatch,
    PolicyChain,
    PolicyRuleset,
    PolicySet,
    PortRangeMatch,
    PortSetMatch,
    Return,
    dispatch_map_name,
    unknown_client_map_name,
)


@dataclass(frozen=True, slots=True)
class NewConnectionPacket:
    """The first packet of a connection, after DNAT.

    For ICMP, `port` is the ICMP type, except that the default of 0 stands for an echo request.
    """

    source: IPAddress
    destination: IPAddress
    protocol: Protocol | None = None
    port: int = 0
    is_from_unknown_client: bool = False


@dataclass(frozen=True, slots=True)
class SimulatedVerdict:
    """The result of simulating the ingress or the egress nftables rules for a packet."""

    is_allowed: bool
    pod_chain_name: str | None = None
    """The chain for the address; None if no policy applies to it."""
    deciding_rule_comment: str = ""
    """The comment of the deciding rule; empty if there is none."""
    denial_nflog_tags: tuple[str, ...] = ()
    """The tags of the reasons for a denial."""


def simulate_packet(rules: PolicyRuleset, packet: NewConnectionPacket, direction: Direction) -> SimulatedVerdict:
    """Simulate the nftables rules of one direction (ingress or egress) for a packet, and return the verdict."""
    address = packet.source if direction is Direction.EGRESS else packet.destination
    is_unknown = packet.is_from_unknown_client and direction is Direction.INGRESS
    name = unknown_client_map_name(address.version) if is_unknown else dispatch_map_name(direction, address.version)
    profile = rules.dispatch_maps.get(name, {}).get(str(address))
    if profile is None:
        return SimulatedVerdict(is_allowed=True)
    decided = _run_chain(rules, rules.chains[profile], packet, ())
    if decided is None:
        return SimulatedVerdict(is_allowed=True, pod_chain_name=profile)
    rule, tags = decided
    return SimulatedVerdict(not isinstance(rule.verdict, CountAndDrop), profile, rule.comment, tags)


def is_allowed_by_chain(rules: PolicyRuleset, chain: PolicyChain, packet: NewConnectionPacket) -> bool:
    """Return whether a packet passes a chain, which may jump to the chains of `rules`."""
    decided = _run_chain(rules, chain, packet, ())
    return decided is None or not isinstance(decided[0].verdict, CountAndDrop)


_Decided = tuple[NftRule, tuple[str, ...]]


def _run_chain(
    rules: PolicyRuleset, chain: PolicyChain, packet: NewConnectionPacket, tags: tuple[str, ...]
) -> _Decided | None:
    """Run a packet through a chain; return the deciding rule and the tags logged so far, or None without a verdict."""
    assert chain.family == packet.source.version
    for rule in chain.rules:
        if not all(_packet_matches(rules, match, packet) for match in rule.matches):
            continue
        match rule.verdict:
            case Accept() | CountAndDrop():
                return rule, tags
            case Return():
                return None
            case LogAction(tag):
                tags = (*tags, tag)
            case Goto(name):
                return _run_chain(rules, rules.chains[name], packet, tags)
            case Jump(name):
                decided = _run_chain(rules, rules.chains[name], packet, tags)
                if decided is not None:
                    return decided
    return None


def _packet_matches(rules: PolicyRuleset, match: Match, packet: NewConnectionPacket) -> bool:
    match match:
        case AddressInSetMatch(end, name):
            return _set_contains(
                rules.sets[name], packet.source if end is ConnectionSide.SOURCE else packet.destination
            )
        case HttpProxyMarkMatch() | NotMasqueradedMatch():
            return True
        case NotInSet(end, name):
            return not _packet_matches(rules, AddressInSetMatch(end, name), packet)
        case PortRangeMatch(protocol, ports):
            return packet.protocol is protocol and (ports is None or ports[0] <= packet.port <= ports[1])
        case PortSetMatch(protocol, name):
            return packet.protocol is protocol and any(
                int(first) <= packet.port <= int(last or first)
                for first, _, last in (element.partition("-") for element in rules.sets[name].elements)
            )
        case NamedPortMatch(protocol, name):
            return packet.protocol is protocol and f"{packet.destination} . {packet.port}" in rules.sets[name].elements
        case IcmpTypeMatch(number):
            return packet.protocol is None and number == (packet.port or ECHO_REQUEST[packet.source.version])
        case HairpinMatch():
            return (
                packet.source == packet.destination
                and str(packet.source) in rules.policy_selected_addresses[packet.source.version]
            )


def _set_contains(nft_set: PolicySet, address: IPAddress) -> bool:
    if not nft_set.is_interval:
        return str(address) in nft_set.elements
    return any(_is_in_range(element, address) for element in nft_set.elements)


def _is_in_range(element: str, address: IPAddress) -> bool:
    first, _, last = element.partition("-")
    return int(ip_address(first)) <= int(address) <= int(ip_address(last or first))

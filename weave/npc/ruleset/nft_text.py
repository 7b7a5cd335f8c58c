"""Write a ruleset in the syntax of nft. No I/O.

In the table `inet weave-npc`, the forward hook applies the source's egress policies, then the destination's ingress
policies. Both must accept the packet. The input hook applies egress policies to a pod that connects to its host. The
output hook applies ingress policies to `docker-proxy`. The table `bridge weave-npc` limits which addresses may send and
receive on container ports (`admission`).

Every packet is filtered, not only the first of a connection. The rules match the addresses in the conntrack entry:
`ct original` is the initiator, and `ct reply ... saddr` is the real destination after DNAT. So replies get the verdict
of their connection, and a connection that a new policy denies is cut at its next packet in either direction.
`untracked` describes the rules for packets without a conntrack entry.

Chain and set names are constants or hashes. Untrusted text reaches nft only in comments, which `_quote` sanitises.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import groupby
from typing import NamedTuple, assert_never

from weave.model.containers.foreign_interfaces import PORT_PREFIX
from weave.nft.hooks import ADMISSION, POLICY, TableName, hook_declaration
from weave.nft.marks import DIVERTED, FROM_PROXY, RESENT
from weave.nft.routing import NAME_REPLIES, POLICY_REPORTS
from weave.npc.policy.model import Direction
from weave.npc.ruleset.blocks import format_nft_range
from weave.npc.ruleset.changes import RulesetChange, SetElement, hairpin_elements
from weave.npc.ruleset.foreign_ports import RESTRICTED_PORTS, build_foreign_port_sets, foreign_port_chain_lines
from weave.npc.ruleset.model import (
    ADDRESS,
    FAMILIES,
    INGRESS_RESTRICTED_PORTS,
    PAIR,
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
    RuleAction,
    SetType,
    bridge_allowlist_set_name,
    dispatch_map_name,
    dns_server_set_name,
    domain_rule_pods_set_name,
    hairpin_set_name,
    list_dispatch_map_names,
    resolver_set_name,
    snat_source_set_name,
    unknown_client_map_name,
)
from weave.npc.ruleset.snat_clients import clear_own_marker_lines, snat_client_dispatch_lines
from weave.npc.ruleset.untracked import IS_UNTRACKED, STRAY_REASONS, stray_chain_lines, untracked_ingress_lines

REPORT_BYTES = 128
DELAYING = "delaying"
DELAYING_S = 3
"""The kernel stops diverting DNS replies if the controller has not renewed the timeout for this long."""
REPORTS_PER_S = 50
"""The rate limit for logging, per denial reason. The counters count all packets."""
COMMENT_CHARACTERS = 100
"""nft accepts up to 128 bytes."""
_PROTOCOL = {4: "ip", 6: "ip6"}
_ICMP = {4: 1, 6: 58}
"""The IP protocol numbers of ICMP and ICMPv6."""
_NEIGHBOURS = "{ 130, 131, 132, 133, 135, 136, 143 }"
"""The ICMPv6 types for MLD, router solicitation and neighbour discovery (RFC 3810, RFC 4861).

The router's port guard validates the content of neighbour advertisements at the sender's port.
"""
_MULTICAST = {4: "224.0.0.0/4", 6: "ff00::/8"}
_IMPLICIT_GROUPS = {4: "{ 224.0.0.1, 255.255.255.255 }", 6: "{ ff02::1, ff02::2, ff05::2, ff02::1:ff00:0/104 }"}
"""The destinations that reach a server which has joined no group: all hosts, all routers and solicited nodes."""
SAFE = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:, ")


class _Operands(NamedTuple):
    """The expressions with which a rule reads a connection's addresses and destination port."""

    source: str
    destination: str
    port: str

    def address(self, side: ConnectionSide) -> str:
        return self.source if side is ConnectionSide.SOURCE else self.destination


_CONNTRACK = {
    family: _Operands(f"ct original {ip} saddr", f"ct reply {ip} saddr", "ct reply proto-src")
    for family, ip in _PROTOCOL.items()
}
_HEADERS = {family: _Operands(f"{ip} saddr", f"{ip} daddr", "th dport") for family, ip in _PROTOCOL.items()}


def render_ruleset(
    ruleset: PolicyRuleset,
    *,
    bridge: str,
    port_prefix: str,
    multicast: bool,
    is_reading_dns_replies: bool = False,
    has_header_rules: bool = False,
    can_rewrite_headers: bool = True,
) -> str:
    """Return the nft transaction that replaces the tables `inet weave-npc` and `bridge weave-npc` completely.

    `bridge` is the name of the bridge, and `port_prefix` is the name prefix of the containers' bridge ports.
    `is_reading_dns_replies` is true while the controller reads DNS replies. With `has_header_rules`, policies apply to
    untracked packets.
    """
    lines = [line for table in (POLICY, ADMISSION) for line in _recreate_table(table)]
    lines += _render_policy_base_chains(ruleset, bridge, multicast=multicast, has_header_rules=has_header_rules)
    lines += clear_own_marker_lines(_quote(bridge), can_rewrite_headers=can_rewrite_headers)
    lines += _render_sets(ruleset.sets)
    lines += _render_chains(ruleset.chains, has_header_rules=has_header_rules)
    for family in FAMILIES:
        for name in list_dispatch_map_names(family):
            lines += _render_elements(
                "add",
                POLICY,
                name,
                (f"{key} : goto {chain}" for key, chain in ruleset.dispatch_maps.get(name, {}).items()),
            )
    if ruleset.diverts_dns_replies:
        lines += _dns_diversion_lines(ruleset, is_reading_dns_replies=is_reading_dns_replies)
        if has_header_rules:
            lines += _untracked_dns_diversion_lines()
    lines += _bridge_port_filter_lines(ruleset, port_prefix, multicast=multicast)
    return "\n".join([*lines, ""])  # adding the last newline afterwards would copy megabytes


def render_nflog_probe() -> str:
    """Return a transaction that tests whether the kernel supports packet logging."""
    return (
        f"add table inet weave-npc-try\nadd chain inet weave-npc-try probe\n"
        f"add rule inet weave-npc-try probe {_render_verdict(LogAction('try'))}\n"
    )


def strip_log_rules(ruleset: PolicyRuleset) -> PolicyRuleset:
    """Return the ruleset without its log rules, for kernels that do not support NFLOG."""
    chains = {
        name: replace(chain, rules=tuple(rule for rule in chain.rules if not isinstance(rule.verdict, LogAction)))
        for name, chain in ruleset.chains.items()
    }
    return replace(ruleset, chains=chains, logs_denials=False)


def render_table_deletion() -> str:
    """Return the nft transaction that deletes the tables `inet weave-npc` and `bridge weave-npc`."""
    return "\n".join(f"{verb} table {table}" for table in (POLICY, ADMISSION) for verb in ("add", "delete")) + "\n"


def render_change(change: RulesetChange, *, has_header_rules: bool) -> str:
    """Format a ruleset change as one nft transaction."""
    lines = [*_render_sets(change.added_sets), *_render_chains(change.added_chains, has_header_rules=has_header_rules)]
    lines += [
        line
        for verb, elements in (("delete", change.removed_elements), ("add", change.added_elements))
        for line in _render_grouped_elements(verb, elements)
    ]
    lines += [f"delete chain {POLICY} {name}" for name in change.removed_chains]
    lines += [f"delete set {POLICY} {name}" for name in change.removed_sets]
    return "\n".join(lines) + "\n"


def _recreate_table(table: TableName) -> list[str]:
    return [f"add table {table}", f"delete table {table}", f"add table {table}"]


def _render_policy_base_chains(
    ruleset: PolicyRuleset, bridge: str, *, multicast: bool, has_header_rules: bool
) -> Iterator[str]:
    at = POLICY
    for name in ("refused-egress", "refused-ingress", "strays"):
        yield f"add counter {at} {name}"
    for family in FAMILIES:
        yield f"add set {at} {hairpin_set_name(family)} {{ type {PAIR[family].value}; }}"
        yield from _render_elements(
            "add",
            POLICY,
            hairpin_set_name(family),
            hairpin_elements(ruleset.policy_selected_addresses.get(family, frozenset())),
        )
        sources = snat_source_set_name(family)
        yield f"add set {at} {sources} {{ type {ADDRESS[family].value}; }}"
        yield from _render_elements("add", POLICY, sources, ruleset.snat_source_ips.get(family, frozenset()))
        for name in list_dispatch_map_names(family):
            yield f"add map {at} {name} {{ type {ADDRESS[family].value} : verdict; }}"
    log_rules = [f"ct state {tag} {_render_verdict(LogAction(tag))}" for tag in STRAY_REASONS if ruleset.logs_denials]
    yield from stray_chain_lines(log_rules, has_header_rules=has_header_rules)
    for name, direction in (("egress", Direction.EGRESS), ("ingress", Direction.INGRESS), ("host", Direction.EGRESS)):
        yield _render_base_chain(POLICY, f"stage-{name}")
        yield f"add rule {at} stage-{name} icmpv6 type {_NEIGHBOURS} accept"
        if direction is Direction.EGRESS:
            yield from _multicast_rule_lines(f"{at} stage-{name}", bridge, multicast=multicast)
            yield f"add rule {at} stage-{name} ct state invalid,untracked jump strays"
        yield f"add rule {at} stage-{name} ct state related meta l4proto {{ icmp, icmpv6 }} accept"
        if direction is Direction.INGRESS:
            yield from snat_client_dispatch_lines()
        side = ConnectionSide.SOURCE if direction is Direction.EGRESS else ConnectionSide.DESTINATION
        for family in FAMILIES:
            yield (
                f"add rule {at} stage-{name} {_CONNTRACK[family].address(side)} "
                f"vmap @{dispatch_map_name(direction, family)}"
            )
    if has_header_rules:
        yield from untracked_ingress_lines()
    yield from _unknown_client_lines()


def _unknown_client_lines() -> Iterator[str]:
    """Yield the rules for the host's own connections to foreign interfaces, which `docker-proxy` opens for any client.

    A connection that the host opens to a published port is DNATed if the kernel forwards it, and is exempt.
    """
    yield _render_base_chain(POLICY, "stage-proxied")
    for chain, direction in (("stage-proxied", "original"), ("stage-host", "reply")):
        for family in FAMILIES:
            yield (
                f"add rule {POLICY} {chain} ct status & dnat == 0 ct direction {direction} "
                f"ct reply {_PROTOCOL[family]} saddr vmap @{unknown_client_map_name(family)}"
            )


def _dns_diversion_lines(ruleset: PolicyRuleset, *, is_reading_dns_replies: bool) -> Iterator[str]:
    """Yield the rules that divert DNS replies to the running controller, for pods with domain name rules.

    The controller adds the resolved addresses to the nftables sets, and then reinjects the reply. A reinjected reply
    bypasses conntrack, so it is not diverted again. If the controller stops, the elements of the set `delaying` expire,
    which ends the diversion.

    The original of a diverted reply is dropped. TCP replies from a DNS server on this host are dropped in the bridge: a
    drop in an IP hook would return an error to the server's TCP stack, which would treat the segment as unsent, ignore
    the client's ACK, and never send the next segment.

    The Docker daemon queries the host's resolvers on behalf of the containers. So their replies to the host are
    diverted too.
    """
    at = POLICY
    yield f"add set {at} {DELAYING} {{ type inet_proto; flags timeout; }}"
    if is_reading_dns_replies:
        yield f"add element {at} {DELAYING} {{ tcp timeout {DELAYING_S}s, udp timeout {DELAYING_S}s }}"
    yield _render_base_chain(POLICY, "resent")
    yield f"add rule {at} resent {RESENT.match()} notrack"
    yield f"add chain {at} delay"
    yield f"add rule {at} delay log group {NAME_REPLIES}"
    yield f"add rule {at} delay meta l4proto tcp fib saddr type local {DIVERTED.set()} accept"
    yield f"add rule {at} delay drop"
    yield _render_base_chain(ADMISSION, "drop_diverted")
    yield f"add rule {ADMISSION} drop_diverted {DIVERTED.match()} drop"
    yield f"add chain {at} host-replies"
    yield f"add chain {at} replies"
    for family in FAMILIES:
        name = domain_rule_pods_set_name(family)
        protocol = _PROTOCOL[family]
        yield f"add set {at} {name} {{ type {ADDRESS[family].value}; }}"
        yield from _render_elements("add", POLICY, name, ruleset.pod_ips_with_domain_rules.get(family, frozenset()))
        rule = f"add rule {at} replies ct original {protocol} saddr @{name}"
        yield f"{rule} fib saddr type local goto delay"
        yield f"{rule} ct reply {protocol} saddr @{dns_server_set_name(family)} goto delay"
        yield f"{rule} ct reply {protocol} saddr @{resolver_set_name(family)} goto delay"
        yield (
            f"add rule {at} host-replies ct original {protocol} daddr @{resolver_set_name(family)} "
            f"log group {NAME_REPLIES} drop"
        )
    for chain, target in (("sending", "replies"), ("receiving", "host-replies")):
        yield _render_base_chain(POLICY, chain)
        for transport in ("udp", "tcp"):
            yield (
                f"add rule {at} {chain} meta l4proto {transport} ct direction reply ct original proto-dst 53 "
                f"meta l4proto @{DELAYING} goto {target}"
            )


def _untracked_dns_diversion_lines() -> Iterator[str]:
    """Yield the rules that divert the untracked UDP replies of a DNS cache on this host.

    They are in the output hook, so no other sender can match. TCP is left out, because the HTTP proxy's rules overwrite
    the marks that its diversion needs.
    """
    for family, ip in _PROTOCOL.items():
        yield (
            f"add rule {POLICY} stage-proxied udp sport 53 {IS_UNTRACKED} {RESENT.mismatch()} "
            f"{ip} daddr @{domain_rule_pods_set_name(family)} meta l4proto @{DELAYING} log group {NAME_REPLIES} drop"
        )


def _multicast_rule_lines(chain: str, bridge: str, *, multicast: bool) -> Iterator[str]:
    """Yield rules that accept or drop all multicast, because policies cannot select multicast receivers.

    Each rule tests the destination IP before the interface name, because comparing a name is slower.
    """
    for family in FAMILIES:
        yield f"add rule {chain} {_PROTOCOL[family]} daddr {_MULTICAST[family]} iifname {_quote(bridge)} " + (
            "accept" if multicast else "counter name strays drop"
        )


def _bridge_port_filter_lines(ruleset: PolicyRuleset, port_prefix: str, *, multicast: bool) -> Iterator[str]:
    """Yield the rules that limit container ports to ARP and to the IP traffic of `bridge_allowlist_ips`.

    All other protocols are dropped, because policies cannot filter them. A pod with an ingress policy gets only the
    multicast of groups that it has joined itself.
    """
    at = ADMISSION
    port = f'{_quote(port_prefix)[:-1]}*"'
    yield f"add counter {at} strays"
    restricted = PolicySet(SetType.INTERFACE_NAME, ruleset.ingress_restricted_ports)
    yield from _render_sets({INGRESS_RESTRICTED_PORTS: restricted}, ADMISSION)
    for family in FAMILIES:
        yield f"add set {at} {bridge_allowlist_set_name(family)} {{ type {ADDRESS[family].value}; }}"
        yield from _render_elements(
            "add", ADMISSION, bridge_allowlist_set_name(family), ruleset.bridge_allowlist_ips.get(family, frozenset())
        )
    for name, device, end in (("sending", "iifname", "saddr"), ("receiving", "oifname", "daddr")):
        yield f"add chain {at} {name}-port"
        rule = f"add rule {at} {name}-port"
        yield f"{rule} ether type arp accept"
        for family in FAMILIES:
            protocol = _PROTOCOL[family]
            yield f"{rule} ether type {protocol} {protocol} {end} @{bridge_allowlist_set_name(family)} accept"
        yield f"{rule} ether type ip6 icmpv6 type {_NEIGHBOURS} accept"
        if multicast and end == "daddr":
            drop = f"oifname @{INGRESS_RESTRICTED_PORTS} drop"
            yield f"{rule} ether type ip ip daddr {_IMPLICIT_GROUPS[4]} ip protocol != igmp {drop}"
            yield f"{rule} ether type ip6 ip6 daddr {_IMPLICIT_GROUPS[6]} {drop}"
        if multicast:
            source = "ip6 saddr fe80::/10 " if end == "saddr" else ""
            yield f"{rule} ether type ip6 {source}ip6 daddr {_MULTICAST[6]} accept"
        if multicast and end == "daddr":
            yield f"{rule} ether type ip ip daddr {{ {_MULTICAST[4]}, 255.255.255.255 }} accept"
        yield f"{rule} counter name strays drop"
        yield _render_base_chain(ADMISSION, name)
        yield f"add rule {at} {name} {device} {port} goto {name}-port"
    yield from _render_sets(ruleset.foreign_port_sets or build_foreign_port_sets((), ()), ADMISSION)
    yield from _render_sets(ruleset.dns_denied_sets, ADMISSION)
    yield from foreign_port_chain_lines(_NEIGHBOURS)
    yield f"add rule {at} sending iif @{RESTRICTED_PORTS} goto sending-foreign"
    yield f'add rule {at} sending iifname "{PORT_PREFIX}*" goto sending-foreign'
    yield _render_base_chain(ADMISSION, "delivering")  # unlike `receiving`, also for the packets that the host routes
    yield f"add rule {at} delivering oif @{RESTRICTED_PORTS} goto receiving-foreign"


def _render_sets(sets: Mapping[str, PolicySet], table: TableName = POLICY) -> Iterator[str]:
    for name, nft_set in sets.items():
        flags = "flags interval; " if nft_set.is_interval else ""
        yield f"add set {table} {name} {{ type {nft_set.kind.value}; {flags}}}"
        yield from _render_elements("add", table, name, nft_set.elements)


def _render_chains(chains: Mapping[str, PolicyChain], *, has_header_rules: bool) -> Iterator[str]:
    for name, chain in chains.items():
        yield f"add chain {POLICY} {name}"
        for rule in render_rules(chain, has_header_rules=has_header_rules):
            yield f"add rule {POLICY} {name} {rule}"


def render_rules(chain: PolicyChain, *, has_header_rules: bool) -> Iterator[str]:
    """Yield the rules of a chain in the syntax of nft.

    Header rules follow each run of rules with one verdict. So both kinds of packets meet the verdicts in the same
    order, and a tracked packet that a NetworkPolicy allows usually passes no header rule.
    """
    for _, run in groupby(chain.rules, key=lambda rule: rule.verdict):
        rules = list(run)
        yield from (render_rule(rule, chain.family) for rule in rules)
        for rule in filter(_needs_header_rule, rules if has_header_rules else ()):
            matches = " ".join(_render_header_match(match, chain.family) for match in rule.matches)
            yield f"{IS_UNTRACKED} {matches} {_render_verdict(rule.verdict)}"


def _needs_header_rule(rule: NftRule) -> bool:
    """Return whether a rule reads conntrack. A rule for the HTTP proxy allows only tracked connections."""
    if any(isinstance(match, HttpProxyMarkMatch | NotMasqueradedMatch) for match in rule.matches):
        return False
    return not all(isinstance(match, PortRangeMatch) and match.ports is None for match in rule.matches)


def _render_header_match(match: Match, family: int) -> str:
    if isinstance(match, IcmpTypeMatch):
        return f"{'icmp' if family == 4 else 'icmpv6'} type {match.number}"
    return _render_match(match, family, _HEADERS[family])


def render_rule(rule: NftRule, family: int) -> str:
    """Return one rule in the syntax of nft."""
    parts = [_render_match(match, family, _CONNTRACK[family]) for match in rule.matches]
    parts.append(_render_verdict(rule.verdict))
    if rule.comment:
        parts.append(f"comment {_quote(rule.comment)}")
    return " ".join(parts)


def _render_match(match: Match, family: int, operands: _Operands) -> str:
    match match:
        case AddressInSetMatch(end, name):
            return f"{operands.address(end)} @{name}"
        case HttpProxyMarkMatch():  # unless the host has applied DNAT after the proxy
            return f"{FROM_PROXY.match()} ct status & dnat != dnat"
        case NotMasqueradedMatch(
            pods
        ):  # not `ct status snat`, which is also set when NAT changes only a clashing source port
            return f"{FROM_PROXY.mismatch()} ct reply {_PROTOCOL[family]} daddr @{pods}"
        case NotInSet(end, name):
            return f"{operands.address(end)} != @{name}"
        case PortRangeMatch(protocol, None):
            return f"meta l4proto {protocol.value.lower()}"
        case PortRangeMatch(protocol, ports):
            assert ports is not None
            return f"meta l4proto {protocol.value.lower()} {operands.port} {format_nft_range(*map(str, ports))}"
        case PortSetMatch(protocol, name):
            return f"meta l4proto {protocol.value.lower()} {operands.port} @{name}"
        case NamedPortMatch(protocol, name):
            return f"meta l4proto {protocol.value.lower()} {operands.destination} . {operands.port} @{name}"
        case IcmpTypeMatch(number):  # conntrack stores the request's type and code in place of the destination port
            return f"meta l4proto {_ICMP[family]} ct original proto-dst {number << 8}-{number << 8 | 0xFF}"
        case HairpinMatch():
            return f"{operands.source} . {operands.destination} @{hairpin_set_name(family)}"
        case never:
            assert_never(never)


def _render_verdict(verdict: RuleAction) -> str:
    match verdict:
        case Accept():
            return "accept"
        case Return():
            return "return"
        case Jump(chain):
            return f"jump {chain}"
        case Goto(chain):
            return f"goto {chain}"
        case LogAction(tag):
            return (
                f"limit rate {REPORTS_PER_S}/second burst {REPORTS_PER_S} packets "
                f"log prefix {_quote(tag)} group {POLICY_REPORTS} snaplen {REPORT_BYTES}"
            )
        case CountAndDrop(direction):
            return f"counter name refused-{direction.value} drop"
        case never:
            assert_never(never)


def _render_grouped_elements(verb: str, elements: Iterable[SetElement]) -> Iterator[str]:
    groups: dict[tuple[TableName, str], list[str]] = {}
    for element in elements:
        suffix = "" if element.target_chain is None else f" : goto {element.target_chain}"
        groups.setdefault((element.table, element.set_name), []).append(element.key + suffix)
    for (table, name), keys in groups.items():
        yield from _render_elements(verb, table, name, keys)


def _render_elements(verb: str, table: TableName, name: str, elements: Iterable[str]) -> Iterator[str]:
    listed = ", ".join(sorted(elements))
    if listed:
        yield f"{verb} element {table} {name} {{ {listed} }}"


def _render_base_chain(table: TableName, name: str) -> str:
    return f"add chain {table} {name} {{ {hook_declaration(table, name)} }}"


def _quote(text: str) -> str:
    kept = text[:COMMENT_CHARACTERS]
    if not SAFE.issuperset(kept):
        kept = "".join(letter if letter in SAFE else "?" for letter in kept)
    return f'"{kept}"'

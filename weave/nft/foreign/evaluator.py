"""Simulate a packet's path through the firewall chains, and find the rule or chain policy that drops it. No I/O.

Some matches cannot be evaluated. An `accept` rule with such a match makes a later drop uncertain. A `drop` rule with
such a match is a suspect only if no probe has passed (`find_client_specific_drop`).
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from weave.model.addresses import IPAddress, int_to_address, ip_address, ip_network
from weave.nft.foreign.ruleset import (
    CLIENT_MATCHES,
    DESTINATION_TYPE,
    MARK,
    RPFILTER,
    SAMPLING_MATCHES,
    SOCKET_USER,
    SOURCE_MAC,
    TCP_FLAGS,
    FirewallChain,
    FirewallRuleset,
    Json,
)

MAX_DEPTH = 16
"""The maximum depth of nested jumps, as in the kernel."""
_PER_CLIENT_MATCHES = frozenset({"connlimit", "hashlimit", "recent"})
"""The iptables extensions that limit each client."""
NAT_VERBS = ("dnat", "redirect", "snat", "masquerade")
VERDICTS = ("accept", "drop", "reject", "return", "queue", "tproxy", *NAT_VERBS)
DEAD_QUEUE = "dead-queue"
"""The verdict of a `queue` statement whose queue has no listener. The kernel drops the packet."""
_XT_VERDICTS = {name: name.lower() for name in ("REJECT", "REDIRECT", "DNAT", "SNAT", "MASQUERADE")}
_SOCKET_OWNER = (SOCKET_USER, {"meta": {"key": "skgid"}}, {"meta": {"key": "cgroup"}})
_MARKS = (MARK, {"ct": {"key": "mark"}})
_TIMES = tuple({"meta": {"key": key}} for key in ("time", "day", "hour"))
_TCP_FLAG_BITS = {"fin": 1, "syn": 2, "rst": 4, "psh": 8, "ack": 16, "urg": 32, "ecn": 64, "cwr": 128}
_NUMBERS = {"tcp": 6, "udp": 17, "icmp": 1, "ipv6-icmp": 58, "icmpv6": 58}


@dataclass(frozen=True, slots=True)
class TracedPacket:
    """A simulated packet: the first packet of a connection, or the first reply."""

    protocol: str
    """The IP protocol: tcp, udp or icmp."""
    server_port: int
    """The port of the service; 0 if the protocol has none."""
    source: IPAddress
    destination: IPAddress
    is_reply: bool = False
    is_masqueraded: bool = False
    """The packet's connection needs NAT, so a `notrack` rule breaks the connection as a `drop` rule does."""
    is_established: bool = False
    """The packet belongs to a flow that conntrack has seen in both directions."""
    is_asymmetric: bool = False
    """The route to the source does not use the input interface."""
    is_dnated: bool = False
    """The host has DNATed the packet, so it matches `--ctstate DNAT`."""

    @property
    def reply_packet(self) -> TracedPacket:
        """Return the reply to this packet."""
        return TracedPacket(self.protocol, self.server_port, self.destination, self.source, is_reply=not self.is_reply)

    @property
    def display_name(self) -> str:
        """Return the protocol and port, such as `tcp/80` or `tcp/80 replies`."""
        flow = self.protocol if self.protocol == "icmp" else f"{self.protocol}/{self.server_port}"
        return f"{flow} replies" if self.is_reply else flow


@dataclass(frozen=True, slots=True)
class HookPoint:
    """A netfilter hook, with the input and output interfaces that rules can match at that hook."""

    families: tuple[str, ...]
    hook: str
    iif: str = ""
    oif: str = ""
    weave_nat_priority: int | None = None
    """The priority of weave's NAT chain. If set, only earlier chains count, and their NAT rules capture the packet."""


@dataclass(frozen=True, slots=True)
class FirewallDrop:
    """The chain and the rule that drop a packet."""

    chain: FirewallChain
    rule: Sequence[Json] | None
    """The rule that drops the packet; None if the chain policy drops the packet."""
    verdict: str
    """`drop`, `reject`, `limit`, `notrack`, `tproxy`, `DEAD_QUEUE`, or one of `NAT_VERBS`."""
    is_drop_certain: bool
    hook_point: HookPoint
    is_connection_limit: bool = False
    """The rule limits the rate or the number of new connections, so a few probes can trip it."""


@dataclass(slots=True)
class _ChainTraversal:
    rules: FirewallRuleset
    packet: TracedPacket
    hook_point: HookPoint
    table_family_and_name: tuple[str, str]
    """The family and name of the table in which named sets are looked up."""
    earlier_rule_may_accept: bool = False
    rate_limit_or_random_drop: FirewallDrop | None = None
    """The first rule that drops a fraction of the packets, by rate limit or at random."""
    rate_limited_accept_rule: FirewallDrop | None = None
    """The first rule that accepts new connections up to a limit."""
    is_untracked: bool = False
    """A `notrack` rule has matched the packet."""
    is_chain_for_new_connections: bool = False
    """Only new connections jump to the current chain, as in a SYN flood filter."""
    conditional_drop_rules: list[FirewallDrop] = field(default_factory=list)
    """The rules that drop under a condition that cannot be evaluated, or that accept only up to a limit."""
    unevaluated_rules: list[FirewallDrop] = field(default_factory=list)
    """All rules with a verdict and a condition that cannot be evaluated."""
    queue_rule: FirewallDrop | None = None
    """The rule that leaves the verdict to a process, such as an application firewall or an IPS."""


def find_partial_and_full_drops(
    rules: FirewallRuleset, packet: TracedPacket, path: Sequence[HookPoint]
) -> tuple[FirewallDrop | None, FirewallDrop | None]:
    """Return the first rule that drops a fraction of the packets, and the first rule or policy that drops them all."""
    partial, total = None, None
    for walk, drop in _walk_base_chains(rules, packet, path):
        partial = partial or walk.rate_limit_or_random_drop
        if drop is not None and walk.rate_limited_accept_rule is not None:
            partial = partial or walk.rate_limited_accept_rule  # the chain drops only the connections over the limit
        else:
            total = total or drop
    return partial, total


def may_drop(rules: FirewallRuleset, packet: TracedPacket, hook_point: HookPoint) -> bool:
    """Return whether a hook drops the packet for any result of the matches that cannot be evaluated."""
    for chain in rules.base_chains(hook_point.families, hook_point.hook, hook_point.iif, None):
        walk = _ChainTraversal(rules, packet, hook_point, (chain.family, chain.table))
        verdicts = _list_possible_verdicts(walk, chain, 0)
        if "drop" in verdicts or ("return" in verdicts and chain.policy == "drop"):
            return True
    return rules.is_incomplete


def _list_possible_verdicts(walk: _ChainTraversal, chain: FirewallChain, depth: int) -> set[str]:
    """Return the verdicts with which a chain can end: `accept`, `drop` or `return`. A queue's process may drop."""
    possible: set[str] = set()
    for rule in chain.rules:
        matches = _matches_rule(walk, rule)
        for verb, target in _rule_verdicts(walk, rule) if matches is not False else ():
            called = walk.rules.chains.get((*walk.table_family_and_name, target))
            if target and called is None:  # a target such as LOG
                continue
            if called is not None and depth < MAX_DEPTH:
                verdicts = _list_possible_verdicts(walk, called, depth + 1)
            else:
                verdicts = {verb if verb in ("accept", "return") else "drop"}
            may_continue = verb == "jump" and "return" in verdicts
            possible |= verdicts - {"return"} if may_continue else verdicts
            if matches and not may_continue:
                return possible
    return possible | {"return"}


def may_snat(rules: FirewallRuleset, packet: TracedPacket, postrouting: HookPoint) -> bool:
    """Return whether any SNAT rule may match the packet. Any target of iptables counts as such a rule."""
    return rules.is_incomplete or any(
        _may_snat_in_chain(_ChainTraversal(rules, packet, postrouting, (chain.family, chain.table)), chain, 0)
        for chain in rules.chains.values()
        if chain.is_nat and chain.hook == postrouting.hook and chain.family in postrouting.families
    )


def _may_snat_in_chain(walk: _ChainTraversal, chain: FirewallChain, depth: int) -> bool:
    for rule in (rule for rule in chain.rules if rule and _matches_rule(walk, rule) is not False):
        if "xt" in rule[-1]:
            return True
        for verb, target in _rule_verdicts(walk, rule):
            called = walk.rules.chains.get((*walk.table_family_and_name, target))
            if verb in NAT_VERBS or (target and called is None):
                return True
            if called is not None and depth < MAX_DEPTH and _may_snat_in_chain(walk, called, depth + 1):
                return True
    return False


def find_rule_limiting_pings(
    rules: FirewallRuleset, ping: TracedPacket, path: Sequence[HookPoint]
) -> FirewallDrop | None:
    """Return a rule that lets only some pings pass, by rate or by size, and that does not affect TCP."""

    def conditional_verdicts(packet: TracedPacket) -> list[FirewallDrop]:
        return [
            verdict
            for walk, drop in _walk_base_chains(rules, packet, path)
            for verdict in walk.conditional_drop_rules
            if verdict.verdict != "limit" or drop is not None
        ]

    for_tcp = [verdict.rule for verdict in conditional_verdicts(replace(ping, protocol="tcp"))]
    return next((verdict for verdict in conditional_verdicts(ping) if verdict.rule not in for_tcp), None)


def find_unevaluated_rule(
    rules: FirewallRuleset, packet: TracedPacket, path: Sequence[HookPoint], is_wanted: Callable[[Json], bool]
) -> FirewallDrop | None:
    """Return a rule with a wanted match that cannot be evaluated, and that may decide whether the packet passes."""
    deciding = (
        candidate
        for walk, drop in _walk_base_chains(rules, packet, path)
        for candidate in walk.unevaluated_rules
        if drop is not None or candidate.verdict not in ("accept", "return", "queue", "notrack")
    )
    return next((candidate for candidate in deciding if any(map(is_wanted, candidate.rule or ()))), None)


def find_client_specific_drop(
    rules: FirewallRuleset, packet: TracedPacket, path: Sequence[HookPoint]
) -> FirewallDrop | None:
    """Return a rule that drops the packets of some clients, or that leaves the verdict to a process.

    Such a rule matches the user, the group, the cgroup, a mark, the source port, the DSCP, the TTL, the payload, the
    time or the length of a datagram.
    """
    for walk, _ in _walk_base_chains(rules, packet, path):
        if walk.queue_rule is not None:
            return walk.queue_rule
        for candidate in walk.unevaluated_rules:
            matches = [
                match
                for match in candidate.rule or ()
                if _evaluate_condition(walk, match) is None
                and (_is_client_match(match) or (packet.protocol == "udp" and _is_length_match(match)))
            ]
            may_match = matches and not any(map(_requires_mark, matches))
            if may_match and _verdict_if_matched(walk, candidate) in ("drop", "reject"):
                return candidate
    return None


def _verdict_if_matched(walk: _ChainTraversal, candidate: FirewallDrop) -> str:
    """Return the verdict of an unevaluated rule, or of the chain to which the rule jumps."""
    for _, target in _rule_verdicts(walk, candidate.rule or ()):
        if called := walk.rules.chains.get((*walk.table_family_and_name, target)):
            inner = _ChainTraversal(walk.rules, walk.packet, walk.hook_point, walk.table_family_and_name)
            verdict = _evaluate_chain(inner, called, 1)
            return verdict.verdict if isinstance(verdict, FirewallDrop) else verdict
    return candidate.verdict


def _matched_field(expression: Json) -> Json:
    """Return the field that a match or a verdict map reads, without a bit mask; {} for any other expression."""
    left = expression.get("match", {}).get("left") or expression.get("vmap", {}).get("key")
    left = left["&"][0] if isinstance(left, dict) and "&" in left else left
    return left if isinstance(left, dict) else {}


def _is_client_match(expression: Json) -> bool:
    """Return whether an expression matches something in which the packets of two clients may differ."""
    left = _matched_field(expression)
    payload = left.get("payload", {})
    return (
        expression.get("xt", {}).get("name") in CLIENT_MATCHES
        or left in (*_SOCKET_OWNER, *_MARKS, *_TIMES)
        or "socket" in left
        or "base" in payload
        or payload.get("field") in ("sport", "dscp", "ttl", "hoplimit")
    )


def _is_length_match(expression: Json) -> bool:
    left = _matched_field(expression)
    names = (
        expression.get("xt", {}).get("name"),
        left.get("meta", {}).get("key"),
        left.get("payload", {}).get("field"),
    )
    return "length" in names


def _requires_mark(expression: Json) -> bool:
    """Return whether an expression matches only marked packets, as in kube-proxy's rule for KUBE-MARK-DROP."""
    match = expression.get("match", {})
    return _matched_field(expression) in _MARKS and (match.get("op") == "!=") == (match.get("right") == 0)


def is_interface_match(expression: Json, direction: str) -> bool:
    """Return whether an expression reads the interface of a direction, `iif` or `oif`."""
    return _matched_field(expression).get("meta", {}).get("key") in (direction, f"{direction}name")


def list_verdicts_at_interface(
    rules: FirewallRuleset, chain: FirewallChain, rule: Sequence[Json], direction: str, interface: str
) -> set[str]:
    """Return the verdicts that a rule, or a chain to which it jumps, has for any packet of an interface."""
    unknown = int_to_address(6 if chain.family == "ip6" else 4, 0)
    hook_point = HookPoint((), chain.hook, interface, interface)
    walk = _ChainTraversal(rules, TracedPacket("tcp", 0, unknown, unknown), hook_point, (chain.family, chain.table))
    verdicts, visited, pending = set[str](), set[str](), [rule]
    while pending:
        current = pending.pop()
        if _matches_rule(walk, [match for match in current if is_interface_match(match, direction)]) is False:
            continue
        for verb, target in _rule_verdicts(walk, current):
            if not target:
                verdicts.add(verb)
            elif target not in visited and (called := rules.chains.get((*walk.table_family_and_name, target))):
                visited.add(target)
                pending += called.rules
    return verdicts


def is_source_mac_match(expression: Json) -> bool:
    """Return whether an expression matches the source MAC."""
    return bool(expression.get("match", {}).get("left") == SOURCE_MAC)


def is_reverse_path_match(expression: Json) -> bool:
    """Return whether an expression is a reverse path filter, strict or loose."""
    return "saddr" in _route_lookup_flags(expression)


def is_markless_reverse_path_match(expression: Json) -> bool:
    """Return whether an expression is a strict reverse path filter whose route lookup ignores the packet mark."""
    return _route_lookup_flags(expression) == {"saddr", "iif"}


def _route_lookup_flags(expression: Json) -> set[str]:
    fib = _matched_field(expression).get("fib", {})
    return set() if fib.get("result") == "type" else set(expression.get(RPFILTER) or fib.get("flags", ()))


def is_socket_owner_match(expression: Json) -> bool:
    """Return whether an expression matches the user, the group or the cgroup of the sending socket."""
    is_extension = expression.get("xt", {}).get("name") in ("owner", "cgroup")
    return is_extension or expression.get("match", {}).get("left") in _SOCKET_OWNER


def _walk_base_chains(
    rules: FirewallRuleset, packet: TracedPacket, path: Sequence[HookPoint]
) -> Iterator[tuple[_ChainTraversal, FirewallDrop | None]]:
    """Evaluate each base chain on the path; yield its final state, and the rule or policy that drops the packet."""
    is_untracked = False
    for stage in path:
        for chain in rules.base_chains(stage.families, stage.hook, stage.iif, stage.weave_nat_priority):
            walk = _ChainTraversal(rules, packet, stage, (chain.family, chain.table), is_untracked=is_untracked)
            verdict = _evaluate_chain(walk, chain, 0)
            if verdict == "" and chain.policy == "drop":
                verdict = FirewallDrop(
                    chain, None, "drop", is_drop_certain=not walk.earlier_rule_may_accept, hook_point=stage
                )
            is_untracked = walk.is_untracked
            yield walk, verdict if isinstance(verdict, FirewallDrop) else None


def _evaluate_chain(walk: _ChainTraversal, chain: FirewallChain, depth: int) -> FirewallDrop | str:
    """Evaluate a chain. Return the drop, `accept`, or an empty string if the chain ends without a verdict."""
    for rule in chain.rules:
        matches = _matches_rule(walk, rule)
        if matches is False:
            continue
        for verb, target in _rule_verdicts(walk, rule):
            if matches is None:
                _record_unevaluated_rule(walk, chain, rule, verb, target, depth)
            elif verb == "notrack" and not walk.packet.is_masqueraded:
                walk.is_untracked = True
            elif verb in ("drop", "reject", "notrack", "tproxy", DEAD_QUEUE, *NAT_VERBS):
                is_certain = not walk.earlier_rule_may_accept and verb != "tproxy"  # the proxy may serve the client
                return FirewallDrop(chain, rule, verb, is_certain, walk.hook_point)
            elif verb in ("accept", "queue"):
                if verb == "queue" and walk.rules.bound_queues:
                    walk.queue_rule = FirewallDrop(chain, rule, verb, False, walk.hook_point)
                return "accept"
            elif verb == "return":
                return ""
            else:
                called = walk.rules.chains.get((*walk.table_family_and_name, target))
                outer = walk.is_chain_for_new_connections
                walk.is_chain_for_new_connections = outer or any(map(_is_connection_limit_match, rule))
                verdict = "" if called is None or depth == MAX_DEPTH else _evaluate_chain(walk, called, depth + 1)
                walk.is_chain_for_new_connections = outer
                if verdict or verb == "goto":
                    return verdict
    return ""


def _record_unevaluated_rule(
    walk: _ChainTraversal, chain: FirewallChain, rule: Sequence[Json], verb: str, target: str, depth: int
) -> None:
    """Record the effect of a rule whose match cannot be evaluated: it may accept the packet, or drop a share."""
    called = walk.rules.chains.get((*walk.table_family_and_name, target))  # a target such as LOG or MARK is no chain
    if called is not None or not target:
        walk.unevaluated_rules.append(FirewallDrop(chain, rule, verb, False, walk.hook_point))
    is_sampled = _is_rate_limited_or_random(walk, rule)
    if is_sampled and called is not None and depth < MAX_DEPTH:
        drop = _evaluate_chain(walk, called, depth + 1)
        verb = drop.verdict if isinstance(drop, FirewallDrop) else verb  # as in `ufw limit`
    is_request = walk.packet.protocol == "tcp" and not walk.packet.is_reply
    is_for_new = walk.is_chain_for_new_connections or any(map(_is_connection_limit_match, rule))
    limits_connections = is_sampled and is_request and is_for_new
    if verb in ("drop", "reject"):
        walk.conditional_drop_rules.append(FirewallDrop(chain, rule, verb, False, walk.hook_point, limits_connections))
        if is_sampled:
            walk.rate_limit_or_random_drop = walk.rate_limit_or_random_drop or walk.conditional_drop_rules[-1]
        return
    if is_sampled and verb in ("accept", "return"):
        walk.conditional_drop_rules.append(
            FirewallDrop(chain, rule, "limit", False, walk.hook_point, limits_connections)
        )
        if limits_connections:
            walk.rate_limited_accept_rule = walk.rate_limited_accept_rule or walk.conditional_drop_rules[-1]
            return
    walk.earlier_rule_may_accept |= verb in ("accept", "queue", "return", "tproxy") or called is not None


def _rule_verdicts(walk: _ChainTraversal, rule: Sequence[Json]) -> Iterator[tuple[str, str]]:
    """Yield each verdict of a rule as (verdict, jump target)."""
    for expression in rule:
        if "vmap" in expression:
            yield from _vmap_verdicts(walk, expression["vmap"])
        elif "queue" in expression and walk.rules.is_queue_dead(expression["queue"]):
            yield DEAD_QUEUE, ""
        elif "notrack" in expression or expression.get("xt", {}).get("name") == "NOTRACK":
            yield "notrack", ""
        elif expression.get("xt", {}).get("type") == "target":
            if verb := _XT_VERDICTS.get(expression["xt"].get("name")):
                yield verb, ""
        else:
            yield from ((verb, "") for verb in VERDICTS if verb in expression)
            yield from ((verb, expression[verb]["target"]) for verb in ("jump", "goto") if verb in expression)


def _vmap_verdicts(walk: _ChainTraversal, vmap: Json) -> Iterator[tuple[str, str]]:
    """Yield the verdict that a verdict map has for the packet, or all its verdicts if the key cannot be evaluated."""
    data = vmap["data"]
    for key, verdict in _resolve_set_elements(walk, data) if isinstance(data, str) else data.get("set", ()):
        is_match = _evaluate_match(walk, vmap["key"], "==", key)
        if is_match is not False:
            yield from _rule_verdicts(walk, [verdict])
        if is_match:
            return


# -- conditions -------------------------------------------------------------------------------------------------------


def _matches_rule(walk: _ChainTraversal, rule: Sequence[Json]) -> bool | None:
    """Return whether the packet matches a rule; None if a match cannot be evaluated."""
    results = [_evaluate_condition(walk, expression) for expression in rule]
    if False in results:
        return False
    return None if None in results else True


def _is_rate_limited_or_random(walk: _ChainTraversal, rule: Sequence[Json]) -> bool:
    """Return whether all unevaluated matches of a rule are rate limits, quotas or random matches."""
    unknown = [expression for expression in rule if _evaluate_condition(walk, expression) is None]
    return all(
        _is_limit_statement(expression)
        or expression.get("xt", {}).get("name") in SAMPLING_MATCHES
        or "numgen" in str(expression.get("match", {}).get("left"))
        for expression in unknown
    )


def _is_limit_statement(expression: Json) -> bool:
    """Return whether an nft statement is a rate limit, a quota or a connection count, by itself or in a dynamic set."""
    nested = (expression.get("set") or expression.get("meter") or {}).get("stmt", [])
    statements = nested if isinstance(nested, list) else [nested]
    return any(kind in statement for statement in (expression, *statements) for kind in ("limit", "quota", "ct count"))


def _is_connection_limit_match(expression: Json) -> bool:
    """Return whether an expression makes a limit apply to new connections, or to each client."""
    match = expression.get("match", {})
    return (
        (match.get("left") == {"ct": {"key": "state"}} and match.get("right") in ("new", ["new"]))
        or (_matched_field(expression) == TCP_FLAGS and match.get("right") in ("syn", ["syn"]))
        or expression.get("xt", {}).get("name") in _PER_CLIENT_MATCHES
        or "ct count" in expression
        or (_is_limit_statement(expression) and ("set" in expression or "meter" in expression))
    )


def _evaluate_condition(walk: _ChainTraversal, expression: Json) -> bool | None:
    if "match" in expression:
        match = expression["match"]
        if _matched_field(expression) == TCP_FLAGS:
            return _evaluate_tcp_flags(walk.packet, match)
        if walk.packet.is_dnated and _is_dnat_state_match(walk, match):
            return bool(match["op"] != "!=")
        return _evaluate_match(walk, match["left"], match["op"], match["right"])
    if "vmap" in expression:
        return None if _evaluate_packet_field(walk, expression["vmap"]["key"]) is None else True
    if RPFILTER in expression:
        return None if walk.packet.is_asymmetric else True
    if "xt" in expression:
        return True if expression["xt"].get("type") == "target" or expression["xt"].get("name") == "comment" else None
    return None if _is_limit_statement(expression) else True


def _is_dnat_state_match(walk: _ChainTraversal, match: Json) -> bool:
    """Return whether a match lists the virtual state DNAT of iptables, which a packet has besides its real state."""
    return match["left"] == {"ct": {"key": "state"}} and "dnat" in _resolve_set_elements(walk, match["right"])


def _evaluate_tcp_flags(packet: TracedPacket, match: Json) -> bool | None:
    """Return whether the SYN, or the SYN-ACK of a reply, matches. The flags of later segments are unknown."""
    if packet.protocol != "tcp":
        return False
    is_masked = "&" in match["left"]
    mask, wanted = _tcp_flag_bits(match["left"]["&"][1] if is_masked else 0xFF), _tcp_flag_bits(match["right"])
    if packet.is_established or mask is None or wanted is None:
        return None
    flags = mask & (_TCP_FLAG_BITS["syn"] | (_TCP_FLAG_BITS["ack"] if packet.is_reply else 0))
    if match["op"] == "in":
        return None if is_masked else bool(flags & wanted)
    return {"==": flags == wanted, "!=": flags != wanted}.get(match["op"])


def _tcp_flag_bits(flags: Json) -> int | None:
    """Return the bits of a number, a flag or a union of flags; None for any other expression."""
    if isinstance(flags, int):
        return flags
    if isinstance(flags, str):
        return _TCP_FLAG_BITS.get(flags)
    operands = flags.get("|") if isinstance(flags, dict) else flags
    if not isinstance(operands, list):
        return None
    union = 0
    for bits in map(_tcp_flag_bits, operands):
        if bits is None:
            return None
        union |= bits
    return union


def _evaluate_match(walk: _ChainTraversal, left: Json, operator: str, right: Json) -> bool | None:
    value = _evaluate_packet_field(walk, left)
    if value is None or operator not in ("==", "!=", "in"):
        return None
    if value is False:  # a field of another protocol: the rule is about other packets
        return False
    if right == "*":
        return True
    is_member = any(_matches_element(value, element) for element in _resolve_set_elements(walk, right))
    return is_member if operator != "!=" else not is_member


def _evaluate_packet_field(walk: _ChainTraversal, left: Json) -> str | int | bool | None:
    """Return the packet's value for an expression; False if the packet lacks the field, None if it is unknown."""
    if not isinstance(left, dict):
        return None
    if "ct" in left:
        return _conntrack_state(walk) if left["ct"].get("key") == "state" else None
    if left.get("fib") == DESTINATION_TYPE["fib"]:
        return "local" if walk.hook_point.hook == "input" and "bridge" not in walk.hook_point.families else None
    if "meta" in left:
        stage, version = walk.hook_point, walk.packet.destination.version
        return {
            "iifname": stage.iif,
            "iif": stage.iif,
            "oifname": stage.oif,
            "oif": stage.oif,
            "l4proto": walk.packet.protocol,
            "nfproto": f"ipv{version}",
            "protocol": "ip" if version == 4 else "ip6",
        }.get(left["meta"].get("key"))
    return _header_field_value(walk.packet, left["payload"]) if "payload" in left else None


def _conntrack_state(walk: _ChainTraversal) -> str:
    if walk.is_untracked:
        return "untracked"
    return "established" if walk.packet.is_reply or walk.packet.is_established else "new"


def _header_field_value(packet: TracedPacket, field: Json) -> str | int | bool | None:
    protocol, name = field.get("protocol"), field.get("field")
    family = "ip" if packet.destination.version == 4 else "ip6"
    if "base" in field:  # raw bytes, such as `@th,64,16`
        return None
    if protocol == "ether":
        return family if name == "type" else None
    if protocol in ("ip", "ip6"):
        values = {
            "saddr": None if packet.source.is_unspecified else str(packet.source),  # any source
            "daddr": None if packet.destination.is_unspecified else str(packet.destination),
            "protocol": packet.protocol,
            "nexthdr": packet.protocol,
        }
        return values.get(name) if protocol == family else False
    if protocol not in (packet.protocol, "th") and not (protocol == "icmpv6" and packet.protocol == "icmp"):
        return False
    if name == ("sport" if packet.is_reply else "dport"):
        return packet.server_port
    if name == "type":
        return "echo-reply" if packet.is_reply else "echo-request"
    return None


def _resolve_set_elements(walk: _ChainTraversal, right: Json) -> Sequence[Json]:
    if isinstance(right, str) and right.startswith("@"):
        return walk.rules.named_sets.get((*walk.table_family_and_name, right[1:]), ())
    if isinstance(right, dict) and "set" in right:
        return list(right["set"])
    return right if isinstance(right, list) else [right]


def _matches_element(value: str | int, element: Json) -> bool:
    """Return whether a value matches a set element: a literal, a prefix, a range or a wildcard pattern."""
    if isinstance(element, dict):
        element = element.get("elem", {}).get("val", element) if "elem" in element else element
    if isinstance(element, dict) and "prefix" in element:
        network = ip_network(f"{element['prefix']['addr']}/{element['prefix']['len']}", strict=False)
        return ip_address(str(value)) in network
    if isinstance(element, dict) and "range" in element:
        first, last = element["range"]
        if isinstance(value, int):
            return bool(first <= value <= last)
        return bool(first) and int(ip_address(first)) <= int(ip_address(str(value))) <= int(ip_address(last))
    if isinstance(value, str) and isinstance(element, int):
        return _NUMBERS.get(value) == element
    return fnmatchcase(str(value), str(element)) or (value == "icmp" and element in ("ipv6-icmp", "icmpv6"))

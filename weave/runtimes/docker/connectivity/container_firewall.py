"""Find the rules of a container's own firewall that assume the interface names of the bridge driver. No I/O."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from weave.model.containers.runtime_containers import PublishedPort
from weave.nft.foreign.evaluator import (
    HookPoint,
    TracedPacket,
    is_interface_match,
    list_verdicts_at_interface,
    may_drop,
)
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset, Json
from weave.runtimes.docker.connectivity.state import ANY_IPV6

FIRST_INTERFACE = "eth0"
"""On a bridge network, this interface has all traffic of a container."""
_DROPS = frozenset({"drop", "reject"})
_PASSES = frozenset({"accept", "return"})


@dataclass(frozen=True, slots=True)
class Ipv6Bypass:
    """The external IPv6 traffic that would bypass a container's firewall."""

    is_outbound: bool = False
    ports: frozenset[PublishedPort] = frozenset()


def find_ipv6_bypass(rules: FirewallRuleset, interface: str, ports: Collection[PublishedPort]) -> Ipv6Bypass:
    """Return what weave must withhold from an interface. Without the default route, no port can reply."""
    if find_bypassed_rule(rules, FIRST_INTERFACE, [interface], 6, ["oif"]):
        return Ipv6Bypass(is_outbound=True, ports=frozenset(ports))
    if not find_bypassed_rule(rules, FIRST_INTERFACE, [interface], 6, ["iif"]):
        return Ipv6Bypass()
    hooks = [HookPoint(("ip6", "inet"), hook, FIRST_INTERFACE) for hook in ("prerouting", "input")]
    packets = {port: TracedPacket(port.protocol, port.container_port, ANY_IPV6, ANY_IPV6) for port in ports}
    return Ipv6Bypass(ports=frozenset(port for port in ports for hook in hooks if may_drop(rules, packets[port], hook)))


def find_bypassed_rule(
    rules: FirewallRuleset,
    assumed: str,
    actual: Collection[str],
    version: int,
    directions: Sequence[str] = ("oif", "iif"),
) -> str | None:
    """Return a rule that restricts an IP version on the interface `assumed`, but on none of `actual`."""
    family = "ip" if version == 4 else "ip6"
    bypassed = (
        chain.quote_rule(rule)
        for chain in rules.chains.values()
        if chain.family in (family, "inet") and not chain.is_nat
        for direction in directions
        for rule in _list_bypassed_rules(rules, chain, direction, assumed, actual)
        if not _names_other_family(rule, family)
    )
    return next(bypassed, None)


def _list_bypassed_rules(
    rules: FirewallRuleset, chain: FirewallChain, direction: str, assumed: str, actual: Collection[str]
) -> Iterator[Sequence[Json]]:
    def verdicts(interfaces: Collection[str], rule: Sequence[Json]) -> set[str]:
        return {verb for name in interfaces for verb in list_verdicts_at_interface(rules, chain, rule, direction, name)}

    at_assumed, at_actual = partial(verdicts, [assumed]), partial(verdicts, actual)
    by_interface = {
        index: rule
        for index, rule in enumerate(chain.rules)
        if any(is_interface_match(match, direction) for match in rule)
    }
    # A rule that names an actual interface shows what the author wants there, for the same packets.
    explicit = {index for index, rule in by_interface.items() if at_actual(rule) and not verdicts(["other"], rule)}
    decided = {_other_matches(chain.rules[index], direction) for index in explicit}
    last_pass = max((index for index, rule in enumerate(chain.rules) if at_actual(rule) & _PASSES), default=-1)
    for index, rule in by_interface.items():
        if decided & {_other_matches(rule, direction), ()}:
            continue
        misses_drop = at_assumed(rule) & _DROPS and not at_actual(rule) & _DROPS
        is_exempt = at_actual(rule) & _PASSES and not at_assumed(rule)  # as in `! -o eth0 -j ACCEPT`
        if is_exempt or (misses_drop and (chain.policy != "drop" or index <= last_pass)):
            yield rule


def _other_matches(rule: Sequence[Json], direction: str) -> tuple[str, ...]:
    matches = (expression for expression in rule if "match" in expression or "xt" in expression)
    return tuple(str(match) for match in matches if not is_interface_match(match, direction))


def _names_other_family(rule: Sequence[Json], family: str) -> bool:
    other = "ip6" if family == "ip" else "ip"
    fields = (expression.get("match", {}).get("left") for expression in rule)
    return any(isinstance(field, dict) and field.get("payload", {}).get("protocol") == other for field in fields)

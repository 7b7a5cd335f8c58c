"""Plan the rules that weave's traffic needs in the host's firewall, and where to insert them. No I/O.

Docker, ufw and many operators configure a default drop. With br_netfilter (`net.bridge.bridge-nf-call-iptables=1`),
that also drops packets between containers on weave's bridge. An accept in one table cannot override a drop in another
table. So weave's rules go into the table that drops, in a separate chain for each hook:

    FORWARD          other programs' rules, then the jump to WEAVE-FORWARD, then the default drop
    WEAVE-FORWARD    from the bridge to the bridge: accept
                     to another container network's bridge: return
                     from or to a subnet of `weave expose` or of a VIP: accept
    INPUT            the same order, with a jump to WEAVE-INPUT
    WEAVE-INPUT      from the bridge: accept DNS, otherwise return
                     the ports that peers connect to: accept

The default drop may be in another chain that every packet passes, such as `DOCKER-USER` or `ufw-reject-forward`. The
jump to weave's chain is then in that chain.

weave's rules come last, so they never override a rule for specific packets, such as kube-proxy's reject for a service
without endpoints. A jump is never moved: a drop that an operator inserts before the jump also applies to weave's
traffic.

The chain WEAVE-GUESTS accepts the frames within the bridges of virtual machines (`weave.features.guest_bridges`). Its
jump is moved behind every later rule, because a firewall for guests, such as Proxmox's, appends its rules.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from itertools import takewhile

from weave.model.addresses import IPNetwork
from weave.net.model import RequiredInboundPort


class NetfilterHook(Enum):
    """A netfilter hook, with the name of its chain in iptables."""

    FORWARD = "FORWARD"
    INPUT = "INPUT"

    @property
    def weave_chain(self) -> str:
        """Return the name of weave's chain for this hook."""
        return f"WEAVE-{self.value}"


GUEST_CHAIN = "WEAVE-GUESTS"
WEAVE_CHAINS = frozenset({GUEST_CHAIN, *(hook.weave_chain for hook in NetfilterHook)})
DROP = "DROP"
"""The target of every rule that drops or rejects packets."""


@dataclass(frozen=True, slots=True)
class HostRule:
    """One rule, in terms that iptables and nftables have in common; an empty field matches everything."""

    verdict: str
    """`accept` or `return`."""
    in_device: str = ""
    """The input device."""
    out_device: str = ""
    """The output device."""
    source: IPNetwork | None = None
    destination: IPNetwork | None = None
    protocol: str = ""
    """`tcp`, `udp` or `esp`."""
    port: int = 0
    """The destination port."""

    @property
    def ip_versions(self) -> frozenset[int]:
        """Return the IP versions that this rule can match."""
        networks = [network for network in (self.source, self.destination) if network is not None]
        return frozenset({4, 6}).intersection(*({network.version} for network in networks))


@dataclass(frozen=True, slots=True)
class DropOrJumpRule:
    """A rule that drops packets or jumps to another chain."""

    chain: str
    rule_id: int
    """The handle of the rule in nftables, its number in iptables."""
    target: str
    """The chain that it jumps to, or `DROP`."""
    is_catch_all: bool
    """It has no conditions, so it applies to every packet."""


@dataclass(frozen=True, slots=True)
class FilterTable:
    """The parts of a filter table that affect weave's traffic."""

    base_chains: Mapping[str, tuple[NetfilterHook, bool]]
    """The base chains, each with its hook, and whether its policy drops packets or may do so later."""
    drops_and_jumps: tuple[DropOrJumpRule, ...]
    """The drops and jumps, in their order within each chain."""
    weave_chains: Mapping[str, tuple[str, ...]]
    """weave's chains in the table, each with the texts or the handles of its rules."""
    docker_bridges: frozenset[str] = frozenset()
    """The interfaces that the rules in Docker's own chains name."""

    def jumps_to_weave(self, hook: NetfilterHook) -> tuple[DropOrJumpRule, ...]:
        """Return the rules that jump to weave's chain."""
        return tuple(step for step in self.drops_and_jumps if step.target == hook.weave_chain)


@dataclass(frozen=True, slots=True)
class LastWrittenRules:
    """The firewall rules that the router last wrote for a netfilter hook, and how the kernel listed them afterwards."""

    rules: tuple[HostRule, ...]
    kernel_listing: tuple[str, ...] | None
    """None if weave's chain does not exist, because the table drops nothing."""


@dataclass(frozen=True, slots=True)
class ReplaceChainRules:
    """Create one of weave's chains if necessary, and replace its rules."""

    chain: str
    rules: tuple[HostRule, ...]


@dataclass(frozen=True, slots=True)
class AddJump:
    """Insert a jump to one of weave's chains before the rule `before_rule_id`, or append it if that ID is 0."""

    chain: str
    before_rule_id: int
    target: str


@dataclass(frozen=True, slots=True)
class RemoveJump:
    """Remove a jump to one of weave's chains."""

    jump: DropOrJumpRule


@dataclass(frozen=True, slots=True)
class RemoveChain:
    """Remove one of weave's chains. No rule may still jump to the chain."""

    chain: str


Edit = ReplaceChainRules | AddJump | RemoveJump | RemoveChain


def forwarding_rules(bridge: str, exposed: Iterable[IPNetwork], segments: Iterable[str]) -> tuple[HostRule, ...]:
    """Return the rules of the chain WEAVE-FORWARD: accept bridged traffic, and traffic of the `exposed` subnets.

    `exposed` are the container subnets that external hosts may reach. `segments` are the bridges of other container
    networks. Packets to those bridges return to the host's own rules, because Docker protects the unpublished ports of
    its containers only by the policy of FORWARD.
    """
    subnets = sorted(exposed, key=lambda subnet: (subnet.version, subnet))
    return (
        HostRule("accept", in_device=bridge, out_device=bridge),
        *(HostRule("return", out_device=segment) for segment in sorted(segments)),
        *(
            rule
            for subnet in subnets
            for rule in (
                HostRule("accept", in_device=bridge, source=subnet),
                HostRule("accept", out_device=bridge, destination=subnet),
            )
        ),
    )


def is_docker_chain(chain: str) -> bool:
    """Return whether Docker writes the rules of a chain."""
    return chain.startswith("DOCKER") and chain != "DOCKER-USER"


def guest_bridge_rules(
    unfiltered: Collection[tuple[str, int]], versions: Collection[int], docker_bridges: Collection[str]
) -> tuple[HostRule, ...]:
    """Return the rules that accept the frames within the bridges that are `unfiltered` for all of a table's `versions`.

    The rules do not use the match `physdev`, because that match loads br_netfilter, and nftables lacks it.
    """
    return tuple(
        HostRule("accept", in_device=bridge, out_device=bridge)
        for bridge in sorted({bridge for bridge, _ in unfiltered}.difference(docker_bridges))
        if all((bridge, version) in unfiltered for version in versions)
    )


def plan_guest_edits(table: FilterTable, desired: tuple[HostRule, ...], written: LastWrittenRules | None) -> list[Edit]:
    """Return the edits that make `GUEST_CHAIN` the last step before each default drop; see `plan_edits`."""
    drops = default_drop_chains(table, NetfilterHook.FORWARD) if desired else {}
    return _plan_chain_edits(table, GUEST_CHAIN, drops, desired, written, keep_last=True)


def plan_jump_corrections(table: FilterTable, applied: Iterable[Edit]) -> list[Edit]:
    """Return the edits that move the jumps that were just added, if they have landed behind the default drop.

    A firewall that reloads can append its drop between the router's read of the table and the router's write.
    """
    added = {(edit.chain, edit.target) for edit in applied if isinstance(edit, AddJump)}
    edits: list[Edit] = []
    for hook in NetfilterHook:
        drops = default_drop_chains(table, hook)
        for jump in table.jumps_to_weave(hook):
            position = drops.get(jump.chain, 0)
            if (jump.chain, jump.target) in added and jump not in _steps_before(table, jump.chain, position):
                edits += [RemoveJump(jump), AddJump(jump.chain, position, jump.target)]
    return edits


def _steps_before(table: FilterTable, chain: str, rule_id: int) -> list[DropOrJumpRule]:
    steps = (step for step in table.drops_and_jumps if step.chain == chain)
    return list(takewhile(lambda step: step.rule_id != rule_id, steps))


def input_rules(bridge: str, ports: Iterable[RequiredInboundPort]) -> tuple[HostRule, ...]:
    """Return the rules that allow inbound connections to these host ports."""
    ports = tuple(ports)
    if not ports:
        return ()
    return (
        *(
            HostRule("accept", in_device=bridge, protocol=port.protocol, port=port.port)
            for port in ports
            if port.is_used_by_containers
        ),
        HostRule("return", in_device=bridge),
        *(
            HostRule("accept", protocol=port.protocol, port=port.port)
            for port in ports
            if not port.is_used_by_containers
        ),
    )


def rules_for_versions(rules: Iterable[HostRule], versions: Collection[int]) -> tuple[HostRule, ...]:
    """Filter firewall rules to those that apply to these IP versions."""
    return tuple(rule for rule in rules if not rule.ip_versions.isdisjoint(versions))


def default_drop_chains(table: FilterTable, hook: NetfilterHook) -> dict[str, int]:
    """Return the default-drop chains at a netfilter hook, each with the number or handle of its drop-all rule.

    The value is 0 if the chain drops by its policy instead of by a rule.

    A drop-all chain is omitted if several rules jump to it, because some of these jumps may match only specific
    packets. The unconditional jump then counts as the drop-all rule of the calling chain.
    """
    callers = Counter(step.target for step in table.drops_and_jumps)
    chains: dict[str, int] = {}
    for base, (called_for, drops) in table.base_chains.items():
        if called_for is hook:
            inner = dict(_find_drop_all_rules(table, base, callers))
            chains |= inner if base in inner or not drops else {**inner, base: 0}
    return chains


def always_traversed_chains(table: FilterTable) -> set[str]:
    """Return the chains that every packet at a hook traverses. Any of these chains may have a catch-all drop."""
    chains = added = set(table.base_chains)
    while added:
        added = {step.target for step in table.drops_and_jumps if step.chain in chains and step.is_catch_all} - {
            DROP,
            *chains,
        }
        chains = chains | added
    return chains


def _find_drop_all_rules(table: FilterTable, chain: str, callers: Mapping[str, int]) -> Iterator[tuple[str, int]]:
    """Find the drop-all rule of a chain, or of a sub-chain that receives all of the chain's packets."""
    for step in table.drops_and_jumps:
        if step.chain != chain or not step.is_catch_all or step.target in WEAVE_CHAINS:
            continue
        inner = [] if step.target == DROP else list(_find_drop_all_rules(table, step.target, callers))
        if step.target == DROP or (inner and callers[step.target] > 1):
            yield chain, step.rule_id
            return
        yield from inner


def plan_edits(
    table: FilterTable, hook: NetfilterHook, desired: tuple[HostRule, ...], written: LastWrittenRules | None
) -> list[Edit]:
    """Return the edits that give a table the desired rules for a hook.

    weave's chain is removed if `desired` is empty, or if no chain of the hook drops by default.

    `written` is what the router last wrote to the chain, or None after a router start. A chain that differs from
    `written` is rewritten, because another program may have made it accept too much.
    """
    drops = default_drop_chains(table, hook) if desired else {}
    return _plan_chain_edits(table, hook.weave_chain, drops, desired, written, keep_last=False)


def _plan_chain_edits(
    table: FilterTable,
    target: str,
    drops: Mapping[str, int],
    desired: tuple[HostRule, ...],
    written: LastWrittenRules | None,
    *,
    keep_last: bool,
) -> list[Edit]:
    """Return the edits for weave's chain `target`, and for a jump to that chain before each of the default `drops`."""
    listed = table.weave_chains.get(target)
    jumps = [step for step in table.drops_and_jumps if step.target == target]
    stale = [jump for jump in jumps if jump.chain not in drops]
    edits: list[Edit] = []
    if drops and (listed is None or written != LastWrittenRules(desired, listed)):
        edits.append(ReplaceChainRules(target, desired))
    for chain, position in sorted(drops.items()):
        steps = _steps_before(table, chain, position)
        candidates = steps[-1:] if keep_last else jumps
        if not any((step.chain, step.target) == (chain, target) for step in candidates):
            edits.append(AddJump(chain, position, target))
            stale += [step for step in steps if step.target == target]
    # From the last to the first, because iptables identifies rules by number, and a removal changes the later numbers.
    edits += [RemoveJump(jump) for jump in sorted(stale, key=lambda jump: -jump.rule_id)]
    if not drops and listed is not None:
        edits.append(RemoveChain(target))
    return edits

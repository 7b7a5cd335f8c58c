"""Find the default-drop nftables tables, and convert weave's rules to nftables commands. No I/O.

A table counts as default-drop if it has a forward or input chain whose policy or last rule drops packets. The iptables
tables (`ip filter`, `ip6 filter`) always count, because their FORWARD policy may change at any time.

In the tables of iptables-nft, `iptables` must write the rules that have matches. Old versions of `iptables-save` omit
the matches of a rule that `nft` wrote, and the restored rule then accepts all packets.

The table of firewalld is not changed here, because firewalld replaces it at any time. See `firewalld` instead.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, cast

from weave.errors import EnvironmentFailure
from weave.net.host_firewall import iptables
from weave.net.host_firewall.rules import (
    DROP,
    WEAVE_CHAINS,
    AddJump,
    DropOrJumpRule,
    Edit,
    FilterTable,
    HostRule,
    NetfilterHook,
    RemoveChain,
    RemoveJump,
    ReplaceChainRules,
    is_docker_chain,
)
from weave.nft.hooks import TableName
from weave.nft.table import IP

Json = Mapping[str, object]
VERSIONS: Mapping[str, tuple[int, ...]] = {"ip": (4,), "ip6": (6,), "inet": (4, 6)}
"""The IP versions of the packets that a table of each family filters."""
WEAVE_TABLES = "weave"
"""The prefix of the names of weave's own tables."""
FIREWALLD = "firewalld"
"""Prefix of the names of firewalld's tables. With iptables as its back end, it has a chain `FORWARD_ZONES` instead."""
_FIREWALLD_CHAIN = "FORWARD_ZONES"
_FIELDS = {"chain": {"family", "table", "name"}, "rule": {"chain", "handle", "expr"}, "table": {"handle"}}


def tables_that_may_drop(listing: Json) -> list[TableName]:
    """Return the tables in `nft -j list chains` output that may drop weave's traffic or contain weave's chains."""
    return sorted(
        {
            _table_of(chain)
            for chain in _third_party_chains(listing)
            if chain["name"] in WEAVE_CHAINS or (_filter_hook_of(chain) is not None and _may_have_drop_policy(chain))
        }
    )


def is_iptables_nft(table_name: TableName, listing: Json) -> bool:
    """Return whether iptables-nft manages this nftables table."""
    return (
        table_name.name == iptables.TABLE
        and table_name.family in ("ip", "ip6")
        and any(
            _table_of(chain) == table_name and chain["name"] in NetfilterHook.__members__
            for chain in _third_party_chains(listing)
        )
    )


def accept_policy_base_chains(listing: Json) -> list[tuple[TableName, str]]:
    """Return other programs' base chains with the policy `accept`. Such chains may still end in a drop-all rule."""
    known = tables_that_may_drop(listing)
    return sorted(
        {
            (_table_of(chain), chain["name"])
            for chain in _third_party_chains(listing)
            if _filter_hook_of(chain) is not None and _table_of(chain) not in known
        }
    )


def is_managed_by_firewalld(listing: Json) -> bool:
    """Return whether firewalld manages the firewall of this host."""
    return any(
        chain["table"].startswith(FIREWALLD) or chain["name"] == _FIREWALLD_CHAIN
        for chain in _objects_of_kind(listing, "chain")
    )


def has_catch_all_rule(listing: Json) -> bool:
    """Return whether a chain in the listing has an unconditional drop or jump rule."""
    return any(step.is_catch_all for step in parse_filter_table(listing).drops_and_jumps)


def parse_filter_table(listing: Json) -> FilterTable:
    """Parse the output of `nft -j list table`.

    Rules are compared by their nftables handles. That is reliable, because the kernel never modifies a rule in place,
    and gives each new rule and each new table a new handle.
    """
    chains = _objects_of_kind(listing, "chain")
    rules = _objects_of_kind(listing, "rule")
    table = next((table["handle"] for table in _objects_of_kind(listing, "table")), 0)
    steps = [
        DropOrJumpRule(rule["chain"], rule["handle"], *target)
        for rule in rules
        for target in [_rule_target(rule["expr"])]
        if target is not None
    ]
    bases = {
        chain["name"]: (hook, _may_have_drop_policy(chain))
        for chain in chains
        for hook in [_filter_hook_of(chain)]
        if hook is not None
    }
    return FilterTable(
        bases,
        tuple(steps),
        {
            chain["name"]: tuple(f"{table}/{rule['handle']}" for rule in rules if rule["chain"] == chain["name"])
            for chain in chains
            if chain["name"] in WEAVE_CHAINS
        },
        frozenset(name for rule in rules if is_docker_chain(rule["chain"]) for name in _interfaces_of(rule["expr"])),
    )


def _interfaces_of(expression: Sequence[Json]) -> Iterator[str]:
    for part in expression:
        match part:
            case {"match": {"left": {"meta": {"key": "iifname" | "oifname"}}, "right": str(name)}}:
                yield name


def _third_party_chains(listing: Json) -> list[Mapping[str, Any]]:
    return [
        chain
        for chain in _objects_of_kind(listing, "chain")
        if chain["family"] in VERSIONS and not chain["table"].startswith((WEAVE_TABLES, FIREWALLD))
    ]


def _table_of(chain: Mapping[str, Any]) -> TableName:
    return TableName(chain["family"], chain["table"])


def _filter_hook_of(chain: Mapping[str, Any]) -> NetfilterHook | None:
    """Return the hook of a chain; None if the chain cannot drop weave's traffic."""
    if chain.get("type") != "filter":
        return None
    return next((hook for hook in NetfilterHook if chain.get("hook") == hook.value.lower()), None)


def _may_have_drop_policy(chain: Mapping[str, Any]) -> bool:
    """Return whether a chain has the policy `drop`, or is a FORWARD chain whose policy Docker may set to `drop`."""
    return chain.get("policy") == "drop" or chain["name"] == NetfilterHook.FORWARD.value


def _rule_target(expression: Sequence[Json]) -> tuple[str, bool] | None:
    """Return a rule's jump target (or `DROP`), and whether the rule matches all packets.

    Return None if the rule neither jumps nor drops. `goto` counts as a jump, and `reject` as a drop.
    """
    parts = [
        part for part in expression if "counter" not in part and part != {"xt": {"type": "match", "name": "comment"}}
    ]
    for part in parts:
        if "drop" in part or "reject" in part or part == {"xt": {"type": "target", "name": "REJECT"}}:
            return DROP, len(parts) == 1
        for verb in ("jump", "goto"):
            if verb in part:
                return cast(Any, part[verb])["target"], len(parts) == 1
    return None


def _objects_of_kind(listing: Json, kind: str) -> list[Mapping[str, Any]]:
    """Return the objects of one kind, such as `chain`, from the output of `nft -j`.

    Raise `EnvironmentFailure` if an object lacks a required field.
    """
    try:
        objects: list[Mapping[str, Any]] = [
            entry[kind] for entry in cast(Any, listing.get("nftables", [])) if kind in entry
        ]
        if all(_FIELDS[kind] <= entry.keys() for entry in objects):
            return objects
    except AttributeError, TypeError:
        pass
    raise EnvironmentFailure("cannot read the output of nft; install nftables 1.0 or newer")


def edits_to_commands(table_name: TableName, edits: Sequence[Edit]) -> list[Json]:
    """Return the nftables commands that apply these rule edits to a table in one transaction."""
    return [
        command
        for edit in edits
        for command in _edit_to_commands({"family": table_name.family, "table": table_name.name}, edit)
    ]


def _edit_to_commands(location: Json, edit: Edit) -> Iterator[Json]:
    match edit:
        case ReplaceChainRules(chain, rules):
            yield {"add": {"chain": {**location, "name": chain}}}
            yield {"flush": {"chain": {**location, "name": chain}}}
            for rule in rules:
                yield {"add": {"rule": {**location, "chain": chain, "expr": _rule_to_expression(rule)}}}
        case AddJump(chain, before, target):
            jump = {**location, "chain": chain, "expr": [{"counter": None}, {"jump": {"target": target}}]}
            yield {"insert": {"rule": {**jump, "handle": before}}} if before else {"add": {"rule": jump}}
        case RemoveJump(removed):
            yield {"delete": {"rule": {**location, "chain": removed.chain, "handle": removed.rule_id}}}
        case RemoveChain(chain):
            yield {"flush": {"chain": {**location, "name": chain}}}
            yield {"delete": {"chain": {**location, "name": chain}}}


def _rule_to_expression(rule: HostRule) -> list[Json]:
    devices = (("iifname", rule.in_device), ("oifname", rule.out_device))
    networks = (("saddr", rule.source), ("daddr", rule.destination))
    return [
        *(_match_expression({"meta": {"key": key}}, device) for key, device in devices if device),
        *(
            _match_expression(
                _payload_expression(IP[network.version], field),
                {"prefix": {"addr": str(network.network_address), "len": network.prefixlen}},
            )
            for field, network in networks
            if network is not None
        ),
        *_port_match(rule.protocol, rule.port),
        {"counter": None},
        {rule.verdict: None},
    ]


def _port_match(protocol: str, port: int) -> list[Json]:
    if not protocol:
        return []
    return [
        _match_expression(_payload_expression(protocol, "dport"), port)
        if port
        else _match_expression({"meta": {"key": "l4proto"}}, protocol)
    ]


def _payload_expression(protocol: str, field: str) -> Json:
    return {"payload": {"protocol": protocol, "field": field}}


def _match_expression(left: Json, right: object) -> Json:
    return {"match": {"op": "==", "left": left, "right": right}}

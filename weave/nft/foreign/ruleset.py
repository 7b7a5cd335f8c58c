"""Parse the output of `nft -j list ruleset` and of `iptables-save` into chains of rules. No I/O.

All rules have the JSON format of nft. nft does not list iptables-legacy rules, and it omits the arguments of
iptables-nft extensions such as `multiport`. An iptables match that cannot be converted becomes `UNKNOWN_MATCH`.
"""

import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise
from typing import Any

from weave.errors import EnvironmentFailure

Json = Any
"""A value from nft's JSON. The code that uses the value validates it."""
ObjectKey = tuple[str, str, str]
"""The key of an nftables object: family, table and name."""
LEGACY = " (legacy)"
"""The suffix that distinguishes iptables-legacy tables from nftables tables of the same name."""
WEAVE_PREFIX = "weave"
"""The name prefix of weave's tables. They are skipped, because their drops are intended and have separate findings."""
IPTABLES_COMMANDS = {"ip": "iptables", "ip6": "ip6tables"}
IPTABLES_TABLES = {"raw": -300, "mangle": -150, "filter": 0, "security": 50}
"""The filtering tables of iptables, with their priorities."""
SNAT_PRIORITY = 100
UNKNOWN_MATCH: Json = {"xt": {"type": "match", "name": "unknown"}}
"""Stands for an iptables extension that cannot be evaluated. nft 0.9.8 lists every extension as null."""
DESTINATION_TYPE: Json = {"fib": {"result": "type", "flags": ["daddr"]}}
"""The expression `fib daddr type`, which is `-m addrtype --dst-type` in iptables."""
SOURCE_MAC: Json = {"payload": {"protocol": "ether", "field": "saddr"}}
"""The expression `ether saddr`, which is `-m mac --mac-source` in iptables."""
SOCKET_USER: Json = {"meta": {"key": "skuid"}}
"""The expression `meta skuid`, which is `-m owner --uid-owner` in iptables."""
MARK: Json = {"meta": {"key": "mark"}}
"""The expression `meta mark`, which is `-m mark --mark` in iptables."""
TCP_FLAGS: Json = {"payload": {"protocol": "tcp", "field": "flags"}}
"""The expression `tcp flags`, which is `--tcp-flags` or `--syn` in iptables."""
_PLAIN_FIELDS: dict[str, Json] = {
    "--mac-source": SOURCE_MAC,
    "--uid-owner": SOCKET_USER,
    "--rt-type": {"payload": {"protocol": "rt", "field": "type"}},
}
"""The options of iptables that compare one field with their value."""
_TCP_FLAG_GROUPS = {"ALL": "FIN,SYN,RST,PSH,ACK,URG", "NONE": ""}
RPFILTER = "rpfilter"
"""The key of the expression that stands for `-m rpfilter`. Its value has the flags of the equivalent `fib` in nft."""
CLIENT_MATCHES = frozenset({"bpf", "cgroup", "dscp", "hl", "owner", "string", "time", "tos", "ttl", "u32"})
"""The iptables extensions that match the sending process, the DSCP, the TTL, the payload or the time."""
_ICMP_TYPES = {"any": "*", "0": "echo-reply", "8": "echo-request", "128": "echo-request", "129": "echo-reply"}
SAMPLING_MATCHES = frozenset({"connlimit", "hashlimit", "limit", "recent", "statistic"})
"""The iptables extensions that match only a fraction of the packets, such as rate limits."""
_DORMANT = re.compile(r"^\s*flags .*\bdormant\b", re.MULTILINE)
"""Matches the listing of a table whose chains are not attached to their hooks."""
_VERDICTS: dict[str, Json] = {
    "ACCEPT": {"accept": None},
    "DROP": {"drop": None},
    "REJECT": {"reject": None},
    "RETURN": {"return": None},
    "TPROXY": {"tproxy": None},
    "NOTRACK": {"notrack": None},
    "MASQUERADE": {"masquerade": None},
    "SNAT": {"snat": None},
}
_IGNORED = frozenset(
    {"--comment", "--reject-with", "--log-prefix", "--log-level"}
    | {"--queue-num", "--queue-balance", "--queue-bypass", "--queue-cpu-fanout"}
    | {"--on-port", "--on-ip", "--tproxy-mark"}
    | {"--to-source", "--to-ports", "--random", "--random-fully", "--persistent"}
)
"""The options that are not matches."""


@dataclass(frozen=True, slots=True)
class FirewallChain:
    """An nftables or iptables chain. A base chain also has a hook."""

    family: str
    table: str
    name: str
    rules: tuple[Sequence[Json], ...] = ()
    hook: str = ""
    priority: int = 0
    policy: str = "accept"
    device: str = ""
    """The interface to which a netdev chain is attached."""
    iptables_command: str = ""
    """The iptables command that manages the chain; empty if nft manages it."""
    is_nat: bool = False
    rule_texts: tuple[str, ...] = ()
    """Each rule as `nft` or `iptables-save` prints it; empty if only the JSON is known."""

    def quote_rule(self, rule: Sequence[Json]) -> str:
        """Return one of the chain's rules in the syntax of its tool, or its number if that tool did not list it."""
        index = next(index for index, listed in enumerate(self.rules) if listed is rule)
        return "".join(self.rule_texts[index : index + 1]) or f"rule {index + 1}"

    @property
    def display_name(self) -> str:
        """Return the name of the chain for messages."""
        return f"chain {self.name} ({self.iptables_command or self.family} {self.table.removesuffix(LEGACY)})"


@dataclass(frozen=True, slots=True)
class FirewallRuleset:
    """All chains of a network namespace."""

    chains: Mapping[ObjectKey, FirewallChain] = field(default_factory=dict)
    named_sets: Mapping[ObjectKey, Sequence[Json]] = field(default_factory=dict)
    bound_queues: frozenset[int] | None = None
    """The NFQUEUE numbers on which a process listens; None if they are unknown."""
    is_incomplete: bool = False
    """The namespace has tables that could not be listed."""

    def is_queue_dead(self, statement: Json) -> bool:
        """Return whether the arguments of a `queue` statement select a queue without a listener, and without bypass."""
        number, flags = (statement or {}).get("num", 0), (statement or {}).get("flags", ())
        if self.bound_queues is None or "bypass" in flags:
            return False
        return number not in self.bound_queues if isinstance(number, int) else not self.bound_queues

    def base_chains(self, families: Iterable[str], hook: str, iif: str, before: int | None) -> list[FirewallChain]:
        """Return the chains at a hook in the kernel's order: all but NAT chains, or all below the priority `before`."""
        chains = [
            chain
            for chain in self.chains.values()
            if chain.hook == hook
            and chain.family in families
            and chain.device in ("", iif)
            and (not chain.is_nat if before is None else chain.priority < before)
        ]
        return sorted(chains, key=lambda chain: chain.priority)

    def merge(self, others: FirewallRuleset) -> FirewallRuleset:
        """Return the union of both rulesets. A chain in `others` replaces a chain with the same name."""
        return FirewallRuleset({**self.chains, **others.chains}, {**self.named_sets, **others.named_sets})


def parse_nft_ruleset(
    listing: Json, list_table: Callable[[str, str], str] = lambda _family, _table: ""
) -> FirewallRuleset:
    """Parse the output of `nft -j list ruleset`, skipping weave's tables.

    `list_table` returns the output of `nft -a list table`, from which findings quote the rules.
    """
    try:
        items = [entry for entry in listing["nftables"] if not _is_weave_table(entry)]
        rules: dict[ObjectKey, list[Sequence[Json]]] = {}
        texts: dict[ObjectKey, list[str]] = {}
        list_table = cache(list_table)
        by_handle = cache(lambda family, table: _nft_texts_by_handle(list_table(family, table)))
        for rule in _nft_objects_of_kind(items, "rule"):
            family, table = rule["family"], rule["table"]
            if not _iptables_command(family, table):
                texts.setdefault((family, table, rule["chain"]), []).append(
                    by_handle(family, table).get(rule.get("handle"), "")
                )
            rules.setdefault((rule["family"], rule["table"], rule["chain"]), []).append(
                [UNKNOWN_MATCH if expression == {"xt": None} else expression for expression in rule["expr"]]
            )
        chains = {
            _object_key(chain): _parse_nft_chain(
                chain, rules.get(_object_key(chain), ()), texts.get(_object_key(chain), ())
            )
            for chain in _nft_objects_of_kind(items, "chain")
            if _iptables_command(*_object_key(chain)[:2]) or not _DORMANT.search(list_table(*_object_key(chain)[:2]))
        }
        sets = {
            _object_key(named_set): named_set.get("elem", ())
            for kind in ("set", "map")
            for named_set in _nft_objects_of_kind(items, kind)
        }
    except (KeyError, TypeError, AttributeError) as exc:
        raise EnvironmentFailure("cannot parse the ruleset that nft lists; install nftables 0.9.8 or newer") from exc
    return FirewallRuleset(chains, sets)


def _nft_texts_by_handle(listing: str) -> dict[int, str]:
    """Return the text of each object in the output of `nft -a list table`, by its handle."""
    return {int(handle): text for text, handle in re.findall(r"^\s*(.+) # handle (\d+)$", listing, re.MULTILINE)}


def iptables_nft_families(ruleset: FirewallRuleset) -> list[str]:
    """Return the address families that have rules of iptables-nft. nft can neither list nor quote those completely."""
    return sorted({chain.family for chain in ruleset.chains.values() if chain.iptables_command and chain.rules})


def _iptables_command(family: str, table: str) -> str:
    return IPTABLES_COMMANDS.get(family, "") if table in IPTABLES_TABLES else ""


def _is_weave_table(entry: Json) -> bool:
    return any(str(body.get("table", body.get("name"))).startswith(WEAVE_PREFIX) for body in entry.values())


def _nft_objects_of_kind(items: Sequence[Json], kind: str) -> list[Json]:
    return [entry[kind] for entry in items if kind in entry]


def _object_key(body: Json) -> ObjectKey:
    return body["family"], body["table"], body["name"]


def _parse_nft_chain(chain: Json, rules: Iterable[Sequence[Json]], texts: Iterable[str]) -> FirewallChain:
    command = _iptables_command(chain["family"], chain["table"])
    return FirewallChain(
        *_object_key(chain),
        tuple(rules),
        chain.get("hook", ""),
        chain.get("prio", 0),
        chain.get("policy", "accept"),
        str(chain.get("dev", "")),
        command,
        chain.get("type") == "nat",
        tuple(texts),
    )


# -- iptables ----------------------------------------------------------------------------------------------------------


def parse_iptables_save(text: str, version: int, *, legacy: bool = False, with_nat: bool = False) -> FirewallRuleset:
    """Parse the output of `iptables-save` (version 4) or `ip6tables-save` (6). nft lists the NAT of iptables-nft."""
    tables = {*IPTABLES_TABLES, "nat"} if legacy or with_nat else {*IPTABLES_TABLES}
    family, table, suffix = ("ip" if version == 4 else "ip6"), "", (LEGACY if legacy else "")
    heads: dict[ObjectKey, str] = {}
    rules: dict[ObjectKey, list[str]] = {}
    for line in text.splitlines():
        if line.startswith("*"):
            table = line[1:].strip()
        elif line.startswith(":") and table in tables:
            name, policy, *_ = line[1:].split()
            heads[family, table + suffix, name] = policy
        elif line.startswith("-A ") and table in tables:
            rules.setdefault((family, table + suffix, line.split()[1]), []).append(line)
    return FirewallRuleset(
        {key: _parse_iptables_chain(key, policy, rules.get(key, ())) for key, policy in heads.items()}
    )


def _parse_iptables_chain(key: ObjectKey, policy: str, lines: Sequence[str]) -> FirewallChain:
    family, table, name = key
    command = IPTABLES_COMMANDS[family] + ("-legacy" if table.endswith(LEGACY) else "")
    is_nat = table.removesuffix(LEGACY) == "nat"
    return FirewallChain(
        *key,
        tuple(list(_parse_iptables_rule(shlex.split(line)[2:], family)) for line in lines),
        "" if policy == "-" or (is_nat and name != "POSTROUTING") else name.lower(),  # only SNAT is evaluated
        SNAT_PRIORITY if is_nat else IPTABLES_TABLES[table.removesuffix(LEGACY)],
        "drop" if policy == "DROP" else "accept",
        iptables_command=command,
        is_nat=is_nat,
        rule_texts=tuple(lines),
    )


def _parse_iptables_rule(tokens: Sequence[str], family: str) -> Iterator[Json]:
    """Yield the conditions and the verdict of one rule."""
    rest = list(tokens)
    protocol = "th"
    operator = "=="
    extension = ""
    while rest:
        option = rest.pop(0)
        if option == "!":
            operator = "!="
            continue
        value = rest.pop(0) if rest and not rest[0].startswith("-") and rest[0] != "!" else ""
        if option in ("-p", "--protocol"):
            protocol = value
        if option in ("-j", "--jump") and value == "NFQUEUE":
            yield _parse_nfqueue_options(rest)
        elif option in ("-j", "--jump", "-g", "--goto"):
            # A target such as LOG also becomes a jump. The evaluator finds no such chain, and skips the jump.
            yield _VERDICTS.get(value) or {"goto" if option in ("-g", "--goto") else "jump": {"target": value}}
        elif option == "--tcp-flags" and rest:
            yield _build_match(operator, {"&": [TCP_FLAGS, _parse_tcp_flags(value)]}, _parse_tcp_flags(rest.pop(0)))
        elif option == "--notrack":
            yield _VERDICTS["NOTRACK"]
        elif option in ("-m", "--match"):
            extension = value
            if extension == RPFILTER:
                yield _parse_rpfilter_options(rest)
            if extension in SAMPLING_MATCHES:
                yield {"xt": {"type": "match", "name": extension}}
        elif option not in _IGNORED and extension not in SAMPLING_MATCHES:
            match = _parse_iptables_option(option, value, operator, protocol, family)
            is_named = match is UNKNOWN_MATCH and (extension in CLIENT_MATCHES or extension == "length")
            yield {"xt": {"type": "match", "name": extension}} if is_named else match
        operator = "=="


def _parse_rpfilter_options(tokens: Sequence[str]) -> Json:
    flags = {"saddr": True, "mark": "--validmark" in tokens, "iif": "--loose" not in tokens}
    return {RPFILTER: [flag for flag, is_set in flags.items() if is_set]}


def _parse_nfqueue_options(tokens: Sequence[str]) -> Json:
    """Return the `queue` statement for the options of the target NFQUEUE. Of a range, keep the first queue."""
    numbers = (value for option, value in pairwise(tokens) if option in ("--queue-num", "--queue-balance"))
    flags = ["bypass"] if "--queue-bypass" in tokens else []
    return {"queue": {"num": int(next(numbers, "0").partition(":")[0]), "flags": flags}}


def _parse_iptables_option(option: str, value: str, operator: str, protocol: str, family: str) -> Json:
    match option:
        case "-i" | "-o":
            return _build_match(
                operator, {"meta": {"key": "iifname" if option == "-i" else "oifname"}}, value.replace("+", "*")
            )
        case "-s" | "-d":
            address, _, length = value.partition("/")
            field = "saddr" if option == "-s" else "daddr"
            network = {"prefix": {"addr": address, "len": int(length)}} if length.isdecimal() else address
            return _build_match(operator, {"payload": {"protocol": family, "field": field}}, network)
        case "--src-range" | "--dst-range":
            first, _, last = value.partition("-")
            field = "saddr" if option == "--src-range" else "daddr"
            addresses = {"range": [first, last or first]}
            return _build_match(operator, {"payload": {"protocol": family, "field": field}}, addresses)
        case "-p":
            return _build_match(operator, {"meta": {"key": "l4proto"}}, value)
        case "--dport" | "--sport" | "--dports" | "--sports" | "--ports":
            field = "sport" if option.startswith("--s") else "dport"
            return _build_match(
                operator,
                {"payload": {"protocol": protocol, "field": field}},
                {"set": [_parse_port_range(token) for token in value.split(",")]},
            )
        case "--icmp-type" | "--icmpv6-type":
            name = _ICMP_TYPES.get(value.partition("/")[0], value)
            return _build_match(operator, {"payload": {"protocol": "icmp", "field": "type"}}, name)
        case _ if option in _PLAIN_FIELDS:
            return _build_match(operator, _PLAIN_FIELDS[option], value)
        case "--mark":
            return _build_match(operator, MARK, 0 if value.partition("/")[0] == "0x0" else value)
        case "--dst-type":
            return _build_match(operator, DESTINATION_TYPE, value.lower().split(","))
        case "--ctstate" | "--state":
            return _build_match("in" if operator == "==" else "!=", {"ct": {"key": "state"}}, value.lower().split(","))
        case _:
            return UNKNOWN_MATCH


def _build_match(operator: str, left: Json, right: Json) -> Json:
    return {"match": {"op": operator, "left": left, "right": right}}


def _parse_tcp_flags(token: str) -> Json:
    names = _TCP_FLAG_GROUPS.get(token, token)
    return names.lower().split(",") if names else 0


def _parse_port_range(token: str) -> Json:
    first, _, last = token.partition(":")
    return {"range": [int(first or 0), int(last or 65535)]} if ":" in token else int(token)

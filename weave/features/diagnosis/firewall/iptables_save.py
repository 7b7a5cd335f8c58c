"""Convert the output of `iptables-save` to the JSON format of nft. No I/O.

nft does not list iptables-legacy rules, and it omits the arguments of iptables-nft extensions such as `multiport`. A
match that cannot be converted becomes an unknown match for `evaluator`.
"""

import shlex
from collections.abc import Iterator, Sequence

from weave.features.diagnosis.firewall.ruleset import (
    IPTABLES_COMMANDS,
    IPTABLES_TABLES,
    LEGACY,
    UNKNOWN_MATCH,
    Json,
    ListedChain,
    ListedRuleset,
    Place,
)

_HOOKS = {"PREROUTING": "prerouting", "INPUT": "input", "FORWARD": "forward", "OUTPUT": "output",
          "POSTROUTING": "postrouting"}
_VERDICTS: dict[str, Json] = {"ACCEPT": {"accept": None}, "DROP": {"drop": None}, "REJECT": {"reject": None},
                              "RETURN": {"return": None}, "NOTRACK": {"notrack": None}}
_IGNORED = frozenset({"-m", "--match", "--comment", "--reject-with", "--log-prefix", "--log-level"})
"""The options that take one value and are not matches."""


def read_saved(text: str, version: int, *, legacy: bool = False) -> ListedRuleset:
    """Parse the output of `iptables-save` (version 4) or `ip6tables-save` (6), without NAT."""
    family, table, suffix = ("ip" if version == 4 else "ip6"), "", (LEGACY if legacy else "")
    heads: dict[Place, str] = {}
    rules: dict[Place, list[Sequence[Json]]] = {}
    for line in text.splitlines():
        if line.startswith("*"):
            table = line[1:].strip()
        elif line.startswith(":") and table in IPTABLES_TABLES:
            name, policy, *_ = line[1:].split()
            heads[family, table + suffix, name] = policy
        elif line.startswith("-A ") and table in IPTABLES_TABLES:
            _, name, *tokens = shlex.split(line)
            rules.setdefault((family, table + suffix, name), []).append(list(_parts(tokens, family)))
    return ListedRuleset({place: _chain(place, policy, rules.get(place, ())) for place, policy in heads.items()})


def _chain(place: Place, policy: str, rules: Sequence[Sequence[Json]]) -> ListedChain:
    family, table, name = place
    command = IPTABLES_COMMANDS[family] + ("-legacy" if table.endswith(LEGACY) else "")
    return ListedChain(*place, tuple(rules), "" if policy == "-" else _HOOKS.get(name, ""),
                       IPTABLES_TABLES[table.removesuffix(LEGACY)], "drop" if policy == "DROP" else "accept",
                       command=command)


def _parts(tokens: Sequence[str], family: str) -> Iterator[Json]:
    """Yield the conditions and the verdict of one rule."""
    rest = list(tokens)
    protocol, operator = "th", "=="
    while rest:
        option = rest.pop(0)
        if option == "!":
            operator = "!="
            continue
        value = rest.pop(0) if rest and not rest[0].startswith("-") and rest[0] != "!" else ""
        if option in ("-p", "--protocol"):
            protocol = value
        if option in ("-j", "--jump", "-g", "--goto"):
            yield _VERDICTS.get(value) or _jump(value, "goto" if option in ("-g", "--goto") else "jump")
        elif option == "--notrack":
            yield _VERDICTS["NOTRACK"]
        elif option not in _IGNORED:
            yield _condition(option, value, operator, protocol, family)
        operator = "=="


def _jump(target: str, verb: str) -> Json:
    """Return a jump to a chain, in the JSON format of nft.

    An iptables target such as LOG is also converted to a jump. The evaluator finds no such chain, and skips the jump.
    """
    return {verb: {"target": target}}


def _condition(option: str, value: str, operator: str, protocol: str, family: str) -> Json:
    match option:
        case "-i" | "-o":
            return _match(operator, {"meta": {"key": "iifname" if option == "-i" else "oifname"}},
                          value.replace("+", "*"))
        case "-s" | "-d":
            address, _, length = value.partition("/")
            field = "saddr" if option == "-s" else "daddr"
            network = {"prefix": {"addr": address, "len": int(length)}} if length.isdecimal() else address
            return _match(operator, {"payload": {"protocol": family, "field": field}}, network)
        case "-p":
            return _match(operator, {"meta": {"key": "l4proto"}}, value)
        case "--dport" | "--sport" | "--dports" | "--sports" | "--ports":
            field = "sport" if option.startswith("--s") else "dport"
            return _match(operator, {"payload": {"protocol": protocol, "field": field}},
                          {"set": [_ports(token) for token in value.split(",")]})
        case "--ctstate" | "--state":
            return _match("in" if operator == "==" else "!=", {"ct": {"key": "state"}}, value.lower().split(","))
        case _:
            return UNKNOWN_MATCH


def _match(operator: str, left: Json, right: Json) -> Json:
    return {"match": {"op": operator, "left": left, "right": right}}


def _ports(token: str) -> Json:
    first, _, last = token.partition(":")
    return {"range": [int(first or 0), int(last or 65535)]} if ":" in token else int(token)

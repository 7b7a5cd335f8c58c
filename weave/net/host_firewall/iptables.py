"""Parse the filter table of iptables-legacy, and write rules for iptables-legacy and iptables-nft. No I/O.

The input comes from `iptables-legacy-save`. The output is for `iptables-legacy-restore --noflush` or
`iptables-nft-restore --noflush`, which apply it atomically.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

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

TABLE = "filter"
_TARGET = re.compile(
    r'(?P<for_all>^(?:-m comment --comment (?:\S+|".*?") )?)?'
    r"-[jg] (?P<target>\S+)(?: --reject-with \S+)?$"
)
_INTERFACE = re.compile(r"(?:^| )-[io] (\S+)")
_DROPPING = frozenset({"DROP", "REJECT"})
_PORT_TWICE = ("--dport", "-m multiport --dports")
"""Each rule names its port twice, because a rule that loses its port when it is saved and restored opens the host.
iptables before 1.8.8 loses `--dport` as newer versions write it, and `nft` on a host without iptables loses
`multiport`."""


def parse_filter_table(saved: str) -> FilterTable:
    """Parse the output of `iptables-legacy-save -t filter`."""
    policies = dict(line[1:].split()[:2] for line in saved.splitlines() if line.startswith(":"))
    rules: defaultdict[str, list[str]] = defaultdict(list)
    steps = []
    for line in saved.splitlines():
        if not line.startswith("-A "):
            continue
        _, chain, rule = line.split(" ", 2)
        rules[chain].append(rule)
        match = _TARGET.search(rule)
        if match and (match["target"] in policies or match["target"] in _DROPPING):
            target = DROP if match["target"] in _DROPPING else match["target"]
            steps.append(DropOrJumpRule(chain, len(rules[chain]), target, match["for_all"] is not None))
    bases: dict[str, tuple[NetfilterHook, bool]] = {
        hook.value: (hook, hook is NetfilterHook.FORWARD or policies[hook.value] == DROP)
        for hook in NetfilterHook
        if hook.value in policies
    }
    docker_rules = " ".join(rule for chain in filter(is_docker_chain, rules) for rule in rules[chain])
    return FilterTable(
        bases,
        tuple(steps),
        {chain: tuple(rules[chain]) for chain in WEAVE_CHAINS & policies.keys()},
        frozenset(_INTERFACE.findall(docker_rules)),
    )


def build_restore_input(edits: Sequence[Edit]) -> str:
    """Return the input for `iptables-restore --noflush`. Each chain that the input declares is flushed first."""
    declared = [f":{edit.chain} - [0:0]" for edit in edits if isinstance(edit, ReplaceChainRules)]
    return "\n".join([f"*{TABLE}", *declared, *(line for edit in edits for line in _edit_to_lines(edit)), "COMMIT", ""])


def _edit_to_lines(edit: Edit) -> Iterator[str]:
    match edit:
        case ReplaceChainRules(chain, rules):
            for rule in rules:
                yield f"-A {chain} {rule_to_options(rule, _PORT_TWICE)}"
        case AddJump(chain, before, target):
            yield f"-I {chain} {before} -j {target}" if before else f"-A {chain} -j {target}"
        case RemoveJump(jump):
            yield f"-D {jump.chain} {jump.rule_id}"
        case RemoveChain(chain):
            yield f"-F {chain}"
            yield f"-X {chain}"


def rule_to_options(rule: HostRule, port_options: Sequence[str] = ("--dport",)) -> str:
    """Return the options of iptables for a rule, without its chain."""
    options = (
        ("-i", rule.in_device),
        ("-o", rule.out_device),
        ("-s", rule.source),
        ("-d", rule.destination),
        ("-p", rule.protocol),
        *((option, rule.port) for option in port_options),
    )
    matches = "".join(f"{option} {_quote_argument(str(value))} " for option, value in options if value)
    return f"{matches}-j {rule.verdict.upper()}"


def _quote_argument(argument: str) -> str:
    """Quote a word for `iptables-restore`, because a device name may contain almost any character."""
    if re.fullmatch(r"[\w./:-]+", argument):
        return argument
    escaped = argument.replace("\\", r"\\").replace('"', r"\"")
    return f'"{escaped}"'

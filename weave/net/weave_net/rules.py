"""Recognise Weave Net's iptables chains and rules in the output of `iptables-save`, and its ipsets. No I/O.

Chains are recognised by their full names, because weave's own chains also start with `WEAVE-`. Weave Net also adds
unmarked rules to the built-in chains. Such a rule must have the exact text, and be beside a chain of Weave Net.
"""

import re
from dataclasses import dataclass
from ipaddress import IPv4Address

_NPC_SUFFIXES = ("", "-DEFAULT", "-INGRESS", "-EGRESS", "-EGRESS-ACCEPT", "-EGRESS-CUSTOM", "-EGRESS-DEFAULT")
CHAINS = {
    "mangle": ("WEAVE-CANARY", "WEAVE-IPSEC-IN", "WEAVE-IPSEC-IN-MARK", "WEAVE-IPSEC-OUT", "WEAVE-IPSEC-OUT-MARK"),
    "nat": ("WEAVE-CANARY", "WEAVE"),
    "filter": ("WEAVE-CANARY", "WEAVE-EXPOSE", "WEAVE-IPSEC-IN", *(f"WEAVE-NPC{suffix}" for suffix in _NPC_SUFFIXES)),
}
"""The chains by table, in deletion order."""
IPSET = re.compile(r"weaver-no-masq-local|weave-(?![a-z0-9_.]+$)[^-\s]{22,25}")
"""The policy controller names its sets by a SHA-1 hash in base 85, which never looks like lower-case words."""

_DROP_RULES = re.compile(
    r"FORWARD (-i docker0 )?-o weave -j DROP"
    r"|FORWARD -o weave -m (state --state|conntrack --ctstate) NEW -j NFLOG --nflog-group 86"
    r"|INPUT -d \S+/32 -i docker0 -p (tcp -m tcp --dport 6783|udp -m udp --dport 678[34]) -j DROP"
    r'|INPUT .* --comment "Block non-local access to Weave Net control port" -j DROP'
    r"|OUTPUT ! -p (esp|50) -m policy --dir out --pol none -m mark --mark 0x20000/0x20000 -j DROP"
)
_ACCEPT_RULES = (
    "FORWARD -i weave -o weave -j ACCEPT",
    "FORWARD -i weave ! -o weave -j ACCEPT",
    "FORWARD -o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
)
_INBOUND_SA = re.compile(r"^-A WEAVE-IPSEC-IN .*?-d ([\d.]+)/32 .*--espspi (\d+) ", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class TableLeftovers:
    """Weave Net's part of one iptables table."""

    table: str
    chains: tuple[str, ...]
    rules: tuple[str, ...]
    """The rules in other chains, each starting with the name of its chain."""
    inbound_sas: frozenset[tuple[IPv4Address, int]]
    """The destination and SPI of each IPsec SA that a rule names."""

    def flush_script(self, *, keep_accept_rules: bool) -> str:
        """Return the input for `iptables-restore --noflush` that deletes the rules, and leaves the chains empty."""
        rules = [rule for rule in self.rules if not (keep_accept_rules and rule in _ACCEPT_RULES)]
        return self._script([*(f"-D {rule}" for rule in rules), *(f"-F {chain}" for chain in self.chains)])

    def delete_script(self) -> str:
        """Return the input that deletes the empty chains."""
        return self._script([f"-X {chain}" for chain in self.chains])

    def _script(self, commands: list[str]) -> str:
        return "\n".join([f"*{self.table}", *commands, "COMMIT", ""])


def parse_leftovers(table: str, saved: str) -> TableLeftovers | None:
    """Parse the output of `iptables-save -t TABLE`; return None if the table has no chain of Weave Net."""
    chains = tuple(chain for chain in CHAINS[table] if f"\n:{chain} " in saved)
    if not chains:
        return None
    rules = [line[3:] for line in saved.split("\n") if line.startswith("-A ") and line.split()[1] not in chains]
    jumps = tuple(f" {option} {chain}" for chain in chains for option in ("-j", "-g"))
    leftovers = [rule for rule in rules if rule.endswith(jumps)]
    if table == "filter":
        leftovers += filter(_DROP_RULES.fullmatch, rules)
        leftovers += [rule for rule in _ACCEPT_RULES if rule in rules]  # a second copy is the operator's
    inbound_sas = frozenset((IPv4Address(address), int(spi)) for address, spi in _INBOUND_SA.findall(saved))
    return TableLeftovers(table, chains, tuple(leftovers), inbound_sas)

"""Find the containers whose VPN peers reach more through weave's masquerading than on a bridge network. No I/O."""

import re
from collections.abc import Iterator, Sequence

from weave.api import codes
from weave.api.findings import Finding

_SNAT = re.compile(r"\b(masquerade|snat)\b", re.IGNORECASE)
_OUTPUT_INTERFACE = re.compile(r'(?<!! )(?:-o|\boif(?:name)?) "?(\w+)')
_RESOLVER = "127.0.0.11"
"""Docker has its own SNAT rules for this address in every container."""


def masquerading_findings(container: str, rules: Sequence[str]) -> Iterator[Finding]:
    """Yield the warnings for a container in which weave has masqueraded, from its iptables and nft rules."""
    interfaces = {rule: match[1] if (match := _OUTPUT_INTERFACE.search(rule)) else "" for rule in rules}
    snat_rules = [rule for rule in rules if _SNAT.search(rule) and _RESOLVER not in rule]
    if rules and not any(not interfaces[rule] or interfaces[rule].startswith("eth") for rule in snat_rules):
        yield codes.TUNNEL_MASQUERADED.finding(container=container)

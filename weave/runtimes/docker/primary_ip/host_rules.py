"""Find the host's firewall rules that restrict a Docker network by its IPv4 subnet. No I/O.

The external traffic of a container has its IP on `docker_gwbridge`, so such a rule misses that traffic.
"""

from collections.abc import Iterator, Mapping, Sequence

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.model.addresses import IPNetwork, ip_network, is_address, is_subnet_of
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.nft.foreign.evaluator import list_verdicts_at_interface
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset, Json
from weave.runtimes.docker.primary_ip.findings import quote_rule_text

_ADDRESS_FIELDS = {"iif": "saddr", "oif": "daddr"}


def host_rule_findings(rules: FirewallRuleset, names_by_subnet: Mapping[IPNetwork, str]) -> list[Finding]:
    """Return a finding for each of these networks that a rule restricts in vain."""
    findings: dict[str, Finding] = {}
    for chain in rules.chains.values():
        for rule in chain.rules if chain.family in ("ip", "inet") and chain.hook != "output" else ():
            if (name := _find_restricted_network(rules, chain, rule, names_by_subnet)) and name not in findings:
                findings[name] = codes.HOST_RULE_MISSES_NETWORK.finding(
                    network=name, chain=chain.display_name, rule=quote_rule_text(chain.quote_rule(rule))
                )
    return [*findings.values()]


def _find_restricted_network(
    rules: FirewallRuleset, chain: FirewallChain, rule: Sequence[Json], names_by_subnet: Mapping[IPNetwork, str]
) -> str | None:
    names = {
        direction: name
        for direction, field in _ADDRESS_FIELDS.items()
        for prefix in _list_prefixes(rules, chain, rule, field)
        for subnet, name in names_by_subnet.items()
        if is_subnet_of(prefix, subnet)
    }
    if len(names) != 1:  # the traffic between two containers does have their weave IPs
        return None
    [(direction, name)] = names.items()
    return (
        name if list_verdicts_at_interface(rules, chain, rule, direction, DOCKER_GATEWAY) & {"drop", "reject"} else None
    )


def _list_prefixes(
    rules: FirewallRuleset, chain: FirewallChain, rule: Sequence[Json], field: str
) -> Iterator[IPNetwork]:
    """Yield the IPs and the prefixes that a rule requires in a field of the IPv4 header."""
    for match in (expression["match"] for expression in rule if "match" in expression):
        if match["left"] != {"payload": {"protocol": "ip", "field": field}} or match["op"] != "==":
            continue
        right = match["right"]
        named_set = rules.named_sets.get((chain.family, chain.table, str(right).removeprefix("@")))
        for element in named_set or (right.get("set", [right]) if isinstance(right, dict) else [right]):
            match element:
                case {"prefix": {"addr": address, "len": length}}:
                    yield ip_network(f"{address}/{length}", strict=False)
                case str() if is_address(element):
                    yield ip_network(element)

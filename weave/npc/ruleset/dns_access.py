"""Find the local containers whose egress policies allow no DNS. No I/O.

The Docker daemon forwards a container's queries from the host's network, where no egress rule can attribute them. So
the router blocks Docker's resolver inside the containers that `weave-npc` lists in the sets `dns_denied4/6`.
"""

from collections.abc import Mapping, Set

from weave.addresses import ip_address
from weave.nft.hooks import DNS_DENIED_SETS
from weave.npc.policy.model import DNS_PORT, Direction, HostDns, Protocol
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.model import ADDRESS, PolicyRuleset, PolicySet, dispatch_map_name


def build_dns_denied_sets(rules: PolicyRuleset, dns: HostDns, with_dns_rule: Set[str]) -> Mapping[str, PolicySet]:
    """Return the sets of the IPs that may query neither weave DNS nor a resolver of the host.

    `with_dns_rule` has the egress chains with a DNS rule, which may allow a server that Docker's `dns:` names.
    """
    sets = {}
    for family, name in DNS_DENIED_SETS.items():
        servers = [server for server in (*dns.weave_dns_addresses, *dns.resolvers) if server.version == family]
        chains = rules.dispatch_maps[dispatch_map_name(Direction.EGRESS, family)] if servers else {}
        sample_by_chain = {chain: address for address, chain in chains.items() if chain not in with_dns_rule}
        denying = {
            chain
            for chain, address in sample_by_chain.items()
            if not any(
                simulate_packet(
                    rules, NewConnectionPacket(ip_address(address), server, Protocol.UDP, DNS_PORT), Direction.EGRESS
                ).is_allowed
                for server in servers
            )
        }
        sets[name] = PolicySet(ADDRESS[family], frozenset(ip for ip, chain in chains.items() if chain in denying))
    return sets

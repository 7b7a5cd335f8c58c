"""Find the local containers whose egress policies allow no DNS. No I/O.

The Docker daemon forwards a container's queries from the host's network, where no egress rule can attribute them. So
the router blocks Docker's resolver inside the containers that `weave-npc` lists in the sets `dns_denied4/6`.
"""

from collections.abc import Mapping

from weave.model.addresses import ip_address
from weave.model.protocols import DNS_PORT
from weave.nft.hooks import DNS_DENIED_SETS
from weave.npc.policy.model import Direction, HostDns, Protocol
from weave.npc.ruleset.interpreter import NewConnectionPacket, is_allowed_by_chain
from weave.npc.ruleset.model import ADDRESS, PolicyChain, PolicyRuleset, PolicySet, dispatch_map_name


def build_dns_denied_sets(
    rules: PolicyRuleset, dns: HostDns, probes: Mapping[str, PolicyChain]
) -> Mapping[str, PolicySet]:
    """Return the sets of the IPs that may query neither weave DNS nor a resolver of the host.

    `probes` has for each egress chain the rules of the origins without a DNS rule. A DNS rule may allow a server that
    Docker's `dns:` names, so an origin that has one counts as allowing DNS.
    """
    sets = {}
    for family, name in DNS_DENIED_SETS.items():
        servers = [server for server in (*dns.weave_dns_addresses, *dns.resolvers) if server.version == family]
        chains = rules.dispatch_maps[dispatch_map_name(Direction.EGRESS, family)] if servers else {}
        sample_by_chain = {chain: address for address, chain in chains.items()}
        denying = {
            chain
            for chain, address in sample_by_chain.items()
            if not any(
                is_allowed_by_chain(
                    rules, probes[chain], NewConnectionPacket(ip_address(address), server, Protocol.UDP, DNS_PORT)
                )
                for server in servers
            )
        }
        sets[name] = PolicySet(ADDRESS[family], frozenset(ip for ip, chain in chains.items() if chain in denying))
    return sets

"""The firewall rules of a Docker host."""

from weave.model.addresses import ip_address
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.nft.foreign.ruleset import FirewallRuleset, parse_iptables_save

SOURCE, GATEWAY = ip_address("172.18.0.2"), ip_address("172.18.0.1")
ETH0 = ForeignInterface("c0ffee", "eth0", "", (SOURCE,), 7, "docker_gwbridge", (GATEWAY,))
DOCKER_RULES = """*raw
:PREROUTING ACCEPT
-A PREROUTING -d 172.18.0.2/32 ! -i docker_gwbridge -j DROP
*filter
:INPUT {input}
:FORWARD DROP
{first}
-A FORWARD -o docker_gwbridge -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker_gwbridge ! -o docker_gwbridge -j ACCEPT
"""


def docker_rules(first: str = "", input_policy: str = "ACCEPT") -> FirewallRuleset:
    return parse_iptables_save(DOCKER_RULES.format(first=first, input=input_policy), 4)

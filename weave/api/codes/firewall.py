"""The codes for the rules of other firewalls."""

from weave.api.diagnosis.findings import Basis, Failure, Pass, Risk

FIREWALL_LIMIT = Risk(
    "firewall-limit",
    "limit",
    "{cause}",
    remedy="allow this traffic",
    fix_command="{command}",
    basis=Basis.INFERRED,
    meaning="a firewall rule drops a share of the packets, by rate or at random",
)
FIREWALL_MAY_DROP = Risk(
    "firewall-may-drop",
    "firewall",
    "perhaps: {cause}",
    remedy="allow this traffic",
    fix_command="{command}",
    basis=Basis.INFERRED,
    meaning="a firewall rule may drop the traffic, but weave cannot evaluate that rule or an earlier rule",
)
FIREWALL_NOTRACK = Failure(
    "firewall-notrack",
    "firewall",
    "{cause}",
    remedy="remove the rule, or exclude this traffic from it",
    basis=Basis.INFERRED,
    meaning="a `notrack` rule prevents masquerading",
)
FIREWALL_FOREIGN_NAT = Failure(
    "firewall-foreign-nat",
    "firewall",
    "{cause}",
    remedy="remove the rule, or exclude this traffic from it",
    basis=Basis.INFERRED,
    meaning="another program's NAT rule precedes weave's rules",
)
FIREWALL_DROPS_ROUTED_SOURCE = Failure(
    "firewall-drops-routed-source",
    "firewall",
    "{cause}, because of the client's source address",
    remedy="if {source} should have access, change the rules. To list them, run",
    fix_command="{command}",
    basis=Basis.INFERRED,
)
FIREWALL_DROPS_SOURCE = Failure(
    "firewall-drops-source",
    "firewall",
    "{cause}, because of the client's source address",
    remedy="if {source} should have access, change the rules. To list them, run",
    fix_command="{command}",
    basis=Basis.INFERRED,
)
FIREWALL_DROPS_ROUTED = Failure(
    "firewall-drops-routed",
    "firewall",
    "{cause}",
    remedy="allow this traffic",
    fix_command="{command}",
    basis=Basis.INFERRED,
    meaning="a firewall rule or chain policy drops packets between the bridge and the uplink",
)
FIREWALL_DROPS = Failure(
    "firewall-drops",
    "firewall",
    "{cause}",
    remedy="allow this traffic",
    fix_command="{command}",
    basis=Basis.INFERRED,
    meaning="a firewall rule or chain policy drops the traffic",
)
DNS_BLOCKED_ON_HOST = Risk(
    "dns-blocked-on-host",
    "firewall",
    "{cause}",
    remedy="accept the queries",
    fix_command="{command}",
    basis=Basis.INFERRED,
    meaning="the host's firewall drops the queries of containers to weave DNS",
)
FIREWALL_NOT_CHECKED = Risk(
    "firewall-not-checked",
    "firewall",
    "the firewall rules could not be read, so they were not checked",
    basis=Basis.NOT_TESTED,
)
FIREWALL_OK = Pass("firewall-ok", "firewall", "no rule in {source} or on this host drops the packet")
CONNECTION_LIMIT = Risk(
    "connection-limit",
    "limit",
    "the probes may have tripped a connection limit: {cause}",
    remedy="test with a real client, after any rate limit has expired; if that client fails too, raise the limit",
    basis=Basis.INFERRED,
)


PING_LIMITED = Risk(
    "ping-limited",
    "ping",
    "the quality of this host's links was not tested, because {cause}",
    remedy="exempt the weave bridge from the limit, or test between two containers",
    basis=Basis.NOT_TESTED,
)
EGRESS_FOREIGN_SNAT = Failure(
    "egress-foreign-snat",
    "firewall",
    "the egress IP is not used, because {cause}",
    remedy="remove the rule, or exclude this traffic from it",
    basis=Basis.INFERRED,
)
FIREWALL_FILTERS_MAC = Risk(
    "firewall-filters-mac",
    "firewall",
    "a source MAC filter may drop the probes but accept clients behind the gateway: {rule}",
    remedy="test from a real client",
    basis=Basis.INFERRED,
)
FIREWALL_MATCHES_USER = Risk(
    "firewall-matches-user",
    "probe",
    "the probes came from root, but {container} filters or redirects {flow} by user, group or cgroup: {rule}",
    remedy="test as the application's user, and remove the rule if it is left over from a sidecar proxy",
    basis=Basis.INFERRED,
)
FIREWALL_MATCHES_CLIENT = Risk(
    "firewall-matches-client",
    "firewall",
    "a rule in {place} may stop the probes for {flow}, but accept real clients: {rule}",
    remedy="test with the real client",
    basis=Basis.INFERRED,
)
GUEST_BRIDGE_FILTERED = Risk(
    "guest-bridge-filtered",
    "firewall",
    "{cause}, because br_netfilter is on, as docker_gwbridge and weave-npc require",
    remedy="unless the drop is intended, add this rule to your firewall's permanent configuration",
    fix_command="{command}",
    basis=Basis.INFERRED,
    meaning="br_netfilter makes the host's firewall drop the frames within a bridge of virtual machines",
)

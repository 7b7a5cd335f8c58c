"""Program the ip rules that apply the host's source routing to egress IPs. All functions block briefly.

For `ip rule add from SUBNET table 102` and an egress IP in that subnet, the egress tables set a mark for these rules:

    ip rule add fwmark MARK iif weave lookup 102    routes the outbound packets; lets replies pass IPv4's `rp_filter`
    ip rule add fwmark MARK iif lo lookup 102       routes ICMP errors; lets replies pass an IPv6 reverse path filter
"""

from collections.abc import Collection

from weave.net.host.inspection import read_ip_rules
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink import policy_routing
from weave.netlink.connection import Netlink
from weave.nft.marks import SOURCE_ROUTE
from weave.nft.routing import VIP_PRIORITY
from weave.traffic.egress.state import SourceRoute


def sync_source_routing_rules(routes: Collection[SourceRoute], bridge: str) -> None:
    """Add the ip rules of these routes, and delete the rules of all other routes."""
    desired = {(route.ip_version, route.table, route.fwmark, iif) for route in routes for iif in (bridge, "lo")}
    nics = {nic.ifindex for route in routes if route.ip_version == 4 for nic in route.nic_by_egress_ip.values()}
    with Netlink() as netlink:
        present = {
            (version, rule.table, rule.fwmark, rule.iif)
            for version in enabled_ip_versions()
            for rule in read_ip_rules(netlink, version)
            if rule.priority == VIP_PRIORITY and rule.fwmark in SOURCE_ROUTE.values
        }
        deletions = [
            policy_routing.delete_rule(version, VIP_PRIORITY, table, iif=iif)
            for version, table, _, iif in sorted(present - desired)
        ]
        additions = [
            policy_routing.add_fwmark_rule(version, VIP_PRIORITY, table, mark=mark, mask=SOURCE_ROUTE.mask, iif=iif)
            for version, table, mark, iif in sorted(desired - present)
        ]
        netlink.run([*deletions, *additions], "update the ip rules of the egress IPs")
        netlink.run([*map(policy_routing.set_src_valid_mark, sorted(nics))], "set src_valid_mark=1 for an egress IP")

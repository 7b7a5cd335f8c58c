"""Delete the ip rules with which older releases matched a mark. The marks of other programs can match these rules."""

from collections.abc import Collection

from weave.net.host.inspection import read_ip_rules
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink.connection import Netlink
from weave.netlink.policy_routing import delete_fwmark_rule
from weave.nft.marks import PacketMark


def delete_former_rules(priority: int, marks: Collection[PacketMark]) -> None:
    """Delete the rules of the current namespace that have this priority, and the former mask of one of the marks."""
    masks = {mark.former_rule_mask for mark in marks}
    with Netlink() as netlink:
        deletions = [
            delete_fwmark_rule(version, priority, rule.table, mark=rule.fwmark, mask=rule.fwmask, iif=rule.iif)
            for version in enabled_ip_versions()
            for rule in read_ip_rules(netlink, version)
            if rule.priority == priority and rule.iif and rule.fwmask in masks
        ]
        netlink.run(deletions, "delete the ip rules of an older release")

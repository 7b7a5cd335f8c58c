"""Find the bridges of virtual machines whose frames the host's firewall drops while weave needs br_netfilter."""

from collections.abc import Iterator

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.findings.hosts.host import UNUSUAL_PORT
from weave.diagnosis.firewall import explanation
from weave.diagnosis.firewall.owners import defer_to_chain_owner
from weave.diagnosis.firewall.required_flows import forward_hooks
from weave.diagnosis.status import RouterStatus
from weave.model.addresses import int_to_address
from weave.net.host.bridges import read_host_bridges
from weave.nft.foreign.evaluator import FirewallDrop, TracedPacket, find_partial_and_full_drops
from weave.nft.foreign.reader import read_ruleset
from weave.nft.foreign.ruleset import FirewallRuleset


async def check_guest_bridges(status: RouterStatus) -> list[Finding]:
    """Return a finding for each such bridge of this host. Sends no probes."""
    host = read_host_bridges(status.bridge.name)
    in_use = sorted(bridge for bridge, port_count in host.guest_port_counts.items() if port_count > 1)
    if not (in_use and host.filtered_versions and host.weave_needs_filtering):
        return []
    rules = await trio.to_thread.run_sync(read_ruleset)
    findings = []
    for bridge in in_use:
        if drops := list(_find_drops(rules, bridge, host.filtered_versions)):
            commands = dict.fromkeys(explanation.build_interface_accept_command(drop, bridge, bridge) for drop in drops)
            cause = explanation.describe_drop(drops[0], f"the frames within the bridge {bridge}")
            finding = codes.GUEST_BRIDGE_FILTERED.finding(
                status.host, category=bridge, cause=cause, command="; ".join(commands)
            )
            findings.append(defer_to_chain_owner(finding, *drops))
    return findings


def _find_drops(rules: FirewallRuleset, bridge: str, versions: frozenset[int]) -> Iterator[FirewallDrop]:
    """Yield the drop for each IP version. A chain's policy counts even if an earlier rule accepts some addresses."""
    for version in sorted(versions):
        unknown = int_to_address(version, 0)
        packet = TracedPacket("tcp", UNUSUAL_PORT, unknown, unknown)
        _, drop = find_partial_and_full_drops(rules, packet, forward_hooks(version, bridge, bridge)[1:2])
        if drop is not None and (drop.is_drop_certain or drop.rule is None):
            yield drop

"""Build a LAN client's packet and the chain that it passes."""

from dataclasses import replace
from ipaddress import ip_address
from typing import Any

from weave.diagnosis.facts import RouteLookup
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset

CLIENT, UPLINK = "203.0.113.9", RouteLookup("eth0")


def chain(hook: str, *rules: list[Any], **more: Any) -> FirewallRuleset:
    return FirewallRuleset({("ip", "fw", "x"): FirewallChain("ip", "fw", "x", rules, hook, **more)})


def from_client(checked: PathCheckResult) -> PathCheckResult:
    """Return the path for the external client, with probes from 192.0.2.3."""
    return replace(checked, trace=replace(checked.trace, source=TraceEndpoint(CLIENT, ip_address("192.0.2.3"), None)))

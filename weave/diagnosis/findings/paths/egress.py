"""Evaluate the probes of an egress rule. No I/O.

client's host:  veth -> tunnel
gateway:        tunnel -> bridge -> routing, firewall and SNAT -> recorded and dropped
"""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.results import HopPacketCounts
from weave.diagnosis.status import EgressIp, RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.model.addresses import IPAddress


@dataclass(frozen=True, slots=True)
class EgressProbes:
    """What the client's host and the gateway have seen of one set of probes."""

    hops: Sequence[HopPacketCounts]
    is_answered: bool
    """A proxy has accepted the connections."""
    source_at_gateway: IPAddress | None
    is_source_of_gateway: bool
    """The gateway itself has `source_at_gateway`."""
    source_at_client_host: IPAddress | None
    """The source with which the probes would have left the client's own host."""

    @property
    def has_left_client(self) -> bool:
        """Return whether the probes were seen anywhere."""
        return any((self.source_at_gateway, self.source_at_client_host, *(hop.probe_count for hop in self.hops)))

    def has_passed(self, rule: EgressIp) -> bool:
        """Return whether the gateway has SNATed the probes to the address of the rule."""
        return self.is_source_of_gateway if rule.via_host else self.source_at_gateway == rule.address


def describe_rule(rule: EgressIp) -> str:
    """Return the name of a rule for messages."""
    return f"the egress rule via {rule.via_host}" if rule.via_host else f"the egress IP {rule.address}"


def locate_egress_fault(
    status: RouterStatus, rule: EgressIp, client: TraceEndpoint, probes: EgressProbes, flow: str
) -> Finding:
    """Return the hop at which failed probes were lost, or got the wrong source."""
    target, source = describe_rule(rule), client.display_name
    owner = status.find_host(rule.owner)
    for host, actual in ((owner, probes.source_at_gateway), (client.host, probes.source_at_client_host)):
        if actual is not None:
            return codes.EGRESS_WRONG_SOURCE.finding(host, target=target, source=source, host=host, actual=actual)
    hops = [(client.host, source), *((status.find_host(hop.host), str(hop)) for hop in probes.hops)]
    hops.append((owner, f"the SNAT on {owner}"))
    last = max((index for index, hop in enumerate(probes.hops, 1) if hop.probe_count), default=0)
    (host, before), (next_host, after) = hops[last : last + 2]
    place = f"on {host}" if host == next_host else f"on and between {host} and {next_host}"
    return codes.EGRESS_PROBES_LOST.finding(
        host,
        target=target,
        source=source,
        before=before,
        after=after,
        place=place if last else f"in {source}",
        flow=flow,
    )

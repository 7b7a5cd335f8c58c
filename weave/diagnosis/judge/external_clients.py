"""Infer the verdict for an external client from its trace, and from the probes of a host. No I/O."""

from collections.abc import Mapping, Sequence

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.diagnosis.severity import OK, is_broken, severity_of
from weave.diagnosis.judge.path_verdict import HOST_STEPS
from weave.diagnosis.results import ProbeResult, TwoWayTrace
from weave.model.addresses import IPAddress

Blocks = Mapping[tuple[Host, str], Finding]  # by host and step name


def broken_return_route_steps(steps: Sequence[Finding], backend: str, client: IPAddress) -> list[Finding]:
    """Return a failed step if a backend that sees its clients' addresses does not route its replies through weave."""
    if any(step.has_code(codes.ROUTE_OUTSIDE_WEAVE) for step in steps):
        return [codes.RETURN_ROUTE_BYPASSES_WEAVE.finding(backend=backend, client=client)]
    return [step for step in steps if step.category == "route" and is_broken(step)]


def find_blocking_steps(trace: TwoWayTrace) -> Blocks:
    """Return the policy denials, firewall rules and routes that may block a packet."""
    return {
        # A rule that stops only the probes must not be hidden by a rule that may stop any source.
        (direction.host, step.code if step.has_code(codes.FIREWALL_MATCHES_CLIENT) else step.category): step
        for direction in reversed(trace.directions)
        for step in direction.steps
        if (step.category in (*HOST_STEPS, "route") and severity_of(step) != OK) or step.has_code(codes.POLICY_DENIES)
        if not step.has_code(codes.FIREWALL_FILTERS_MAC)  # reported for every address, so it would hide other rules
    }


def infer_verdict_for_lan_client(
    probes: ProbeResult, client: str, sender: str, client_blocks: Blocks, sender_blocks: Blocks
) -> Finding:
    """Return the verdict for a client: that of the sender's probes, unless something blocks only one of the two."""
    only_client = sorted(
        client_blocks.keys() - sender_blocks.keys(), key=lambda key: (not is_broken(client_blocks[key]), key)
    )
    if not probes.has_failed and only_client:
        host, _ = only_client[0]
        block = client_blocks[only_client[0]]
        return codes.CLIENT_BLOCKED.finding(
            flow=probes.flow_name, sender=sender, client=client, host=host, text=block.text
        ).qualified_if(not is_broken(block), Qualifier.UNCONFIRMED)
    if probes.has_failed and sender_blocks.keys() > client_blocks.keys():
        host, _ = min(sender_blocks.keys() - client_blocks.keys())
        return codes.ONLY_PROBES_BLOCKED.finding(flow=probes.flow_name, sender=sender, client=client, host=host)
    return probes.verdict


def unevaluated_policy_warnings(trace: TwoWayTrace, flow: str, client: str) -> list[Finding]:
    """Return a warning for each host that gave no policy verdict. Probes from another address cannot replace one."""
    return [
        codes.CLIENT_POLICY_NOT_EVALUATED.finding(flow=flow, client=client, peer=direction.host)
        for direction in trace.directions
        if not trace.policy_denials
        and any(step.category in ("router", "policy") and severity_of(step) != OK for step in direction.steps)
    ]

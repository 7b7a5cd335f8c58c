"""Find the problems of IP allocation, for `weave status`, `weave check` and commands blocked on IPAM. No I/O."""

from collections.abc import Iterator

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.diagnosis.status import IpamStatus


def ipam_findings(ipam: IpamStatus) -> Iterator[Finding]:
    """Yield a finding for each IPAM problem that blocks allocation or causes duplicate IPs."""
    is_suspended = ipam.status_code in ("conflict", "cloned")
    for conflict in ipam.conflict_messages or ([ipam.message] if is_suspended else []):
        yield codes.IPAM_CONFLICT.finding(conflict=conflict)
    if ipam.status_code == "awaiting-network":
        yield codes.IPAM_AWAITING_NETWORK.finding(range=ipam.range)
        return
    if ipam.status_code == "syncing":
        return  # this ends within a minute, or else a finding about the connections names the cause
    unreachable = [owner.display_name for owner in ipam.owners if not owner.is_reachable]
    has_requests = bool(ipam.pending_request_subnets or ipam.pending_claim_count)
    if ipam.status_code == "owners-unreachable" or (has_requests and unreachable):
        yield codes.IPAM_OWNERS_UNREACHABLE.finding(range=ipam.range, hosts=" ".join(unreachable)).qualified_if(
            not has_requests, Qualifier.UNUSED
        )
    elif has_requests and ipam.hosts_yet_to_reply:
        yield codes.IPAM_REQUEST_UNANSWERED.finding(awaited=", ".join(ipam.hosts_yet_to_reply))
    elif has_requests and ipam.owners:
        yield from () if is_suspended else _full_subnet_findings(ipam)
    elif has_requests or ipam.status_code == "awaiting-consensus":
        yield _explain_missing_ring(ipam)


def _full_subnet_findings(ipam: IpamStatus) -> Iterator[Finding]:
    waiting = len(ipam.pending_request_subnets)
    wait = "1 container is waiting" if waiting == 1 else f"{waiting} containers are waiting"
    for subnet in sorted(set(ipam.pending_request_subnets)):
        is_default = subnet in (str(ipam.range), ipam.default_subnet)
        larger = "choose a larger --ipalloc-range" if is_default else "attach new containers to another subnet"
        yield codes.IPAM_SUBNET_FULL.finding(subnet=subnet, wait=wait, larger=larger)


def _explain_missing_ring(ipam: IpamStatus) -> Finding:
    """Explain why IPAM is not initialised: its consensus has no quorum, or no reachable router votes (observers)."""
    if ipam.consensus is None:
        return codes.IPAM_ONLY_OBSERVERS.finding(range=ipam.range)
    return codes.IPAM_NO_QUORUM.finding(
        range=ipam.range, quorum=ipam.consensus.quorum, known_nodes=ipam.consensus.known_router_count
    )

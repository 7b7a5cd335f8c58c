"""Describe the problems in the IPAM report, for `weave status`, `weave check` and commands blocked on IPAM. No I/O."""

from collections.abc import Iterator

from weave.api import codes
from weave.api.check import FindingReport
from weave.api.legacy_text import ipam_code
from weave.api.report import IpamReport


def address_problems(ipam: IpamReport) -> Iterator[FindingReport]:
    """Yield a finding for each IPAM problem that blocks allocation or causes duplicate IPs."""
    code = ipam_code(ipam)
    is_suspended = code in ("conflict", "cloned")
    for conflict in ipam["Conflicts"] or ([ipam["Status"]] if is_suspended else []):
        yield codes.IPAM_CONFLICT.finding(conflict=conflict)
    if code == "awaiting-network":
        yield codes.IPAM_AWAITING_NETWORK.finding(range=ipam["Range"])
        return
    if code == "syncing":
        return  # this resolves itself within a minute
    lost = [owner for owner in ipam["Owners"] if not owner["Reachable"]]
    hosts = " ".join(owner["Nickname"] or owner["Peer"] for owner in lost)
    waiting = [*ipam["PendingAllocates"], *(claim["Ident"] for claim in ipam["PendingClaims"])]
    if code == "owners-unreachable" or (waiting and lost):
        yield codes.IPAM_OWNERS_UNREACHABLE.finding(range=ipam["Range"], hosts=hosts)
    elif waiting and (awaited := ", ".join(ipam.get("AwaitedPeers", ()))):
        yield codes.IPAM_REQUEST_UNANSWERED.finding(awaited=awaited)
    elif waiting and ipam["Owners"]:
        if ipam["PendingAllocates"] and not is_suspended:
            yield from _full(ipam, len(ipam["PendingAllocates"]))
    elif waiting or code == "awaiting-consensus":
        yield _uninitialised(ipam)


def _full(ipam: IpamReport, waiting: int) -> Iterator[FindingReport]:
    """Yield a finding for each exhausted subnet."""
    wait = "1 container is waiting" if waiting == 1 else f"{waiting} containers are waiting"
    subnets = {text.rpartition(" ")[2] for text in ipam["PendingAllocates"] if "/" in text.rpartition(" ")[2]}
    for subnet in sorted(subnets) or [ipam["DefaultSubnet"]]:
        larger = (
            "choose a larger --ipalloc-range"
            if subnet in (ipam["Range"], ipam["DefaultSubnet"])
            else "attach new containers to another subnet"
        )
        yield codes.IPAM_SUBNET_FULL.finding(subnet=subnet, wait=wait, larger=larger)


def _uninitialised(ipam: IpamReport) -> FindingReport:
    """Explain why IPAM is not initialised: its consensus has no quorum, or no reachable router votes (observers)."""
    paxos = ipam["Paxos"]
    if paxos is None:
        return codes.IPAM_ONLY_OBSERVERS.finding(range=ipam["Range"])
    return codes.IPAM_NO_QUORUM.finding(range=ipam["Range"], quorum=paxos["Quorum"], known_nodes=paxos["KnownNodes"])

"""Describe the problems in the IPAM report, for `weave status`, `weave check` and commands blocked on IPAM. No I/O."""

from collections.abc import Iterator

from weave.api.report import IpamReport

_LOST = "use 'rmpeer'"
_REQUESTING = "asking the other peers"
"""The prefix of the IPAM status text while the allocator requests address space from other peers."""


def address_problems(ipam: IpamReport) -> Iterator[str]:
    """Yield the cause and fix of each IPAM problem that blocks allocation or causes duplicate IPs."""
    status = ipam["Status"]
    conflicts = ipam["Conflicts"] or ([status] if status.startswith("conflict: ") else [])
    yield from conflicts
    if status.startswith(_REQUESTING):
        return  # this resolves itself within a minute
    lost = [owner for owner in ipam["Owners"] if not owner["Reachable"]]
    names = " ".join(owner["Nickname"] or owner["Peer"] for owner in lost)
    waiting = [*ipam["PendingAllocates"], *(claim["Ident"] for claim in ipam["PendingClaims"])]
    if _LOST in status or (waiting and lost):
        yield (
            f"the free addresses of {ipam['Range']} belong to unreachable hosts ({names}); start their routers; if "
            f"the hosts were removed permanently, run: `weave rmpeer {names}`"
        )
    elif waiting and (awaited := ", ".join(ipam.get("AwaitedPeers", ()))):
        yield (
            f"this host has requested address space from {awaited}, and has no answer yet; if this lasts, run "
            f"`weave check` on {awaited}"
        )
    elif waiting and ipam["Owners"]:
        if ipam["PendingAllocates"] and not status.startswith("conflict: "):
            yield from _full(ipam, len(ipam["PendingAllocates"]))
    elif waiting or status.startswith("awaiting") or status == "priming":
        yield _uninitialised(ipam)


def _full(ipam: IpamReport, waiting: int) -> Iterator[str]:
    """Yield a message for each exhausted subnet."""
    wait = "1 container is waiting" if waiting == 1 else f"{waiting} containers are waiting"
    subnets = {text.rpartition(" ")[2] for text in ipam["PendingAllocates"] if "/" in text.rpartition(" ")[2]}
    for subnet in sorted(subnets) or [ipam["DefaultSubnet"]]:
        larger = (
            "choose a larger --ipalloc-range"
            if subnet in (ipam["Range"], ipam["DefaultSubnet"])
            else "attach new containers to another subnet"
        )
        yield f"{subnet} is full: {wait} for an address; detach unused containers, or {larger}"


def _uninitialised(ipam: IpamReport) -> str:
    """Explain why IPAM is not initialised: its consensus has no quorum, or no reachable router votes (observers)."""
    paxos = ipam["Paxos"]
    if paxos is None:
        return (
            f"the range {ipam['Range']} is not initialised, because all reachable routers are observers; start one "
            "router without `--ipalloc-init observer`"
        )
    return (
        f"the range {ipam['Range']} is not initialised, because consensus needs {paxos['Quorum']} routers and has "
        f"only {paxos['KnownNodes']}; start more routers, or lower `--ipalloc-init consensus=N`"
    )

"""Find the problems in a router's report: peers, links, addresses, names. No I/O."""

import re
from collections import Counter
from collections.abc import Collection, Iterator

from weave.addresses import host_of
from weave.api.check import FindingReport, problem, read_finding
from weave.api.report import (
    BEHIND_NAT,
    LARGE_VANISH,
    MODE_NONE,
    MODE_SLEEVE,
    NOT_DIRECT,
    SLEEVE_STARTS,
    VXLAN_FAILED,
    ConnectionReport,
    DnsReport,
    LinkReport,
    OwnerReport,
    PeerReport,
    Report,
)
from weave.api.text.ipam_problems import address_problems
from weave.api.trace import BROKEN, WARNING
from weave.mesh.handshake.reasons import Reason

WARNING_LOSS_PERCENT = 5.0
"""The packet loss that triggers a warning. Lower loss is normal: an overloaded host drops some sleeve packets."""
BROKEN_LOSS_PERCENT = 50.0
"""The packet loss above which a link is reported as broken."""
_RETRY = re.compile(r"; (retry|dialled) in \d+ s$")
"""The retry countdown at the end of a connection error. It changes every second."""
_ADVICE = {
    "connection refused": "start the router on that host",
    "no route to host": "check that the host is up and that no firewall rejects TCP {port}",
    "no answer": "check that the host is up and that no firewall drops TCP {port}",
    "has not answered": "check that the host is up, that the network is not partitioned, and that no firewall drops "
    "TCP {port}",
}
CLONED = "another machine runs with the key of this peer"
"""A fragment of the errors that a router reports after its state was copied to another machine."""
LOSS_FIX = "check the NICs, switch ports and load between the hosts"
_FAILING = frozenset({"failed", "retrying"})
TAKEN_OVER = 100
"""The minimum version of an IPAM ring entry that `weave rmpeer` took over (`TAKEOVER_BUMP` of the allocator)."""


def mesh_findings(report: Report, alive: Collection[str] = ()) -> Iterator[FindingReport]:
    """Yield all findings that follow from a router's report.

    `alive` lists the hosts that have just answered probes. Earlier packet loss to these hosts is ignored.
    """
    host = report["Router"]["NickName"]
    problems = [
        *_router(report),
        *_peers(report),
        *_same_names(report),
        *(item for link in report["Links"] for item in _link(report, link, alive)),
        *(
            read_finding(BROKEN, "addresses", "", text)
            for ipam in (report["IPAM"], report["IPAM6"])
            if ipam is not None
            for text in address_problems(ipam)
        ),
    ]
    if report["DNS"] is not None:
        problems += _names(report["DNS"])
    if any(CLONED in warning for warning in report["Router"]["Warnings"]):  # connections report it too
        problems = [
            item
            for item in problems
            if item["Subject"] == "router"
            or not (CLONED in item["Cause"] or Reason.CLONED_IDENTITY.sentence in item["Text"])
        ]
    for item in problems:
        yield {**item, "Host": host}


def _router(report: Report) -> Iterator[FindingReport]:
    if not report["Ready"]:
        yield problem(
            WARNING, "router", "the router is still starting", "check the router's log to see what it is waiting for"
        )
    if report["Router"]["NickName"] in report.get("Drained", ()):
        yield problem(
            WARNING,
            "router",
            "the host is drained, so it serves no VIP and no service",
            "end the drain after the maintenance",
            "weave drain --undo",
        )
    for warning in report["Router"]["Warnings"]:
        yield {**read_finding(BROKEN, "router", "", warning), "Text": warning}


# -- peers and links --------------------------------------------------------------------------------------------------


def is_isolated(report: Report) -> bool:
    """Return whether this host has peers but can reach none of them. A refused client or revoked host is no peer."""
    others = [peer for peer in known_peers(report) if peer["Name"] != report["Router"]["Name"]]
    expected = others or any(item["Outbound"] and not _is_revoked(item) for item in _failing(report))
    return bool(expected) and not any(peer["Reachable"] for peer in others)


def known_peers(report: Report) -> list[PeerReport]:
    """Return all peers except those that `weave rmpeer` removed.

    A removed peer is unreachable and owns no addresses, because another peer took over its ranges.
    """
    rings = [ipam for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None]
    owners = {owner["Peer"] for ipam in rings for owner in ipam["Owners"] if owner["IPs"]}
    is_taken_over = any(entry["Version"] >= TAKEN_OVER for ipam in rings for entry in ipam["Entries"])
    return [
        peer for peer in report["Router"]["Peers"] if peer["Reachable"] or not is_taken_over or peer["Name"] in owners
    ]


def _expired_owners(report: Report) -> list[OwnerReport]:
    """Return the unreachable peers that own IPAM ranges but are not in the topology, as after a router restart."""
    known = {peer["Name"] for peer in report["Router"]["Peers"]}
    rings = [ipam for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None]
    found = {
        owner["Peer"]: owner
        for ipam in rings
        for owner in ipam["Owners"]
        if owner["IPs"] and not owner["Reachable"] and owner["Peer"] not in known
    }
    return [found[name] for name in sorted(found)]


def unreachable_hosts(report: Report) -> list[str]:
    """Return the unreachable hosts that were not removed."""
    return [
        *(peer["NickName"] or peer["Name"] for peer in known_peers(report) if not peer["Reachable"]),
        *(owner["Nickname"] or owner["Peer"] for owner in _expired_owners(report)),
    ]


def _peers(report: Report) -> Iterator[FindingReport]:
    router, failing = report["Router"], _failing(report)
    port = router["Port"]
    if is_isolated(report):
        why = next(
            (_reason(item, port) for item in failing if not _is_revoked(item)),
            ("", f"check that the other routers are running and that TCP {port} is open", ""),
        )
        yield problem(
            BROKEN,
            "mesh",
            ": ".join(filter(None, ("this host cannot reach any peer", why[0]))),
            *why[1:],
            other=next(iter(unreachable_hosts(report)), ""),
        )
        return
    hosts = {link["Peer"]: host_of(link["Address"]) for link in report["Links"]}
    for peer in known_peers(report):
        if not peer["Reachable"]:
            name, host = peer["NickName"] or peer["Name"], hosts.get(peer["Name"])
            failures = [item for item in failing if host is not None and host_of(item["Address"]) == host]
            failing = [item for item in failing if item not in failures]
            cause, remedy, _ = _reason(failures[0], port) if failures else ("", "start that router", "")
            yield problem(
                BROKEN,
                "mesh",
                ": ".join(filter(None, (f"the router of {name} cannot be reached", cause))),
                remedy,
                other=name,
            )
    for owner in _expired_owners(report):
        name = owner["Nickname"] or owner["Peer"]
        yield problem(
            BROKEN,
            "mesh",
            f"the router of {name} cannot be reached (it owns {owner['IPs']} addresses)",
            'start that router; if the host is gone for good, follow "Remove a host" in the guide',
        )
    for connection in failing:
        yield problem(WARNING, "mesh", *_reason(connection, port))


def _same_names(report: Report) -> Iterator[FindingReport]:
    """Yield a finding for each nickname that several hosts share."""
    count = Counter(peer["NickName"] for peer in report["Router"]["Peers"] if peer["Reachable"] and peer["NickName"])
    for name, hosts in sorted(count.items()):
        if hosts > 1:
            yield problem(
                WARNING,
                "mesh",
                f"{hosts} hosts have the nickname {name}, so their findings are ambiguous",
                "start each router with a unique --nickname",
            )


def _failing(report: Report) -> list[ConnectionReport]:
    """Return the failing mesh connections, except those to hosts that already have a working connection."""
    connected = {host_of(item["Address"]) for item in report["Router"]["Connections"] if item["State"] == "established"}
    down = {peer["Name"] for peer in known_peers(report) if not peer["Reachable"]}
    connected |= {host_of(link["Address"]) for link in report["Links"] if link["Peer"] not in down}
    connected.discard(None)
    peers = {peer["Name"] for peer in report["Router"]["Peers"]}
    return [
        item
        for item in report["Router"]["Connections"]
        if item["State"] in _FAILING
        and item["Info"]
        and host_of(item["Address"]) not in connected
        and Reason.SELF_CONNECTION.sentence not in item["Info"]  # a peer list may include the local host
        and item["Attrs"].get("peer", next(iter(peers), "")) in peers
    ]  # ignore removed peers


def _is_revoked(connection: ConnectionReport) -> bool:
    return Reason.REVOKED.sentence in connection["Info"]


def _reason(connection: ConnectionReport, port: int) -> tuple[str, str, str]:
    """Return the cause of a failing connection, a remedy, and a command."""
    direction = "to" if connection["Outbound"] else "from"
    why, address = _RETRY.sub("", connection["Info"]), connection["Address"]
    cause, _, remedy = why.partition("; ")
    remedy = remedy or next((advice.format(port=port) for fragment, advice in _ADVICE.items() if fragment in why), "")
    if "cannot resolve" in why:
        remedy = "correct the host name, or remove it from the peers"
    command = f"weave forget {address.rpartition(':')[0] or address}" if "cannot resolve" in why else ""
    return f"no connection {direction} {address}: {cause}", remedy, command


def _link(report: Report, link: LinkReport, alive: Collection[str]) -> Iterator[FindingReport]:
    """Yield the finding about a degraded link to a reachable peer."""
    name, quality, port = link["NickName"] or link["Peer"], link["Quality"], report["Router"]["Port"]
    if not any(peer["Name"] == link["Peer"] and peer["Reachable"] for peer in report["Router"]["Peers"]):
        return
    is_sleeve, is_measured = link["Mode"] == MODE_SLEEVE, name in alive
    if link["Mode"] == MODE_NONE:
        yield problem(BROKEN, "link", f"there is no data path to {name}: {link['Reason']}", other=name)
    elif is_sleeve and link["Reason"].startswith(SLEEVE_STARTS):
        return
    elif is_sleeve and not is_measured and (quality is None or quality["RTTms"] is None):
        yield problem(BROKEN, "link", *no_reply(link, port), other=name)
    elif not is_measured and quality is not None and quality["LossPercent"] >= WARNING_LOSS_PERCENT:
        is_broken = quality["LossPercent"] >= BROKEN_LOSS_PERCENT
        yield problem(
            BROKEN if is_broken else WARNING,
            "link",
            f"{quality['LossPercent']:.0f}% of the packets to {name} are lost",
            f"allow UDP {port} on both hosts" if is_broken and is_sleeve else LOSS_FIX,
            other=name,
        )
    elif is_sleeve and link["Address"].startswith("via ") and VXLAN_FAILED in link["Reason"]:
        yield problem(
            WARNING,
            "link",
            f"traffic to {name} is relayed {link['Address']}, because the direct path fails",
            f"check the network between the hosts, and allow UDP {port} and 6784",
            other=name,
        )
    elif is_sleeve and BEHIND_NAT in link["Reason"]:
        yield problem(
            "note",
            "link",
            f"traffic to {name} uses the sleeve tunnel, because {BEHIND_NAT}",
            "no action is needed",
            other=name,
        )
    elif is_sleeve and VXLAN_FAILED in link["Reason"]:
        advice = "allow UDP 6784 on both hosts" if "a firewall" in link["Reason"] else ""
        yield problem(
            WARNING, "link", f"traffic to {name} uses the slower sleeve tunnel: {link['Reason']}", advice, other=name
        )
    elif f"{NOT_DIRECT}: " in link["Reason"]:
        why = link["Reason"].partition(f"{NOT_DIRECT}: ")[2]
        advice = "check whether a switch drops packets with container source addresses" if "probes" in why else ""
        yield problem(
            "note",
            "link",
            f"traffic to {name} is encapsulated, although --direct-subnets allows direct routing: {why}",
            advice,
            other=name,
        )


def no_reply(link: LinkReport, port: int) -> tuple[str, str]:
    """Return the cause and the fix for a sleeve link that receives no replies."""
    name = link["NickName"] or link["Peer"]
    if LARGE_VANISH in link["Reason"]:
        return (
            f"large packets to {name} are lost, because the path MTU is smaller than the interface MTU",
            "raise the MTU on the path, or start one router with a smaller --mtu",
        )
    return f"no reply from {name} on UDP {port}", f"allow UDP {port} on both hosts, and check the network between them"


# -- names ------------------------------------------------------------------------------------------------------------


def _names(dns: DnsReport) -> Iterator[FindingReport]:
    if dns["Counters"].get("upstream_asked", 0) and not dns["Upstream"]:
        yield problem(
            BROKEN,
            "names",
            "this host has no upstream DNS server, so external names do not resolve",
            "add a nameserver to the host's /etc/resolv.conf, or select another file with --resolv-conf",
        )

"""Find the problems in a router's report: peers, links, addresses, names. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterator

from weave.addresses import host_of
from weave.api import codes
from weave.api.check import FindingReport, caused_by
from weave.api.legacy_text import connection_error, ipam_code, link_codes, router_warnings
from weave.api.report import (
    MODE_NONE,
    MODE_SLEEVE,
    NOT_DIRECT,
    ConnectionReport,
    DnsReport,
    LinkCode,
    LinkReport,
    OwnerReport,
    PeerReport,
    Report,
)
from weave.api.text.ipam_problems import address_problems
from weave.api.trace import BROKEN, WARNING

WARNING_LOSS_PERCENT = 5.0
"""The packet loss that triggers a warning. Lower loss is normal: an overloaded host drops some sleeve packets."""
BROKEN_LOSS_PERCENT = 50.0
"""The packet loss above which a link is reported as broken."""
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
    ]
    is_cloned = any(map(codes.HOST_CLONED.matches, problems))
    for ipam in filter(None, (report["IPAM"], report["IPAM6"])):
        if not (is_cloned and ipam_code(ipam) == "cloned"):  # the router's warning says the same
            problems += address_problems(ipam)
    if report["DNS"] is not None:
        problems += _names(report["DNS"])
    for problem in problems:
        yield {**problem, "Host": host}


def _router(report: Report) -> Iterator[FindingReport]:
    if not report["Ready"]:
        yield codes.ROUTER_STARTING.finding()
    if report["Router"]["NickName"] in report.get("Drained", ()):
        yield codes.HOST_DRAINED.finding()
    yield from router_warnings(report)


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
        *(
            owner["Nickname"] or owner["Peer"]
            for owner in _expired_owners(report)
            if owner["Peer"] not in report.get("Revoked", ())
        ),
    ]


def _peers(report: Report) -> Iterator[FindingReport]:
    router, failing = report["Router"], _failing(report)
    port = router["Port"]
    if is_isolated(report):
        isolated = codes.MESH_ISOLATED.finding(other=next(iter(unreachable_hosts(report)), ""), port=port)
        failures = [item for item in failing if not _is_revoked(item)]
        yield caused_by(isolated, _connection_failure(failures[0], port)) if failures else isolated
        return
    hosts = {link["Peer"]: host_of(link["Address"]) for link in report["Links"]}
    for peer in known_peers(report):
        if not peer["Reachable"]:
            name, host = peer["NickName"] or peer["Name"], hosts.get(peer["Name"])
            failures = [item for item in failing if host is not None and host_of(item["Address"]) == host]
            failing = [item for item in failing if item not in failures]
            unreachable = codes.PEER_UNREACHABLE.finding(other=name, peer=name)
            yield caused_by(unreachable, _connection_failure(failures[0], port)) if failures else unreachable
    for owner in _expired_owners(report):
        name = owner["Nickname"] or owner["Peer"]
        if owner["Peer"] in report.get("Revoked", ()):
            yield codes.RANGE_OWNER_REVOKED.finding(peer=name, ips=owner["IPs"], name=owner["Peer"])
        else:
            yield codes.RANGE_OWNER_UNREACHABLE.finding(peer=name, ips=owner["IPs"])
    for connection in failing:
        yield _connection_failure(connection, port)


def _same_names(report: Report) -> Iterator[FindingReport]:
    """Yield a finding for each nickname that several hosts share."""
    count = Counter(peer["NickName"] for peer in report["Router"]["Peers"] if peer["Reachable"] and peer["NickName"])
    for name, hosts in sorted(count.items()):
        if hosts > 1:
            yield codes.NICKNAME_DUPLICATE.finding(hosts=hosts, peer=name)


def _failing(report: Report) -> list[ConnectionReport]:
    """Return the failing mesh connections, except those to hosts that already have a working connection."""
    connected = {host_of(item["Address"]) for item in report["Router"]["Connections"] if item["State"] == "established"}
    down = {peer["Name"] for peer in known_peers(report) if not peer["Reachable"]}
    connected |= {host_of(link["Address"]) for link in report["Links"] if link["Peer"] not in down}
    connected.discard(None)
    peers = {peer["Name"] for peer in report["Router"]["Peers"]}
    ignored = {"self-connection"}  # a peer list may include the local host
    if any(map(codes.HOST_CLONED.matches, router_warnings(report))):
        ignored.add("cloned")
    return [
        item
        for item in report["Router"]["Connections"]
        if item["State"] in _FAILING
        and item["Info"]
        and host_of(item["Address"]) not in connected
        and connection_error(item).code not in ignored
        and item["Attrs"].get("peer", next(iter(peers), "")) in peers
    ]  # ignore removed peers


def _is_revoked(connection: ConnectionReport) -> bool:
    return connection_error(connection).code == "revoked"


def _connection_failure(connection: ConnectionReport, port: int) -> FindingReport:
    """Return the finding for a failing mesh connection."""
    error = connection_error(connection)
    address = connection["Address"]
    direction = "to" if connection["Outbound"] else "from"
    if error.code == "unresolved":
        host = address.rpartition(":")[0] or address
        return codes.PEER_NAME_UNRESOLVED.finding(address=address, reason=error.cause, host=host)
    if error.code == "refused":
        return codes.PEER_REFUSES_CONNECTION.finding(direction=direction, address=address, reason=error.cause)
    if error.code == "no-route":
        return codes.PEER_NO_ROUTE.finding(direction=direction, address=address, reason=error.cause, port=port)
    if error.code == "timeout":
        return codes.PEER_CONNECT_TIMEOUT.finding(direction=direction, address=address, reason=error.cause, port=port)
    if error.code == "dead":
        return codes.PEER_CONNECTION_DEAD.finding(direction=direction, address=address, reason=error.cause, port=port)
    return codes.PEER_CONNECTION_FAILED.finding(
        direction=direction, address=address, reason=error.cause, remedy=error.remedy
    )


def _link(report: Report, link: LinkReport, alive: Collection[str]) -> Iterator[FindingReport]:
    """Yield the finding about a degraded link to a reachable peer."""
    name, quality, port = link["NickName"] or link["Peer"], link["Quality"], report["Router"]["Port"]
    if not any(peer["Name"] == link["Peer"] and peer["Reachable"] for peer in report["Router"]["Peers"]):
        return
    is_sleeve, is_measured = link["Mode"] == MODE_SLEEVE, name in alive
    conditions = link_codes(link)
    if link["Mode"] == MODE_NONE:
        yield codes.LINK_DOWN.finding(other=name, peer=name, reason=link["Reason"])
    elif is_sleeve and LinkCode.SLEEVE_STARTING in conditions:
        return
    elif is_sleeve and not is_measured and (quality is None or quality["RTTms"] is None):
        yield no_reply(link, port)
    elif not is_measured and quality is not None and quality["LossPercent"] >= WARNING_LOSS_PERCENT:
        is_broken = quality["LossPercent"] >= BROKEN_LOSS_PERCENT
        remedy = f"allow UDP {port} on both hosts" if is_broken and is_sleeve else LOSS_FIX
        yield codes.LINK_LOSS.finding(
            state=BROKEN if is_broken else WARNING,
            other=name,
            loss_percent=quality["LossPercent"],
            peer=name,
            remedy=remedy,
        )
    elif is_sleeve and link["Address"].startswith("via ") and LinkCode.VXLAN_FAILED in conditions:
        yield codes.LINK_RELAYED.finding(other=name, peer=name, address=link["Address"], port=port)
    elif is_sleeve and LinkCode.BEHIND_NAT in conditions:
        yield codes.LINK_BEHIND_NAT.finding(other=name, peer=name)
    elif is_sleeve and LinkCode.VXLAN_FAILED in conditions:
        advice = "allow UDP 6784 on both hosts" if LinkCode.PROBES_UNANSWERED in conditions else ""
        yield codes.LINK_ON_SLEEVE.finding(other=name, peer=name, reason=link["Reason"], remedy=advice)
    elif LinkCode.NOT_DIRECT in conditions:
        reason = link["Reason"].rpartition(f"{NOT_DIRECT}: ")[2]
        yield codes.LINK_NOT_DIRECT.finding(other=name, peer=name, reason=reason)


def no_reply(link: LinkReport, port: int) -> FindingReport:
    """Return the finding for a sleeve link that receives no replies."""
    name = link["NickName"] or link["Peer"]
    if LinkCode.LARGE_PROBES_LOST in link_codes(link):
        return codes.LINK_PATH_MTU.finding(other=name, peer=name)
    return codes.LINK_NO_REPLY.finding(other=name, peer=name, port=port)


# -- names ------------------------------------------------------------------------------------------------------------


def _names(dns: DnsReport) -> Iterator[FindingReport]:
    if dns["Counters"].get("upstream_asked", 0) and not dns["Upstream"]:
        yield codes.DNS_NO_UPSTREAM.finding()

"""What the reports of several routers say about their network. No I/O."""

from collections.abc import Mapping

from weave.api.report import MODE_NONE, Report
from weave.errors import LocalError


def peer_name_of(report: Report) -> str:
    """Return the peer name of the router that wrote a report."""
    return report["Router"]["Name"]


def reached_peers(report: Report) -> dict[str, str]:
    """Return the nickname of each other peer with which a router exchanges both gossip and container traffic."""
    excluded = {peer_name_of(report), *(link["Peer"] for link in report["Links"] if link["Mode"] == MODE_NONE)}
    peers = report["Router"]["Peers"]
    return {peer["Name"]: peer["NickName"] for peer in peers if peer["Reachable"] and peer["Name"] not in excluded}


def require_one_network(reports: Mapping[str, Report]) -> None:
    """Raise `LocalError` unless these ssh destinations are different hosts of one network."""
    destinations: dict[str, str] = {}
    for host, report in reports.items():
        if (first := destinations.setdefault(peer_name_of(report), host)) != host:
            raise LocalError(f"{first} and {host} are the same host; list it once")
    hosts = list(reports)
    for host in hosts[1:]:
        if _known_peers(reports[host]).isdisjoint(_known_peers(reports[hosts[0]])):
            raise LocalError(
                f"{hosts[0]} and {host} belong to different networks or clusters, so nothing was changed; "
                "list only the hosts of one"
            )


def _known_peers(report: Report) -> set[str]:
    """Return the peers of the mesh, and the owners of address space, which may have been off for a long time."""
    owners = {owner["Peer"] for ring in (report["IPAM"], report["IPAM6"]) if ring for owner in ring["Owners"]}
    return owners | {peer["Name"] for peer in report["Router"]["Peers"]}

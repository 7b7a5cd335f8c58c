"""The nicknames of the hosts in a report. No I/O.

Hosts may share a nickname, as two default installations do, or a rebuilt host and its former peer. A row without a
peer name has the unique nickname. A row with a peer name has the configured nickname.
"""

from weave.api.report import Report
from weave.model.names import disambiguate_nicknames


def list_configured_nicknames(report: Report) -> dict[str, str]:
    """Return the nickname of each peer. A new or restored router may know an absent host only from the ring."""
    pools = filter(None, (report["IPAM"], report["IPAM6"]))
    owners = {row["Peer"]: row["Nickname"] for pool in pools for row in pool["Owners"]}
    return owners | {row["Name"]: row["NickName"] for row in report["Router"]["Peers"]}


def list_unique_nicknames(report: Report) -> dict[str, str]:
    """Return the name that identifies each peer in findings."""
    reachable = {row["Name"] for row in report["Router"]["Peers"] if row["Reachable"]}
    return disambiguate_nicknames(list_configured_nicknames(report), reachable)

"""Build a table row for each host in the router's report: address, link mode and container count. No I/O."""

from collections import Counter
from typing import Literal, TypedDict

from weave.api.nicknames import list_unique_nicknames
from weave.api.presence import state_of
from weave.api.report import MODE_NONE, PLAIN, LinkReport, PeerReport, Report
from weave.model.addresses import parse_host_ip

EXPOSE = "weave:expose"
"""The container id that owns a host's own addresses on the network."""
ConnectionState = Literal["this host", "connected", "no path", "unreachable"]


class HostRow(TypedDict):
    """One host's row in the table of hosts."""

    Name: str
    """Its nickname."""
    Address: str
    State: ConnectionState
    Presence: str
    """The `HostState` that presence gives the host."""
    Path: str
    """The mode of the link; empty for this host, and without a path."""
    RTTms: float | None
    LossPercent: float | None
    """The packet loss, which is measured only on encrypted links."""
    Reason: str
    """The reason why the link does not use a faster mode."""
    Containers: int
    """The number of containers; for an unreachable host, the last known number."""


def is_link_encrypted(mode: str, *, has_password: bool) -> bool | None:
    """Return whether container traffic over a link in this mode is encrypted; None if the link carries no traffic.

    As in Weave Net, the result covers only container traffic; the control connection is always encrypted. Without a
    password, even a sleeve (user-space tunnel) counts as unencrypted, because any machine can join and read the
    traffic.
    """
    return None if mode == MODE_NONE else has_password and mode not in PLAIN


def count_containers_by_peer(report: Report) -> Counter[str]:
    """Return the number of containers by peer name. A container with several interfaces counts once."""
    containers = {(row["Peer"], row["ContainerID"]) for row in report["Endpoints"] if row["ContainerID"] != EXPOSE}
    return Counter(peer for peer, _ in containers)


def host_rows(report: Report, containers: Counter[str] | None = None) -> list[HostRow]:
    """Return a row for each host, this host first. `containers` is the number of containers by peer, if known."""
    me = report["Router"]["Name"]
    links = {link["Peer"]: link for link in report["Links"]}
    if containers is None:
        containers = count_containers_by_peer(report)
    peers = sorted(report["Router"]["Peers"], key=lambda peer: (peer["Name"] != me, peer["NickName"], peer["Name"]))
    nicknames = list_unique_nicknames(report)
    return [
        _build_host_row(report, peer, nicknames[peer["Name"]], links.get(peer["Name"]), containers[peer["Name"]])
        for peer in peers
    ]


def _build_host_row(
    report: Report, peer: PeerReport, nickname: str, link: LinkReport | None, containers: int
) -> HostRow:
    row: HostRow = {
        "Name": nickname,
        "Address": _peer_underlay_address(report, peer),
        "State": "this host",
        "Presence": state_of(peer).value,
        "Path": "",
        "RTTms": None,
        "LossPercent": None,
        "Reason": "",
        "Containers": containers,
    }
    if peer["Name"] == report["Router"]["Name"]:
        return row
    if link is not None:
        row["Address"] = link["Address"]
    if not peer["Reachable"]:  # earlier measurements are outdated
        row["State"] = "unreachable"
    elif link is None or link["Mode"] == MODE_NONE:
        row["State"] = "no path"
        row["Reason"] = "" if link is None else link["Reason"]
    else:
        row["State"] = "connected"
        row["Path"] = link["Mode"]
        row["Reason"] = link["Reason"]
        row["RTTms"], row["LossPercent"] = link_rtt_and_loss(report, link)
    return row


def _peer_underlay_address(report: Report, peer: PeerReport) -> str:
    """Return a peer's underlay address, taken from the outbound connections that other peers report."""
    seen = (
        row["Address"]
        for other in report["Router"]["Peers"]
        for row in other["Connections"]
        if row["Name"] == peer["Name"] and row["Outbound"]
    )
    return next((str(parse_host_ip(address) or address) for address in seen), "")


def link_rtt_and_loss(report: Report, link: LinkReport) -> tuple[float | None, float | None]:
    """Return a link's RTT in ms and its packet loss in percent.

    Plain VXLAN links are not measured: the result is the RTT of the control connection, and None for the loss.
    """
    measured = link["Quality"]
    if measured is not None:
        return measured["RTTms"], measured["LossPercent"]
    connection = next(
        (connection for connection in report["Router"]["Connections"] if connection["Name"] == link["Peer"]), None
    )
    rtt = None if connection is None else connection["Attrs"].get("rtt_ms")
    return float(rtt) if isinstance(rtt, float | int) else None, None

"""Build the findings about the whole mesh: unresponsive routers, and connections that policy denies. No I/O."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from weave.api import codes
from weave.api.check import FindingReport, plural
from weave.api.flows import FlowReport
from weave.api.report import Report
from weave.api.text.hosts import EXPOSE
from weave.features.diagnosis.findings.mesh import known_peers


def overview(report: Report, hosts: int) -> str:
    """Summarise the size of the mesh as its number of hosts and containers."""
    known = {peer["Name"] for peer in known_peers(report)}
    containers = len(
        {
            (row["Peer"], row["ContainerID"])
            for row in report["Endpoints"]
            if row["ContainerID"] != EXPOSE and row["Peer"] in known
        }
    )
    return f"{plural(hosts, 'host')}, {plural(containers, 'container')}"


def unique_names(nicknames: Mapping[str, str]) -> dict[str, str]:
    """Return the display name of each peer: its nickname, plus its peer name if the nickname is not unique."""
    count = Counter(nicknames.values())
    return {
        name: f"{nickname} ({name})" if nickname and count[nickname] > 1 else nickname or name
        for name, nickname in nicknames.items()
    }


def unresponsive_router(host: str, requester: str) -> FindingReport:
    """Return the finding for a router that is connected but does not respond to the router of `requester`."""
    return codes.ROUTER_UNRESPONSIVE.finding(host, other=requester, host=host)


def outdated(host: str) -> FindingReport:
    """Return the finding for a host whose router is too old to support `weave check`."""
    return codes.ROUTER_OUTDATED.finding(host, host=host)


def denials(flows: Sequence[FlowReport]) -> Iterator[FindingReport]:
    """Yield a note if network policy has denied connections."""
    denied = [flow for flow in flows if flow["Verdict"] == "denied"]
    if not denied:
        return
    pairs = {(flow["From"]["Address"], flow["To"]["Address"]) for flow in denied}
    first = denied[0]
    pair = " -> ".join(end["Name"] or end["Address"] for end in (first["From"], first["To"]))
    reason = f" by {first['Policy']}" if first["Policy"] else ""
    yield codes.CONNECTIONS_DENIED.finding(
        pairs=plural(len(pairs), "pair"), pair=pair, protocol=first["Protocol"], port=first["Port"], reason=reason
    )

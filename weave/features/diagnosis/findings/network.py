"""Build the findings about the whole mesh: unresponsive routers, and connections that policy denies. No I/O."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from weave.api import codes
from weave.api.check import pluralise
from weave.api.findings import Finding
from weave.api.flows import FlowReport
from weave.features.diagnosis.findings.mesh import peers_excluding_removed
from weave.features.diagnosis.status import RouterStatus


def summarise_mesh_size(status: RouterStatus, hosts: int) -> str:
    """Summarise the size of the mesh as its number of hosts and containers."""
    peers = {peer.name for peer in peers_excluding_removed(status)}
    containers = {
        (endpoint.peer, endpoint.container_id)
        for endpoint in status.endpoints
        if not endpoint.is_host and endpoint.peer in peers
    }
    return f"{pluralise(hosts, 'host')}, {pluralise(len(containers), 'container')}"


def unique_peer_display_names(nicknames: Mapping[str, str]) -> dict[str, str]:
    """Return the display name of each peer: its nickname, plus its peer name if the nickname is not unique."""
    count = Counter(nicknames.values())
    return {
        name: f"{nickname} ({name})" if nickname and count[nickname] > 1 else nickname or name
        for name, nickname in nicknames.items()
    }


def policy_denial_findings(flows: Sequence[FlowReport]) -> Iterator[Finding]:
    """Yield a note if network policy has denied connections."""
    denied = [flow for flow in flows if flow["Verdict"] == "denied"]
    if not denied:
        return
    pairs = {(flow["From"]["Address"], flow["To"]["Address"]) for flow in denied}
    first = denied[0]
    pair = " -> ".join(end["Name"] or end["Address"] for end in (first["From"], first["To"]))
    reason = f" by {first['Policy']}" if first["Policy"] else ""
    yield codes.CONNECTIONS_DENIED.finding(
        pairs=pluralise(len(pairs), "pair"), pair=pair, protocol=first["Protocol"], port=first["Port"], reason=reason
    )

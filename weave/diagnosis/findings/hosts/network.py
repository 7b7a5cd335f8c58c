"""Build the findings about the whole mesh: unresponsive routers, and connections that policy denies. No I/O."""

from collections.abc import Iterator, Sequence

from weave.api import codes
from weave.api.diagnosis.check import pluralise
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.monitoring.flows import FlowReport
from weave.diagnosis.findings.hosts.mesh import peers_excluding_removed
from weave.diagnosis.observations import NetworkUsage
from weave.diagnosis.status import RouterStatus
from weave.model.addresses import ip_network


def summarise_mesh_size(status: RouterStatus, hosts: int) -> str:
    """Summarise the size of the mesh as its number of hosts and containers."""
    peers = {peer.name for peer in peers_excluding_removed(status)}
    containers = {
        (endpoint.peer, endpoint.container_id)
        for endpoint in status.endpoints
        if not endpoint.is_host and endpoint.peer in peers
    }
    return f"{pluralise(hosts, 'host')}, {pluralise(len(containers), 'container')}"


def policy_denial_findings(flows: Sequence[FlowReport]) -> Iterator[Finding]:
    """Yield a note if network policy has denied connections."""
    denied = [flow for flow in flows if flow["Verdict"] == "denied" and not flow.get("Probe")]
    if not denied:
        return
    pairs = {(flow["From"]["Address"], flow["To"]["Address"]) for flow in denied}
    first = denied[0]
    pair = " -> ".join(end.get("Workload") or end["Name"] or end["Address"] for end in (first["From"], first["To"]))
    reason = f" by {first['Policy']}" if first["Policy"] else ""
    yield codes.CONNECTIONS_DENIED.finding(
        pairs=pluralise(len(pairs), "pair"), pair=pair, protocol=first["Protocol"], port=first["Port"], reason=reason
    )


def observe_usage(status: RouterStatus, servers: Sequence[VirtualServer]) -> NetworkUsage:
    """Return which hosts and addresses the traffic of the network depends on."""
    hosts = {status.host, *(peer.host for peer in status.peers)}
    in_use = {
        *(endpoint.host for endpoint in status.endpoints if not endpoint.is_host),
        *map(status.find_host, status.vip_owners.values()),
    }
    external_ips = [server.address for server in servers if server.is_external_ip and server.backends]
    is_ownerless_vip_in_use = not all(map(status.vip_owners.get, external_ips)) or any(
        egress.client_ips and not egress.owner for egress in status.egress_ips
    )
    prefixes = sorted({*status.bgp_routes} - {str(ip_network(address)) for address in external_ips})
    addresses = [*dict.fromkeys(map(str, external_ips)), *prefixes]
    return NetworkUsage(frozenset(hosts - in_use), is_ownerless_vip_in_use, addresses)

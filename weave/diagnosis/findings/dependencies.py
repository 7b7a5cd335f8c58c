"""Find the servers of a failing container in its flows, and the faults that the flows alone show. No I/O.

A TCP flow is counted at its SYN-ACK, so the flows have each server that has accepted the client, even if the server has
stopped since. They also have the connections that policy has denied.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Host
from weave.api.monitoring.flows import INVALID_PACKET, FlowReport
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.status import RouterStatus
from weave.model.addresses import ip_address
from weave.model.containers.runtime_containers import Unready

FAILURES = (
    codes.CONTAINER_NOT_RUNNING,
    codes.SITE_APPLICATION_ERROR,
    codes.SITE_BACKEND_DOWN,
    codes.SITE_BACKEND_UNRESPONSIVE,
    codes.SITE_DOWN,
    codes.SITE_PROBE_FAILED,
    codes.LISTENER_MISSING,
    codes.SERVER_NOT_ACCEPTING,
    codes.CONNECTION_REFUSED,
    codes.SERVER_UNREADY,
)
"""The findings that `Finding.container` fails its requests, or keeps exiting."""
SERVER_NOT_READY = (codes.LISTENER_MISSING, codes.SERVER_NOT_ACCEPTING, codes.CONNECTION_REFUSED)
"""The errors of a path that works, to a server that does not."""
SERVER_FAULTS = (
    *SERVER_NOT_READY,
    codes.CONTAINER_NOT_RUNNING,
    codes.CONTAINER_START_FAILED,
    codes.REQUESTS_UNREAD,
    codes.SERVER_GONE,
    codes.SERVER_UNREADY,
)
"""The errors of a connection whose subject is the server."""
WAITING = (codes.CONNECTIONS_UNANSWERED, codes.CONNECTS_TO_UNASSIGNED_IP)
"""The findings that `Finding.container` waits for a server, which it need not depend on."""
CLIENT_SYMPTOMS = (*FAILURES, *WAITING)
PROXY_FAULTS = (codes.SITE_CONFIG_NOT_LOADED, codes.SITE_PROXY_CLOSED, codes.SITE_PROXY_UNRESPONSIVE)
"""The findings about a proxy that concern all its sites."""
SUSPECTS = (codes.DNS_DOCKER_UPSTREAM_FAILED, codes.DISK_FULL)
"""The findings that the containers in `Finding.affected_ids` lack what they need, and so may fail."""
RECENT_S = 120
"""The age at which a denial or an attempt to connect has ended. Docker's restart backoff is at most a minute."""
MAX_LISTED = 3


@dataclass(frozen=True, slots=True)
class UsedServer:
    """A TCP port of a workload, a container or an address that a client has connected to."""

    name: str
    host: Host
    """The host on which the server last ran; `NO_HOST` for an external server."""
    flows: Sequence[FlowReport]
    """The latest first."""
    own_flows: Sequence[FlowReport]
    """The flows of the client's current container, and not of a replica or a predecessor."""

    @property
    def port(self) -> str:
        """Return the protocol and the port, such as `tcp/5432`."""
        return f"tcp/{self.flows[0]['Port']}"

    @property
    def address(self) -> str:
        """Return the IP that was last used."""
        return self.flows[0]["To"]["Address"]

    @property
    def is_external(self) -> bool:
        """Return whether the server is outside the weave network."""
        return not self.flows[0]["To"]["ContainerID"]

    @property
    def is_denied(self) -> bool:
        """Return whether policy has denied the client's latest connection."""
        return bool(self.own_flows) and self.own_flows[0]["Verdict"] == "denied"


def list_proxy_failures(findings: Sequence[Finding]) -> list[Finding]:
    """Return the failures in a proxy that a login server can cause. A login server may also define its middleware."""
    missing = (codes.SITE_REFERENCE_MISSING, codes.SITE_REFERENCE_OWNER_DOWN)
    without_middleware = {id_ for finding in findings if finding.has_code(*missing) for id_ in finding.affected_ids}
    return [
        finding
        for finding in findings
        if finding.has_code(codes.SITE_GATEWAY_ERROR, codes.SITE_PROXY_UNRESPONSIVE)
        or (finding.has_code(codes.SITE_NOT_ROUTED) and finding.affected_ids & without_middleware)
    ]


def list_used_servers(status: RouterStatus, client: ContainerRef, flows: Iterable[FlowReport]) -> list[UsedServer]:
    """Group the flows of a client by server, the latest first. A public IP may change, so only its denial counts."""
    workloads = {row.container_id: row.workload for row in status.endpoints}
    groups: dict[tuple[str, int], list[FlowReport]] = {}
    for flow in sorted(filter(_shows_dependency, flows), key=lambda flow: flow["SecondsAgo"]):
        server = flow["To"]
        name = server.get("Workload") or workloads.get(server["ContainerID"]) or server["Name"]
        if name != client.workload:
            groups.setdefault((name, flow["Port"]), []).append(flow)
    hosts = {row.container_id: row.host for row in status.endpoints if not row.is_host}  # a flow has no peer name
    servers = []
    for (name, _), group in groups.items():
        host = hosts.get(group[0]["To"]["ContainerID"]) or status.find_host(group[0]["To"]["NickName"])
        own_flows = [flow for flow in group if flow["From"]["ContainerID"] == client.container_id]
        servers.append(UsedServer(name, host, group, own_flows))
    return servers


def _shows_dependency(flow: FlowReport) -> bool:
    if flow["Protocol"] != "tcp" or flow.get("Probe"):
        return False
    if flow["Verdict"] == "denied":
        return flow["SecondsAgo"] <= RECENT_S and flow["Policy"] != INVALID_PACKET
    return bool(flow["To"]["ContainerID"]) or ip_address(flow["To"]["Address"]).is_private


def has_running_client(status: RouterStatus, flows: Iterable[FlowReport]) -> bool:
    """Return whether a server has accepted a container that runs, or whose workload has a container that runs."""
    running = {name for row in status.endpoints if not row.is_host for name in (row.container_id, row.workload) if name}
    clients = (flow["From"] for flow in flows if flow["Verdict"] == "allowed" and _shows_dependency(flow))
    return any(client["ContainerID"] in running or client.get("Workload") in running for client in clients)


def find_shadowed_service(status: RouterStatus, client: ContainerRef, server: UsedServer) -> str:
    """Return the service name of a server in another project, if the client's project has that service too."""
    project, service = client.workload.partition("/")[0], server.name.partition("/")[2]
    own = f"{project}/{service}"
    return service if own != server.name and any(row.workload == own for row in status.endpoints) else ""


def denial_finding(status: RouterStatus, server: UsedServer) -> Finding:
    """Return the finding for a server that `is_denied`."""
    flow = server.own_flows[0]
    return codes.POLICY_DENIES.finding(
        status.find_host(flow["Host"]),
        flow=server.port,
        direction="the connection",
        error=flow["Policy"] or "no policy allows it",
        request=f"{flow['From']['Address']} {flow['To']['Address']} {server.port}",
    )


def unready_server_findings(server: UsedServer, host: Host, unready: Unready | None) -> list[Finding]:
    """Return a finding if the runtime knows that a server does not work. Its kernel may still accept connections."""
    if unready is None:
        return []
    return [codes.SERVER_UNREADY.finding(host, container=server.name, state=unready.name.lower())]


def moved_server_findings(server: UsedServer, current_ips: Collection[str]) -> list[Finding]:
    """Return a finding if the client has connected only to IPs that the server no longer has."""
    used = [flow["To"]["Address"] for flow in server.own_flows]
    if server.is_external or not used or any(address in current_ips for address in used):
        return []
    return [codes.SERVER_MOVED.finding(address=used[0], current=abbreviate_list(sorted(current_ips), MAX_LISTED))]

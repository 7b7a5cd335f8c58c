"""Multi-cluster services: the limits on service exports, and the imported services as JSON and as a table."""

from collections.abc import Sequence
from typing import TypedDict

from weave.api.text.formatting import align_columns, format_port

CLUSTERSET_DOMAIN = "clusterset.local"
MAX_SERVICES = 1000
"""The limit on the exports of a host, and on the imports. An import costs kernel memory in every container."""
MAX_PORTS = 32
"""The limit on the ports of an exported service."""
MAX_BACKENDS = 512
"""The limit on the backend addresses of one service on one host: 250 dual-stack pods."""
MAX_EXPORT_BYTES = 32_000
"""The size limit of one host's export as JSON. Its msgpack form is smaller, and fits into a gossip entry."""

SESSION_AFFINITY = "SessionAffinity"
SESSION_AFFINITY_CONFIG = "SessionAffinityConfig"
INTERNAL_TRAFFIC_POLICY = "InternalTrafficPolicy"
TRAFFIC_DISTRIBUTION = "TrafficDistribution"
PROPERTIES = (SESSION_AFFINITY, SESSION_AFFINITY_CONFIG, INTERNAL_TRAFFIC_POLICY, TRAFFIC_DISTRIBUTION)
"""The settings of a Kubernetes service that are exported as text. The affinity's config is its timeout in seconds."""


class ServiceImportPortReport(TypedDict):
    """One port of an imported service."""

    Name: str
    Protocol: str
    Port: int
    Last: int
    """The last port of a range; 0 for a single port."""
    AppProtocol: str


class ExportingClusterReport(TypedDict):
    """A cluster that exports a service."""

    Name: str
    Backends: int
    """The number of ready backend addresses on reachable hosts."""


class ServiceImportReport(TypedDict):
    """A multi-cluster service that the local cluster imports: its ClusterSet IPs, ports and exporting clusters."""

    Name: str
    """NAMESPACE/NAME for a Kubernetes service; NAME.CLUSTER for a weave service."""
    Headless: bool
    Addresses: list[str]
    """The ClusterSet IPs. They work only in the local cluster."""
    Ports: list[ServiceImportPortReport]
    Clusters: list[ExportingClusterReport]
    """The cluster with the oldest export comes first."""
    Conflicts: list[str]
    Properties: dict[str, str]
    Labels: dict[str, str]
    Annotations: dict[str, str]


class ServiceImportListReport(TypedDict):
    """The response to `GET /imports`."""

    Synced: bool
    """False while a router that has just started may lack exports."""
    Services: list[ServiceImportReport]


def render_service_imports(services: Sequence[ServiceImportReport]) -> str:
    """Return the table of `weave cluster services`."""

    def port(row: ServiceImportPortReport) -> str:
        return format_port(row["Protocol"], row["Port"]) + (f"-{row['Last']}" if row["Last"] else "")

    rows = [
        (
            row["Name"],
            "headless" if row["Headless"] else ",".join(row["Addresses"]) or "pending",
            ",".join(map(port, row["Ports"])) or "-",
            ", ".join(f"{cluster['Backends']} in {cluster['Name']}" for cluster in row["Clusters"]),
            ",".join(row["Conflicts"]) or "-",
        )
        for row in services
    ]
    return "".join(f"{line}\n" for line in align_columns([("SERVICE", "IP", "PORTS", "BACKENDS", "CONFLICTS"), *rows]))

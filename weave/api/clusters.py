"""The status of each joined cluster, as JSON in the router's report and as text."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.text.formatting import align_columns
from weave.model.addresses import IPAddress, ip_network

LOCAL = "local"
CONNECTED = "connected"
UNREACHABLE = "unreachable"
CONFLICT = "conflict"
LEFT = "left"
"""The states of a cluster."""
UNNAMED = (
    "this router is in no named cluster; run `weave cluster name NAME`, or start it with --cluster-name and "
    "--network-range (docs/clusters.md)"
)


class ClusterReport(TypedDict):
    """The status of one cluster in a multi-cluster network: its IP ranges, state and host counts."""

    Name: str
    Ranges: list[str]
    Local: bool
    State: str
    """local, connected, unreachable, conflict or left."""
    Hosts: int
    """The number of known hosts that have the cluster's `--cluster-name`."""
    ReachableHosts: int
    Version: int
    """The version of the cluster's entry in the registry."""
    ID: NotRequired[str]
    """The cluster's identity, which stays the same when its name changes or a range is added."""
    HostsWithoutDataPath: NotRequired[int]
    """The number of reachable hosts to which container traffic does not pass."""
    SoleRelay: NotRequired[bool]
    """Other clusters are connected to each other only through this cluster. Only `GET /clusters` has this key."""


class LocalClusterReport(TypedDict):
    """The local cluster in the response to `GET /endpoints`."""

    name: str
    ranges: list[str]
    network_ranges: list[str]


class JoinedClusterEndpointReport(TypedDict):
    """A container or host interface in another cluster, as listed in the response to `GET /endpoints`."""

    cluster: str
    """The cluster of the router that announces the interface."""
    mac: str
    addresses: list[str]
    labels: dict[str, str]
    host: bool
    """The interface is a host's bridge."""
    kubernetes_labels: Mapping[str, Mapping[str, str]]
    """The labels of the interface's `pod` and of the pod's `namespace`. A key is missing if its labels are unknown."""


def joined_clusters(clusters: Sequence[ClusterReport]) -> list[ClusterReport]:
    """Return the other clusters that this host routes to, reachable or not."""
    return [row for row in clusters if row["State"] in (CONNECTED, UNREACHABLE)]


def joined_cluster_name_for_ip(clusters: Sequence[ClusterReport], address: IPAddress) -> str:
    """Return the name of the other cluster whose range contains an address; empty if there is none."""
    return next(
        (
            row["Name"]
            for row in joined_clusters(clusters)
            if any(address in ip_network(text) for text in row["Ranges"])
        ),
        "",
    )


def joined_cluster_trace_step(clusters: Sequence[ClusterReport], address: IPAddress) -> Finding | None:
    """Return the trace step for a destination in another cluster; None if the address is in no joined cluster."""
    if not (name := joined_cluster_name_for_ip(clusters, address)):
        return None
    return codes.CLUSTER_NOT_TRACED.finding(address=address, name=name)


def render_clusters(clusters: Sequence[ClusterReport]) -> str:
    """Return the table of `weave cluster ls`."""
    rows = [
        (
            row["Name"],
            ",".join(row["Ranges"]) or "-",
            _format_cluster_state(row),
            "-" if row["State"] == LEFT else f"{row['ReachableHosts']}/{row['Hosts']}",
        )
        for row in clusters
    ]
    return "".join(f"{line}\n" for line in align_columns([("CLUSTER", "RANGE", "STATE", "HOSTS"), *rows]))


def _format_cluster_state(row: ClusterReport) -> str:
    dead = row.get("HostsWithoutDataPath", 0)
    if not dead:
        return row["State"]
    return f"{row['State']} (no data path to {dead} of {row['ReachableHosts']})"


def summarise_clusters(clusters: Sequence[ClusterReport]) -> str:
    """Return the clusters in one line, for `weave status`. Other clusters that have left are omitted."""
    return ", ".join(
        f"{row['Name']} ({_format_cluster_state(row)})" for row in clusters if row["Local"] or row["State"] != LEFT
    )

"""Merge the exports of all clusters into one imported service, and derive its backend pools and DNS data. No I/O.

The rules are those of the multi-cluster services API (KEP-1645): the oldest export decides the type and all other
settings, and the ports are the union of all exports. A backend serves only the ports that its own cluster exports.

Invariant: every backend of an import lies in the range of the cluster whose host published the backend.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from weave.api import exports as api
from weave.api.exports import ServiceImportReport
from weave.dns.cluster.services import ClusterService, NamedPort, ServiceEndpoint
from weave.dns.limits import MAX_SERVICE_RECORDS
from weave.features.clusters.exports.gossip import Export, ExportedPort, is_kubernetes_service
from weave.model.addresses import IPAddress, address_to_dns_label
from weave.model.clusters import Cluster
from weave.model.names import PeerName
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS, BackendAddress, Frontend, Pool
from weave.traffic.balancing.slots import SIZES

MAX_IMPORTED_BACKENDS = SIZES[-1]
"""The limit on the backends of one service in all clusters: the slots of the largest pool."""


@dataclass(frozen=True, slots=True)
class ClusterSet:
    """The hosts of the local cluster and of the joined clusters, and which of them are reachable."""

    clusters_by_peer: Mapping[PeerName, Cluster]
    """The cluster of each host of the local cluster and of the joined clusters."""
    backend_hosts: UsableBackendHosts
    unreachable_clusters: frozenset[Cluster] = frozenset()
    """The joined clusters of which no host is reachable."""

    @property
    def local_peer(self) -> PeerName:
        """Return the name of this host."""
        return self.backend_hosts.local_peer

    @property
    def reaches_all_clusters(self) -> bool:
        """Return whether this host reaches another host, and at least one host of every joined cluster."""
        return bool(self.backend_hosts.serving - {self.local_peer}) and not self.unreachable_clusters


@dataclass(frozen=True, slots=True)
class ImportedBackend:
    """A ready backend in any cluster."""

    peer: PeerName
    cluster: str
    address: IPAddress
    hostname: str
    target_ports: Mapping[tuple[str, int], int]
    """The backend's port, by protocol and number of the service's port."""


@dataclass(frozen=True, slots=True)
class ImportedService:
    """A service that at least one cluster exports."""

    merged_export: Export
    """The oldest export, with the ports and IP families of all exports, and without backends."""
    exporting_clusters: tuple[str, ...]
    """The exporting clusters, ordered by the age of their exports, the oldest first."""
    conflict_reasons: tuple[str, ...]
    """The reasons for the condition `Conflict` of a ServiceExport."""
    backends: tuple[ImportedBackend, ...]


def merge_exports(key: str, entries: Mapping[PeerName, Export], hosts: ClusterSet) -> ImportedService | None:
    """Return the import that results from the hosts' exports of one service; None if no cluster exports the service.

    A dead host cannot withdraw its export. So its export counts only while its whole cluster is unreachable, which
    keeps the service's type and ports stable during a partition.
    """
    peers = sorted(
        (peer for peer in entries if _is_export_allowed(key, peer, hosts)),
        key=lambda peer: (peer not in hosts.backend_hosts.serving, peer),
    )
    by_cluster = {hosts.clusters_by_peer[peer].name: entries[peer] for peer in reversed(peers)}
    if not by_cluster:
        return None
    clusters = sorted(by_cluster, key=lambda name: (by_cluster[name].created_at, name))
    exports = [by_cluster[name] for name in clusters]
    settings = replace(
        exports[0],
        ports=_merge_ports(port for export in exports for port in export.ports),
        backends=(),
        ip_families=tuple(sorted({version for export in exports for version in export.ip_families})),
    )
    backends = (
        backend
        for peer in peers
        if hosts.backend_hosts.is_retained(peer)
        for backend in _import_backends(peer, hosts.clusters_by_peer[peer], entries[peer])
    )
    return ImportedService(
        settings, tuple(clusters), tuple(_conflict_reasons(exports)), tuple(islice(backends, MAX_IMPORTED_BACKENDS))
    )


def _is_export_allowed(key: str, peer: PeerName, hosts: ClusterSet) -> bool:
    cluster = hosts.clusters_by_peer.get(peer)
    if cluster is None or not (hosts.backend_hosts.is_retained(peer) or cluster in hosts.unreachable_clusters):
        return False
    return is_kubernetes_service(key) or (
        key.endswith(f".{cluster.name}") and cluster != hosts.clusters_by_peer.get(hosts.local_peer)
    )


def _merge_ports(ports: Iterable[ExportedPort]) -> tuple[ExportedPort, ...]:
    """Return the ports in order, skipping each port whose name, or protocol and number, an earlier port uses."""

    def collide(first: ExportedPort, second: ExportedPort) -> bool:
        overlaps = max(first.number, second.number) <= min(
            first.last_port or first.number, second.last_port or second.number
        )
        return (overlaps and first.protocol == second.protocol) or (first.name == second.name != "")

    kept: list[ExportedPort] = []
    for port in ports:
        if len(kept) < api.MAX_PORTS and not any(collide(port, other) for other in kept):
            kept.append(port)
    return tuple(kept)


def _conflict_reasons(exports: Sequence[Export]) -> Iterator[str]:
    def compared(export: Export) -> dict[str, object]:
        return {
            "Type": export.is_headless,
            "Port": frozenset(export.ports),
            "IPFamily": export.ip_families,
            **{name: export.service_spec_fields.get(name) for name in api.PROPERTIES},
            "Labels": export.labels,
            "Annotations": export.annotations,
        }

    oldest, *others = map(compared, exports)
    return (f"{name}Conflict" for name, value in oldest.items() if any(other[name] != value for other in others))


def _import_backends(peer: PeerName, cluster: Cluster, export: Export) -> Iterator[ImportedBackend]:
    ports = [(port.protocol, port.number) for port in export.ports]
    for backend in export.backends:
        if any(backend.address in range_ for range_ in cluster.ranges):
            yield ImportedBackend(
                peer,
                cluster.name,
                backend.address,
                backend.hostname,
                {port: target for port, target in zip(ports, backend.target_ports, strict=True) if target},
            )


def _backends_for_new_connections(
    service: ImportedService, backends: Sequence[ImportedBackend], hosts: ClusterSet
) -> list[ImportedBackend]:
    """Return the backends that get the new connections of this host's clients."""
    on_host = [backend for backend in backends if backend.peer == hosts.local_peer]
    if service.merged_export.service_spec_fields.get(api.INTERNAL_TRAFFIC_POLICY) == "Local":
        return on_host
    distribution = service.merged_export.service_spec_fields.get(api.TRAFFIC_DISTRIBUTION)
    if distribution == "PreferSameNode" and on_host:
        return on_host
    usable = _select_usable_backends(backends, hosts)
    local = [
        backend
        for backend in usable
        if distribution and hosts.clusters_by_peer[backend.peer] == hosts.clusters_by_peer.get(hosts.local_peer)
    ]
    return local or usable


def _select_usable_backends(backends: Sequence[ImportedBackend], hosts: ClusterSet) -> list[ImportedBackend]:
    return hosts.backend_hosts.select_for_new_connections(backends, lambda backend: backend.peer)


def build_import_pools(
    service: ImportedService, addresses: Iterable[IPAddress], hosts: ClusterSet
) -> dict[Frontend, Pool]:
    """Return a backend pool for each TCP and UDP port of the service's ClusterSet IPs."""
    by_frontend = {}
    is_sticky = service.merged_export.service_spec_fields.get(api.SESSION_AFFINITY) == "ClientIP"
    for address in addresses:
        for port in (port for port in service.merged_export.ports if port.protocol in PROTOCOL_NUMBERS):
            key = port.protocol, port.number
            serving = [
                backend
                for backend in service.backends
                if backend.address.version == address.version and key in backend.target_ports
            ]
            ready = {
                BackendAddress(backend.address, backend.target_ports[key])
                for backend in _backends_for_new_connections(service, serving, hosts)
            }
            peers = {BackendAddress(backend.address, backend.target_ports[key]): backend.peer for backend in serving}
            by_frontend[Frontend(address, *key, port.last_port)] = hosts.backend_hosts.add_inactive_backends(
                Pool(tuple(sorted(ready)), is_sticky), peers
            )
    return by_frontend


def build_clusterset_dns_data(
    key: str, service: ImportedService, addresses: Sequence[IPAddress], hosts: ClusterSet
) -> ClusterService | None:
    """Return a Kubernetes service's DNS data for `clusterset.local`; None while a non-headless service has no IP."""
    namespace, _, name = key.partition("/")
    ports = service.merged_export.ports
    if not service.merged_export.is_headless:
        return (
            ClusterService(
                namespace,
                name,
                tuple(addresses),
                tuple(NamedPort(port.name, port.protocol, port.number) for port in ports),
            )
            if addresses
            else None
        )
    backends = _select_usable_backends(service.backends, hosts)
    return ClusterService(
        namespace,
        name,
        endpoints=tuple(
            ServiceEndpoint(
                f"{backend.hostname or address_to_dns_label(str(backend.address))}.{backend.cluster}",
                (backend.address,),
                tuple(
                    NamedPort(port.name, port.protocol, target)
                    for port in ports
                    if (target := backend.target_ports.get((port.protocol, port.number)))
                ),
            )
            for backend in backends[: MAX_SERVICE_RECORDS // (1 + len(ports))]
        ),
    )


def build_import_report(
    key: str, service: ImportedService, addresses: Sequence[IPAddress], hosts: ClusterSet
) -> ServiceImportReport:
    """Describe an imported service for the API: its IPs, ports, and number of reachable backends per cluster."""
    settings = service.merged_export
    counts = dict.fromkeys(service.exporting_clusters, 0)
    for backend in service.backends:
        counts[backend.cluster] += backend.peer in hosts.backend_hosts.serving
    return {
        "Name": key,
        "Headless": settings.is_headless,
        "Addresses": list(map(str, addresses)),
        "Ports": [
            {
                "Name": port.name,
                "Protocol": port.protocol,
                "Port": port.number,
                "Last": port.last_port,
                "AppProtocol": port.app_protocol,
            }
            for port in settings.ports
        ],
        "Clusters": [{"Name": name, "Backends": count} for name, count in counts.items()],
        "Conflicts": list(service.conflict_reasons),
        "Properties": dict(settings.service_spec_fields),
        "Labels": dict(settings.labels),
        "Annotations": dict(settings.annotations),
    }

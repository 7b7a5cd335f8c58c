"""Copy endpoints, names and multicast groups between this router and the inter-cluster mesh.

A router exports only its own entries, and imports only the entries of joined clusters. Imported entries are used for
forwarding and DNS. They never reach IPAM, services, VIPs or egress rules. Network policy receives them separately from
the local cluster's endpoints. An imported address must lie in the range of its cluster.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.controllers.containers import names
from weave.controllers.containers.gossip import endpoints
from weave.controllers.containers.gossip.endpoint_table import EndpointTable
from weave.controllers.links import multicast
from weave.dns.records.entry import decode_name_entry
from weave.dns.records.record_store import RecordStore
from weave.features.clusters.pod_labels import decode_pod_labels, with_pod_labels
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.inter_cluster import SHARED_CHANNELS
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.clusters import Cluster
from weave.model.containers.labels import UNKNOWN_LABELS, Labels, PodLabels
from weave.model.names import PeerName
from weave.model.networks import COMMON
from weave.system.reconciler import Reconciler
from weave.wire import WireError

DEBOUNCE_S = 0.02


class InterClusterExporter:
    """Publishes this router's DNS names, endpoints and multicast groups in the inter-cluster mesh."""

    def __init__(
        self,
        local_peer: PeerName,
        mesh: MeshService,
        inter_cluster: MeshService,
        network_of: Callable[[IPAddress], str],
        pod_labels: Callable[[Labels], PodLabels],
    ) -> None:
        self.reconciler = Reconciler(
            "cluster-exports",
            self._export_entries,
            debounce_s=DEBOUNCE_S,
            impact="other clusters do not receive this host's containers and names",
        )
        self._find_pod_labels = pod_labels
        self._local_peer = local_peer
        self._mesh = mesh
        self._inter_cluster_mesh = inter_cluster
        self._network_name_of = network_of
        self._channels_to_export = set(SHARED_CHANNELS)

    def schedule_channel_export(self, channel: str) -> None:
        """Schedule the export of a gossip channel to other clusters, because this router's entries have changed."""
        if channel in SHARED_CHANNELS:
            self._channels_to_export.add(channel)
            self.reconciler.trigger()

    async def _export_entries(self) -> None:
        for channel in sorted(self._channels_to_export):
            desired = {
                entry.key: entry.value
                for entry in self._mesh.core.gossip_entries_of(channel, self._local_peer)
                if channel != names.CHANNEL or self._is_dns_entry_exportable(entry)
            }
            if channel == endpoints.CHANNEL:
                desired = with_pod_labels(desired, self._find_pod_labels)
            present = {
                entry.key: entry.value
                for entry in self._inter_cluster_mesh.core.gossip_entries_of(channel, self._local_peer)
            }
            for key in sorted(desired.keys() | present.keys()):
                if desired.get(key) != present.get(key):
                    self._inter_cluster_mesh.publish(channel, key, desired.get(key))
            self._channels_to_export.discard(channel)

    def _is_dns_entry_exportable(self, entry: ChannelChange) -> bool:
        """Return whether other clusters may receive a DNS entry. Names in isolated Docker networks are not exported."""
        try:
            return self._network_name_of(decode_name_entry(entry.key, entry.value or b"").address) == COMMON
        except WireError:  # the record store counts invalid entries
            return False


@dataclass(frozen=True, slots=True)
class GossipImportSinks:
    """The components that receive the endpoints, DNS names and multicast groups of joined clusters."""

    endpoint_table: EndpointTable
    record_store: RecordStore | None
    on_multicast_groups_changed: Callable[[Sequence[ChannelChange]], None]
    on_links_changed: Callable[[], None]


class JoinedClusterImporter:
    """Imports the DNS names, endpoints and multicast groups of other clusters, for as long as they are joined."""

    def __init__(self, inter_cluster: MeshService, imports: GossipImportSinks) -> None:
        self.invalid_entry_counts: Counter[str] = Counter()
        self._inter_cluster_mesh = inter_cluster
        self._import_sinks = imports
        self._clusters_by_peer: Mapping[PeerName, Cluster] = {}
        self._pod_labels: dict[tuple[PeerName, str], PodLabels] = {}

    def pod_labels(self, peer: PeerName, mac: str) -> PodLabels:
        """Return the pod labels and the Kubernetes namespace labels of an endpoint in a joined cluster."""
        return self._pod_labels.get((peer, mac), UNKNOWN_LABELS)

    def set_joined_cluster_peers(self, peers: Mapping[PeerName, Cluster]) -> None:
        """Set the peers of the joined clusters."""
        before = self._clusters_by_peer
        self._clusters_by_peer = peers
        core = self._inter_cluster_mesh.core
        changed = sorted(peer for peer in before.keys() | peers.keys() if before.get(peer) != peers.get(peer))
        for channel in SHARED_CHANNELS if changed else ():
            self._import_changes(
                channel,
                [
                    entry if peer in peers else replace(entry, value=None)
                    for peer in changed
                    for entry in core.gossip_entries_of(channel, peer)
                ],
            )
        self._import_sinks.on_links_changed()

    def import_gossip(self, channel: str, changes: Sequence[ChannelChange]) -> None:
        """Import the gossip changes of joined clusters. Changes of the local cluster arrive through its own mesh."""
        self._import_changes(channel, [change for change in changes if change.owner in self._clusters_by_peer])

    def _import_changes(self, channel: str, changes: Sequence[ChannelChange]) -> None:
        record_store = self._import_sinks.record_store
        if not changes:
            return
        if channel == multicast.CHANNEL:
            self._import_sinks.on_multicast_groups_changed(changes)
        elif channel == endpoints.CHANNEL:
            for change in changes:
                self._import_endpoint(change)
            self._import_sinks.on_links_changed()
        elif channel == names.CHANNEL and record_store is not None:
            for change in changes:
                self._import_dns_record(record_store, change)
            record_store.joined_clusters_changed()

    def _import_endpoint(self, change: ChannelChange) -> None:
        endpoint = None
        mac = endpoints.key_to_mac(change.key)
        self._pod_labels.pop((change.owner, mac), None)
        if change.value is not None:
            try:
                announced = endpoints.decode_endpoint(change.owner, change.key, change.value)
            except WireError:
                self.invalid_entry_counts["bad endpoint of another cluster"] += 1
            else:
                addresses = tuple(
                    address
                    for address in announced.addresses
                    if self._is_in_peer_cluster_range(change.owner, address.ip)
                )
                endpoint = replace(announced, addresses=addresses) if addresses else None
                if (labels := decode_pod_labels(change.value)) != UNKNOWN_LABELS:
                    self._pod_labels[change.owner, mac] = labels
        self._import_sinks.endpoint_table.put(change.owner, mac, endpoint)

    def _import_dns_record(self, record_store: RecordStore, change: ChannelChange) -> None:
        record_store.joined.remove(change.owner, change.key)
        if change.value is None:
            return
        try:
            entry = decode_name_entry(change.key, change.value)
        except WireError:
            self.invalid_entry_counts["bad name of another cluster"] += 1
            return
        if self._is_in_peer_cluster_range(change.owner, entry.address):
            record_store.joined.put(change.owner, change.key, self._clusters_by_peer[change.owner].name, entry)

    def _is_in_peer_cluster_range(self, peer: PeerName, address: IPAddress) -> bool:
        return any(address in range_ for range_ in self._clusters_by_peer[peer].ranges)

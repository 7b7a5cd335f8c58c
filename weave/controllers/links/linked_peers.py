"""The peers with which this host exchanges container traffic: those of its own cluster and of joined clusters.

This combined view is used only by the data plane, by presence, and to count the probes of `weave check`. All other
components see only the local cluster's mesh.
"""

from collections.abc import Sequence

from weave.api.members import MemberList
from weave.controllers.links.wan import WanLinks, find_wan_links
from weave.mesh.service import MeshService
from weave.mesh.views import ConnectionView, PeerView
from weave.model.names import PeerName


class MultiClusterMeshView:
    """A combined view of the local cluster's mesh and, if clusters are joined, of the inter-cluster mesh."""

    def __init__(self, mesh: MeshService) -> None:
        self.joined_cluster_peers: frozenset[PeerName] = frozenset()
        """The known peers of the joined clusters, reachable or not."""
        self.rendezvous_relays: frozenset[PeerName] = frozenset()
        """The rendezvous relays of the joined clusters (`weave.features.clusters.rendezvous`)."""
        self.on_demand_link_peers: frozenset[PeerName] = frozenset()
        """The peers to which the sleeve link may become idle."""
        self.members: MemberList | None = None
        """The only peers that this view shows besides the local peer; None without `--members-file`."""
        self._mesh = mesh

    def set_members(self, members: MemberList) -> None:
        """Hide all peers that are not members."""
        self.members = members

    def is_member(self, peer: PeerName) -> bool:
        """Return whether this host may exchange container traffic with a peer."""
        return self.members is None or self.members.has_peer(peer, self._mesh.core.identity_of(peer))

    def set_joined_cluster_peers(self, peers: frozenset[PeerName]) -> None:
        """Set the known peers of the joined clusters."""
        self.joined_cluster_peers = peers

    def set_relays_and_on_demand_peers(self, relays: frozenset[PeerName], on_demand: frozenset[PeerName]) -> None:
        """Set the rendezvous relays, and the peers to which the sleeve link may therefore become idle."""
        self.rendezvous_relays = relays
        self.on_demand_link_peers = on_demand

    def find_wan_links(self) -> WanLinks:
        """Return the links that cross a WAN, according to the current topology."""
        inter = self._mesh.inter_cluster_mesh
        return find_wan_links(
            self._mesh.core.peers(), () if inter is None else inter.core.peers(), self.rendezvous_relays
        )

    def set_wan_neighbours(self, peers: frozenset[PeerName]) -> None:
        """Set the neighbours whose control connections cross a WAN, in both meshes."""
        self._mesh.set_wan_neighbours(peers)
        if self._mesh.inter_cluster_mesh is not None:
            self._mesh.inter_cluster_mesh.set_wan_neighbours(peers)

    def peers(self) -> list[PeerView]:
        """Return all known peers, reachable or not, sorted by name."""
        own = self._own_cluster_peers()
        inter = self._inter_cluster_mesh()
        if inter is None:
            return own
        return sorted(
            [*own, *(peer for peer in inter.core.peers() if peer.name in self.joined_cluster_peers)],
            key=lambda peer: peer.name,
        )

    def peers_of_both_meshes(self) -> list[PeerView]:
        """Return the peers of both meshes. A peer that is in both meshes is listed twice, with different links."""
        inter = self._inter_cluster_mesh()
        return [*self._own_cluster_peers(), *(() if inter is None else inter.core.peers())]

    def reachable_peers(self) -> frozenset[PeerName]:
        """Return the reachable peers, including this one."""
        own = self._mesh.core.reachable_peers()
        inter = self._inter_cluster_mesh()
        return own if inter is None else own | (inter.core.reachable_peers() & self.joined_cluster_peers)

    def connections(self) -> list[ConnectionView]:
        """Return the control connections of this peer."""
        own = self._mesh.core.connections()
        inter = self._inter_cluster_mesh()
        return (
            own
            if inter is None
            else [*own, *(view for view in inter.core.connections() if view.peer in self.joined_cluster_peers)]
        )

    def is_reachable(self, peer: PeerName) -> bool:
        """Return whether a peer is reachable over the mesh's control connections, directly or through other peers."""
        return self._mesh_of(peer).core.is_reachable(peer)

    def identity_of(self, peer: PeerName) -> bytes | None:
        """Return the encoded public keys that are pinned to a peer name, or None."""
        return self._mesh_of(peer).core.identity_of(peer)

    def has_entries_before(self, peer: PeerName, incarnation: int) -> bool:
        """Return whether this host has ephemeral gossip entries that a peer wrote before an incarnation."""
        return self._mesh_of(peer).core.has_entries_before(peer, incarnation)

    def set_peers_exempt_from_expiry(self, peers: frozenset[PeerName]) -> None:
        """Set the unreachable peers whose gossip entries must not expire in either mesh."""
        self._mesh.core.set_peers_exempt_from_expiry(peers)
        if self._mesh.inter_cluster_mesh is not None:
            self._mesh.inter_cluster_mesh.core.set_peers_exempt_from_expiry(peers)

    def send(self, peer: PeerName, kind: str, payload: bytes) -> None:
        """Send a best-effort unicast message."""
        self._mesh_of(peer).send(peer, kind, payload)

    def local_underlay_addresses(self) -> tuple[str, ...]:
        """Return the underlay addresses that this peer publishes."""
        return self._mesh.core.underlay_addresses()

    def advertise_underlay_addresses(self, addresses: Sequence[str]) -> None:
        """Publish this peer's underlay addresses in the local cluster's mesh and in the inter-cluster mesh, if any."""
        self._mesh.advertise_underlay_addresses(addresses)
        if self._mesh.inter_cluster_mesh is not None:
            self._mesh.inter_cluster_mesh.advertise_underlay_addresses(addresses)

    def _own_cluster_peers(self) -> list[PeerView]:
        return [peer for peer in self._mesh.core.peers() if peer.is_self or self.is_member(peer.name)]

    def _inter_cluster_mesh(self) -> MeshService | None:
        return self._mesh.inter_cluster_mesh if self.joined_cluster_peers else None

    def _mesh_of(self, peer: PeerName) -> MeshService:
        inter = self._inter_cluster_mesh()
        return inter if inter is not None and peer in self.joined_cluster_peers else self._mesh

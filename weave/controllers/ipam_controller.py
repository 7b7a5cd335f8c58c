"""Connect the allocators to the mesh: their gossip, their messages, and the events that affect the ring."""

from collections.abc import Sequence
from functools import partial

from store import Store
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.gossip import endpoints
from weave.controllers.containers.gossip.remote_endpoints import Announced, announced_addresses
from weave.controllers.members_file import MembersFile
from weave.controllers.peer_state import LocalPeerState, StateFileOrigin
from weave.ipam.allocators import Allocators
from weave.mesh import channels
from weave.mesh.effects import (
    CloneStateChanged,
    LocalEvent,
    NetworkJoined,
    ResumedFromSuspend,
    UnknownSelfOriginatedEntries,
)
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.names import PeerName

IPAM_KIND = "ipam"


class IpamController:
    """Owns the allocators. Without `--ipalloc-range` there are none, and all events are ignored."""

    def __init__(
        self,
        settings: Settings,
        state: LocalPeerState,
        store: Store,
        mesh: MeshService,
        members_file: MembersFile | None,
    ) -> None:
        self._mesh = mesh
        ranges = settings.ipalloc_range
        self.allocators = (
            None
            if not ranges
            else Allocators.for_ranges(
                dict(zip(ranges, settings.ipalloc_default_subnet, strict=True)),
                me=state.identity.public.name,
                init=settings.ipalloc_init,
                store=store,
                publish=partial(self._mesh.publish, channels.IPAM),
                send=self._send_ipam_message,
                is_copied=state.origin is StateFileOrigin.RESTORED_OR_COPIED,
                before_request=self._mesh.detect_resume_from_suspend,
            )
        )
        if members_file is not None:
            members_file.on_changed.subscribe(partial(self._update_nodes, members_file))
            self._update_nodes(members_file)

    @property
    def component(self) -> Component:
        """Return the task and the gossip handlers of IPAM; a component without either if IPAM is disabled."""
        if self.allocators is None:
            return Component(name="addresses")
        return Component(
            name="addresses",
            tasks=(self.allocators.run,),
            message_handlers={IPAM_KIND: self.allocators.handle_unicast},
            gossip_handlers={channels.IPAM: self._on_ipam_ring_changed},
            on_peers_changed=self._update_ipam_peers,
            rejected_message_counts=self.allocators.refused,
        )

    def set_remotely_used_addresses(self, announced: Announced) -> None:
        """Notify the allocator of the addresses that other hosts use."""
        if self.allocators is not None:
            self.allocators.set_remotely_used_addresses(announced)

    def ring_owners(self) -> set[PeerName]:
        """Return the peers that own address space."""
        return {
            owner.peer for view in ([] if self.allocators is None else self.allocators.views()) for owner in view.owners
        }

    def handle_mesh_event(self, event: LocalEvent) -> None:
        """Notify IPAM that this peer has a clone or has joined a network, or that the local ring may be stale."""
        if self.allocators is None:
            return
        match event:
            case UnknownSelfOriginatedEntries(channel, changes):
                self.allocators.mark_state_outdated(
                    announced_addresses(changes) if channel == endpoints.CHANNEL else []
                )
            case ResumedFromSuspend():
                self.allocators.resync()
            case CloneStateChanged(is_alive):
                self.allocators.set_clone_running(is_alive)
            case NetworkJoined(rings):
                self.allocators.switch_rings({ring.family: ring.ring_id for ring in rings})

    def _on_ipam_ring_changed(self, changes: Sequence[ChannelChange]) -> None:
        if self.allocators is not None:
            self.allocators.gossip_entries_changed([(change.owner, change.key, change.value) for change in changes])

    def _update_ipam_peers(self, reachable: frozenset[PeerName]) -> None:
        if self.allocators is not None:
            self.allocators.configured_peers_changed(
                frozenset(
                    target.peer
                    for target in self._mesh.core.dial_targets()
                    if target.is_user_configured and target.peer is not None
                )
            )
            self.allocators.peers_changed(reachable, self._mesh.core.nicknames())

    def _update_nodes(self, file: MembersFile) -> None:
        """Pass the Kubernetes nodes to IPAM. While the file is unreadable, the last list applies."""
        if self.allocators is not None and file.members is not None:
            self.allocators.nodes_changed(file.members.peers, file.members.ready_peers)

    def _send_ipam_message(self, peer: PeerName, payload: bytes) -> None:
        self._mesh.send(peer, IPAM_KIND, payload)

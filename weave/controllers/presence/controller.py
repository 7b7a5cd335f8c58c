"""Run the presence core: feed it from the meshes and the prober, and publish its snapshots.

A component reads `current` or `all_clusters`, and subscribes to `on_changed`. It keeps no hold time for hosts.
"""

import logging
from functools import partial
from typing import Protocol

import trio

from weave.api.presence import HostState
from weave.controllers.component import Component
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.presence.core import PresenceCore, Probes
from weave.controllers.presence.observations import ANNOUNCEMENTS, RESTART_KIND, STOP_KIND, observe_mesh
from weave.controllers.presence.view import Hosts, Presence
from weave.controllers.synced import InitialGossipSync
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.presence")

ANNOUNCEMENT_FLUSH_S = 0.05
"""The time for the connections to pass the announcements to the kernel, before the router exits."""


class Prober(Protocol):
    """The interface through which presence probes tunnels and the LAN."""

    def send(self, probes: Probes) -> None:
        """Send probes."""

    def read_answers(self) -> Probes:
        """Return the targets that have answered since the last call."""

    def close(self) -> None:
        """Release the sockets until the next probe."""


class PresenceController:
    """Answers whether a host is there, for all components."""

    def __init__(
        self,
        local_peer: PeerName,
        mesh: MeshService,
        linked: MultiClusterMeshView,
        synced: InitialGossipSync,
        prober: Prober,
        *,
        expects_peers: bool,
    ) -> None:
        self._core = PresenceCore(local_peer, linked.has_entries_before, expects_peers=expects_peers)
        self.all_clusters = self._core.snapshot()
        """The hosts of the local cluster and of the joined clusters."""
        self.current = self.all_clusters
        """The hosts of the local cluster."""
        self.on_changed = Hook[[]]()
        """Called after `all_clusters` or `current` has changed."""
        self._mesh = mesh
        self._linked = linked
        self._initial_sync = synced
        self._prober = prober
        self._reconciler = Reconciler("presence", self._probe, impact="cannot probe the hosts whose router is down")

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="presence",
            tasks=(self.run,),
            message_handlers={kind: partial(self._record_announcement, state) for kind, state in ANNOUNCEMENTS.items()},
            on_graceful_shutdown=partial(trio.sleep, ANNOUNCEMENT_FLUSH_S),
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Probe the missing hosts and run the timers, until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._reconciler.run)
                task_status.started()
                await self._initial_sync.wait()
                self._core.record_initial_sync(trio.current_time())
                self._publish()
        finally:
            self._prober.close()

    def refresh(self) -> None:
        """Read the meshes again, after a change of their peers or of the joined clusters."""
        observations = observe_mesh(self._mesh.core)
        if (inter := self._mesh.inter_cluster_mesh) is not None:
            observations |= observe_mesh(inter.core, self._linked.joined_cluster_peers)
        self._core.observe(observations, trio.current_time())
        self._publish()

    def set_removed_hosts(self, peers: Hosts) -> None:
        """Set the hosts that an operator has removed from the network."""
        self._core.set_removed_hosts(peers, trio.current_time())
        self._publish()

    def announce_stop(self, *, is_restart: bool) -> None:
        """Notify all connected hosts that this router is about to exit, and whether it will start again."""
        for peer in sorted(self.all_clusters.connected - {self.current.local_peer}):
            self._linked.send(peer, RESTART_KIND if is_restart else STOP_KIND, b"")

    def _record_announcement(self, state: HostState, peer: PeerName, _payload: bytes) -> None:
        self._core.record_announcement(peer, state, trio.current_time())
        self._publish()

    async def _probe(self) -> None:
        probes = self._core.tick(self._prober.read_answers(), trio.current_time())
        self._publish()
        if self._core.is_probing:
            self._prober.send(probes)
        else:
            self._prober.close()

    def _publish(self) -> None:
        self._reconciler.trigger_at(self._core.deadline())
        before = self.all_clusters, self.current
        self.all_clusters = self._core.snapshot()
        self.current = self.all_clusters.without(self._linked.joined_cluster_peers)
        if (self.all_clusters, self.current) == before:
            return
        self._log_changes(before[0])
        self._linked.set_peers_exempt_from_expiry(self.all_clusters.retained - self.all_clusters.connected)
        self.on_changed()

    def _log_changes(self, before: Presence) -> None:
        changed = {
            peer: state for peer, state in self.all_clusters.states.items() if before.states.get(peer, state) != state
        }
        nicknames = {peer.name: peer.nickname for peer in self._linked.peers()} if changed else {}
        for peer, state in changed.items():
            log.info("host state changed", extra=fields(peer=peer, nickname=nicknames.get(peer, ""), state=state))
        if self.current.is_isolated and not before.is_isolated:
            log.warning("this host is isolated: no peer and no LAN neighbour answers; keeping all open connections")
        elif before.is_isolated and not self.current.is_isolated:
            log.info("this host is no longer isolated")

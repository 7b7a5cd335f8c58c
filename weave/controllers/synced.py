"""The initial sync event: set when this router has received its peers' state after start-up.

A restarted router knows nothing of the other hosts at first. A controller that reconciled then would remove their
backends, names or egress clients from the kernel. So it leaves the kernel state alone until `InitialGossipSync` is set.

The first peer may not know the other hosts: two sites behind NAT meet only at the VPS that has just restarted, and each
reconnects after its own backoff. So the router also waits for the hosts to which its previous process forwarded.
"""

from collections.abc import Callable

import trio

from weave.controllers.component import Component
from weave.model.names import PeerName
from weave.system.concurrency import poll_until

CATCH_UP_S = 1.0
"""The time after the first connection in which the other peers connect, and the anti-entropy exchanges start."""
POLL_S = 0.1
SYNC_TIMEOUT_S = 10.0
"""If the sync is not complete within this time, the router continues with the state that it has."""


class InitialGossipSync:
    """An event that is set when the first gossip exchanges have ended, or `SYNC_TIMEOUT_S` after start-up."""

    def __init__(
        self,
        local_peer: PeerName,
        *,
        expects_peers: bool,
        is_exchanging: Callable[[], bool] = bool,
        is_missing_hosts: Callable[[], bool] = bool,
    ) -> None:
        """A host without configured or stored peers (`expects_peers` is false) counts as synced immediately."""
        self._local_peer = local_peer
        self._expects_peers = expects_peers
        self._is_gossip_in_progress = is_exchanging
        self._is_missing_hosts = is_missing_hosts
        self._peer_connected = trio.Event()
        self._sync_finished = trio.Event()
        if not expects_peers:
            self._sync_finished.set()

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(name="initial sync", tasks=(self.run,), on_peers_changed=self.set_reachable_peers)

    def is_finished(self) -> bool:
        """Return whether this router has finished waiting for its peers' state after start-up."""
        return self._sync_finished.is_set()

    def is_waiting_for_first_peer(self) -> bool:
        """Return whether this router has peers, but has reached none since its start."""
        return self._expects_peers and not self._peer_connected.is_set()

    async def wait(self) -> None:
        """Wait until this router has had time to receive its peers' state after start-up."""
        await self._sync_finished.wait()

    async def wait_for_peer_state(self) -> None:
        """Wait until a peer has connected and has sent its state, however late that happens."""
        await self._peer_connected.wait()
        await trio.sleep(CATCH_UP_S)
        while self._is_gossip_in_progress():  # noqa: ASYNC110 - the mesh core has no event for this
            await trio.sleep(POLL_S)

    def set_reachable_peers(self, reachable: frozenset[PeerName]) -> None:
        """Record the reachable peers."""
        if reachable - {self._local_peer}:
            self.mark_peer_connected()

    def mark_peer_connected(self) -> None:
        """Start the time in which the peers' state arrives."""
        self._peer_connected.set()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Wait until this router has had time to receive its peers' state after start-up, then mark it as synced."""
        task_status.started()
        with trio.move_on_after(SYNC_TIMEOUT_S):
            await self.wait_for_peer_state()
            while self._is_missing_hosts():  # stale topology can make a host seem reachable for a moment
                await poll_until(lambda: not self._is_missing_hosts(), POLL_S)
                await self.wait_for_peer_state()
        self._sync_finished.set()

"""Close the session of an on-demand link that carries no frames, and wake the link for the next frame. No I/O.

    active -> idle     both peers agree, through a rendezvous relay
    idle   -> waking   a frame is sent or received, the peer's configuration changes, or the relay is lost
    waking -> active   a handshake succeeds, directly or through a relay; the queued frames are sent
    idle   -> active   the peer initiates a handshake

An idle link is not probed, so a failure of its path is not detected. Between clusters, it sends nothing, and its NAT
mappings expire. Within a cluster, it sends NAT keepalives, so that it also wakes directly after the relay has failed.

Invariant: a link is idle only while both peers have a probed, direct path to the same rendezvous relay. The idle
request and its confirmation prove that path, because they travel through the relay. So either peer can always wake the
link. The peer with the lower static key sends the request.

After a NAT gateway has lost all its mappings, its hosts are unreachable until their next probe, for up to 20 s.
"""

from collections import Counter
from collections.abc import Callable, Mapping

from weave.net.sleeve import limits
from weave.net.sleeve.peer import Peer, SessionReceiveState
from weave.net.sleeve.protocol.wire import (
    NAT_KEEPALIVE_DATAGRAM,
    Address,
    Key,
    Probe,
    encode_control,
    relay_name_of,
    relay_pseudo_address,
)
from weave.net.sleeve.relaying import SleeveRelayRouter

QUEUE_FULL = "frames dropped: the queue of a waking link is full"
WAKE_FAILED = "frames dropped: an idle link did not wake"


class IdleLinkManager:
    """Decides when on-demand links are idle, and queues the frames for links that are waking."""

    def __init__(
        self,
        own_key: Key,
        peers: Mapping[str, Peer],
        relaying: SleeveRelayRouter,
        refused: Counter[str],
        send: Callable[[Peer, bytes, Address], None],
        schedule: Callable[[Peer, float], None],
    ) -> None:
        self._own_public_key = own_key
        self._peers = peers
        self._relay_router = relaying
        self._drop_counts = refused
        self._send_datagram = send
        self._schedule_timer = schedule
        self._queued_batches_by_peer: dict[Peer, list[bytes]] = {}
        self._queued_bytes = 0

    # -- becoming idle --------------------------------------------------------------------------------------------

    def send_idle_request_if_unused(self, peer: Peer, now: float) -> None:
        """Ask a peer to let the link become idle, if the link is unused. Successive requests rotate the relays."""
        if self._own_public_key > peer.config.key or not self._is_link_unused(peer, now):
            return
        assert peer.current_session is not None, "an unused link is established"
        if relays := self._relay_router.reachable_rendezvous_relays():
            request = peer.current_session.session.encrypt_control(
                encode_control(Probe(0, 0, 0, is_quality_probe=True, has_idle_flag=True))
            )
            self._send_datagram(peer, request, relay_pseudo_address(relays[peer.last_probe_sequence % len(relays)]))

    def handle_idle_request(self, receive_state: SessionReceiveState, address: Address, now: float) -> bool:
        """Handle an idle request or its confirmation from `address`; return whether the link is now idle."""
        peer = receive_state.peer
        relay = relay_name_of(address)
        if relay is None or relay not in self._relay_router.reachable_rendezvous_relays():
            return False
        if not peer.is_idle and not (receive_state is peer.current_session and self._is_link_unused(peer, now)):
            return False
        peer.idle_rendezvous_relay = relay
        return True

    def _is_link_unused(self, peer: Peer, now: float) -> bool:
        """Return whether an on-demand link is healthy, and carries neither recent frames nor another link."""
        return (
            peer.config.on_demand
            and peer.is_established
            and now - peer.last_frame_at >= limits.IDLE_AFTER_S
            and peer.probe_stats.rtt_s is not None
            and not peer.probe_stats.consecutive_losses
            and peer.probe_stats.loss_ratio <= limits.LOSS_WATCHED
            and not self._relay_router.is_in_use_as_relay(peer)
        )

    def send_nat_keepalive_if_due(self, peer: Peer, now: float) -> None:
        """Refresh the NAT mappings of an idle link. The peer does not answer."""
        if peer.address is not None and peer.next_probe_at(now) <= now:
            peer.last_probe_at = now
            self._send_datagram(peer, NAT_KEEPALIVE_DATAGRAM, peer.address)

    # -- waking ---------------------------------------------------------------------------------------------------

    def wake(self, peer: Peer, now: float) -> None:
        """Start the handshake of an idle link; do nothing if the link is not idle."""
        if peer.is_idle:
            peer.idle_rendezvous_relay = ""
            peer.is_waking_from_idle = True
            peer.handshake_attempts = 0
            peer.next_handshake_at = now
            self._schedule_timer(peer, now)

    def wake_links_with_lost_relay(self, now: float) -> None:
        """Wake the idle links whose rendezvous relay is lost."""
        relays = self._relay_router.reachable_rendezvous_relays()
        for peer in self._peers.values():
            if peer.idle_rendezvous_relay not in relays:
                self.wake(peer, now)

    def record_observed_address(self, observer: Peer, address: Address, now: float) -> None:
        """Record this host's address as a peer sees it. After a new public IP, idle links must traverse NAT again."""
        has_changed = observer.observed_local_address not in (None, address)
        observer.observed_local_address = address
        if has_changed and observer.config.rendezvous:
            for peer in self._peers.values():
                if peer.needs_nat_keepalives:
                    self.wake(peer, now)

    def wake_and_enqueue(self, peer: Peer, batch: memoryview | bytes, now: float) -> bool:
        """Wake an idle link, and queue a frame batch until the handshake ends; return False if the link is down."""
        self.wake(peer, now)
        if not peer.is_queueing_until_handshake:
            return False
        peer.last_frame_at = now
        queue = self._queued_batches_by_peer.setdefault(peer, [])
        if len(queue) >= limits.WAKE_QUEUE_BATCHES or self._queued_bytes + len(batch) > limits.WAKE_QUEUE_BYTES:
            self._drop_counts[QUEUE_FULL] += 1
        else:
            queue.append(bytes(batch))
            self._queued_bytes += len(batch)
        return True

    def dequeue(self, peer: Peer) -> tuple[bytes, ...]:
        """Remove and return the frame batches that are queued for a peer."""
        batches = tuple(self._queued_batches_by_peer.pop(peer, ()))
        self._queued_bytes -= sum(map(len, batches))
        return batches

    def drop_queue(self, peer: Peer) -> None:
        """Drop and count the frame batches that are queued for a peer."""
        if batches := self.dequeue(peer):
            self._drop_counts[WAKE_FAILED] += len(batches)

"""Compare the direct and the relayed path to a peer, and start a handshake to switch to the better path. No I/O.

The peer with the lower static key decides. It sends a handshake over the better path, and both peers then use that
path. The other peer probes only the unused direct path, for its status report. Those probes also open NAT mappings for
the deciding peer. Paths are probed only to peers that exchange frames or are reached through a relay.
"""

from collections.abc import Callable, Sequence

from weave.net.sleeve import limits
from weave.net.sleeve.path_quality import FAR, PathKind
from weave.net.sleeve.peer import Peer
from weave.net.sleeve.protocol.wire import (
    Address,
    Key,
    Probe,
    ProbeReply,
    encode_control,
    relay_name_of,
    relay_pseudo_address,
)
from weave.net.sleeve.relaying import LOSSY, SleeveRelayRouter


class PathQualityProber:
    """Schedule the path-quality probes of all peers."""

    def __init__(self, own_key: Key, relaying: SleeveRelayRouter, send: Callable[[Peer, bytes, Address], None]) -> None:
        self._own_public_key = own_key
        self._relay_router = relaying
        self._send_datagram = send
        self._peers_needing_fast_probes: set[str] = set()

    def probe_and_select_path(self, peer: Peer, now: float) -> Sequence[Address]:
        """Send the path-quality probes that are due for a peer, and decide between the direct and the relayed path.

        Return the addresses to which a handshake must be sent to switch paths; empty to stay on the current path.
        """
        comparison = peer.path_selector
        comparison.expire_probes(now)
        peer.next_quality_probe_at = FAR
        if not self._should_compare_paths(peer, now):
            self.stop_fast_probes(peer)
            return ()
        interval_s = self._probe_interval_s(peer, now)
        if comparison.next_probe_at(interval_s) <= now:
            self._send_probe_pair(peer, now)
        peer.next_quality_probe_at = comparison.next_probe_at(interval_s)
        if (
            not self._is_path_selection_leader(peer)
            or peer.next_handshake_at > now
            or not comparison.should_switch_path(now)
        ):
            return ()
        return direct_addresses(peer) if comparison.is_relayed else [relay_pseudo_address(comparison.relay_name)]

    def record_reply(self, peer: Peer, echo: ProbeReply, now: float) -> None:
        """Record the reply to a path-quality probe."""
        peer.path_selector.record_reply(echo.sequence >> 1, PathKind(echo.sequence & 1), now)

    def stop_fast_probes(self, peer: Peer) -> None:
        """Stop sending path-quality probes to this peer at the fast interval."""
        self._peers_needing_fast_probes.discard(peer.config.name)

    def _should_compare_paths(self, peer: Peer, now: float) -> bool:
        if not peer.is_established or peer.probe_stats.consecutive_losses >= limits.PROBES_LOST:
            return False
        if peer.relay_name is not None:
            return True
        # a peer that relays for others stays on its direct path
        if (
            not self._is_path_selection_leader(peer)
            or not peer.has_recent_traffic(now)
            or self._relay_router.is_in_use_as_relay(peer)
        ):
            return False
        peer.path_selector.choose_relay(self._relay_router.candidate_relays(peer), now)
        return bool(peer.path_selector.relay_name)

    def _probe_interval_s(self, peer: Peer, now: float) -> float:
        name = peer.config.name
        urgent = peer.path_selector.is_relayed_with_few_samples or (
            self._is_path_selection_leader(peer)
            and peer.path_selector.needs_fast_probes(now, is_suspect=peer.probe_stats.loss_ratio > LOSSY / 2)
        )
        if urgent and (
            name in self._peers_needing_fast_probes or len(self._peers_needing_fast_probes) < limits.MAX_URGENT
        ):
            self._peers_needing_fast_probes.add(name)
            return limits.TRIAL_URGENT_S
        self._peers_needing_fast_probes.discard(name)
        return limits.TRIAL_BUSY_S if peer.has_recent_traffic(now) else limits.TRIAL_IDLE_S

    def _send_probe_pair(self, peer: Peer, now: float) -> None:
        """Send two path-quality probes simultaneously: one on the direct path and one through the relay."""
        assert peer.current_session is not None, "only established peers are compared"
        session = peer.current_session.session
        number = peer.path_selector.start_probe_pair(now)
        for path, addresses in (
            (PathKind.DIRECT, direct_addresses(peer)),
            (PathKind.RELAYED, [relay_pseudo_address(peer.path_selector.relay_name)]),
        ):
            trial = session.encrypt_control(
                encode_control(Probe(0, number << 1 | path, session.batches_sent, is_quality_probe=True))
            )
            for location in addresses:
                self._send_datagram(peer, trial, location)

    def _is_path_selection_leader(self, peer: Peer) -> bool:
        return self._own_public_key < peer.config.key


def direct_addresses(peer: Peer) -> list[Address]:
    """Return the known addresses of a peer, excluding relayed addresses."""
    if peer.address is not None and peer.relay_name is None:
        return [peer.address]
    return [location for location in peer.candidate_addresses() if relay_name_of(location) is None]

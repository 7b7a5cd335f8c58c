"""Use probes to determine which peers are reachable over unencrypted VXLAN. No I/O.

Unlike an encrypted tunnel, plain VXLAN is used before probes have verified the path, because it nearly always works.
The router stops using it when probes are lost, or when the peer reports lost probes, and resumes once both ends have
verified the path. A path that was broken before this router restarted counts as broken until it is verified. With many
peers, each peer is probed less often.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from math import inf

from weave.errors import RemoteError
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.crypt.limits import STALLED_S
from weave.net.crypt.probing import FAILED, VERIFIED, TunnelMonitor
from weave.net.limits import VXLAN_GRACE_S, VXLAN_PEERS_AT_FULL_PACE, VXLAN_SLOTS_S
from weave.net.vxlan_probe.probe import ANSWER, REQUEST, VxlanProbe, decode, encode


@dataclass(frozen=True, slots=True)
class SendVxlanProbe:
    """An effect that asks the I/O layer to send a probe datagram to a peer's VXLAN port."""

    peer: PeerName
    echo_token: bytes
    datagram: bytes
    vtep_address: IPAddress


@dataclass(frozen=True, slots=True)
class VxlanPath:
    """The path of plain VXLAN to a peer."""

    address: IPAddress
    reachable: bool
    """Whether the peer is reachable over the mesh, so that its router can answer probes."""
    connected: bool = False
    """Whether the two routers have a direct connection. When that connection breaks, the path is probed immediately."""
    slow_s: float = 0.0
    """The latency of messages outside VXLAN; extends the probe timeout for a busy router."""


class _VxlanPathState:
    def __init__(self, path: VxlanPath, monitor: TunnelMonitor, grace_period_start: float) -> None:
        self.path = path
        self.tunnel_monitor = monitor
        self.grace_period_start = grace_period_start
        """The start of the grace period in which unproven VXLAN is used; infinity once that period is over."""

    @property
    def grace_period_end(self) -> float:
        """Return the end of the grace period in which VXLAN is used although no probe has succeeded yet."""
        return self.grace_period_start + VXLAN_GRACE_S * self.tunnel_monitor.timeout_factor

    def deadline(self) -> float:
        return min(self.tunnel_monitor.deadline(), self.grace_period_end)


class VxlanProbeCore:
    """Tracks the state of the VXLAN path to each peer."""

    def __init__(self, local_peer: PeerName, vni: int, entropy: Callable[[int], bytes]) -> None:
        self.invalid_frame_count = 0
        """Number of received frames that were not a probe of a known peer."""
        self.mtu = 0
        """MTU of the container network; large probes have this size."""
        self.broken_path_reasons: dict[PeerName, str] = {}
        """The peers that VXLAN does not reach, each with the reason."""
        self._local_peer = local_peer
        self._vni = vni
        self._random_bytes = entropy
        self._path_states: dict[PeerName, _VxlanPathState] = {}
        self._next_tick_at_by_peer: dict[PeerName, float] = {}
        """The deadline of each peer, cached because the earliest deadline is needed after every frame."""

    def mark_broken(self, peers: Collection[PeerName]) -> None:
        """Mark the paths to these peers as broken until probes succeed. Call this before `set_paths`."""
        self.broken_path_reasons |= dict.fromkeys(peers, "VXLAN did not reach the peer before this router restarted")

    def set_paths(self, paths: Mapping[PeerName, VxlanPath], now: float) -> list[SendVxlanProbe]:
        """Set the peers whose VXLAN paths are probed, and discard the probe state of all other peers."""
        for name in self._path_states.keys() - paths.keys():
            del self._path_states[name], self._next_tick_at_by_peer[name]
            self.broken_path_reasons.pop(name, None)
        pace = max(1.0, len(paths) / VXLAN_PEERS_AT_FULL_PACE)
        for name, path in paths.items():
            peer = self._path_states.get(name)
            if peer is None or peer.path.address != path.address:
                peer = self._path_states[name] = _VxlanPathState(
                    path, TunnelMonitor(now, self._random_bytes, VXLAN_SLOTS_S), now
                )
            elif path.reachable and not peer.path.reachable:
                peer.grace_period_start = now
                peer.tunnel_monitor.retry_now(now)
            elif peer.path.connected and not path.connected:
                peer.tunnel_monitor.probe_soon(now)
            peer.path = path
            peer.tunnel_monitor.probe_interval_factor = pace
            peer.tunnel_monitor.record_peak_rtt(path.slow_s)
            peer.tunnel_monitor.set_peer_unreachable(now, suspended=not path.reachable)
            self._next_tick_at_by_peer[name] = peer.deadline()
        return self.tick(now)

    def handle_frame(self, frame: bytes, now: float) -> list[SendVxlanProbe]:
        """Process a received frame: answer a probe request, or record a probe reply.

        A frame that is not a probe, or that comes from an unknown peer, only increments `invalid_frame_count`.
        """
        try:
            name, probe = decode(frame)
        except RemoteError:
            self.invalid_frame_count += 1
            return []
        peer = self._path_states.get(name)
        if peer is None:
            self.invalid_frame_count += 1
            return []
        if probe.message_type == ANSWER:
            peer.tunnel_monitor.record_reply(probe.echo_token, now, peer_verified=probe.has_sender_verified_path)
            return self._tick_path(name, peer, now)
        peer.tunnel_monitor.record_peer_probe(now, peer_verified=probe.has_sender_verified_path)
        answer = self._build_probe(
            name, peer, VxlanProbe(ANSWER, peer.tunnel_monitor.probe_state == VERIFIED, probe.echo_token)
        )
        return [answer, *self._tick_path(name, peer, now)]

    def record_send_error(self, probe: SendVxlanProbe, error: str) -> None:
        """Record that a probe could not be sent."""
        if probe.peer in self._path_states:
            self._path_states[probe.peer].tunnel_monitor.record_send_error(probe.echo_token, error)

    def tick(self, now: float) -> list[SendVxlanProbe]:
        """Return the probes that are due."""
        overdue = sorted(name for name, at in self._next_tick_at_by_peer.items() if at <= now)
        late_s = now - min((self._next_tick_at_by_peer[name] for name in overdue), default=now)
        if late_s > STALLED_S:
            for name, peer in self._path_states.items():
                peer.grace_period_start += late_s  # this router was delayed, not the peer
                self._next_tick_at_by_peer[name] = peer.deadline()
        due = [(name, self._path_states[name]) for name in overdue]
        return [emit for name, peer in due for emit in self._tick_path(name, peer, now)]

    def next_tick_at(self) -> float:
        """Return the time at which `tick` must run next."""
        return min(self._next_tick_at_by_peer.values(), default=inf)

    def _tick_path(self, name: PeerName, peer: _VxlanPathState, now: float) -> list[SendVxlanProbe]:
        requests = peer.tunnel_monitor.tick(now)
        if peer.tunnel_monitor.is_usable(now):
            self.broken_path_reasons.pop(name, None)
            if peer.grace_period_end <= now:
                peer.grace_period_start = inf
        elif peer.path.reachable:
            if peer.tunnel_monitor.probe_state == FAILED or peer.grace_period_end <= now:
                self.broken_path_reasons[name] = (
                    peer.tunnel_monitor.unusable_reason or "the peer's probes do not arrive"
                )
                peer.grace_period_start = inf
            elif peer.grace_period_start == inf and name not in self.broken_path_reasons:
                peer.grace_period_start = now  # the peer's router may have restarted, and must prove the path again
        else:
            peer.grace_period_start = inf  # a new grace period starts when the peer is reachable again
        self._next_tick_at_by_peer[name] = peer.deadline()
        return [
            self._build_probe(
                name,
                peer,
                VxlanProbe(REQUEST, peer.tunnel_monitor.probe_state == VERIFIED, request.nonce),
                self.mtu if request.is_large else 0,
            )
            for request in requests
        ]

    def _build_probe(self, name: PeerName, peer: _VxlanPathState, probe: VxlanProbe, packet: int = 0) -> SendVxlanProbe:
        return SendVxlanProbe(
            name,
            probe.echo_token,
            encode(probe, name, self._local_peer, vni=self._vni, packet=packet),
            peer.path.address,
        )

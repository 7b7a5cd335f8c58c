"""Probe the direct path to each peer, and select the peers for which traffic bypasses VXLAN. No I/O.

A direct link is used only while both hosts have verified it. Traffic falls back to VXLAN after the first lost probe.
Container packets are lost until a probe detects a failure, so the probe interval does not grow with the number of
peers.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from math import inf

from weave.errors import RemoteError
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName
from weave.net.crypt.probing import VERIFIED, TunnelMonitor
from weave.net.direct.probe import decode, encode
from weave.net.vxlan_probe.probe import ANSWER, REQUEST, VxlanProbe


@dataclass(frozen=True, slots=True)
class SendDirectProbe:
    """A request to send a probe over the direct path to a peer."""

    peer: PeerName
    nonce: bytes
    frame: bytes


class DirectProbeCore:
    """Owns the state of the direct path to each peer."""

    def __init__(self, local_peer: PeerName, network: IPNetwork, entropy: Callable[[int], bytes]) -> None:
        """Start without peers. Probes are sent from the first to the last IP of `network`, the container IP range."""
        self.overlay_mtu = 0
        """MTU of the container network; large probes have this size."""
        self._local_peer = local_peer
        self._container_network = network
        self._random_bytes = entropy
        self._monitors: dict[PeerName, TunnelMonitor] = {}

    def set_peers(self, peers: Collection[PeerName], now: float) -> list[SendDirectProbe]:
        """Set the peers to probe; return the probes that are due. A re-added peer must pass its probes again."""
        self._monitors = {
            name: self._monitors.get(name) or TunnelMonitor(now, self._random_bytes) for name in sorted(peers)
        }
        return self.tick(now)

    def usable_peers(self, now: float) -> frozenset[PeerName]:
        """Return the peers whose direct path both ends have verified.

        One lost probe disables the path, because the fallback to VXLAN costs little.
        """
        return frozenset(
            name
            for name, monitor in self._monitors.items()
            if monitor.is_usable(now) and not monitor.consecutive_losses
        )

    def probe_failure_reason(self, peer: PeerName) -> str:
        """Return why probes have not verified the direct (non-VXLAN) path to a peer."""
        monitor = self._monitors.get(peer)
        return (
            "it has not been probed yet"
            if monitor is None
            else (
                monitor.unusable_reason
                or (
                    "the last probe was not answered"
                    if monitor.consecutive_losses
                    else "the probes of that host do not arrive"
                )
            )
        )

    def handle_frame(self, frame: bytes, now: float) -> list[SendDirectProbe]:
        """Reply to a received probe, or record a probe reply. Ignore other frames, and probes from unknown peers."""
        try:
            name, probe = decode(frame)
        except RemoteError:
            return []
        monitor = self._monitors.get(name)
        if monitor is None:
            return []
        if probe.message_type == ANSWER:
            monitor.record_reply(probe.echo_token, now, peer_verified=probe.has_sender_verified_path)
            return self._due_probes(name, monitor, now)
        monitor.record_peer_probe(now, peer_verified=probe.has_sender_verified_path)
        answer = self._build_probe(name, monitor, ANSWER, probe.echo_token)
        return [answer, *self._due_probes(name, monitor, now)]

    def record_send_error(self, send: SendDirectProbe, error: str) -> None:
        """Record that a probe could not be sent."""
        if send.peer in self._monitors:
            self._monitors[send.peer].record_send_error(send.nonce, error)

    def tick(self, now: float) -> list[SendDirectProbe]:
        """Return the probes that are due."""
        return [
            send
            for name, monitor in self._monitors.items()
            if monitor.deadline() <= now
            for send in self._due_probes(name, monitor, now)
        ]

    def deadline(self) -> float:
        """Return the time at which `tick` must run next."""
        return min((monitor.deadline() for monitor in self._monitors.values()), default=inf)

    def _due_probes(self, name: PeerName, monitor: TunnelMonitor, now: float) -> list[SendDirectProbe]:
        return [
            self._build_probe(name, monitor, REQUEST, request.nonce, self.overlay_mtu if request.is_large else 0)
            for request in monitor.tick(now)
        ]

    def _build_probe(
        self, name: PeerName, monitor: TunnelMonitor, kind: int, token: bytes, packet: int = 0
    ) -> SendDirectProbe:
        probe = VxlanProbe(kind, monitor.probe_state == VERIFIED, token)
        return SendDirectProbe(
            name, token, encode(probe, name, self._local_peer, self._container_network, packet=packet)
        )

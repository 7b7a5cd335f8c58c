"""TCP flows that share an uplink with a drop-tail queue; a flow runs directly, or through two sleeve state machines.

    senders --> queue --> random loss --> delay --> receivers          ACKs return with the same delay, without loss

The model of TCP is CUBIC's Reno-friendly region, in which CUBIC runs at these RTTs and rates: it adds 0.53 segments per
round trip, and multiplies its window by 0.7 once per round trip with loss. A lost segment is not sent again.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from tests.sim.world import World
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.effects import RetransmitBatches, SendDatagram
from weave.net.sleeve.model import PeerConfig
from weave.net.sleeve.peer import SessionReceiveState
from weave.net.sleeve.protocol.keys import sleeve_psk
from weave.net.sleeve.protocol.wire import Address, Key
from weave.noise.keys import KeyPair

PACKET_BYTES = 1472
BETA = 0.7
ALPHA = 3 * (1 - BETA) / (1 + BETA)
HOME: Address = ("192.0.2.1", 6783)
VPS: Address = ("192.0.2.2", 6783)


@dataclass(frozen=True, slots=True)
class Path:
    """The properties of the uplink."""

    bits_per_s: float = 20e6
    rtt_s: float = 0.03
    queue_s: float = 0.016
    jitter_s: float = 0.0
    """The largest deviation of the one-way delay. Packets stay in order."""
    loss: float = 0.0


class Uplink:
    """Carries packets in both directions."""

    def __init__(self, world: World, path: Path) -> None:
        self.world = world
        self._path = path
        self._rng = world.rng("uplink")
        self._queue_empty_at = 0.0
        self._last_arrival_at = {"up": 0.0, "down": 0.0}

    def send_up(self, size: int, deliver: Callable[..., None], *args: object) -> None:
        """Send a packet through the queue."""
        starts_at = max(self.world.now, self._queue_empty_at)
        sent_at = starts_at + 8 * size / self._path.bits_per_s
        if sent_at - self.world.now > self._path.queue_s:
            return
        self._queue_empty_at = sent_at
        if self._rng.random() >= self._path.loss:
            self.world.at(self._arrival_time("up", sent_at), deliver, *args)

    def send_down(self, deliver: Callable[..., None], *args: object) -> None:
        """Send a packet in the uncongested direction."""
        self.world.at(self._arrival_time("down", self.world.now), deliver, *args)

    def _arrival_time(self, direction: str, sent_at: float) -> float:
        jitter_s = self._path.jitter_s * self._rng.uniform(-1, 1)
        arrives_at = max(self._last_arrival_at[direction], sent_at + self._path.rtt_s / 2 + jitter_s)
        self._last_arrival_at[direction] = arrives_at
        return arrives_at


class Flow:
    """A TCP upload without a tunnel."""

    TIMEOUT_S = 0.5
    HOST_JITTER_S = 0.001
    """Without a random delay in the sender, a drop-tail queue always hits the same flow."""

    def __init__(self, uplink: Uplink) -> None:
        self.received_bytes = 0
        self._uplink = uplink
        self._world = uplink.world
        self._rng = uplink.world.rng(f"flow {uplink.world.now} {type(self).__name__}")
        self._window = 10.0
        self._is_in_slow_start = True
        self._in_flight: deque[int] = deque()
        self._next_segment = 0
        self._recovery_ends = 0
        self._last_ack_at = self._last_send_at = -inf

    def start(self) -> None:
        """Start the upload, or restart it after a retransmission timeout."""
        if self._world.now - self._last_ack_at > self.TIMEOUT_S:
            self._in_flight.clear()
            self._window = min(self._window, 10.0)
            self._fill_window()
        self._world.after(self.TIMEOUT_S, self.start)

    def _fill_window(self) -> None:
        while len(self._in_flight) < self._window:
            self._last_send_at = max(self._last_send_at, self._world.now + self._rng.uniform(0, self.HOST_JITTER_S))
            self._world.at(self._last_send_at, self._send, self._next_segment)
            self._in_flight.append(self._next_segment)
            self._next_segment += 1

    def _send(self, segment: int) -> None:
        self._uplink.send_up(PACKET_BYTES, self._receive, segment)

    def _receive(self, segment: int) -> None:
        self.received_bytes += PACKET_BYTES
        self._uplink.send_down(self._on_ack, segment)

    def _on_ack(self, segment: int) -> None:
        self._last_ack_at = self._world.now
        while self._in_flight and self._in_flight[0] <= segment:
            oldest = self._in_flight.popleft()
            if oldest == segment:
                self._window += 1 if self._is_in_slow_start else ALPHA / self._window
            elif oldest >= self._recovery_ends:
                self._window = max(2.0, BETA * self._window)
                self._is_in_slow_start = False
                self._recovery_ends = self._next_segment
        self._fill_window()


class SleeveFlow(Flow):
    """A TCP upload through the sleeve. Each segment is one frame batch, which is not encrypted."""

    def __init__(self, uplink: Uplink) -> None:
        super().__init__(uplink)
        random = self._world.rng("sleeves").randbytes
        keys = {address: KeyPair.from_private(random(32)) for address in (HOME, VPS)}
        self._cores = {
            address: SleeveCore(key, [sleeve_psk(bytes(32))], random, PACKET_BYTES) for address, key in keys.items()
        }
        self._timer_at = dict.fromkeys(keys, inf)
        self._segments: dict[tuple[int, int], int] = {}
        """The segment in each frame batch, by session index and counter."""
        for local, remote in ((HOME, VPS), (VPS, HOME)):
            self._cores[local].set_peers([PeerConfig("peer", Key(keys[remote].public), (remote,))], self._world.now)
            self._flush(local)

    def _send(self, segment: int) -> None:
        core = self._cores[HOME]
        peer = core.peers["peer"]
        assert peer.current_session is not None
        batch = peer.current_session.session.remote_index, peer.current_session.session.allocate_counter()
        self._segments[batch] = segment
        self._uplink.send_up(PACKET_BYTES, self._receive_batch, *batch)
        if peer.record_frames_sent(self._world.now):
            core.schedule_timer(peer, self._world.now)
            self._flush(HOME)

    def _on_ack(self, segment: int) -> None:
        self._cores[HOME].peers["peer"].record_datagram_received(VPS, self._world.now, is_newest=True)
        super()._on_ack(segment)

    def _receive_batch(self, session_index: int, counter: int) -> None:
        core, now = self._cores[VPS], self._world.now
        state = core.receive_states[session_index]
        window = state.session.replay_window
        if not window.is_new(counter):
            return
        previous_highest = window.highest_counter
        window.mark_seen(counter)
        state.peer.received_bytes += PACKET_BYTES
        core.on_batch_authenticated(state, counter, previous_highest, HOME, now)
        segment = self._segments[session_index, counter]
        state.reorder_buffer.add(counter, segment.to_bytes(4), now, state.peer.probe_stats.rtt_s or 0.0)
        self._deliver_in_order(state)
        self._flush(VPS)

    def _deliver_in_order(self, state: SessionReceiveState) -> None:
        oldest_missing = state.recovery.first_missing_counter_after(state.reorder_buffer.gaps_skipped_up_to_counter)
        for batch in state.reorder_buffer.pop_deliverable_batches(oldest_missing, self._world.now):
            self._receive(int.from_bytes(batch))

    def _receive_datagram(self, local: Address, datagram: bytes, source: Address) -> None:
        self._cores[local].handle_datagram(datagram, source, self._world.now)
        self._flush(local)

    def _tick(self, local: Address, due: float) -> None:
        if due != self._timer_at[local]:
            return
        self._timer_at[local] = inf
        core = self._cores[local]
        core.tick(self._world.now)
        for state in core.sessions_with_missing_data.values():
            self._deliver_in_order(state)
        self._flush(local)

    def _flush(self, local: Address) -> None:
        """Perform a sleeve's effects, and set its timer."""
        core = self._cores[local]
        effects, core.pending_effects = core.pending_effects, []
        for effect in effects:
            if isinstance(effect, RetransmitBatches):
                for batch in effect.batches:
                    self._uplink.send_up(PACKET_BYTES, self._receive_batch, effect.session_index, batch.batch_counter)
            elif isinstance(effect, SendDatagram) and local == HOME:
                self._uplink.send_up(len(effect.datagram), self._receive_datagram, VPS, effect.datagram, HOME)
            elif isinstance(effect, SendDatagram):
                self._uplink.send_down(self._receive_datagram, HOME, effect.datagram, VPS)
        if (due := core.next_tick_at()) < self._timer_at[local]:
            self._timer_at[local] = due
            self._world.at(due, self._tick, local, due)


def upload_rates(path: Path, *kinds: type[Flow], seconds: float = 20.0, seed: int = 1) -> list[float]:
    """Run one upload of each kind at the same time; return their rates as shares of the uplink, without slow start."""
    world = World(seed)
    uplink = Uplink(world, path)
    flows = []
    for kind in kinds:
        flows.append(kind(uplink))
        world.run(world.now + 2)
    for flow in flows:
        flow.start()
    world.run(world.now + 2)
    before = [flow.received_bytes for flow in flows]
    world.run(world.now + seconds)
    return [
        8 * (flow.received_bytes - start) / seconds / path.bits_per_s for flow, start in zip(flows, before, strict=True)
    ]

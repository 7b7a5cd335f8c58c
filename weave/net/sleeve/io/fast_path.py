"""Call the C fast path (`fast_path.c`), and fall back to Python for packets that need the slow path.

The library forwards frames to and from directly reachable peers. Each such peer has a *peer slot*: a cache entry with a
session, an address and a datagram size. Unknown MACs, handshakes, probes, losses and frames for relayed peers go to
`Sender` and `Receiver`. A peer's first eligible frame creates its slot; stale slots are evicted.

On a relay, the library also forwards fragments between two other peers. `SleeveRelayRouter` routes the first fragment,
and the library caches that route; `_flush_stale_relay_routes` removes stale routes before the library runs again.
"""

import ctypes
import logging
import time
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path

from weave.logs import fields
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.io.pktinfo import CONTROL_BYTES
from weave.net.sleeve.io.receiver import Receiver
from weave.net.sleeve.io.sender import Sender
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.peer import Peer, SessionReceiveState
from weave.net.sleeve.protocol.wire import (
    HEADER,
    HEADER_BYTES,
    RELAY_BYTES,
    RELAY_HEAD,
    Address,
    DatagramType,
    relay_name_of,
)

log = logging.getLogger("weave.sleeve")

LIBRARY = Path(__file__).with_name("libfastpath.so")
PEER_SLOTS = 64
_RELAYED_BYPASS_S = 1.0
"""How long the fast path is bypassed after a relayed fragment that it cannot handle; Python handles those in bursts."""
_ROUTES_KEPT_S = 10.0
"""The interval at which the route cache is flushed, so that unused routes neither fill it nor need checks."""
_MAC = slice(10, 16)
"""The position of a frame's destination MAC, after the virtio header."""


class _SlowPathReason(IntEnum):
    """The type of event that the C fast path defers to the Python slow path (`enum slow_path`)."""

    NOTHING = 0
    OTHER = 1
    FRAME = 2
    TAP_ERROR = 3
    BATCH = 4
    DATAGRAMS = 5
    FRAMES = 6


class _SlowPathEvent(ctypes.Structure):
    """The first fields of the C `struct path`: the event deferred to Python, and the recently active peers."""

    _fields_ = [
        ("header", ctypes.c_void_p),
        ("data", ctypes.c_void_p),
        ("length", ctypes.c_uint32),
        ("size", ctypes.c_uint32),
        ("descriptor", ctypes.c_uint16),
        ("ecn_mark", ctypes.c_uint16),
        ("name", ctypes.c_uint8 * 28),
        ("active", ctypes.c_uint64),
        ("control", ctypes.c_uint8 * CONTROL_BYTES),
    ]


class _PeerTrafficCounters(ctypes.Structure):
    """The traffic counters of one peer's fast-path cache entry (`struct activity`)."""

    _fields_ = [
        ("sent", ctypes.c_uint64),
        ("received", ctypes.c_uint64),
        ("last_frame_at", ctypes.c_double),
        ("received_at", ctypes.c_double),
        ("unanswered_since", ctypes.c_double),
        ("undelivered", ctypes.c_uint32),
        ("unsent", ctypes.c_uint32),
        ("undelivered_error", ctypes.c_int32),
        ("unsent_error", ctypes.c_int32),
    ]


@dataclass(frozen=True, slots=True)
class _PeerCacheSlot:
    """The session and address for which a peer's fast-path cache entry was created."""

    slot_index: int
    receive_state: SessionReceiveState
    address: Address
    datagram_size: int
    socket_fd: int
    """The socket that the peer slot uses."""


class FastPath:
    """Wraps the state of the native fast-path library for one sleeve process."""

    @classmethod
    def create(
        cls,
        core: SleeveCore,
        sockets: UdpSockets,
        sender: Sender,
        receivers: Mapping[int, Receiver],
        *,
        tap: int,
        poll: int,
        max_payload: int,
        supports_udp_gso: bool,
    ) -> FastPath | None:
        """Return a new fast path; None if the C library or OpenSSL is missing."""
        library = _load_library()
        path = None if library is None else library.create(tap, poll, max_payload, supports_udp_gso)
        if library is None or path is None:
            return None
        return cls(library, path, core, sockets, sender, receivers)

    def __init__(
        self,
        library: ctypes.CDLL,
        path: int,
        core: SleeveCore,
        sockets: UdpSockets,
        sender: Sender,
        receivers: Mapping[int, Receiver],
    ) -> None:
        self.paused_until = 0.0
        """The time until which `Sender` and `Receiver` forward all frames."""
        self._library = library
        self._c_state_pointer = path
        self._core = core
        self._sockets = sockets
        self._sender = sender
        self._receivers = receivers
        self._peer_cache_slots: dict[Peer, _PeerCacheSlot] = {}
        self._peers_awaiting_batch_mask = 0
        """A bitmask of the peer slots that wait for a missing frame batch."""
        self._relay_routes: dict[tuple[bytes, Address], Address] = {}
        """The next hop of each cached route, by relay header (with the inner datagram type) and source address."""
        self._relay_routes_expire_at = 0.0
        self._source_generation = sockets.source_generation
        self._slow_path_event = _SlowPathEvent.from_address(path)
        self._traffic_counters = _PeerTrafficCounters()
        sender.find_datagrams_sent_by_fast_path = self._find_sent_datagrams
        for descriptor in receivers:
            library.add_socket(path, descriptor)

    def forward_frames_until(self, until: float) -> bool:
        """Forward frames in C until the time `until`, or until an event needs Python.

        Return True if forwarding stopped for a ready file descriptor that the C code does not handle.
        """
        self._evict_stale_peer_cache_slots()
        self._flush_stale_relay_routes(time.monotonic())
        left = self._library.forward(self._c_state_pointer, until)
        self._run_slow_path(left, time.monotonic())
        return bool(left == _SlowPathReason.OTHER)

    def forward_queued_frames(self, now: float) -> None:
        """Forward the frames that are queued now."""
        left = None
        while left != _SlowPathReason.NOTHING:
            self._evict_stale_peer_cache_slots()
            self._flush_stale_relay_routes(now)
            left = self._library.forward_burst(self._c_state_pointer, now)
            self._run_slow_path(left, now)

    def flush_macs(self) -> None:
        """Flush the C fast path's MAC-to-peer cache."""
        self._library.flush_macs(self._c_state_pointer)

    def close(self) -> None:
        """Free the memory of the C fast path, and wipe its session keys."""
        self._library.destroy(self._c_state_pointer)

    # -- slow path -------------------------------------------------------------------------------------------------

    def _run_slow_path(self, event: int, now: float) -> None:
        """Collect the fast path's traffic counters, then run the slow path for the events that the C code deferred."""
        active = self._slow_path_event.active
        if active:
            for peer, peer_slot in self._peer_cache_slots.items():
                if active >> peer_slot.slot_index & 1:
                    self._collect_peer_counters(peer, peer_slot, now)
        match event:
            case _SlowPathReason.FRAME:
                self._send_slow_path_frame(self._slow_path_payload(), now)
            case _SlowPathReason.TAP_ERROR:
                self._sender.forward_tap_frames(now)
            case _SlowPathReason.BATCH:
                self._decrypt_slow_path_batch(now)
            case _SlowPathReason.DATAGRAMS:
                self._split_slow_path_gro_batch(now)
            case _SlowPathReason.FRAMES:
                self._deliver_slow_path_frames()

    def _slow_path_payload(self) -> bytes:
        return ctypes.string_at(self._slow_path_event.data, self._slow_path_event.length)

    def _slow_path_source_sockaddr(self) -> bytes:
        return bytes(self._slow_path_event.name)[: self._sockets.sockaddr_length(self._slow_path_event.descriptor)]

    def _send_slow_path_frame(self, frame: bytes, now: float) -> None:
        self._sender.forward_tap_frames(now, frame)
        peer = self._core.peers.get(self._sender.peer_by_mac.get(frame[_MAC], ""))
        peer_slot = None if peer is None else self._peer_cache_slot_for(peer)
        if peer_slot is not None:
            self._library.map_mac_to_slot(self._c_state_pointer, frame[_MAC], peer_slot.slot_index)

    def _deliver_slow_path_frames(self) -> None:
        receiver = self._receivers[self._slow_path_event.descriptor]
        frames = memoryview(self._slow_path_payload())
        ecn_mark = self._slow_path_event.ecn_mark
        receiver.deliver_batch(receiver.apply_ecn_mark(frames, ecn_mark) if ecn_mark else frames)

    def _decrypt_slow_path_batch(self, now: float) -> None:
        """Decrypt a frame batch that the C code deferred; if authentication fails, process each fragment singly."""
        receiver = self._receivers[self._slow_path_event.descriptor]
        header = ctypes.string_at(self._slow_path_event.header, HEADER_BYTES)
        receive_state = self._core.receive_states.get(HEADER.unpack(header)[3])
        if receive_state is None:
            receiver.counters["units of no session"] += 1
        elif not receiver.decrypt_batch(
            receive_state,
            header,
            self._slow_path_payload(),
            self._slow_path_source_sockaddr(),
            now,
            self._slow_path_event.ecn_mark,
        ):
            self._library.split_batch(self._c_state_pointer)
            self._split_slow_path_gro_batch(now)
        elif receive_state is receive_state.peer.current_session:
            self._peer_cache_slot_for(receive_state.peer)

    def _split_slow_path_gro_batch(self, now: float) -> None:
        receiver = self._receivers[self._slow_path_event.descriptor]
        data = self._slow_path_payload()
        sender = self._slow_path_source_sockaddr()
        event = self._slow_path_event
        receiver.split_gro_batch(data, event.size, sender, bytes(event.control), now, event.ecn_mark)
        # Unknown sources and probes do not set `last_relayed_fragment_at`.
        if receiver.last_relayed_fragment_at == now and not self._cache_relay_route(
            data[: RELAY_BYTES + 1], sender, now
        ):
            self.paused_until = now + _RELAYED_BYPASS_S

    def _find_sent_datagrams(self, receiver: int, counter: int) -> list[bytes]:
        """Return the datagrams of a frame batch that the C fast path sent; empty if they are no longer buffered."""
        length = ctypes.c_uint32()
        size = ctypes.c_uint32()
        count = self._library.find_sent_batch(
            self._c_state_pointer, receiver, counter, ctypes.byref(length), ctypes.byref(size)
        )
        data = ctypes.string_at(count, length.value) if count else b""
        return [data[at : at + size.value] for at in range(0, len(data), size.value or 1)]

    # -- routes ---------------------------------------------------------------------------------------------------

    def _cache_relay_route(self, relay_header: bytes, sender: bytes, now: float) -> bool:
        """Cache the route of a fragment that this host relays; return whether a route was added.

        `relay_header` is the relay header and the inner datagram type. `sender` is the raw source sockaddr.
        """
        source = self._sockets.decode_address(sender)
        if len(relay_header) <= RELAY_BYTES or (relay_header, source) in self._relay_routes:
            return False
        if relay_header != RELAY_HEAD.pack(DatagramType.RELAYED, *RELAY_HEAD.unpack_from(relay_header)[1:]) + bytes(
            (DatagramType.DATA,)
        ):
            return False  # another datagram type, or a reserved byte is set
        next_hop = self._core.relay_router.next_hop(relay_header, source, count=0)
        destination = None if next_hop is None else self._sockets.destination_for(next_hop)
        if next_hop is None or destination is None:
            return False
        name = destination.socket_address.raw.raw
        pktinfo = destination.socket_address.pktinfo
        if not self._library.add_route(
            self._c_state_pointer,
            relay_header,
            sender,
            len(sender),
            destination.descriptor,
            name,
            len(name),
            pktinfo,
            len(pktinfo),
        ):
            return False
        if not self._relay_routes:
            self._relay_routes_expire_at = now + _ROUTES_KEPT_S
        self._relay_routes[relay_header, source] = next_hop
        return True

    def _flush_stale_relay_routes(self, now: float) -> None:
        """Flush the route cache if it has expired, or if `SleeveRelayRouter` no longer chooses one of its routes."""
        if self._relay_routes and (
            now >= self._relay_routes_expire_at
            or any(
                self._core.relay_router.next_hop(relay_header, source, count=0) != next_hop
                for (relay_header, source), next_hop in self._relay_routes.items()
            )
        ):
            self._relay_routes.clear()
            self._library.flush_routes(self._c_state_pointer)

    # -- lanes ----------------------------------------------------------------------------------------------------

    def _peer_cache_slot_for(self, peer: Peer) -> _PeerCacheSlot | None:
        """Return a peer's fast-path cache entry. Create the entry if the peer is reached without a relay."""
        peer_slot = self._peer_cache_slots.get(peer)
        if (
            peer_slot is not None
            or peer.current_session is None
            or peer.address is None
            or relay_name_of(peer.address) is not None
        ):
            return peer_slot
        destination = self._sockets.destination_for(peer.address)
        if destination is None:
            return None
        if len(self._peer_cache_slots) == PEER_SLOTS:
            for other in list(self._peer_cache_slots):
                self._close_peer_cache_slot(other)
        at = min(set(range(PEER_SLOTS)) - {peer_slot.slot_index for peer_slot in self._peer_cache_slots.values()})
        session = peer.current_session.session
        name = destination.socket_address.raw.raw
        pktinfo = destination.socket_address.pktinfo
        if not self._library.open_slot(
            self._c_state_pointer,
            at,
            ctypes.byref(session.batch_sequence_counters),
            session.local_index,
            session.remote_index,
            *session.send_and_receive_keys,
            destination.descriptor,
            name,
            len(name),
            peer.mtu_search.datagram_size,
            pktinfo,
            len(pktinfo),
        ):
            return None
        peer_slot = self._peer_cache_slots[peer] = _PeerCacheSlot(
            at, peer.current_session, peer.address, peer.mtu_search.datagram_size, destination.descriptor
        )
        return peer_slot

    def _evict_stale_peer_cache_slots(self) -> None:
        """Remove a peer's fast-path cache entry if the peer's session, address or datagram size has changed."""
        if self._source_generation != self._sockets.source_generation:
            self._flush_pinned_sources()
        receive_states = self._core.receive_states
        incomplete = self._core.sessions_with_missing_data
        held = 0
        for peer, peer_slot in list(self._peer_cache_slots.items()):
            number = peer_slot.receive_state.session.local_index
            if (
                peer.current_session is not peer_slot.receive_state
                or receive_states.get(number) is not peer_slot.receive_state
                or peer.address != peer_slot.address
                or peer.mtu_search.datagram_size != peer_slot.datagram_size
            ):
                self._close_peer_cache_slot(peer)
            elif number in incomplete and (
                peer_slot.receive_state.recovery.gaps or peer_slot.receive_state.reorder_buffer.waiting_batches
            ):
                held |= 1 << peer_slot.slot_index
        if held != self._peers_awaiting_batch_mask:
            self._peers_awaiting_batch_mask = held
            self._library.set_reordering_slots(self._c_state_pointer, held)

    def _flush_pinned_sources(self) -> None:
        """Remove all peer slots and routes, because they contain copies of the pinned source IPs."""
        self._source_generation = self._sockets.source_generation
        self._relay_routes_expire_at = 0.0
        for peer in list(self._peer_cache_slots):
            self._close_peer_cache_slot(peer)

    def _close_peer_cache_slot(self, peer: Peer) -> None:
        self._library.close_slot(self._c_state_pointer, self._peer_cache_slots.pop(peer).slot_index)

    def _collect_peer_counters(self, peer: Peer, peer_slot: _PeerCacheSlot, now: float) -> None:
        activity = self._traffic_counters
        self._library.collect_activity(self._c_state_pointer, peer_slot.slot_index, ctypes.byref(activity))
        peer.sent_bytes += activity.sent
        peer.received_bytes += activity.received
        peer.last_frame_at = max(peer.last_frame_at, activity.last_frame_at)
        if activity.received_at:
            peer.last_received_at = activity.received_at
            peer.unanswered_since = activity.unanswered_since or None
        elif peer.unanswered_since is None:
            peer.unanswered_since = activity.unanswered_since or None
        if activity.unsent:
            self._sender.record_send_error(peer, activity.unsent_error, now, activity.unsent)
        if activity.undelivered:
            self._receivers[peer_slot.socket_fd].count_undelivered_frames(
                activity.undelivered_error, activity.undelivered
            )
        self._core.schedule_timer(peer, now)


def _load_library() -> ctypes.CDLL | None:
    """Load the shared library of the C fast path; return None if it cannot be loaded on this machine."""
    try:
        library = ctypes.CDLL(str(LIBRARY))
    except OSError as exc:
        log.info("the sleeve's native library is not in use; forwarding frames in Python", extra=fields(reason=exc))
        return None
    pointer = ctypes.c_void_p
    number = ctypes.c_uint32
    for name, result, *arguments in (
        ("create", pointer, ctypes.c_int, ctypes.c_int, number, ctypes.c_bool),
        ("destroy", None, pointer),
        ("add_socket", None, pointer, ctypes.c_int),
        (
            "open_slot",
            ctypes.c_bool,
            pointer,
            number,
            pointer,
            number,
            number,
            ctypes.c_char_p,
            ctypes.c_char_p,
            ctypes.c_int,
            ctypes.c_char_p,
            number,
            number,
            ctypes.c_char_p,
            number,
        ),
        ("close_slot", None, pointer, number),
        ("set_reordering_slots", None, pointer, ctypes.c_uint64),
        ("map_mac_to_slot", None, pointer, ctypes.c_char_p, number),
        ("flush_macs", None, pointer),
        (
            "add_route",
            ctypes.c_bool,
            pointer,
            ctypes.c_char_p,
            ctypes.c_char_p,
            number,
            ctypes.c_int,
            ctypes.c_char_p,
            number,
            ctypes.c_char_p,
            number,
        ),
        ("flush_routes", None, pointer),
        ("collect_activity", None, pointer, number, pointer),
        ("split_batch", None, pointer),
        ("find_sent_batch", pointer, pointer, number, ctypes.c_uint64, pointer, pointer),
        ("forward_burst", ctypes.c_int, pointer, ctypes.c_double),
        ("forward", ctypes.c_int, pointer, ctypes.c_double),
    ):
        function = getattr(library, name)
        function.restype = result
        function.argtypes = arguments
    return library

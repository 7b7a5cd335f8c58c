"""Call the C fast path (`fast_path.c`), and fall back to Python for packets that need the slow path.

The library forwards frames to and from directly reachable peers. Each such peer has a *lane*: a cache entry with a
session, an address and a datagram size. Unknown MACs, handshakes, probes, losses and frames for relayed peers go to
`Sender` and `Receiver`. A peer's first eligible frame creates its lane; `_check_lanes` removes stale lanes.

On a relay, the library also forwards fragments between two other peers. `Relaying` routes the first fragment, and the
library caches that route; `_check_routes` removes stale routes before the library runs again.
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
from weave.net.sleeve.io.receiver import Receiver
from weave.net.sleeve.io.sender import Sender
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.peer import Inbox, Peer
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES, RELAY_BYTES, RELAY_HEAD, Address, Kind, relay_of

log = logging.getLogger("weave.sleeve")

LIBRARY = Path(__file__).with_name("libfastpath.so")
LANES = 64
_RELAYED_BYPASS_S = 1.0
"""How long the fast path is bypassed after a relayed fragment that it cannot handle; Python handles those in bursts."""
_ROUTES_KEPT_S = 10.0
"""The interval at which the route cache is flushed, so that unused routes neither fill it nor need checks."""
_MAC = slice(10, 16)
"""The position of a frame's destination MAC, after the virtio header."""


class _SlowPath(IntEnum):
    """The type of event that the C fast path defers to the Python slow path (`enum left`)."""

    NOTHING = 0
    OTHER = 1
    FRAME = 2
    TAP_ERROR = 3
    UNIT = 4
    DATAGRAMS = 5
    FRAMES = 6


class _Leftover(ctypes.Structure):
    """The first fields of the C `struct path`: the event deferred to Python, and the recently active peers."""

    _fields_ = [
        ("header", ctypes.c_void_p),
        ("data", ctypes.c_void_p),
        ("length", ctypes.c_uint32),
        ("size", ctypes.c_uint32),
        ("descriptor", ctypes.c_int32),
        ("name", ctypes.c_uint8 * 28),
        ("active", ctypes.c_uint64),
    ]


class _Activity(ctypes.Structure):
    """The traffic counters of one peer's fast-path cache entry (`struct activity`)."""

    _fields_ = [
        ("sent", ctypes.c_uint64),
        ("received", ctypes.c_uint64),
        ("frames_at", ctypes.c_double),
        ("received_at", ctypes.c_double),
        ("unanswered_since", ctypes.c_double),
        ("undelivered", ctypes.c_uint32),
        ("unsent", ctypes.c_uint32),
        ("undelivered_error", ctypes.c_int32),
        ("unsent_error", ctypes.c_int32),
    ]


@dataclass(frozen=True, slots=True)
class _Lane:
    """The session and address for which a peer's fast-path cache entry was created."""

    at: int
    inbox: Inbox
    address: Address
    size: int
    descriptor: int
    """The socket that the lane uses."""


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
        most: int,
        merges: bool,
    ) -> "FastPath | None":
        """Return a new fast path; None if the C library or OpenSSL is missing."""
        library = _load()
        path = None if library is None else library.create(tap, poll, most, merges)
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
        self._path = path
        self._core = core
        self._sockets = sockets
        self._sender = sender
        self._receivers = receivers
        self._lanes: dict[Peer, _Lane] = {}
        self._held = 0
        """A bitmask of the lanes (per-peer cache entries) that wait for a missing frame batch."""
        self._routes: dict[tuple[bytes, Address], Address] = {}
        """The next hop of each cached route, by relay header (with the inner datagram type) and source address."""
        self._routes_until = 0.0
        self._leftover = _Leftover.from_address(path)
        self._activity = _Activity()
        sender.find_elsewhere = self._find_sent
        for descriptor in receivers:
            library.add_socket(path, descriptor)

    def forward(self, until: float) -> bool:
        """Forward frames in C until the time `until`, or until an event needs Python.

        Return True if forwarding stopped for a ready file descriptor that the C code does not handle.
        """
        self._check_lanes()
        self._check_routes(time.monotonic())
        left = self._library.forward(self._path, until)
        self._finish(left, time.monotonic())
        return bool(left == _SlowPath.OTHER)

    def turn(self, now: float) -> None:
        """Forward the frames that are queued now."""
        left = None
        while left != _SlowPath.NOTHING:
            self._check_lanes()
            self._check_routes(now)
            left = self._library.turn(self._path, now)
            self._finish(left, now)

    def forget_macs(self) -> None:
        """Flush the C fast path's MAC-to-peer cache."""
        self._library.forget_macs(self._path)

    def close(self) -> None:
        """Free the memory of the C fast path, and wipe its session keys."""
        self._library.destroy(self._path)

    # -- slow path -------------------------------------------------------------------------------------------------

    def _finish(self, left: int, now: float) -> None:
        """Collect the fast path's traffic counters, then run the slow path for the events that the C code deferred."""
        active = self._leftover.active
        if active:
            for peer, lane in self._lanes.items():
                if active >> lane.at & 1:
                    self._note_activity(peer, lane, now)
        match left:
            case _SlowPath.FRAME:
                self._send(self._data(), now)
            case _SlowPath.TAP_ERROR:
                self._sender.pump(now)
            case _SlowPath.UNIT:
                self._open(now)
            case _SlowPath.DATAGRAMS:
                self._split(now)
            case _SlowPath.FRAMES:
                self._receivers[self._leftover.descriptor].deliver(memoryview(self._data()))

    def _data(self) -> bytes:
        return ctypes.string_at(self._leftover.data, self._leftover.length)

    def _sender_name(self) -> bytes:
        return bytes(self._leftover.name)[: self._sockets.name_bytes(self._leftover.descriptor)]

    def _send(self, frame: bytes, now: float) -> None:
        self._sender.pump(now, frame)
        peer = self._core.peers.get(self._sender.macs.get(frame[_MAC], ""))
        lane = None if peer is None else self._lane_for(peer)
        if lane is not None:
            self._library.lead_to(self._path, frame[_MAC], lane.at)

    def _open(self, now: float) -> None:
        """Decrypt a frame batch that the C code deferred; if authentication fails, process each fragment singly."""
        receiver = self._receivers[self._leftover.descriptor]
        header = ctypes.string_at(self._leftover.header, HEADER_BYTES)
        inbox = self._core.inboxes.get(HEADER.unpack(header)[3])
        if inbox is None:
            receiver.counters["units of no session"] += 1
        elif not receiver.open_unit(inbox, header, self._data(), self._sender_name(), now):
            self._library.split_unit(self._path)
            self._split(now)
        elif inbox is inbox.peer.current:
            self._lane_for(inbox.peer)

    def _split(self, now: float) -> None:
        receiver = self._receivers[self._leftover.descriptor]
        data, sender = self._data(), self._sender_name()
        receiver.split(data, self._leftover.size, sender, now)
        # Unknown sources and probes do not set `relayed_at`.
        if receiver.relayed_at == now and not self._add_route(data[: RELAY_BYTES + 1], sender, now):
            self.paused_until = now + _RELAYED_BYPASS_S

    def _find_sent(self, receiver: int, counter: int) -> list[bytes]:
        """Return the datagrams of a frame batch that the C fast path sent; empty if they are no longer buffered."""
        length, size = ctypes.c_uint32(), ctypes.c_uint32()
        found = self._library.find_unit(self._path, receiver, counter, ctypes.byref(length), ctypes.byref(size))
        data = ctypes.string_at(found, length.value) if found else b""
        return [data[at : at + size.value] for at in range(0, len(data), size.value or 1)]

    # -- routes ---------------------------------------------------------------------------------------------------

    def _add_route(self, head: bytes, sender: bytes, now: float) -> bool:
        """Cache the route of a fragment that this host relays; return whether a route was added.

        `head` is the relay header and the inner datagram type. `sender` is the raw source sockaddr.
        """
        source = self._sockets.address(sender)
        if len(head) <= RELAY_BYTES or (head, source) in self._routes:
            return False
        if head != RELAY_HEAD.pack(Kind.RELAYED, *RELAY_HEAD.unpack_from(head)[1:]) + bytes((Kind.DATA,)):
            return False  # another datagram type, or a reserved byte is set
        next_hop = self._core.relaying.route(head, source, count=0)
        destination = None if next_hop is None else self._sockets.destination(next_hop)
        if next_hop is None or destination is None:
            return False
        name = destination.name.raw.raw
        if not self._library.add_route(self._path, head, sender, len(sender), destination.descriptor, name, len(name)):
            return False
        if not self._routes:
            self._routes_until = now + _ROUTES_KEPT_S
        self._routes[head, source] = next_hop
        return True

    def _check_routes(self, now: float) -> None:
        """Flush the route cache if it has expired, or if `Relaying` no longer chooses one of its routes."""
        if self._routes and (
            now >= self._routes_until
            or any(
                self._core.relaying.route(head, source, count=0) != next_hop
                for (head, source), next_hop in self._routes.items()
            )
        ):
            self._routes.clear()
            self._library.forget_routes(self._path)

    # -- lanes ----------------------------------------------------------------------------------------------------

    def _lane_for(self, peer: Peer) -> _Lane | None:
        """Return a peer's fast-path cache entry. Create the entry if the peer is reached without a relay."""
        lane = self._lanes.get(peer)
        if lane is not None or peer.current is None or peer.address is None or relay_of(peer.address) is not None:
            return lane
        destination = self._sockets.destination(peer.address)
        if destination is None:
            return None
        if len(self._lanes) == LANES:
            for other in list(self._lanes):
                self._close_lane(other)
        at = min(set(range(LANES)) - {lane.at for lane in self._lanes.values()})
        session, name = peer.current.session, destination.name.raw.raw
        if not self._library.open_lane(
            self._path,
            at,
            ctypes.byref(session.counters),
            session.local,
            session.remote,
            *session.keys,
            destination.descriptor,
            name,
            len(name),
            peer.sizes.size,
        ):
            return None
        lane = self._lanes[peer] = _Lane(at, peer.current, peer.address, peer.sizes.size, destination.descriptor)
        return lane

    def _check_lanes(self) -> None:
        """Remove a peer's fast-path cache entry if the peer's session, address or datagram size has changed."""
        inboxes, incomplete, held = self._core.inboxes, self._core.incomplete, 0
        for peer, lane in list(self._lanes.items()):
            number = lane.inbox.session.local
            if (
                peer.current is not lane.inbox
                or inboxes.get(number) is not lane.inbox
                or peer.address != lane.address
                or peer.sizes.size != lane.size
            ):
                self._close_lane(peer)
            elif number in incomplete and (lane.inbox.recovery.gaps or lane.inbox.reorder_buffer.waiting):
                held |= 1 << lane.at
        if held != self._held:
            self._held = held
            self._library.hold_lanes(self._path, held)

    def _close_lane(self, peer: Peer) -> None:
        self._library.close_lane(self._path, self._lanes.pop(peer).at)

    def _note_activity(self, peer: Peer, lane: _Lane, now: float) -> None:
        activity = self._activity
        self._library.collect(self._path, lane.at, ctypes.byref(activity))
        peer.sent += activity.sent
        peer.received += activity.received
        peer.frames_at = max(peer.frames_at, activity.frames_at)
        if activity.received_at:
            peer.received_at, peer.unanswered_since = activity.received_at, activity.unanswered_since or None
        elif peer.unanswered_since is None:
            peer.unanswered_since = activity.unanswered_since or None
        if activity.unsent:
            self._sender.note_unsent(peer, activity.unsent_error, now, activity.unsent)
        if activity.undelivered:
            self._receivers[lane.descriptor].note_undelivered(activity.undelivered_error, activity.undelivered)
        self._core.schedule(peer, now)


def _load() -> ctypes.CDLL | None:
    """Load the shared library of the C fast path; return None if it cannot be loaded on this machine."""
    try:
        library = ctypes.CDLL(str(LIBRARY))
    except OSError as exc:
        log.info("the sleeve's native library is not in use; forwarding frames in Python", extra=fields(reason=exc))
        return None
    pointer, number = ctypes.c_void_p, ctypes.c_uint32
    for name, result, *arguments in (
        ("create", pointer, ctypes.c_int, ctypes.c_int, number, ctypes.c_bool),
        ("destroy", None, pointer),
        ("add_socket", None, pointer, ctypes.c_int),
        (
            "open_lane",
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
        ),
        ("close_lane", None, pointer, number),
        ("hold_lanes", None, pointer, ctypes.c_uint64),
        ("lead_to", None, pointer, ctypes.c_char_p, number),
        ("forget_macs", None, pointer),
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
        ),
        ("forget_routes", None, pointer),
        ("collect", None, pointer, number, pointer),
        ("split_unit", None, pointer),
        ("find_unit", pointer, pointer, number, ctypes.c_uint64, pointer, pointer),
        ("turn", ctypes.c_int, pointer, ctypes.c_double),
        ("forward", ctypes.c_int, pointer, ctypes.c_double),
    ):
        function = getattr(library, name)
        function.restype, function.argtypes = result, arguments
    return library

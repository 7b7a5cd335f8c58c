"""Read frames from the bridge, batch them, encrypt each batch once, and send the batch as fragments. Hot path.

A batch (a *unit* in the code) contains the queued frames for one peer: either one frame of up to 64 KiB, or small
frames of up to `AGGREGATE` bytes in total. Each frame is stored as `length (u32) · virtio header · frame`. The latest
encrypted batches are kept for retransmission.
"""

import errno
import os
from collections import Counter, deque
from collections.abc import Callable, Sequence
from struct import Struct

from weave.errors import EnvironmentFailure
from weave.net.sleeve import limits
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.io.buffers import RelaySend, Slot
from weave.net.sleeve.io.udp import Destination, UdpSockets
from weave.net.sleeve.model import Resend, SendQueued
from weave.net.sleeve.peer import Peer
from weave.net.sleeve.protocol.cluster_scope import stays_in_cluster
from weave.net.sleeve.protocol.session import DATA, NONCE, SleeveSession
from weave.net.sleeve.protocol.wire import (
    HEADER,
    HEADER_BYTES,
    RECORD_HEAD,
    RECORD_LENGTH,
    TAG_BYTES,
    Address,
    Kind,
    relay_of,
)

_MAC_AT = RECORD_HEAD + limits.TAP_HEADER
_MAX_FRAME_BYTES = 65_600
_MAX_PLAIN_BYTES = limits.MAX_UNIT - TAG_BYTES
ALL_PEERS = None
_FRAGMENT = int(Kind.DATA)
_mac = Struct("6s").unpack_from
_record_length = RECORD_LENGTH.pack_into
_header = HEADER.pack
_nonce = NONCE.pack


class Sender:
    """Encrypts the frames of local containers and sends them to peers."""

    def __init__(self, core: SleeveCore, sockets: UdpSockets, tap: int) -> None:
        self.macs: dict[bytes, str] = {}
        """The peer behind each MAC."""
        self.counters: Counter[str] = Counter()
        self._core = core
        self._peers = core.peers
        self._sockets = sockets
        self._destinations = sockets.destinations
        self._relay_send = RelaySend()
        self._tap = tap
        self._plain = memoryview(bytearray(_MAX_PLAIN_BYTES + _MAX_FRAME_BYTES + RECORD_HEAD))
        self._first = self._plain[RECORD_HEAD:]
        self._is_quiet = True
        """Whether at most one frame was waiting at the last read."""
        self._ring: list[Slot] = []
        self._next_index = 0
        self.kept: dict[tuple[int, int], Slot] = {}
        """The retransmission buffer for large frame batches, by receiver index and counter."""
        self._small: deque[bytes] = deque(maxlen=limits.RESEND_SMALL)
        """The retransmission buffer for single-datagram frame batches. Requests are usually for the newest unit."""
        self.find_elsewhere: Callable[[int, int], Sequence[bytes]] = lambda _receiver, _counter: ()
        """Return the datagrams of a frame batch that the fast path has sent."""

    def pump(self, now: float, first: bytes = b"") -> None:
        """Read frames from the TAP device and send them to peers, up to the burst limit.

        `first` is a frame that the caller has already read. It is sent first.
        """
        plain, tap, peers, macs, readv = self._plain, self._tap, self._peers, self.macs, os.readv
        filled, target, units, frames = 0, ALL_PEERS, 0, 0
        room = self._first
        # While frames arrive singly, send the first one without checking for another.
        enough = 0 if self._is_quiet else limits.AGGREGATE
        room[: len(first)] = first
        while units < limits.BURST:
            try:
                if first:
                    length, first = len(first), b""
                else:
                    length = readv(tap, (room,))
            except BlockingIOError:
                break
            except OSError as exc:
                raise EnvironmentFailure(
                    f"cannot read from the sleeve's TAP device: {exc.strerror}; the router will "
                    "recreate the device and restart the sleeve process"
                ) from exc
            frames += 1
            owner = macs.get(_mac(plain, filled + _MAC_AT)[0])
            destination = ALL_PEERS if owner is None else peers.get(owner)
            _record_length(plain, filled, length)
            end = filled + RECORD_HEAD + length
            if filled and (destination is not target or end > _MAX_PLAIN_BYTES):
                self._dispatch(target, plain[:filled], now)
                units += 1
                plain[: end - filled] = plain[filled:end]
                end -= filled
            target, filled = destination, end
            if filled < enough:
                room = plain[filled + RECORD_HEAD :]
                continue
            self._dispatch(target, plain[:filled], now)
            units, filled, room, enough = units + 1, 0, self._first, limits.AGGREGATE
        self._is_quiet = frames < 2
        if filled:
            self._dispatch(target, plain[:filled], now)

    def send_queued(self, queued: SendQueued, now: float) -> None:
        """Send the frame batches that were queued while an idle link was waking."""
        for batch in queued.batches:
            self._send(queued.peer, memoryview(batch), now)

    def resend(self, desired: Resend) -> None:
        """Retransmit the frame batches that a peer's NACK requests, if they are still buffered.

        They are sent over the path on which the NACK arrived.
        """
        head, destination = self._route(desired.peer, desired.address)
        if destination is None:
            return
        for unit in desired.units:
            slot = self.kept.get((desired.receiver, unit.counter))
            if slot is not None:
                self.counters["units sent again"] += 1
                self._retransmit(slot, unit.missing, head, destination)
                continue
            datagrams = self._small_unit(desired.receiver, unit.counter) or self.find_elsewhere(
                desired.receiver, unit.counter
            )
            self.counters["units sent again" if datagrams else "asked for too late"] += 1
            for index, datagram in enumerate(datagrams):
                if not unit.missing or unit.missing >> index & 1:
                    destination.send(head + datagram)

    def _small_unit(self, receiver: int, counter: int) -> Sequence[bytes]:
        header = _header(_FRAGMENT, 1, 0, receiver, counter)
        return [datagram for datagram in self._small if datagram.startswith(header)]

    def _retransmit(self, slot: Slot, missing: int, head: bytes, destination: Destination) -> None:
        if not missing:
            self._send_slot(slot, head, destination)
            return
        for index in range(slot.total):
            if missing >> index & 1:
                destination.send(head + slot.fragment(index))

    def _route(self, peer: Peer, address: Address) -> tuple[bytes, Destination | None]:
        """Return the relay header (if any) and the UDP destination for a peer; None if the peer is unreachable."""
        relay, head = relay_of(address), b""
        if relay is not None:
            through = self._core.relaying.through(relay, peer)
            if through is None:
                return head, None
            head, address = through
        return head, self._destinations.get(address) or self._sockets.destination(address)

    def _dispatch(self, target: Peer | None, plain: memoryview, now: float) -> None:
        if target is not ALL_PEERS:
            self._send(target, plain, now)
            return
        is_local = stays_in_cluster(plain)
        for peer in list(self._peers.values()):
            if not peer.config.standby and not (is_local and peer.config.other_cluster):
                self._send(peer, plain, now)

    def _send(self, peer: Peer, plain: memoryview, now: float) -> None:
        inbox, address = peer.current, peer.address
        if inbox is None or address is None:
            if not self._core.idle.enqueue(peer, plain, now):
                self.counters["frames for peers without a session"] += 1
            return
        head, destination = b"", self._destinations.get(address)
        if destination is None:
            head, destination = self._route(peer, address)
            if destination is None and relay_of(address) is None:
                self.counters["frames for addresses of another family"] += 1
                return
        peer.sent += len(plain)
        if len(plain) + TAG_BYTES + HEADER_BYTES <= peer.sizes.size:
            self._send_small(inbox.session, plain, head, destination)
        else:
            self._send_large(peer, inbox.session, plain, head, destination, now)
        if peer.note_sent(now):
            self._core.schedule(peer, now)

    def _send_small(
        self, session: SleeveSession, plain: memoryview, head: bytes, destination: Destination | None
    ) -> None:
        counter = session.next_unit()
        header = _header(_FRAGMENT, 1, 0, session.remote, counter)
        datagram = header + session.sealer.encrypt(_nonce(DATA, counter), plain, header)
        if destination is not None:
            destination.send(head + datagram if head else datagram)
        self._small.append(datagram)

    def _send_large(
        self,
        peer: Peer,
        session: SleeveSession,
        plain: memoryview,
        head: bytes,
        destination: Destination | None,
        now: float,
    ) -> None:
        counter, length = session.next_unit(), len(plain) + TAG_BYTES
        slot = self._next_slot(peer.sizes.size)
        slot.fill(session.remote, counter, length, -(-length // slot.room))
        session.sealer.encrypt_into(_nonce(DATA, counter), plain, slot.headers[:HEADER_BYTES], slot.payload[:length])
        slot.key = session.remote, counter
        self.kept[slot.key] = slot
        if destination is not None and (error := self._send_slot(slot, head, destination)):
            self.note_unsent(peer, error, now)

    def _send_slot(self, slot: Slot, head: bytes, destination: Destination) -> int:
        if head:
            return self._relay_send.send(slot, head, destination.descriptor, destination.name)
        return slot.send(destination.descriptor, destination.name)

    def note_unsent(self, peer: Peer, error: int, now: float, count: int = 1) -> None:
        """Count the frame batches that the kernel refused to send. After EMSGSIZE, reduce the datagram size."""
        self.counters[f"units not sent: {os.strerror(error)}"] += count
        if error in (errno.EMSGSIZE, errno.EINVAL):
            peer.sizes.most = min(peer.sizes.most, peer.sizes.size - 1)
            peer.sizes.shrink(now)

    def _next_slot(self, size: int) -> Slot:
        if len(self._ring) < limits.RESEND_RING:
            slot = Slot(size)
            self._ring.append(slot)
            return slot
        slot = self._ring[self._next_index]
        self._next_index = (self._next_index + 1) % limits.RESEND_RING
        if slot.key is not None:
            self.kept.pop(slot.key, None)
        if slot.size != size:
            slot.lay_out(size)
        return slot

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
from weave.net.sleeve.effects import RetransmitBatches, SendQueuedBatches
from weave.net.sleeve.io.buffers import BatchSendBuffer, RelayedBatchSender
from weave.net.sleeve.io.udp import UdpDestination, UdpSockets
from weave.net.sleeve.peer import Peer
from weave.net.sleeve.protocol.cluster_scope import is_cluster_local_batch
from weave.net.sleeve.protocol.ecn import outer_ecn
from weave.net.sleeve.protocol.session import DATA, NONCE, SleeveSession
from weave.net.sleeve.protocol.wire import (
    HEADER,
    HEADER_BYTES,
    RECORD_HEAD,
    RECORD_LENGTH,
    TAG_BYTES,
    Address,
    DatagramType,
    relay_name_of,
)

_MAC_AT = RECORD_HEAD + limits.TAP_HEADER
_MAX_FRAME_BYTES = 65_600
_MAX_PLAIN_BYTES = limits.MAX_BATCH - TAG_BYTES
ALL_PEERS = None
_FRAGMENT = int(DatagramType.DATA)
_mac = Struct("6s").unpack_from
_record_length = RECORD_LENGTH.pack_into
_header = HEADER.pack
_nonce = NONCE.pack


class Sender:
    """Encrypts the frames of local containers and sends them to peers."""

    def __init__(self, core: SleeveCore, sockets: UdpSockets, tap: int) -> None:
        self.peer_by_mac: dict[bytes, str] = {}
        """The peer behind each MAC."""
        self.counters: Counter[str] = Counter()
        self._core = core
        self._peers = core.peers
        self._sockets = sockets
        self._destinations = sockets.destination_cache
        self._relay_sender = RelayedBatchSender()
        self._tap_fd = tap
        self._plaintext = memoryview(bytearray(_MAX_PLAIN_BYTES + _MAX_FRAME_BYTES + RECORD_HEAD))
        self._first_frame_buffer = self._plaintext[RECORD_HEAD:]
        self._had_no_tap_backlog = True
        """Whether at most one frame was waiting at the last read."""
        self._send_buffers: list[BatchSendBuffer] = []
        self._next_send_buffer_index = 0
        self.retransmit_buffers: dict[tuple[int, int], BatchSendBuffer] = {}
        """The retransmission buffer for large frame batches, by receiver index and counter."""
        self._sent_unfragmented_datagrams: deque[bytes] = deque(maxlen=limits.RESEND_SMALL)
        """The retransmission buffer for single-datagram frame batches. Requests are usually for the newest unit."""
        self.find_datagrams_sent_by_fast_path: Callable[[int, int], Sequence[bytes]] = lambda _receiver, _counter: ()
        """Return the datagrams of a frame batch that the fast path has sent."""

    def forward_tap_frames(self, now: float, first: bytes = b"") -> None:
        """Read frames from the TAP device and send them to peers, up to the burst limit.

        `first` is a frame that the caller has already read. It is sent first.
        """
        plain = self._plaintext
        tap = self._tap_fd
        peers = self._peers
        macs = self.peer_by_mac
        readv = os.readv
        filled = 0
        target = ALL_PEERS
        batches = 0
        frames = 0
        room = self._first_frame_buffer
        # While frames arrive singly, send the first one without checking for another.
        enough = 0 if self._had_no_tap_backlog else limits.AGGREGATE
        room[: len(first)] = first
        while batches < limits.BURST:
            try:
                if first:
                    length = len(first)
                    first = b""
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
                self._unicast_or_flood(target, plain[:filled], now)
                batches += 1
                plain[: end - filled] = plain[filled:end]
                end -= filled
            target = destination
            filled = end
            if filled < enough:
                room = plain[filled + RECORD_HEAD :]
                continue
            self._unicast_or_flood(target, plain[:filled], now)
            batches = batches + 1
            filled = 0
            room = self._first_frame_buffer
            enough = limits.AGGREGATE
        self._had_no_tap_backlog = frames < 2
        if filled:
            self._unicast_or_flood(target, plain[:filled], now)

    def send_queued_batches(self, queued: SendQueuedBatches, now: float) -> None:
        """Send the frame batches that were queued while an idle link was waking."""
        for batch in queued.batches:
            self._send_batch(queued.peer, memoryview(batch), now)

    def retransmit_batches(self, request: RetransmitBatches) -> None:
        """Retransmit the frame batches that a peer's NACK requests, if they are still buffered.

        They are sent over the path on which the NACK arrived.
        """
        relay_header, destination = self._relay_header_and_destination(request.peer, request.address)
        if destination is None:
            return
        for batch in request.batches:
            slot = self.retransmit_buffers.get((request.session_index, batch.batch_counter))
            if slot is not None:
                self.counters["units sent again"] += 1
                self._retransmit_fragments(slot, batch.missing_mask, relay_header, destination)
                continue
            datagrams = self._find_sent_datagrams(
                request.session_index, batch.batch_counter
            ) or self.find_datagrams_sent_by_fast_path(request.session_index, batch.batch_counter)
            self.counters["units sent again" if datagrams else "asked for too late"] += 1
            for index, datagram in enumerate(datagrams):
                if not batch.missing_mask or batch.missing_mask >> index & 1:
                    destination.send(relay_header + datagram)

    def _find_sent_datagrams(self, receiver: int, counter: int) -> Sequence[bytes]:
        header = _header(_FRAGMENT, 1, 0, receiver, counter)
        return [datagram for datagram in self._sent_unfragmented_datagrams if datagram.startswith(header)]

    def _retransmit_fragments(
        self, slot: BatchSendBuffer, missing: int, relay_header: bytes, destination: UdpDestination
    ) -> None:
        if not missing:
            self._send_batch_buffer(slot, relay_header, destination)
            return
        for index in range(slot.fragment_count):
            if missing >> index & 1:
                destination.send(relay_header + slot.fragment(index))

    def _relay_header_and_destination(self, peer: Peer, address: Address) -> tuple[bytes, UdpDestination | None]:
        """Return the relay header (if any) and the UDP destination for a peer; None if the peer is unreachable."""
        relay = relay_name_of(address)
        relay_header = b""
        if relay is not None:
            through = self._core.relay_router.relay_header_and_address(relay, peer)
            if through is None:
                return relay_header, None
            relay_header, address = through
        return relay_header, self._destinations.get(address) or self._sockets.destination_for(address)

    def _unicast_or_flood(self, target: Peer | None, plaintext: memoryview, now: float) -> None:
        if target is not ALL_PEERS:
            self._send_batch(target, plaintext, now)
            return
        is_local = is_cluster_local_batch(plaintext)
        for peer in list(self._peers.values()):
            if not peer.config.standby and not (is_local and (peer.config.other_cluster or peer.is_idle)):
                self._send_batch(peer, plaintext, now)

    def _send_batch(self, peer: Peer, plaintext: memoryview, now: float) -> None:
        receive_state = peer.current_session
        address = peer.address
        if receive_state is None or address is None:
            if not self._core.idle_links.wake_and_enqueue(peer, plaintext, now):
                self.counters["frames for peers without a session"] += 1
            return
        relay_header = b""
        destination = self._destinations.get(address)
        if destination is None:
            relay_header, destination = self._relay_header_and_destination(peer, address)
            if destination is None and relay_name_of(address) is None:
                self.counters["frames for addresses of another family"] += 1
                return
        # A relay does not forward ECN marks, so relayed datagrams stay Not-ECT.
        if destination is not None and not relay_header and (ecn := outer_ecn(plaintext)):
            destination = destination.with_ecn(ecn)
        peer.sent_bytes += len(plaintext)
        if len(plaintext) + TAG_BYTES + HEADER_BYTES <= peer.mtu_search.datagram_size:
            self._send_unfragmented(receive_state.session, plaintext, relay_header, destination)
        else:
            self._send_fragmented(peer, receive_state.session, plaintext, relay_header, destination, now)
        if peer.record_frames_sent(now):
            self._core.schedule_timer(peer, now)

    def _send_unfragmented(
        self, session: SleeveSession, plaintext: memoryview, relay_header: bytes, destination: UdpDestination | None
    ) -> None:
        counter = session.allocate_counter()
        header = _header(_FRAGMENT, 1, 0, session.remote_index, counter)
        datagram = header + session.encryptor.encrypt(_nonce(DATA, counter), plaintext, header)
        if destination is not None:
            destination.send(relay_header + datagram if relay_header else datagram)
        self._sent_unfragmented_datagrams.append(datagram)

    def _send_fragmented(
        self,
        peer: Peer,
        session: SleeveSession,
        plaintext: memoryview,
        relay_header: bytes,
        destination: UdpDestination | None,
        now: float,
    ) -> None:
        counter = session.allocate_counter()
        length = len(plaintext) + TAG_BYTES
        slot = self._next_send_buffer(peer.mtu_search.datagram_size)
        slot.write_headers(session.remote_index, counter, length, -(-length // slot.room))
        session.encryptor.encrypt_into(
            _nonce(DATA, counter), plaintext, slot.headers[:HEADER_BYTES], slot.payload[:length]
        )
        slot.session_and_batch_counter = session.remote_index, counter
        self.retransmit_buffers[slot.session_and_batch_counter] = slot
        if destination is not None and (error := self._send_batch_buffer(slot, relay_header, destination)):
            self.record_send_error(peer, error, now)

    def _send_batch_buffer(self, slot: BatchSendBuffer, relay_header: bytes, destination: UdpDestination) -> int:
        if relay_header:
            return self._relay_sender.send(slot, relay_header, destination.descriptor, destination.socket_address)
        return slot.send(destination.descriptor, destination.socket_address)

    def record_send_error(self, peer: Peer, error: int, now: float, count: int = 1) -> None:
        """Count the frame batches that the kernel refused to send. After EMSGSIZE, reduce the datagram size."""
        self.counters[f"units not sent: {os.strerror(error)}"] += count
        destination = None if peer.address is None else self._relay_header_and_destination(peer, peer.address)[1]
        if destination is not None and destination.unpin_source_after_error(error):
            return
        if error in (errno.EMSGSIZE, errno.EINVAL):
            peer.mtu_search.max_datagram_size = min(
                peer.mtu_search.max_datagram_size, peer.mtu_search.datagram_size - 1
            )
            peer.mtu_search.fall_back_to_smaller_size(now)

    def _next_send_buffer(self, size: int) -> BatchSendBuffer:
        if len(self._send_buffers) < limits.RESEND_RING:
            slot = BatchSendBuffer(size)
            self._send_buffers.append(slot)
            return slot
        slot = self._send_buffers[self._next_send_buffer_index]
        self._next_send_buffer_index = (self._next_send_buffer_index + 1) % limits.RESEND_RING
        if slot.session_and_batch_counter is not None:
            self.retransmit_buffers.pop(slot.session_and_batch_counter, None)
        if slot.size != size:
            slot.set_datagram_size(size)
        return slot

"""The event loop of the sleeve process: one thread, one `epoll`, no trio.

    TAP device  --> Sender    --> UDP           frames from local containers
    UDP         --> Receiver  --> TAP device    frames from remote containers
    unix socket <-> ControlSocket               configuration from the router, status to the router

The loop sleeps until a descriptor is readable or the core has a timer due. Nothing in this module may block.
"""

import logging
import os
import select
import time
from pathlib import Path

from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.net.sleeve import limits
from weave.net.sleeve.control.control_socket import ControlSocket
from weave.net.sleeve.control.messages import (
    VERSION,
    Keys,
    MacUpdate,
    Message,
    PeerListChunk,
    ProcessInfo,
    Quit,
    SleeveStatus,
    build_mac_update_messages,
    build_peer_list_messages,
)
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.effects import ReportPathChange, RetransmitBatches, SendDatagram, SendQueuedBatches
from weave.net.sleeve.io import tap
from weave.net.sleeve.io.fast_path import FastPath
from weave.net.sleeve.io.receiver import Receiver
from weave.net.sleeve.io.sender import Sender
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.model import PeerConfig
from weave.noise.keys import KeyPair

log = logging.getLogger("weave.sleeve")

_LONGEST_SLEEP_S = 30.0
_FLUSH_RETRY_S = 0.01
"""The retry delay for writing to a router whose socket buffer is full."""


class SleeveProcess:
    """The sleeve's event loop: owns the file descriptors and passes their events to `SleeveCore`."""

    def __init__(self, *, socket: Path, device: str, listen: IPAddress | None, port: int, max_payload: int) -> None:
        self._max_udp_payload_bytes = max_payload
        self._control_socket = ControlSocket(socket, self._initial_sync_messages)
        self._sockets = UdpSockets(listen, port)
        self._tap, self._accepts_large_udp = tap.attach_tap(device)
        self._epoll = select.epoll()
        self._core: SleeveCore | None = None
        self._static_private_key = b""
        self._sender: Sender | None = None
        self._receivers: dict[int, Receiver] = {}
        """The receiver of each UDP socket, by descriptor."""
        self._fast_path: FastPath | None = None
        """Forwards most frames without the sender and the receivers, if its library is available."""
        self._peers: list[PeerConfig] = []
        """The parts received so far of a peer list that is sent in several messages."""
        self._peer_by_mac: dict[bytes, str] = {}
        self._has_unreported_path_change = False
        """Whether a path changed since the last status report."""
        self._status_sent_at = 0.0
        self._next_control_poll_at = 0.0
        """The next time at which the control socket is served even if idle."""
        self._disconnected_at = time.monotonic()
        self._is_running = True
        self._epoll.register(self._control_socket.fileno(), select.EPOLLIN)

    def run(self) -> None:
        """Run until the router sends `Quit`, or until no router has been connected for too long."""
        while self._is_running:
            self._handle_poll_events(self._wait(self._next_deadline()), time.monotonic())
        self._close()

    def _wait(self, deadline: float) -> list[tuple[int, int]]:
        """Wait until a timer expires or a file descriptor is readable; return the readable descriptors."""
        now = time.monotonic()
        if self._fast_path is None or now < self._fast_path.paused_until:
            return self._epoll.poll(max(0.0, deadline - now))
        has_others = self._fast_path.forward_frames_until(deadline)
        return [ready for ready in self._epoll.poll(0) if not self._is_data_descriptor(ready[0])] if has_others else []

    def _is_data_descriptor(self, descriptor: int) -> bool:
        return descriptor == self._tap or descriptor in self._receivers

    def _next_deadline(self) -> float:
        deadline = self._next_control_poll_at
        if self._core is not None:
            deadline = min(deadline, self._core.next_tick_at())
            for receiver in self._receivers.values():
                deadline = min(deadline, receiver.partial_batch_deadline)
        return deadline

    def _handle_poll_events(self, ready: list[tuple[int, int]], now: float) -> None:
        """Forward frames first, then run timers, then serve the control socket."""
        has_frames = False
        has_control = now >= self._next_control_poll_at
        for descriptor, _ in ready:
            receiver = self._receivers.get(descriptor)
            if receiver is not None:
                receiver.receive_datagrams(now)
            if receiver is not None or descriptor == self._tap:
                has_frames = True
            else:
                has_control = True
        if self._core is not None and self._sender is not None:
            if has_frames:
                # The kernel answers pings and acknowledges data during the write to the TAP device, so a reply is often
                # queued already: read the device without calling `epoll` first.
                self._sender.forward_tap_frames(now)
                # Let the process that the frames woke up run before the timers.
                os.sched_yield()
            self._run_timers(self._core, now)
            if self._core.pending_effects:
                self._apply_effects(self._core, self._sender, now)
        if has_control or self._has_unreported_path_change:
            self._serve_control_socket(dict(ready), now)

    # -- frames -------------------------------------------------------------------------------------------------

    def _run_timers(self, core: SleeveCore, now: float) -> None:
        if core.next_tick_at() <= now:
            core.tick(now)
            self._release_reordered_batches(core, now)
        for receiver in self._receivers.values():
            if receiver.partial_batch_deadline <= now:
                receiver.flush_partial_batches(now)

    def _release_reordered_batches(self, core: SleeveCore, now: float) -> None:
        """Deliver the frame batches that are due in the reorder buffers."""
        receiver = next(iter(self._receivers.values()))
        for receive_state in core.sessions_with_missing_data.values():
            if receive_state.reorder_buffer.waiting_batches:
                receiver.deliver_in_order_batches(receive_state, now)

    def _apply_effects(self, core: SleeveCore, sender: Sender, now: float) -> None:
        effects = core.pending_effects
        core.pending_effects = []
        for effect in effects:
            match effect:
                case SendDatagram(datagram, address):
                    self._sockets.send(datagram, address)
                case RetransmitBatches():
                    sender.retransmit_batches(effect)
                case SendQueuedBatches():
                    sender.send_queued_batches(effect, now)
                case ReportPathChange(peer, event, address):
                    log.info("path to a peer changed", extra=fields(peer=peer, event=event, address=address))
                    self._has_unreported_path_change = True

    # -- routers ------------------------------------------------------------------------------------------------

    def _serve_control_socket(self, ready: dict[int, int], now: float) -> None:
        """Exchange messages with the connected routers; schedule the next exchange."""
        self._read_control_messages(ready, now)
        self._send_status(now)
        wait_s = limits.STATUS_INTERVAL_S if self._control_socket.clients else _LONGEST_SLEEP_S
        self._next_control_poll_at = now + (_FLUSH_RETRY_S if self._control_socket.has_unsent_data else wait_s)

    def _read_control_messages(self, ready: dict[int, int], now: float) -> None:
        self._control_socket.flush()
        if self._control_socket.fileno() in ready:
            descriptor = self._control_socket.accept()
            if descriptor is not None:
                self._epoll.register(descriptor, select.EPOLLIN)
        for descriptor in [known for known in self._control_socket.clients if known in ready]:
            messages = self._control_socket.read(descriptor)
            if messages is None:
                self._disconnected_at = now
                continue
            for message in messages:
                self._handle_message(message, now)
        deadline_s = limits.KEYLESS_S if self._core is None else limits.ORPHAN_S
        if not self._control_socket.clients and now - self._disconnected_at > deadline_s:
            log.info("timed out waiting for the router to connect; exiting", extra=fields(after_s=deadline_s))
            self._is_running = False

    def _handle_message(self, message: Message, now: float) -> None:
        match message:
            case Keys(static, psks):
                self._set_keys(static, psks)
            case PeerListChunk(peers, is_all):
                self._peers += peers
                if is_all:
                    complete = self._peers
                    self._peers = []
                    if self._core is not None:
                        self._core.set_peers(complete, now)
            case MacUpdate():
                self._update_macs(message)
            case Quit():
                self._is_running = False
            case ProcessInfo() | SleeveStatus():
                log.warning("ignored an unexpected control message from the router")

    def _update_macs(self, message: MacUpdate) -> None:
        if message.is_full_sync:
            self._peer_by_mac.clear()
        if self._fast_path is not None:
            self._fast_path.flush_macs()
        for mac, name in message.mac_peer_pairs:
            if not name:
                self._peer_by_mac.pop(mac, None)
            elif len(self._peer_by_mac) < limits.MAX_MACS:
                self._peer_by_mac[mac] = name

    def _set_keys(self, static: bytes, psks: tuple[bytes, ...]) -> None:
        if self._core is not None and static == self._static_private_key:
            self._core.set_psks(psks)
            return
        if self._core is None:  # without keys nothing could read the traffic, so it is not polled before
            for descriptor in (self._tap, *self._udp_descriptors()):
                self._epoll.register(descriptor, select.EPOLLIN)
        self._static_private_key = static
        core = self._core = SleeveCore(KeyPair.from_private(static), psks, os.urandom, self._max_udp_payload_bytes)
        sender = self._sender = Sender(core, self._sockets, self._tap)
        sender.peer_by_mac = self._peer_by_mac
        self._receivers = {
            descriptor: Receiver(
                core,
                self._sockets,
                descriptor,
                self._tap,
                self._max_udp_payload_bytes,
                supports_udp_gso=self._accepts_large_udp,
            )
            for descriptor in self._udp_descriptors()
        }
        if self._fast_path is not None:
            self._fast_path.close()
        self._fast_path = FastPath.create(
            core,
            self._sockets,
            sender,
            self._receivers,
            tap=self._tap,
            poll=self._epoll.fileno(),
            max_payload=self._max_udp_payload_bytes,
            supports_udp_gso=self._accepts_large_udp,
        )

    def _initial_sync_messages(self) -> list[Message]:
        """Return the messages for a router that connects: the current configuration, then the version and pid."""
        peers = [] if self._core is None else [peer.config for peer in self._core.peers.values()]
        return [
            *build_peer_list_messages(peers),
            *build_mac_update_messages(self._peer_by_mac, is_full_sync=True),
            ProcessInfo(VERSION, os.getpid()),
        ]

    def _send_status(self, now: float) -> None:
        """Send the status to every router, once a second and after each change."""
        if not self._control_socket.clients or self._core is None:
            return
        if not self._has_unreported_path_change and now - self._status_sent_at < limits.STATUS_INTERVAL_S:
            return
        self._has_unreported_path_change = False
        self._status_sent_at = now
        status = SleeveStatus(
            tuple(self._core.peer_statuses()), self._sum_status_counters(), has_fast_path=self._fast_path is not None
        )
        if not self._control_socket.send_to_all(status):
            self._disconnected_at = now

    def _sum_status_counters(self) -> dict[str, int]:
        assert self._core is not None, "status is reported only with a core"
        assert self._sender is not None, "the sender is created together with the core"
        total = self._core.drop_counts + self._sender.counters
        for receiver in self._receivers.values():
            total += receiver.counters
        recoveries = [receive_state.recovery for receive_state in self._core.receive_states.values()]
        total["units asked for again"] = sum(recovery.nacked_batch_count for recovery in recoveries)
        total["units lost"] = sum(recovery.lost_batch_count for recovery in recoveries)
        total["repairs declined"] = sum(recovery.declined_batch_count for recovery in recoveries)
        return dict(total)

    def _udp_descriptors(self) -> list[int]:
        return [sock.fileno() for sock in self._sockets.sockets_by_family.values()]

    def _close(self) -> None:
        if self._fast_path is not None:
            self._fast_path.close()
        self._epoll.close()
        self._control_socket.close()
        self._sockets.close()
        os.close(self._tap)

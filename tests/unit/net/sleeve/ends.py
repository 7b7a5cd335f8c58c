"""Whole sleeves but for the loop, on sockets of the loopback; a socket pair stands for the TAP device.

bridge ⇄ Outlet, Inlet ⇄ UDP 127.0.0.x ⇄ Inlet, Outlet ⇄ bridge
"""

import hashlib
import os
import select
import socket
import struct
import sys
from collections.abc import Callable, Sequence
from ipaddress import ip_address

import pytest

from tests.unit.net.sleeve.wires import PSK, key_pair
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.effects import RetransmitBatches, SendDatagram, SendQueuedBatches
from weave.net.sleeve.io import fast_path
from weave.net.sleeve.io.buffers import SOL_UDP, UDP_GRO, UDP_SEGMENT
from weave.net.sleeve.io.fast_path import FastPath
from weave.net.sleeve.io.pktinfo import CONTROL_BYTES
from weave.net.sleeve.io.receiver import Receiver
from weave.net.sleeve.io.sender import Sender
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.model import PeerConfig
from weave.net.sleeve.protocol.wire import Address, Key

FRAME_MOST = 70_000
MTU = 1472
POLL_MS = 20
TURNS = 500


def need_library() -> None:
    """Skip a test of the native library if it was not built."""
    if not fast_path.LIBRARY.exists():
        pytest.fail("weave was installed without its C library; remove .venv and run `make setup`")


class End:
    """One sleeve."""

    def __init__(
        self,
        name: str,
        *,
        port: int = 0,
        joins: bool = True,
        is_native: bool = False,
        merges: bool = False,
        listen: str = "127.0.0.1",
    ) -> None:
        if is_native:
            need_library()
        self.name = name
        self.mac = hashlib.sha256(name.encode()).digest()[:6]
        self.sockets = UdpSockets(ip_address(listen), port)
        [self.sock] = self.sockets.sockets_by_family.values()
        if not joins:
            self.sock.setsockopt(SOL_UDP, UDP_GRO, 0)
        self.address: Address = self.sock.getsockname()[:2]
        self.core = SleeveCore(key_pair(name), [PSK], os.urandom, MTU)
        self._tap, self.bridge = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        for sock in (self._tap, self.bridge):
            sock.setblocking(False)
        self.sender = Sender(self.core, self.sockets, self._tap.fileno())
        self.receiver = Receiver(
            self.core, self.sockets, self.sock.fileno(), self._tap.fileno(), MTU, supports_udp_gso=False
        )
        self.fast_path = (
            None
            if not is_native
            else FastPath.create(
                self.core,
                self.sockets,
                self.sender,
                {self.sock.fileno(): self.receiver},
                tap=self._tap.fileno(),
                poll=-1,
                max_payload=MTU,
                supports_udp_gso=merges,
            )
        )
        self.frames: list[bytes] = []
        """What arrived at the bridge."""
        self.cut: Address | None = None
        """A black hole for datagrams; peers without a session send only handshakes to it."""

    def meet(self, others: Sequence[End], now: float) -> None:
        self.core.set_peers(
            [PeerConfig(other.name, Key(key_pair(other.name).public), (other.address,)) for other in others], now
        )
        self.sender.peer_by_mac = {other.mac: other.name for other in others}

    def knows(self, other: End) -> bool:
        return self.core.peers[other.name].is_established

    def frame(self, to: End, payload: bytes) -> bytes:
        return bytes(10) + to.mac + self.mac + b"\x88\xb5" + payload

    def turn(self, now: float) -> None:
        if self.fast_path is None or now < self.fast_path.paused_until:
            self.receiver.receive_datagrams(now)
            self.sender.forward_tap_frames(now)
        else:
            self.fast_path.forward_queued_frames(now)
        self.core.tick(now)
        for receive_state in self.core.sessions_with_missing_data.values():
            self.receiver.deliver_in_order_batches(receive_state, now)
        if self.receiver.partial_batch_deadline <= now:
            self.receiver.flush_partial_batches(now)
        effects, self.core.pending_effects = self.core.pending_effects, []
        for effect in effects:
            if isinstance(effect, SendDatagram) and effect.address != self.cut:
                self.sockets.send(effect.datagram, effect.address)
            elif isinstance(effect, RetransmitBatches):
                self.sender.retransmit_batches(effect)
            elif isinstance(effect, SendQueuedBatches):
                self.sender.send_queued_batches(effect, now)
        while True:
            try:
                self.frames.append(self.bridge.recv(FRAME_MOST))
            except BlockingIOError:
                return

    def send(self, frame: bytes, now: float) -> None:
        """Have a frame of our bridge sealed and sent."""
        self.bridge.send(frame)
        if self.fast_path is None:
            self.sender.forward_tap_frames(now)
        else:
            self.fast_path.forward_queued_frames(now)

    def waiting(self) -> list[bytes]:
        """Take the datagrams that wait at our socket away, each by itself."""
        found = []
        while True:
            try:
                datagram, controls, _, _ = self.sock.recvmsg(FRAME_MOST, CONTROL_BYTES)
            except BlockingIOError:
                break
            size = next(
                (
                    int.from_bytes(data[:2], sys.byteorder)
                    for level, kind, data in controls
                    if (level, kind) == (SOL_UDP, UDP_GRO)
                ),
                len(datagram),
            )
            found += [datagram[at : at + size] for at in range(0, len(datagram), size)]
        return found

    def close(self) -> None:
        if self.fast_path is not None:
            self.fast_path.close()
        self.sockets.close()
        self._tap.close()
        self.bridge.close()


def burst(end: End, datagrams: list[bytes], to: Address) -> None:
    """Send datagrams as the kernel joins them: all of one size but the last."""
    control = [(SOL_UDP, UDP_SEGMENT, struct.pack("=H", len(datagrams[0])))] if len(datagrams) > 1 else []
    end.sock.sendmsg([b"".join(datagrams)], control, 0, to)


class Clock:
    """Time that passes as the test goes on, whatever the machine is busy with."""

    def __init__(self) -> None:
        self.now = 100.0

    def run(
        self, ends: Sequence[End], until: Callable[[], bool], step_s: float = 0.002, poll_ms: int = POLL_MS
    ) -> None:
        """Run all ends until a condition is true, with short sleeps for datagrams in flight."""
        poll = select.poll()
        for end in ends:
            poll.register(end.sock, select.POLLIN)
        for _ in range(TURNS):
            for end in ends:
                end.turn(self.now)
            if until():
                return
            self.now += step_s
            poll.poll(poll_ms)
        raise AssertionError("it never came true")

"""Sleeves wired together under a virtual clock; everything is derived from fixed seeds, so every run is the same.

a ──┐
b ──┼── net: delays, drops, doubles, reorders as the test says
c ──┘
"""

import hashlib
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.effects import Effect, ReportPathChange, RetransmitBatches, SendDatagram, SendQueuedBatches
from weave.net.sleeve.model import PeerConfig
from weave.net.sleeve.peer import Peer, SessionReceiveState
from weave.net.sleeve.protocol.keys import sleeve_psk
from weave.net.sleeve.protocol.session import SleeveSession, data_nonce
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES, Address, DatagramType, Key, SleeveError
from weave.noise.keys import KeyPair

PORT = 6783
PSK = sleeve_psk(b"k" * 32)
DELAY_S = 0.001


def fragments_of(length: int, size: int) -> int:
    """Return the number of datagrams of `size` bytes that a sealed unit needs."""
    return -(-length // (size - HEADER_BYTES))


def split(header_of: Sequence[bytes], sealed: bytes | memoryview, size: int) -> list[bytes]:
    """Return the datagrams of a unit."""
    room = size - HEADER_BYTES
    return [header + bytes(sealed[index * room : (index + 1) * room]) for index, header in enumerate(header_of)]


def key_pair(name: str) -> KeyPair:
    return KeyPair.from_private(hashlib.sha256(name.encode()).digest())


def place(name: str) -> Address:
    return f"192.0.2.{ord(name) - ord('a') + 1}", PORT


@dataclass
class Host:
    """One sleeve core with a simple reference implementation of its shell."""

    name: str
    core: SleeveCore
    address: Address
    received: list[bytes] = field(default_factory=list)
    notices: list[ReportPathChange] = field(default_factory=list)
    kept: dict[tuple[int, int], list[bytes]] = field(default_factory=dict)

    def unit(self, peer: str, plain: bytes, now: float) -> list[tuple[bytes, Address]]:
        """Seal a unit and return its datagrams."""
        there = self.core.peers[peer]
        if there.current_session is None and self.core.idle_links.wake_and_enqueue(there, plain, now):
            return []
        assert there.current_session is not None
        assert there.address is not None
        session = there.current_session.session
        counter, total = session.allocate_counter(), fragments_of(len(plain) + 16, there.mtu_search.datagram_size)
        sealed = encrypt_batch(session, counter, total, plain)
        room = there.mtu_search.datagram_size - HEADER_BYTES
        datagrams = [
            session.fragment_header(counter, total, index) + sealed[index * room : (index + 1) * room]
            for index in range(total)
        ]
        there.sent_bytes += len(plain)
        self.kept[session.remote_index, counter] = datagrams
        if there.record_frames_sent(now):
            self.core.schedule_timer(there, now)
        return [(datagram, there.address) for datagram in datagrams]

    def take(self, datagram: bytes, source: Address, now: float) -> None:
        if datagram and datagram[0] == DatagramType.RELAYED:
            taken = self.core.relay_router.unwrap_or_forward_datagram(datagram, source)
            if isinstance(taken, SendDatagram):
                self.core.pending_effects.append(taken)
            elif taken is not None:
                self.take(*taken, now)
            return
        if not datagram or datagram[0] != DatagramType.DATA or len(datagram) <= HEADER_BYTES:
            self.core.handle_datagram(datagram, source, now)
            return
        _, total, index, receiver, counter = HEADER.unpack_from(datagram)
        inbox = self.core.receive_states.get(receiver)
        if inbox is None:
            return
        self.core.sessions_with_missing_data[receiver] = inbox
        sealed: bytes | None = datagram[HEADER_BYTES:]
        if total != 1 or index:
            sealed = inbox.reassembly.add(counter, total, index, datagram[HEADER_BYTES:], now)
        if sealed is not None:
            self._open(inbox, counter, total, sealed, source, now)

    def _open(
        self, inbox: SessionReceiveState, counter: int, total: int, sealed: bytes, source: Address, now: float
    ) -> None:
        before = inbox.session.replay_window.highest_counter
        try:
            plain = inbox.session.decrypt_batch(counter, total, sealed)
        except SleeveError:
            if inbox.session.replay_window.is_new(counter):
                inbox.recovery.record_auth_failure(counter, now)
            return
        self.received.append(plain)
        inbox.peer.received_bytes += len(plain)
        self.core.on_batch_authenticated(inbox, counter, before, source, now)


class Net:
    """The underlay and the clock."""

    def __init__(self, names: str, seed: int = 0, psks: dict[str, list[bytes]] | None = None) -> None:
        self.now = 100.0
        self.rng = random.Random(seed)
        self.drop: Callable[[Address, Address, bytes], bool] = lambda *_: False
        self.delay: Callable[[], float] = lambda: DELAY_S
        self.double = False
        self.seen: list[tuple[Address, Address, bytes]] = []
        self.flying: list[tuple[float, int, Address, Address, bytes]] = []
        self._number = 0
        self.hosts = {name: self.host(name, (psks or {}).get(name, [PSK])) for name in names}
        for name in names:
            self.hosts[name].core.set_peers([self.config(other) for other in names if other != name], self.now)

    def host(self, name: str, psks: list[bytes]) -> Host:
        return Host(name, SleeveCore(key_pair(name), psks, self.rng.randbytes, 1472), place(name))

    def config(self, name: str, *, known: bool = True) -> PeerConfig:
        return PeerConfig(name, Key(key_pair(name).public), (place(name),) if known else ())

    def send(self, host: Host, datagram: bytes, to: Address) -> None:
        source = host.address
        self.seen.append((source, to, datagram))
        if self.drop(source, to, datagram):
            return
        for _ in range(2 if self.double else 1):
            self._number += 1
            self.flying.append((self.now + self.delay(), self._number, source, to, datagram))

    def unit(self, name: str, peer: str, plain: bytes) -> None:
        host = self.hosts[name]
        for datagram, to in host.unit(peer, plain, self.now):
            self.pass_to(host, host.core.peers[peer], datagram, to)

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end = self.now + seconds
        while True:
            due = [host.core.next_tick_at() for host in self.hosts.values()] + [item[0] for item in self.flying]
            at = max(self.now, min(due, default=end))
            if at > end:
                break
            self.now = at
            self._step()
        self.now = end

    def _step(self) -> None:
        arrived = sorted(item for item in self.flying if item[0] <= self.now)
        self.flying = [item for item in self.flying if item[0] > self.now]
        for _, _, source, to, datagram in arrived:
            for host in self.hosts.values():
                if host.address == to:
                    host.take(datagram, source, self.now)
        for host in self.hosts.values():
            host.core.tick(self.now)
            effects, host.core.pending_effects = host.core.pending_effects, []
            for effect in effects:
                self._do(host, effect)

    def _do(self, host: Host, effect: Effect) -> None:
        match effect:
            case SendDatagram(datagram, address):
                self.send(host, datagram, address)
            case SendQueuedBatches(peer, batches):
                for batch in batches:
                    self.unit(host.name, peer.config.name, batch)
            case ReportPathChange():
                host.notices.append(effect)
            case RetransmitBatches(peer, receiver, units, address):
                for unit in units:
                    datagrams = host.kept.get((receiver, unit.batch_counter), [])
                    for index, datagram in enumerate(datagrams):
                        if not unit.missing_mask or unit.missing_mask >> index & 1:
                            self.pass_to(host, peer, datagram, address)

    def pass_to(self, host: Host, peer: Peer, datagram: bytes, address: Address) -> None:
        """Send what the shell sends, directly or through another."""
        before = len(host.core.pending_effects)
        host.core.send(peer, datagram, address)
        if len(host.core.pending_effects) > before:
            effect = host.core.pending_effects.pop()
            assert isinstance(effect, SendDatagram)
            self.send(host, effect.datagram, effect.address)

    def established(self, name: str, peer: str) -> bool:
        return self.hosts[name].core.peers[peer].is_established


def encrypt_batch(session: SleeveSession, counter: int, total: int, plaintext: bytes) -> bytes:
    """Encrypt a whole frame batch."""
    return session.encryptor.encrypt(data_nonce(counter), plaintext, session.fragment_header(counter, total))

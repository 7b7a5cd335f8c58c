"""A peer that knows the password and means no good: `python -m tests.lab.intruder ADDRESS PASSWORD DEED`.

Completes a normal handshake, sends the messages of the chosen attack, and prints what became of the connection: `alive`
where a heartbeat still comes back, else the error from the other end or `closed`. Blocking sockets and the protocol's
own cores.
"""

import os
import random
import secrets
import socket
import struct
import sys
import time
from collections.abc import Callable
from dataclasses import replace

from weave.mesh.gossip.entries import GossipEntry, write_entry
from weave.mesh.handshake.exchange import Handshake, HandshakeResult, Hello
from weave.mesh.handshake.framing import NoiseSession
from weave.mesh.handshake.password import OPEN_PSK, password_to_psk
from weave.mesh.handshake.preamble import PROTOCOL_MAX, PROTOCOL_MIN
from weave.mesh.keys.identity import Identity
from weave.mesh.members.network_identity import HELLO_KEY, NETWORK_CLAIM, NetworkClaim
from weave.mesh.messages import Disconnect, GossipDelta, GossipEntryBatch, Heartbeat, Message, Unicast, decode, encode
from weave.model.names import PeerName
from weave.wire import pack

PORT = 6783
IPAM_KEYS = (b"seed4", b"paxos4", b"wish4", b"free4")
UNKNOWN_PEER = PeerName("02:00:00:00:00:99")
TIMEOUT_S = 5.0
FLOOD_BYTES = 32 << 20
"""More than any buffer that may be there; a router that kept it all would show."""


class Intruder:
    """One connection, shaken hands and all."""

    def __init__(self, address: str, password: str) -> None:
        self.identity = Identity.from_seed(secrets.token_bytes(32))
        hello = Hello(
            identity=self.identity.public,
            nickname="intruder",
            uid=secrets.randbits(63),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            control_port=PORT,
            trusts_remote=False,
            features={HELLO_KEY: NETWORK_CLAIM.to_map(NetworkClaim(frozenset(), dials_configured_address=True))},
        )
        handshake = Handshake(
            identity=self.identity,
            hello=hello,
            initiator=True,
            ephemeral=secrets.token_bytes(32),
            psks=[password_to_psk(password) if password else OPEN_PSK],
        )
        self.socket = socket.create_connection((address, PORT), timeout=TIMEOUT_S)
        self.socket.sendall(handshake.start())
        while handshake.result is None:
            self.socket.sendall(handshake.receive(self._receive()))
        self.established: HandshakeResult = handshake.result
        self.session: NoiseSession = self.established.session

    @property
    def me(self) -> PeerName:
        return self.identity.public.name

    def say(self, *messages: Message) -> None:
        self.socket.sendall(b"".join(self.session.encrypt(encode(message)) for message in messages))

    def fate(self) -> str:
        """Return what has become of the connection."""
        stamp = secrets.randbits(40) + 1
        try:
            self.say(Heartbeat(stamp, 0, 0, ()))
            return self._await_echo(stamp)
        except OSError as exc:
            return "closed" if isinstance(exc, ConnectionError) else f"silent: {exc}"

    def _await_echo(self, stamp: int) -> str:
        deadline = time.monotonic() + 2 * TIMEOUT_S
        data = self.established.unread_bytes
        while time.monotonic() < deadline:
            for message in map(decode, self.session.receive(data)):
                if isinstance(message, Heartbeat) and message.echoed_timestamp == stamp:
                    return "alive"
                if isinstance(message, Disconnect):
                    return message.reason
            data = self._receive()
        return "silent"

    def _receive(self) -> bytes:
        data = self.socket.recv(65536)
        if not data:
            raise ConnectionError
        return data


def random_records(peer: Intruder) -> None:
    """Records of the right length that no key opens."""
    peer.socket.sendall(b"".join(struct.pack(">H", 64) + os.urandom(64) for _ in range(16)))


def random_messages(peer: Intruder) -> None:
    """Well sealed nonsense."""
    peer.socket.sendall(b"".join(peer.session.encrypt(os.urandom(size)) for size in range(1, 64)))


def endless_message(peer: Intruder) -> None:
    """One message of many records that never ends."""
    noise = bytes(65000)
    for _ in range(FLOOD_BYTES // len(noise)):
        sealed = peer.session._send_cipher.encrypt(b"\1" + noise)  # what `seal` refuses to do
        peer.socket.sendall(struct.pack(">H", len(sealed)) + sealed)


def unknown_messages(peer: Intruder) -> None:
    """Messages of a version to come; they are to be skipped."""
    for kind in range(100, 200):
        peer.socket.sendall(peer.session.encrypt(pack([kind, 1])))


def bad_entries(peer: Intruder) -> None:
    """Signed entries that make no sense in their channels, beside one that does."""
    dice = random.Random(7)
    key = bytes.fromhex("0a00000000aa")
    for channel in ("dns", "endpoints", "ipam", "topology", "nonsense"):
        entries = [
            write_entry(
                channel,
                peer.me,
                dice.randbytes(dice.randrange(1, 40)),
                1 << 32 | number,
                dice.randbytes(dice.randrange(200)),
                peer.identity,
            )
            for number in range(1, 50)
        ]
        peer.say(delta(peer, channel, entries))
    peer.say(delta(peer, "ipam", [entry(peer, "ipam", key, b"\xc1") for key in IPAM_KEYS]))
    peer.say(delta(peer, "dns", [replace(entry(peer, "dns", key, b"value"), signature=bytes(64))]))


def forged_entries(peer: Intruder) -> None:
    """Entries in the name of the other end: with its key and our signature, and under our own key."""
    victim = peer.established.hello.identity
    mine = [entry(peer, channel, b"forged", b"value") for channel in ("dns", "ipam")]
    forged = [GossipEntry(victim.name, each.key, 1 << 60, each.value, each.signature) for each in mine]
    for identity in (victim.encode(), peer.identity.public.encode()):
        for channel, each in zip(("dns", "ipam"), forged, strict=True):
            peer.say(GossipDelta(channel, (GossipEntryBatch(victim.name, identity, (each,)),)))


def flood_of_entries(peer: Intruder) -> None:
    """More names than a peer may publish."""
    value = bytes(8192)
    for batch in range(FLOOD_BYTES // len(value) // 16):
        peer.say(delta(peer, "dns", [entry(peer, "dns", b"%d.%d" % (batch, number), value) for number in range(16)]))


def flood_of_unicasts(peer: Intruder) -> None:
    """Requests for address space that make no sense, and mail for peers that do not exist."""
    target = peer.established.hello.identity.name
    rng = random.Random(1)  # with some other seeds, a few payloads are well-formed messages about another ring
    for number in range(2000):
        peer.say(
            Unicast(peer.me, target, 0, "ipam", rng.randbytes(number % 300)),
            Unicast(target, target, 32, "ipam", b"\xc0"),
            Unicast(peer.me, UNKNOWN_PEER, 0, "x", b""),
        )


def entry(peer: Intruder, channel: str, key: bytes, value: bytes) -> GossipEntry:
    return write_entry(channel, peer.me, key, (1 << 32) + secrets.randbits(30), value, peer.identity)


def delta(peer: Intruder, channel: str, entries: list[GossipEntry]) -> GossipDelta:
    return GossipDelta(channel, (GossipEntryBatch(peer.me, peer.identity.public.encode(), tuple(entries)),))


DEEDS: dict[str, Callable[[Intruder], None]] = {
    deed.__name__: deed
    for deed in (
        random_records,
        random_messages,
        endless_message,
        unknown_messages,
        bad_entries,
        forged_entries,
        flood_of_entries,
        flood_of_unicasts,
    )
}


def main() -> None:
    address, password, deed = sys.argv[1:]
    peer = Intruder(address, password)
    try:
        DEEDS[deed](peer)
    except OSError:
        print("closed")
        return
    print(peer.fate())


if __name__ == "__main__":
    main()

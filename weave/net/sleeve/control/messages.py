"""The messages between the router and the sleeve process: length-prefixed msgpack maps. No I/O.

router -> sleeve   keys     static key, pre-shared keys
                   peers    all peers
                   macs     which MACs are behind which peer
                   quit
sleeve -> router   peers, macs   the current configuration, sent before `hello`
                   hello    version, process id
                   status   paths and counters
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from weave.defaults import MAX_PORT
from weave.errors import RemoteError
from weave.net.sleeve import limits
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.net.sleeve.path_quality import PathQuality
from weave.net.sleeve.protocol.wire import KEY_BYTES, Address, Key
from weave.wire import (
    MAX_MESSAGE_BYTES,
    Plain,
    WireError,
    expect_bytes,
    expect_int,
    expect_list,
    expect_map,
    expect_str,
    pack,
    unpack,
)

VERSION = 3
"""The version of this protocol and of the sleeve's behaviour. A router replaces a sleeve of another version."""
PREFIX_BYTES = 4
MACS_PER_MESSAGE = 4096
PEERS_PER_MESSAGE = 1024
MAC_BYTES = 6
_MICRO = 1_000_000


@dataclass(frozen=True, slots=True)
class Keys:
    """The control message that passes this host's static key and pre-shared keys to the sleeve process."""

    static: bytes
    psks: tuple[bytes, ...]

    def __repr__(self) -> str:
        return "<Keys>"


@dataclass(frozen=True, slots=True)
class PeerListChunk:
    """One chunk of the peer list; `is_last_chunk` marks the last chunk."""

    peers: tuple[PeerConfig, ...]
    is_last_chunk: bool


@dataclass(frozen=True, slots=True)
class MacUpdate:
    """An update of the MAC-to-peer table.

    An empty peer name deletes an entry; `is_full_sync` clears the table first.
    """

    mac_peer_pairs: tuple[tuple[bytes, str], ...]
    is_full_sync: bool


@dataclass(frozen=True, slots=True)
class Quit:
    """Asks the sleeve process to exit."""


@dataclass(frozen=True, slots=True)
class ProcessInfo:
    """The version and PID of the sleeve process."""

    version: int
    pid: int
    sends_nat_keepalives: bool = True
    """False for the sleeve of an earlier release, which may outlive the upgrade of its router."""


@dataclass(frozen=True, slots=True)
class SleeveStatus:
    """The sleeve's status report: the state of the path to each peer, and all counters."""

    peers: tuple[PeerStatus, ...]
    counters: Mapping[str, int]
    has_fast_path: bool = True
    """False if the sleeve forwards all frames in Python."""


Message = Keys | PeerListChunk | MacUpdate | Quit | ProcessInfo | SleeveStatus


class MessageReader:
    """Split a byte stream into messages."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Message]:
        """Add received bytes and yield the complete messages; raise `RemoteError` if one is invalid."""
        self._buffer += data
        while len(self._buffer) >= PREFIX_BYTES:
            length = int.from_bytes(self._buffer[:PREFIX_BYTES], "little")
            if length > MAX_MESSAGE_BYTES:
                raise WireError(f"router-sleeve message too long: {length} bytes, limit {MAX_MESSAGE_BYTES}")
            if len(self._buffer) < PREFIX_BYTES + length:
                return
            body = bytes(self._buffer[PREFIX_BYTES : PREFIX_BYTES + length])
            del self._buffer[: PREFIX_BYTES + length]
            yield decode(body)


def encode_with_length(message: Message) -> bytes:
    """Encode a message between the router and the sleeve process, and prefix it with its length."""
    body = pack(_to_fields(message))
    return len(body).to_bytes(PREFIX_BYTES, "little") + body


def build_peer_list_messages(configs: Sequence[PeerConfig]) -> list[Message]:
    """Return the messages that carry a list of peers."""
    parts = [tuple(configs[at : at + PEERS_PER_MESSAGE]) for at in range(0, len(configs), PEERS_PER_MESSAGE)] or [()]
    return [PeerListChunk(part, is_last_chunk=number == len(parts) - 1) for number, part in enumerate(parts)]


def build_mac_update_messages(macs: Mapping[bytes, str], *, is_full_sync: bool) -> list[Message]:
    """Return the messages that update the MAC-to-peer table."""
    items = sorted(macs.items())
    parts = [tuple(items[at : at + MACS_PER_MESSAGE]) for at in range(0, len(items), MACS_PER_MESSAGE)]
    if not parts and is_full_sync:
        parts = [()]
    return [MacUpdate(part, is_full_sync=is_full_sync and number == 0) for number, part in enumerate(parts)]


def decode(body: bytes) -> Message:
    """Decode a message; raise `RemoteError` if it is invalid."""
    values = expect_map(unpack(body), "a message")
    match values.get("t"):
        case "keys":
            psks = expect_list(values.get("psks"), "keys", max_len=64)
            return Keys(
                expect_bytes(values.get("static"), "a static key", size=KEY_BYTES),
                tuple(expect_bytes(psk, "a key", size=KEY_BYTES) for psk in psks),
            )
        case "peers":
            rows = expect_list(values.get("peers"), "peers", max_len=PEERS_PER_MESSAGE)
            return PeerListChunk(tuple(map(_decode_peer, rows)), is_last_chunk=values.get("all") is True)
        case "macs":
            rows = expect_list(values.get("macs"), "MACs", max_len=MACS_PER_MESSAGE)
            return MacUpdate(tuple(map(_decode_mac_and_peer, rows)), is_full_sync=values.get("fresh") is True)
        case "quit":
            return Quit()
        case "hello":
            return ProcessInfo(
                expect_int(values.get("version"), "a version"),
                expect_int(values.get("pid"), "a pid"),
                values.get("nat_keepalives") is True,
            )
        case "status":
            rows = expect_list(values.get("peers"), "peers", max_len=limits.MAX_PEERS)
            counters = expect_map(values.get("counters"), "counters")
            return SleeveStatus(
                tuple(map(_decode_status, rows)),
                {key: expect_int(value, key) for key, value in sorted(counters.items())},
                has_fast_path=values.get("fast") is not False,
            )
        case other:
            raise RemoteError(f"unknown message between router and sleeve: {other!r}")


def _to_fields(message: Message) -> dict[str, Plain]:
    match message:
        case Keys(static, psks):
            return {"t": "keys", "static": static, "psks": list(psks)}
        case PeerListChunk(peers, is_all):
            return {
                "t": "peers",
                "all": is_all,
                "peers": [
                    {
                        "name": peer.name,
                        "key": peer.key,
                        "at": [[host, port] for host, port in peer.addresses],
                        "standby": peer.standby,
                        "other_cluster": peer.other_cluster,
                        "on_demand": peer.on_demand,
                        "rendezvous": peer.rendezvous,
                    }
                    for peer in peers
                ],
            }
        case MacUpdate(macs, is_fresh):
            return {"t": "macs", "fresh": is_fresh, "macs": [[mac, name] for mac, name in macs]}
        case Quit():
            return {"t": "quit"}
        case ProcessInfo(version, pid, sends_nat_keepalives):
            return {"t": "hello", "version": version, "pid": pid, "nat_keepalives": sends_nat_keepalives}
        case SleeveStatus(peers, counters, has_fast_path):
            return {
                "t": "status",
                "fast": has_fast_path,
                "counters": dict(counters),
                "peers": [
                    {
                        "name": peer.name,
                        "up": peer.established,
                        "at": None if peer.address is None else [*peer.address],
                        "rtt": -1 if peer.rtt_s is None else round(peer.rtt_s * _MICRO),
                        "loss": round(peer.loss * _MICRO),
                        "size": peer.size,
                        "out": peer.sent,
                        "in": peer.received,
                        "via": peer.helper,
                        "direct": _encode_path_quality(peer.direct),
                        "through": _encode_path_quality(peer.through),
                        "idle": peer.idle,
                    }
                    for peer in peers
                ],
            }


def _decode_peer(row: object) -> PeerConfig:
    values = expect_map(row, "a peer")
    addresses = expect_list(values.get("at"), "addresses", max_len=64)
    return PeerConfig(
        expect_str(values.get("name"), "a name"),
        Key(expect_bytes(values.get("key"), "a key", size=KEY_BYTES)),
        tuple(map(_decode_address, addresses)),
        *(values.get(flag) is True for flag in ("standby", "other_cluster", "on_demand", "rendezvous")),
    )


def _decode_address(row: object) -> Address:
    host, port = expect_list(row, "an address", size=2)
    return expect_str(host, "a host"), expect_int(port, "a port", 1, MAX_PORT)


def _decode_mac_and_peer(row: object) -> tuple[bytes, str]:
    mac, name = expect_list(row, "a MAC and its peer", size=2)
    return expect_bytes(mac, "a MAC", size=MAC_BYTES), expect_str(name, "a name")


def _decode_status(row: object) -> PeerStatus:
    values = expect_map(row, "a path")
    place = values.get("at")
    rtt = expect_int(values.get("rtt"), "a round trip", low=-1)
    return PeerStatus(
        expect_str(values.get("name"), "a name"),
        values.get("up") is True,
        None if place is None else _decode_address(place),
        None if rtt < 0 else rtt / _MICRO,
        expect_int(values.get("loss"), "a loss") / _MICRO,
        expect_int(values.get("size"), "a size"),
        expect_int(values.get("out"), "bytes"),
        expect_int(values.get("in"), "bytes"),
        expect_str(values.get("via"), "a name"),
        _read_path_quality(values.get("direct")),
        _read_path_quality(values.get("through")),
        values.get("idle") is True,
    )


def _encode_path_quality(quality: PathQuality | None) -> Plain:
    if quality is None:
        return None
    return [round(quality.loss_ratio * _MICRO), -1 if quality.rtt_s is None else round(quality.rtt_s * _MICRO)]


def _read_path_quality(row: object) -> PathQuality | None:
    if row is None:
        return None
    loss, rtt = expect_list(row, "the quality of a path", size=2)
    micros = expect_int(rtt, "a round trip", low=-1)
    return PathQuality(expect_int(loss, "a loss") / _MICRO, None if micros < 0 else micros / _MICRO)

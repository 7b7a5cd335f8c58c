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
from itertools import batched
from typing import Any

from weave.defaults import MAX_PORT
from weave.errors import RemoteError
from weave.net.sleeve import limits
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.net.sleeve.path_quality import PathQuality
from weave.net.sleeve.protocol.wire import KEY_BYTES
from weave.schema import (
    COUNT,
    FLAG,
    TEXT,
    Key,
    Record,
    binary,
    integer,
    lenient,
    list_of,
    map_of,
    nullable,
    row,
    row_of,
    sort_map,
)
from weave.wire import MAX_MESSAGE_BYTES, WireError, expect_map, pack, unpack

VERSION = 3
"""The version of this protocol and of the sleeve's behaviour. A router replaces a sleeve of another version."""
PREFIX_BYTES = 4
MACS_PER_MESSAGE = 4096
PEERS_PER_MESSAGE = 1024
MAX_ADDRESSES = 64
MAX_PSKS = 64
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
    """Only a router of 4.0.0 reads this flag, after a rollback."""


@dataclass(frozen=True, slots=True)
class SleeveStatus:
    """The sleeve's status report: the state of the path to each peer, and all counters."""

    peers: tuple[PeerStatus, ...]
    counters: Mapping[str, int]
    has_fast_path: bool = True
    """False if the sleeve forwards all frames in Python."""


Message = Keys | PeerListChunk | MacUpdate | Quit | ProcessInfo | SleeveStatus

_KEY = binary(size=KEY_BYTES)
_ADDRESS = row(TEXT, integer(1, MAX_PORT))
_LOSS = COUNT.convert(lambda micros: micros / _MICRO, lambda ratio: round(ratio * _MICRO))
_RTT = integer(-1).convert(
    lambda micros: None if micros < 0 else micros / _MICRO, lambda rtt_s: -1 if rtt_s is None else round(rtt_s * _MICRO)
)
_QUALITY = nullable(row_of(PathQuality, loss_ratio=_LOSS, rtt_s=_RTT))
_PEER_CONFIG = Record(
    PeerConfig,
    name=Key("name", TEXT),
    key=Key("key", _KEY),
    addresses=Key("at", list_of(_ADDRESS, MAX_ADDRESSES)),
    standby=Key("standby", FLAG),
    other_cluster=Key("other_cluster", FLAG),
    on_demand=Key("on_demand", FLAG),
    rendezvous=Key("rendezvous", FLAG),
)
_PEER_STATUS = Record(
    PeerStatus,
    name=Key("name", TEXT),
    established=Key("up", FLAG),
    address=Key("at", nullable(_ADDRESS)),
    rtt_s=Key("rtt", _RTT),
    loss=Key("loss", _LOSS),
    size=Key("size", COUNT),
    sent=Key("out", COUNT),
    received=Key("in", COUNT),
    helper=Key("via", TEXT),
    direct=Key("direct", _QUALITY),
    through=Key("through", _QUALITY),
    idle=Key("idle", FLAG),
)
_RECORDS: Mapping[str, Record[Any]] = {
    "keys": Record(Keys, static=Key("static", _KEY), psks=Key("psks", list_of(_KEY, MAX_PSKS))),
    "peers": Record(
        PeerListChunk, is_last_chunk=Key("all", FLAG), peers=Key("peers", list_of(_PEER_CONFIG, PEERS_PER_MESSAGE))
    ),
    "macs": Record(
        MacUpdate,
        is_full_sync=Key("fresh", FLAG),
        mac_peer_pairs=Key("macs", list_of(row(binary(size=MAC_BYTES), TEXT), MACS_PER_MESSAGE)),
    ),
    "quit": Record(Quit),
    "hello": Record(
        ProcessInfo,
        version=Key("version", COUNT),
        pid=Key("pid", COUNT),
        sends_nat_keepalives=Key("nat_keepalives", FLAG),
    ),
    "status": Record(
        SleeveStatus,
        has_fast_path=Key("fast", lenient(bool, True)),
        counters=Key("counters", map_of(COUNT).convert(sort_map, dict)),
        peers=Key("peers", list_of(_PEER_STATUS, limits.MAX_PEERS)),
    ),
}
_TAGS = {record.cls: tag for tag, record in _RECORDS.items()}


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
    tag = _TAGS[type(message)]
    body = pack({"t": tag, **_RECORDS[tag].to_map(message)})
    return len(body).to_bytes(PREFIX_BYTES, "little") + body


def build_peer_list_messages(configs: Sequence[PeerConfig]) -> list[Message]:
    """Return the messages that carry a list of peers."""
    parts = list(batched(configs, PEERS_PER_MESSAGE)) or [()]
    return [PeerListChunk(part, is_last_chunk=number == len(parts) - 1) for number, part in enumerate(parts)]


def build_mac_update_messages(macs: Mapping[bytes, str], *, is_full_sync: bool) -> list[Message]:
    """Return the messages that update the MAC-to-peer table."""
    items = sorted(macs.items())
    parts = list(batched(items, MACS_PER_MESSAGE))
    if not parts and is_full_sync:
        parts = [()]
    return [MacUpdate(part, is_full_sync=is_full_sync and number == 0) for number, part in enumerate(parts)]


def decode(body: bytes) -> Message:
    """Decode a message; raise `RemoteError` if it is invalid."""
    values = expect_map(unpack(body), "a message")
    tag = values.get("t")
    if not isinstance(tag, str) or tag not in _RECORDS:
        raise RemoteError(f"unknown message between router and sleeve: {tag!r}")
    message: Message = _RECORDS[tag].from_map(values)
    return message

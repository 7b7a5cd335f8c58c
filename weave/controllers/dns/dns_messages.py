"""The messages between the router and the DNS process, on a unix stream socket. No I/O.

The process sends a `Status` to each router that connects, and after each `StatusRequest`. A router sends messages only
to a process with its own `identity`. So the messages may change in any version: a router that cannot decode the first
`Status` replaces the process.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from struct import Struct
from typing import Any

from weave import wire
from weave.dns.answer import ContainerView
from weave.dns.records.replica import Row
from weave.dns.resolved_names import ResolvedIp
from weave.schema import BOOL, COUNT, PACKED_IP, Codec, binary, lenient, list_of, map_of, row, row_of

MAX_MESSAGE_BYTES = 1 << 28
"""Enough for a `RecordUpdate` with two million names."""
_LENGTH = Struct(">I")


@dataclass(frozen=True, slots=True)
class RecordUpdate:
    """A change of the DNS records."""

    added: frozenset[Row]
    removed: frozenset[Row] = frozenset()
    is_full_sync: bool = False
    """Whether `added` replaces all rows, including those of earlier routers."""


@dataclass(frozen=True, slots=True)
class OpenQueue:
    """Serve a container's queue, instead of any other queue in its namespace. The message carries `QueueSockets`."""

    inode: int
    """The inode of the network namespace."""
    number: int
    socket_count: int
    netns_path: str
    marker_path: str
    view: ContainerView
    has_reply_log: bool = False
    """Whether the first socket is `QueueSockets.reply_log`."""


@dataclass(frozen=True, slots=True)
class SetView:
    """Change a container's view."""

    inode: int
    view: ContainerView


@dataclass(frozen=True, slots=True)
class CloseQueue:
    """Close a container's sockets."""

    inode: int


@dataclass(frozen=True, slots=True)
class StatusRequest:
    """Ask for a `Status`, which also acknowledges the earlier messages."""


@dataclass(frozen=True, slots=True)
class Status:
    """The state of the DNS process."""

    identity: str
    """The package version and the settings of the router that has started the process."""
    queues: tuple[tuple[int, int], ...]
    """The inode of each served namespace, with its queue number."""
    counters: Mapping[str, int]
    """The increments since the last status."""
    errors: tuple[str, ...]
    """The reasons for which queues were closed since the last status."""
    resolved_ips: tuple[ResolvedIp, ...] = ()
    """The IPs that containers have resolved, and that this router has not received yet."""
    has_more_resolved_ips: bool = False


type Message = RecordUpdate | OpenQueue | SetView | CloseQueue | StatusRequest | Status


def _set_of(codec: Codec[Any]) -> Codec[Any]:
    """Declare a set of any size, in any order."""
    return list_of(codec, MAX_MESSAGE_BYTES).convert(frozenset, tuple)


_TEXT = lenient(str, "")
_ROWS = _set_of(lenient(list, []).convert(tuple, list))
_VIEW = row_of(
    ContainerView,
    networks=_set_of(_TEXT),
    bridge_names=_set_of(_TEXT),
    project=_TEXT,
    addresses=_set_of(PACKED_IP),
    container=_TEXT,
)
_RESOLVED_IP = row_of(ResolvedIp, container=_TEXT, packed_ip=binary(), names=list_of(_TEXT))
_CODECS: dict[type, Codec[Any]] = {
    Status: row_of(
        Status,
        identity=_TEXT,
        queues=list_of(row(COUNT, COUNT)),
        counters=map_of(COUNT),
        errors=list_of(_TEXT),
        resolved_ips=list_of(_RESOLVED_IP),
        has_more_resolved_ips=BOOL,
    ),
    StatusRequest: row().convert(lambda _: StatusRequest(), lambda _: ()),
    RecordUpdate: row_of(RecordUpdate, added=_ROWS, removed=_ROWS, is_full_sync=BOOL),
    OpenQueue: row_of(
        OpenQueue,
        inode=COUNT,
        number=COUNT,
        socket_count=COUNT,
        netns_path=_TEXT,
        marker_path=_TEXT,
        view=_VIEW,
        has_reply_log=BOOL,
    ),
    SetView: row_of(SetView, inode=COUNT, view=_VIEW),
    CloseQueue: COUNT.convert(CloseQueue, lambda message: message.inode),
}
_CODECS_BY_NAME = {kind.__name__: codec for kind, codec in _CODECS.items()}


def encode_message(message: Message) -> bytes:
    """Encode a message, with its length."""
    body = wire.pack([type(message).__name__, _CODECS[type(message)].encode(message)])
    return _LENGTH.pack(len(body)) + body


class MessageReader:
    """Splits a stream into messages."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Message]:
        """Yield the messages that `data` completes; raise `WireError` for an invalid message."""
        self._buffer += data
        while len(self._buffer) >= _LENGTH.size:
            length = wire.expect_int(_LENGTH.unpack_from(self._buffer)[0], "the length", high=MAX_MESSAGE_BYTES)
            end = _LENGTH.size + length
            if len(self._buffer) < end:
                return
            body = bytes(self._buffer[_LENGTH.size : end])
            del self._buffer[:end]
            yield _decode_message(body)


def _decode_message(body: bytes) -> Message:
    value = wire.unpack(body, max_bytes=MAX_MESSAGE_BYTES, max_items=MAX_MESSAGE_BYTES)
    name, fields = wire.expect_list(value, "a message", size=2)
    codec = _CODECS_BY_NAME.get(wire.expect_str(name, "the type of a message"))
    if codec is None:
        raise wire.WireError(f"the message type {name!r} is unknown")
    message: Message = codec.decode(fields, "a message")
    return message

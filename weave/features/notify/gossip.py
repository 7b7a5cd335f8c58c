"""The entries of the durable channel `notify`, and the advertisement in a host's peer record. No I/O.

    receiver NAME   a URL and its format
    pause           the end of `weave notify pause`
    incident ID     a fault that one receiver has been notified of; a tombstone is its all-clear
    sent NAME       the times of the last messages to a receiver
    absence PEER    an unreachable host is drained or removed. The mesh forgets both facts

Each incident has a random ID and is never rewritten. So an all-clear in one partition cannot delete the incident of
another partition. Times are Unix times, because they must outlast the sender.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from weave.api.diagnosis.findings import MAX_SUBJECT_NAME, Scope, Subject
from weave.api.monitoring.notify import MAX_URL_CHARACTERS, RECEIVER_NAME, ReceiverFormat
from weave.controllers.lww import ChannelCodec, VersionedValue, versioned
from weave.features.notify.url import parse_url
from weave.mesh import channels
from weave.schema import BOOL, COUNT, TEXT, Codec, Key, Record, integer, list_of, map_of, one_of, text
from weave.wire import WireError

MAX_MESSAGES_PER_HOUR = 10
MAX_TEXT = 255


@dataclass(frozen=True, slots=True)
class Receiver:
    """A URL that gets messages or heartbeats."""

    url: str = field(repr=False)
    format: ReceiverFormat


@dataclass(frozen=True, slots=True)
class Pause:
    """No message is sent before this time."""

    until: int


@dataclass(frozen=True, slots=True)
class Incident:
    """A fault for which a receiver has got a message, but no all-clear."""

    receiver: str
    subject: Subject
    display_name: str
    code: str
    """The code of the finding that has opened the incident."""
    began_at: int


@dataclass(frozen=True, slots=True)
class SentLog:
    """The times of the last messages to a receiver, for the rate limit."""

    times: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Absence:
    """Marks a host that is unreachable on purpose."""

    is_removed: bool
    """False for a drained host."""


Value = Receiver | Pause | Incident | SentLog | Absence
EntryKey = tuple[str, str]
"""The kind of an entry, and its name."""
RECEIVER, PAUSE, INCIDENT, SENT, ABSENCE = "receiver", "pause", "incident", "sent", "absence"
PAUSE_KEY = (PAUSE, "")
Write = tuple[EntryKey, Value | None]


def _validate_url(url: str) -> str:
    parse_url(url)
    return url


_NAME = TEXT.require(RECEIVER_NAME.fullmatch, "the name of a receiver")
_SUBJECT = Record(
    Subject, scope=Key("s", one_of(list(Scope))), peer=Key("p", TEXT), name=Key("w", text(MAX_SUBJECT_NAME))
)
_VALUES: Mapping[str, Codec[Any]] = {
    RECEIVER: Record(
        Receiver,
        url=Key("u", text(MAX_URL_CHARACTERS).convert(_validate_url, str)),
        format=Key("f", one_of(list(ReceiverFormat))),
    ),
    PAUSE: Record(Pause, until=Key("t", COUNT)),
    INCIDENT: Record(
        Incident,
        receiver=Key("r", _NAME),
        subject=_SUBJECT,
        display_name=Key("n", text(MAX_TEXT, truncates=True)),
        code=Key("c", text(MAX_TEXT, truncates=True)),
        began_at=Key("t", COUNT),
    ),
    SENT: Record(SentLog, times=Key("t", list_of(COUNT, MAX_MESSAGES_PER_HOUR))),
    ABSENCE: Record(Absence, is_removed=Key("r", BOOL)),
}
_ENTRIES = {kind: versioned("a", codec) for kind, codec in _VALUES.items()}
_KIND_BY_TYPE = {Receiver: RECEIVER, Pause: PAUSE, Incident: INCIDENT, SentLog: SENT, Absence: ABSENCE}


def _decode_key(raw: bytes) -> EntryKey:
    kind, separator, name = raw.decode().partition(" ")
    if kind not in _ENTRIES or not separator or (kind == RECEIVER and not RECEIVER_NAME.fullmatch(name)):
        raise WireError("a key of the notifications is invalid")
    return kind, name


def _encode(entry: VersionedValue[Value]) -> bytes:
    kind = PAUSE if entry.value is None else _KIND_BY_TYPE[type(entry.value)]  # all tombstones have the same encoding
    return _ENTRIES[kind].pack(entry)


CODEC: ChannelCodec[EntryKey, VersionedValue[Value]] = ChannelCodec(
    channels.NOTIFY,
    encode_key=lambda key: " ".join(key).encode(),
    decode_key=_decode_key,
    encode=_encode,
    decode=lambda key, value: _ENTRIES[key[0]].unpack(value),
)

Advertisement = Mapping[str, int]
"""The receivers that a host has, each with the host's penalty: 0, unless its last delivery has failed."""
MAX_PENALTY = 1 << 30
_ADVERTISEMENT = map_of(integer(0, MAX_PENALTY))


def decode_advertisement(features: Mapping[str, object]) -> Advertisement:
    """Return the advertisement in a peer record; empty if the value is absent or invalid."""
    with suppress(WireError):
        return _ADVERTISEMENT.decode(features.get(channels.NOTIFY), "receivers")
    return {}

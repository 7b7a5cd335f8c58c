"""Declare the keys and limits of a message or a stored row once; its encoder and its decoder follow from that.

    LEASE = Record(Lease, owner=Key("o", TEXT), ports=Key("p", list_of(PORT, 16), omits_default=True))
    LEASE.unpack(LEASE.pack(lease)) == lease

A `Codec` converts between a value and the plain values of `weave.wire`, which bounds the input before it is allocated.
Decoding skips unknown keys, and raises only `WireError`. Encoding checks nothing: `GossipTable` and `StoredTable`
decode each value before they write it.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Set
from dataclasses import MISSING, fields
from operator import attrgetter
from typing import Any, NamedTuple

from weave import wire
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import IPAddress, ip_address, parse_address, parse_ip_interface
from weave.wire import Plain, WireError


class Codec[T]:
    """The encoder and the decoder of one type. The decoder's second argument names the value in an error message."""

    def __init__(self, encode: Callable[[T], Plain], decode: Callable[[object, str], T]) -> None:
        self.encode = encode
        self.decode = decode

    def pack(self, value: T) -> bytes:
        """Encode a value as msgpack."""
        return wire.pack(self.encode(value))

    def unpack(self, data: bytes) -> T:
        """Decode msgpack within the default limits of `wire.unpack`."""
        return self.decode(wire.unpack(data), "the value")

    def convert[U](self, parse: Callable[[T], U], render: Callable[[U], T]) -> Codec[U]:
        """Return the codec of a derived type. `parse` rejects a value with `LocalError` or `ValueError`."""

        def decode(value: object, subject: str) -> U:
            try:
                return parse(self.decode(value, subject))
            except (LocalError, ValueError) as exc:
                raise WireError(str(exc)) from exc

        return Codec(lambda value: self.encode(render(value)), decode)

    def require(self, is_valid: Callable[[T], object], requirement: str) -> Codec[T]:
        """Return a codec that also rejects a value with the message "SUBJECT should be REQUIREMENT"."""

        def decode(value: object, subject: str) -> T:
            if not is_valid(decoded := self.decode(value, subject)):
                raise WireError(f"{subject} should be {requirement}")
            return decoded

        return Codec(self.encode, decode)


def _unchanged[T](value: T) -> T:
    return value


def integer(low: int = 0, high: int = wire.MAX_INTEGER) -> Codec[int]:
    """Declare an integer within bounds."""
    return Codec(_unchanged, lambda value, subject: wire.expect_int(value, subject, low, high))


def text(max_len: int = 255, *, truncates: bool = False) -> Codec[str]:
    """Declare printable text. With `truncates`, the encoder drops the characters over the limit."""
    return Codec(
        lambda value: value[:max_len] if truncates else value,
        lambda value, subject: wire.expect_str(value, subject, max_len=max_len),
    )


def binary(*, size: int | None = None, max_len: int = wire.MAX_MESSAGE_BYTES) -> Codec[bytes]:
    """Declare bytes of one size, or up to a limit."""
    return Codec(_unchanged, lambda value, subject: wire.expect_bytes(value, subject, size=size, max_len=max_len))


def one_of(choices: Collection[str]) -> Codec[Any]:
    """Declare one of some strings, or of some members of a `StrEnum`."""
    members = {str(choice): choice for choice in choices}
    return text().require(members.__contains__, f"one of {', '.join(members)}").convert(members.__getitem__, str)


def lenient(kind: type, fallback: Plain) -> Codec[Any]:
    """Declare a plain value that is never rejected: a missing value, or one of another type, means `fallback`."""
    return Codec(_unchanged, lambda value, _subject: value if isinstance(value, kind) else fallback)


def nullable[T](codec: Codec[T]) -> Codec[T | None]:
    """Declare a value that may be nil. A missing key counts as nil."""
    return Codec(
        lambda value: None if value is None else codec.encode(value),
        lambda value, subject: None if value is None else codec.decode(value, subject),
    )


def list_of[T](codec: Codec[T], max_len: int = wire.MAX_ITEMS, *, truncates: bool = False) -> Codec[tuple[T, ...]]:
    """Declare a list. With `truncates`, the encoder drops the items over the limit."""

    def decode(value: object, subject: str) -> tuple[T, ...]:
        return tuple([codec.decode(element, subject) for element in wire.expect_list(value, subject, max_len=max_len)])

    return Codec(lambda values: [*map(codec.encode, values[:max_len] if truncates else values)], decode)


def set_of[T](codec: Codec[T], max_len: int = wire.MAX_ITEMS) -> Codec[frozenset[T]]:
    """Declare a set, which is encoded as a sorted list."""
    return list_of(codec, max_len).convert(frozenset, sorted)  # type: ignore[arg-type]


def map_of[T](
    codec: Codec[T], *, keys: Codec[str] | None = None, max_len: int = wire.MAX_ITEMS
) -> Codec[Mapping[str, T]]:
    """Declare a map from text to values of one type. Without `keys`, any text is a valid key."""

    def decode(value: object, subject: str) -> Mapping[str, T]:
        body = wire.expect_map(value, subject)
        if len(body) > max_len:
            raise WireError(f"{len(body)} {subject} exceed the limit of {max_len}")
        return {keys.decode(key, subject) if keys else key: codec.decode(raw, subject) for key, raw in body.items()}

    return Codec(lambda values: {key: codec.encode(value) for key, value in values.items()}, decode)


def sort_map[T](values: Mapping[str, T]) -> Mapping[str, T]:
    """Return a map in the order of its keys."""
    return dict(sorted(values.items()))


def row(*columns: Codec[Any]) -> Codec[Any]:
    """Declare a tuple, which is encoded as a list with exactly these columns."""

    def encode(values: Iterable[object]) -> Plain:
        return [column.encode(value) for column, value in zip(columns, values, strict=True)]

    def decode(value: object, subject: str) -> tuple[object, ...]:
        cells = wire.expect_list(value, subject, size=len(columns))
        return tuple([column.decode(cell, subject) for column, cell in zip(columns, cells, strict=True)])

    return Codec(encode, decode)


def row_of[T](cls: Callable[..., T], /, **columns: Codec[Any]) -> Codec[T]:
    """Declare a value with several fields, which is encoded as a list of the fields in this order."""

    def decode(value: object, subject: str) -> dict[str, object]:
        cells = zip(columns.items(), wire.expect_list(value, subject, size=len(columns)), strict=True)
        return {field: column.decode(cell, field) for (field, column), cell in cells}

    return Codec[Any](row(*columns.values()).encode, decode).convert(lambda cells: cls(**cells), attrgetter(*columns))


class Key(NamedTuple):
    """The key and the type of one field of a `Record`."""

    name: str
    codec: Codec[Any]
    if_missing: Plain = None
    """The encoded value that a missing key stands for, if earlier releases lack the key."""
    omits_default: bool = False
    """The key is not written for the field's default, and a missing key means the default."""


class Record[T](Codec[T]):
    """A dataclass that is encoded as a map, with the keys in the order of their declaration."""

    def __init__(self, cls: type[T], /, *, keyless: Collection[str] = (), **keys: Key | Record[Any]) -> None:
        """Declare the key of each field. A field that is given a `Record` adds that record's keys to the same map.

        `keyless` lists the fields that are not encoded. Decoding resets them, unless `from_map` is given their values.
        Raise `LocalError` unless each field is declared exactly once, and each key is unique.
        """
        super().__init__(self.to_map, lambda value, _subject: self.from_map(value))
        self.cls = cls
        defaults = {
            field.name: field.default if field.default_factory is MISSING else field.default_factory()
            for field in fields(cls)  # type: ignore[arg-type]
        }
        self.key_names: list[str] = [
            name for key in keys.values() for name in (key.key_names if isinstance(key, Record) else [key.name])
        ]
        _check_declaration(cls.__name__, defaults.keys(), [*keys, *keyless], self.key_names)
        # Plain tuples, because the loops below are hot. An inlined record has no key name.
        self._keys = [
            (field, *(Key("", key) if isinstance(key, Record) else key), defaults[field]) for field, key in keys.items()
        ]

    def to_map(self, value: T) -> dict[str, Plain]:
        """Encode a value as a map."""
        body: dict[str, Plain] = {}
        for field, name, codec, _, omits_default, default in self._keys:
            field_value = getattr(value, field)
            if not name:
                body |= codec.encode(field_value)  # type: ignore[arg-type]
            elif not omits_default or field_value != default:
                body[name] = codec.encode(field_value)
        return body

    def from_map(self, value: object, /, **values: object) -> T:
        """Decode a map. `values` are keyless fields, such as those in the key of a gossip entry."""
        body = wire.expect_map(value, self.cls.__name__)
        for field, name, codec, if_missing, omits_default, _ in self._keys:
            if not omits_default or name in body:
                values[field] = codec.decode(body.get(name, if_missing) if name else body, field)
        try:
            return self.cls(**values)
        except LocalError as exc:
            raise WireError(str(exc)) from exc


def _check_declaration(record: str, field_names: Set[str], declared: list[str], key_names: list[str]) -> None:
    if undeclared := field_names - set(declared):
        raise LocalError(f"the field {record}.{min(undeclared)} has no key; declare one, or list it in `keyless`")
    if unknown := set(declared) - field_names:
        raise LocalError(f"{record} has no field {min(unknown)}")
    for kind, names in (("field", declared), ("key", key_names)):
        if duplicates := {name for name in names if names.count(name) > 1}:
            raise LocalError(f"the {kind} {min(duplicates)!r} of {record} is declared twice")


BOOL = Codec[bool](_unchanged, wire.expect_bool)
FLAG = lenient(bool, False)
COUNT = integer()
PORT = integer(0, MAX_PORT)
TEXT = text()
BYTES = binary()
IP = TEXT.convert(parse_address, str)
IP_INTERFACE = TEXT.convert(parse_ip_interface, str)
_IP_BYTES = BYTES.require(lambda packed: len(packed) in (4, 16), "4 or 16 bytes")
PACKED_IP: Codec[IPAddress] = _IP_BYTES.convert(ip_address, attrgetter("packed"))

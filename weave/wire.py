"""Encode mesh messages as msgpack, and strictly decode the messages received from peers.

Only plain values are allowed: nil, bool, int (64 bit), str, bytes, lists, and maps with string keys. Each value has
exactly one valid encoding. Decoding checks size, depth and counts before it allocates memory, and raises `WireError`
for everything else, such as floats and extension types.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgpack

from weave.errors import RemoteError

type Plain = bool | int | str | bytes | Sequence[Plain] | Mapping[str, Plain] | None
"""A value that can be encoded."""

MAX_MESSAGE_BYTES = 1 << 20
"""The maximum size of an encoded message. Larger gossip deltas are split by their sender."""
MAX_ITEMS = 1 << 14
"""The maximum number of items in a received list or map."""
MAX_DEPTH = 12
"""The maximum nesting depth of a message, counting the innermost values. Weave's messages need at most 6."""
MAX_INTEGER = (1 << 63) - 1
_SCALARS = frozenset({bool, int, str, bytes, type(None)})


class WireError(RemoteError):
    """Received bytes do not follow the protocol."""


def pack(value: Plain) -> bytes:
    """Encode a value as msgpack."""
    encoded = msgpack.packb(value, use_bin_type=True)
    assert isinstance(encoded, bytes)
    return encoded


def unpack(data: bytes, *, max_bytes: int = MAX_MESSAGE_BYTES, max_items: int = MAX_ITEMS) -> object:
    """Decode exactly one msgpack value of a supported type; raise `WireError` for anything else."""
    if len(data) > max_bytes:
        raise WireError(f"message of {len(data)} bytes is over the limit of {max_bytes}")
    try:
        # msgpack allocates a list before it reads the items, so a list must not claim more items than there are bytes.
        most = min(max_items, len(data))
        value: object = msgpack.unpackb(data, raw=False, strict_map_key=True, max_array_len=most, max_map_len=most)
    except (ValueError, TypeError, msgpack.exceptions.UnpackException, RecursionError) as exc:
        raise WireError(f"undecodable message: {type(exc).__name__}: {exc}") from exc
    if type(value) not in _SCALARS:
        _check_supported_types(value, MAX_DEPTH - 1)
    if msgpack.packb(value, use_bin_type=True) != data:
        raise WireError("message is not in canonical encoding: duplicate key, or oversized integer")
    return value


def _check_supported_types(value: object, depth: int) -> None:
    """Raise `WireError` for floats, extension types, non-string keys and excessive nesting."""
    if isinstance(value, dict):
        if any(type(key) is not str for key in value):
            raise WireError("message has a map key that is not a string")
        items: Iterable[object] = value.values()
    elif isinstance(value, list):
        items = value
    else:
        raise WireError(f"invalid message: it contains a {type(value).__name__}, an unsupported type")
    if depth == 0 and value:  # an empty list or map may be the innermost value
        raise WireError(f"message is nested deeper than {MAX_DEPTH} levels")
    for element in items:
        if type(element) not in _SCALARS:
            _check_supported_types(element, depth - 1)


def expect_int(value: object, subject: str, low: int = 0, high: int = MAX_INTEGER) -> int:
    """Return `value` if it is an integer within bounds and not a bool; otherwise raise `WireError` naming `subject`."""
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise WireError(f"{subject} should be an integer from {low} to {high}")
    return value


def expect_bool(value: object, subject: str) -> bool:
    """Return `value` if it is a bool; otherwise raise `WireError` naming `subject`."""
    if not isinstance(value, bool):
        raise WireError(f"{subject} should be true or false")
    return value


def expect_bytes(value: object, subject: str, *, size: int | None = None, max_len: int = MAX_MESSAGE_BYTES) -> bytes:
    """Return `value` if it is bytes of length `size`, or of length up to `max_len`; otherwise raise `WireError`."""
    if not isinstance(value, bytes) or len(value) > max_len or (size is not None and len(value) != size):
        raise WireError(f"{subject} should be {'up to ' + str(max_len) if size is None else size} bytes")
    return value


def expect_str(value: object, subject: str, *, max_len: int = 255) -> str:
    """Return `value` if it is printable text of at most `max_len` characters; otherwise raise `WireError`."""
    if not isinstance(value, str) or len(value) > max_len or not value.isprintable():
        raise WireError(f"{subject} should be printable text of up to {max_len} characters")
    return value


def expect_list(value: object, subject: str, *, size: int | None = None, max_len: int = MAX_ITEMS) -> list[object]:
    """Return `value` if it is a list of length `size`, or of length up to `max_len`; otherwise raise `WireError`."""
    if not isinstance(value, list) or len(value) > max_len or (size is not None and len(value) != size):
        raise WireError(f"{subject} should be a list of {'up to ' + str(max_len) if size is None else size} items")
    return value


def expect_map(value: object, subject: str) -> dict[str, object]:
    """Return `value` if it is a map with string keys; otherwise raise `WireError` naming `subject`."""
    if not isinstance(value, dict):
        raise WireError(f"{subject} should be a map")
    return value

"""Validate the type and size of fields in decoded JSON and YAML, and raise `ManifestError` for invalid ones.

As in Kubernetes, a null field counts as absent, but a label with a null value does not. If the caller lists the
known fields, an unknown field is an error, because ignoring it could make a policy match more than intended. Error
messages name the field by its path, and quote and truncate text from the input.
"""

import re
from collections.abc import Iterable, Mapping, Sequence

from weave.errors import RemoteError
from weave.model.containers.labels import MAX_VALUE_CHARACTERS

MAX_ITEMS = 10_000
"""The maximum number of list items or object keys. Few more fit into the API server's 1.5 MB object limit."""
MAX_PARTS = 200_000
"""The limit on the values in a policy after expanding YAML aliases, which can repeat a value a million times."""
MAX_TEXT_CHARACTERS = 4096
SHOWN_CHARACTERS = 64
_UNSAFE = re.compile(r"[^-a-z0-9.]")
MAX_NAME_CHARACTERS = 253
MAX_LABEL_KEY_CHARACTERS = 317
MAX_LABEL_VALUE_CHARACTERS = 63
"""Kubernetes' length limit for a label value in a selector. Containers outside Kubernetes may have longer values."""

Fields = Mapping[str, object]


class ManifestError(RemoteError):
    """A manifest, or a part of one, is invalid."""


def quote(value: object) -> str:
    """Quote an untrusted value for an error message, on one line and truncated."""
    shown = (
        repr(value[:SHOWN_CHARACTERS] if isinstance(value, str) else value)
        if _is_scalar(value)
        else _describe_type(value)
    )
    return shown if len(shown) <= SHOWN_CHARACTERS + 2 else f"{shown[:SHOWN_CHARACTERS]}..."


def _is_scalar(value: object) -> bool:
    """Return whether a value can be printed; Python cannot format an integer with thousands of digits."""
    return isinstance(value, str | float | bool) or (isinstance(value, int) and abs(value) < 1 << 64)


def _describe_type(value: object) -> str:
    match value:
        case None:
            return "null"
        case Mapping():
            return "an object"
        case list() | tuple():
            return "a list"
        case int():
            return "a very large number"
        case _:
            return "an unsupported value"


def expect_object(value: object, field_path: str, known_fields: Iterable[str] | None = None) -> Fields:
    """Return the non-null fields of an object; null counts as an empty object."""
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise ManifestError(f"{field_path} should be an object, not {quote(value)}")
    if len(value) > MAX_ITEMS:
        raise ManifestError(f"{field_path} has more than {MAX_ITEMS} fields")
    for key in value:
        if not isinstance(key, str):
            raise ManifestError(f"{field_path} has {quote(key)} as a field; field names must be strings")
        if known_fields is not None and key not in known_fields:
            raise ManifestError(f"{field_path} has the field {quote(key)}, which this version does not support")
    return {key: inner for key, inner in value.items() if inner is not None}


def null_field_names(value: object) -> list[str]:
    """Return the names of an object's null fields, which `expect_object` omits."""
    return [key for key, inner in value.items() if inner is None] if isinstance(value, Mapping) else []


def expect_list(value: object, field_path: str) -> Sequence[object]:
    """Return a list; null counts as an empty list."""
    if value is None:
        return ()
    if not isinstance(value, list | tuple):
        raise ManifestError(f"{field_path} should be a list, not {quote(value)}")
    if len(value) > MAX_ITEMS:
        raise ManifestError(f"{field_path} has more than {MAX_ITEMS} items")
    return value


def expect_text(value: object, field_path: str, max_len: int = MAX_TEXT_CHARACTERS) -> str:
    """Return a printable string; raise `ManifestError` for anything else."""
    if not isinstance(value, str):
        hint = "; put it in quotes" if isinstance(value, int | float) else ""
        raise ManifestError(f"{field_path} should be a string, not {quote(value)}{hint}")
    if len(value) > max_len:
        raise ManifestError(f"{field_path} has more than {max_len} characters")
    if not value.isprintable():
        raise ManifestError(f"{field_path} has unprintable characters: {quote(value)}")
    return value


def expect_int(value: object, field_path: str, low: int, high: int) -> int:
    """Return an integer in an inclusive range."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise ManifestError(f"{field_path} should be an integer, not {quote(value)}")
    if not low <= value <= high:
        raise ManifestError(f"{field_path} should be {low} to {high}, not {quote(value)}")
    return value


def expect_bool(value: object, field_path: str) -> bool:
    """Return a boolean; null counts as false."""
    if not isinstance(value, bool | None):
        raise ManifestError(f"{field_path} should be true or false, not {quote(value)}")
    return bool(value)


def parse_object_name(value: object, field_path: str) -> str:
    """Validate and return an object's name. Upper case is allowed, because names outside Kubernetes may use it."""
    name = expect_text(value, field_path, MAX_NAME_CHARACTERS)
    if not name:
        raise ManifestError(f"{field_path} is empty")
    return name


def sanitise_name(name: str) -> str:
    """Return the printable characters of an invalid name, for use in messages."""
    return _UNSAFE.sub("-", name[:MAX_NAME_CHARACTERS].lower()).strip("-.") or "nameless"


def parse_label_map(value: object, field_path: str, max_len: int = MAX_VALUE_CHARACTERS) -> dict[str, str]:
    """Return the labels of an object, sorted by key. As in Kubernetes, a null label value becomes an empty string."""
    read = {**expect_object(value, field_path), **dict.fromkeys(null_field_names(value), "")}
    for key, inner in read.items():
        parse_label_key(key, field_path)
        expect_text(inner, f"{field_path}[{quote(key)}]", max_len)
    return {key: str(read[key]) for key in sorted(read)}


def parse_label_key(value: object, field_path: str) -> str:
    """Return the key of a label."""
    key = expect_text(value, f"a key of {field_path}", MAX_LABEL_KEY_CHARACTERS)
    if not key:
        raise ManifestError(f"{field_path} has an empty key")
    return key


def check_nested_value_limit(value: object, field_path: str) -> None:
    """Raise `ManifestError` if an object has too many nested values; this bounds the cost of parsing it."""
    parts = 0
    waiting = [value]
    while waiting:
        inner = waiting.pop()
        parts += 1
        if parts > MAX_PARTS or len(waiting) > MAX_PARTS:
            raise ManifestError(f"{field_path} has more than {MAX_PARTS} parts (nested values), which is the limit")
        if isinstance(inner, Mapping):
            waiting.extend(inner.values())
        elif isinstance(inner, list | tuple):
            waiting.extend(inner)


def expect_exactly_one_field(value: object, field_path: str, known_fields: Sequence[str]) -> tuple[str, object]:
    """Return the name and value of the one field that is set; exactly one of `known_fields` must be set."""
    read = expect_object(value, field_path, known_fields)
    if len(read) != 1:
        have = " and ".join(sorted(read)) or "none of them"
        raise ManifestError(f"{field_path} should have exactly one of {', '.join(known_fields)}; it has {have}")
    return next(iter(read.items()))

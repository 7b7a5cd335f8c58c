"""Parse the arguments of a request (query, form or JSON) and check them against the fields of the operation.

An invalid argument is refused with a message that names the field (`LocalError`, 400). An unknown argument is refused
too: an option that is silently ignored is worse than an error. `weave.api.server.body_limit` has already limited the
body's size.
"""

import json
from collections.abc import Mapping
from typing import NoReturn
from urllib.parse import parse_qsl, unquote

from weave.api.server.operations import ArgumentSpec, ArgumentType, Operation, Value
from weave.errors import LocalError
from weave.model.durations import parse_duration

MAX_TEXT = 1024
"""The maximum length of a text argument; enough for any valid name, path or address."""
MAX_FIELDS = 256
FORM = "application/x-www-form-urlencoded"
JSON = "application/json"

_FLAGS = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False, "": True}
"""The values of a flag in a query; `?replace` alone means true."""


def decode_path_parameters(parameters: Mapping[str, str]) -> dict[str, str]:
    """Decode the parameters in a request's URL path. A percent-encoded slash stays within its parameter."""
    return {name: _validate_text(name, _percent_decode(name, value)) for name, value in parameters.items()}


def _percent_decode(name: str, text: str) -> str:
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError as exc:
        raise LocalError(f"{name!r} in the URL path is invalid: {exc}") from exc


def read_arguments(operation: Operation, query: bytes, content_type: str, body: bytes) -> dict[str, Value]:
    """Parse the fields of a request; raise `LocalError` if a field is invalid for the operation."""
    fields = {field.name: field for field in operation.all_argument_specs}
    given = _parse_urlencoded(fields, query)
    in_body = {} if operation.takes_raw_body else _parse_body(fields, content_type, body)
    for name, value in in_body.items():
        if name in given:
            raise LocalError(f"{name!r} is given twice, in the query and in the body")
        given[name] = value
    missing = [field.name for field in operation.all_argument_specs if field.required and field.name not in given]
    if missing:
        raise LocalError(f"cannot {operation.lowercase_summary}: the request needs {', '.join(missing)}")
    return given


def _parse_body(fields: Mapping[str, ArgumentSpec], content_type: str, body: bytes) -> dict[str, Value]:
    kind = content_type.partition(";")[0].strip().lower()
    if not body:
        return {}
    if kind == FORM:
        return _parse_urlencoded(fields, body)
    if kind in (JSON, ""):
        return _parse_json_body(fields, body)
    raise LocalError(f"the request's Content-Type must be {JSON} or {FORM}, not {kind}")


def _parse_urlencoded(fields: Mapping[str, ArgumentSpec], encoded: bytes) -> dict[str, Value]:
    """Parse a query or form (`name=value&name=value`). A list field repeats its name."""
    given: dict[str, Value] = {}
    for name, text in _split_urlencoded(encoded):
        field = _require_argument_spec(fields, name)
        if field.type is ArgumentType.TEXTS:
            before = given.get(name, ())
            assert isinstance(before, tuple)
            given[name] = (*before, _validate_text(name, text))
        elif name in given:
            raise LocalError(f"{name!r} is given twice")
        else:
            given[name] = _parse_text_value(field, text)
    return given


def _split_urlencoded(encoded: bytes) -> list[tuple[str, str]]:
    try:
        return parse_qsl(encoded.decode("ascii"), keep_blank_values=True, max_num_fields=MAX_FIELDS, errors="strict")
    except ValueError as exc:  # includes UnicodeDecodeError
        raise LocalError(f"cannot parse the query string or form data: {exc}") from exc


def _parse_text_value(field: ArgumentSpec, text: str) -> Value:
    match field.type:
        case ArgumentType.FLAG:
            if text.lower() not in _FLAGS:
                raise LocalError(f"{field.name!r} should be true or false, not {text!r}")
            return _FLAGS[text.lower()]
        case ArgumentType.NUMBER:
            if not (text.isascii() and text.isdecimal()) or len(text) > len(str(field.maximum)):
                raise LocalError(f"{field.name!r} should be a number from {field.minimum} to {field.maximum}")
            return _validate_number(field, int(text))
        case ArgumentType.DURATION:
            return parse_duration(text, field.name, minimum_s=field.minimum, maximum_s=field.maximum)
        case _:
            return _validate_text(field.name, text)


def _parse_json_body(fields: Mapping[str, ArgumentSpec], body: bytes) -> dict[str, Value]:
    try:
        document = json.loads(
            body.decode("utf-8"), parse_constant=_refuse_nan_and_infinity, object_pairs_hook=_refuse_duplicate_keys
        )
    except (ValueError, RecursionError) as exc:
        raise LocalError(f"the request body is not JSON: {exc}") from exc
    if not isinstance(document, dict):
        raise LocalError("the body should be a JSON object")
    return {
        name: _parse_json_value(_require_argument_spec(fields, name), value)
        for name, value in document.items()
        if value is not None
    }


def _refuse_nan_and_infinity(text: str) -> NoReturn:
    raise ValueError(f"{text} is not JSON")


def _refuse_duplicate_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    unique = dict(pairs)
    if len(unique) != len(pairs):
        raise ValueError("duplicate key in a JSON object")
    return unique


def _parse_json_value(field: ArgumentSpec, value: object) -> Value:
    match field.type, value:
        case (ArgumentType.TEXT, str()):
            return _validate_text(field.name, value)
        case (ArgumentType.FLAG, bool()):
            return value
        case (ArgumentType.NUMBER, int()) if not isinstance(value, bool):
            return _validate_number(field, value)
        case (ArgumentType.DURATION, int() | str()):
            return _parse_text_value(field, str(value))
        case (ArgumentType.TEXTS, list()) if len(value) <= MAX_FIELDS and all(
            isinstance(element, str) for element in value
        ):
            return tuple(_validate_text(field.name, element) for element in value)
        case _:
            raise LocalError(f"{field.name!r} should be a {_JSON_WORDS[field.type]}")


_JSON_WORDS = {
    ArgumentType.TEXT: "string",
    ArgumentType.FLAG: "flag, true or false",
    ArgumentType.NUMBER: "whole number",
    ArgumentType.DURATION: 'whole number of seconds, or a string such as "5m"',
    ArgumentType.TEXTS: f"list of up to {MAX_FIELDS} strings",
}


def _require_argument_spec(fields: Mapping[str, ArgumentSpec], name: str) -> ArgumentSpec:
    if name not in fields:
        known = ", ".join(fields) or "nothing"
        raise LocalError(f"{name[:64]!r} is not a field of this request; the valid fields are: {known}")
    return fields[name]


def _validate_text(name: str, text: str) -> str:
    if not text.isprintable() or len(text) > MAX_TEXT:
        raise LocalError(f"{name!r} is invalid: use at most {MAX_TEXT} printable characters")
    return text


def _validate_number(field: ArgumentSpec, number: int) -> int:
    if not field.minimum <= number <= field.maximum:
        raise LocalError(f"{field.name!r} should be from {field.minimum} to {field.maximum}")
    return number

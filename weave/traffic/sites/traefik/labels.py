"""Parse `traefik.*` labels into the format of Traefik's file and HTTP providers.

Traefik rejects a whole document for one unknown option or invalid value. So each label is checked against
`schema.json`, which `scripts/traefik_schema.py` extracts from Traefik. No code knows a single option. In the schema:

    "text", "bool", "int64", "duration", ...   a value of that type; "any" is the configuration of a plugin
    ["text"]                                   a comma-separated list
    [{...}]                                    a list of sections, as in `domains[0].main`
    {"rule": ...}                              a section; "*" stands for any name, and "" allows `tls=true`

Values stay text, which Traefik converts. An error names the label and never its value, which may be a secret.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from importlib.resources import files
from typing import Any

from weave.errors import LocalError
from weave.model.containers.labels import TRAEFIK_CONFIG_PREFIXES
from weave.model.go_booleans import FALSE, TRUE

type Options = dict[str, Any]
type Schema = str | list[Schema] | Mapping[str, Schema]

OLDEST_SCHEMA = "schema-2.11.json"
"""The options of the oldest supported Traefik."""
MAX_KEY_CHARACTERS = 255
MAX_SEGMENTS = 16
"""Traefik's own options have at most 8 segments. Those of plugins may have more."""
MAX_DURATION_S = 9e9
"""Go stores a duration as 63 bits of nanoseconds."""
LIST_SEPARATOR = "\N{BOX DRAWINGS DOUBLE VERTICAL}"
"""Traefik's decoder joins the elements of a list with this character."""
_SEGMENT = re.compile(r"([\w$+-]+)(\[[0-9]{1,3}\])?", re.ASCII)
_INTEGER = re.compile(r"[+-]?[0-9]{1,20}")
_DURATION_TERM = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?)(ns|us|µs|ms|s|m|h)")
_UNIT_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}


class LabelError(LocalError):
    """A label that Traefik would reject."""

    def __init__(self, label: str, reason: str) -> None:
        super().__init__(f"the label {label[:MAX_KEY_CHARACTERS]!r} {reason}")


@dataclass(slots=True)
class _Node:
    """One segment of the labels' keys. Traefik compares segments without regard to case."""

    name: str
    label: str
    """The first label that has this segment."""
    value: str = ""
    children: dict[str, _Node] = field(default_factory=dict)


@cache
def load_schema(name: str = "schema.json") -> Mapping[str, Schema]:
    """Return the options that Traefik accepts as labels."""
    schema: Options = json.loads(files(__package__).joinpath(name).read_bytes())
    del schema["http"]["models"]  # internal to Traefik
    return schema


def parse_labels(labels: Iterable[tuple[str, str]]) -> Options:
    """Return the dynamic configuration in a container's labels; raise `LabelError` if a label is invalid."""
    root = _Node("traefik", "traefik")
    for key, value in sorted(labels):
        if key.lower().startswith(TRAEFIK_CONFIG_PREFIXES):
            _insert(root, key, value)
    return _convert_children(root, load_schema())


def list_newer_options(config: Options) -> tuple[str, ...]:
    """Return the options in parsed labels that Traefik 2.11 lacks, sorted, and with `*` for each name."""
    return tuple(sorted({*_list_missing_options(config, load_schema(OLDEST_SCHEMA), "traefik")})) if config else ()


def _list_missing_options(value: object, schema: Schema | None, path: str) -> Iterator[str]:
    """Yield the innermost options, because each release may add some to a section."""
    if isinstance(value, dict) and value and schema != "any":
        for key, child in value.items():
            known = schema if isinstance(schema, Mapping) else {}
            name = "*" if "*" in known else key
            yield from _list_missing_options(child, known.get(name), f"{path}.{name}")
    elif schema is None or (isinstance(schema, Mapping) and "" not in schema):
        yield path


def _insert(root: _Node, key: str, value: str) -> None:
    segments = key.split(".")[1:]
    if len(key) > MAX_KEY_CHARACTERS or len(segments) > MAX_SEGMENTS:
        raise LabelError(key, "has too long a name")
    if LIST_SEPARATOR in value or not re.sub("[\t\r\n]", "", value).isprintable():
        raise LabelError(key, "has a character that Traefik cannot read")
    node = root
    for segment in segments:
        match = _SEGMENT.fullmatch(segment)
        if match is None:
            raise LabelError(key, "has an invalid name; use letters, digits, - and _ between the dots")
        for name in filter(None, match.groups()):
            node = node.children.setdefault(name.lower(), _Node(name, key))
    node.value = value


def _convert(node: _Node, schema: Schema) -> object:
    if schema == "any":
        return _convert_plugin_option(node)
    if isinstance(schema, Mapping):
        return _convert_section(node, schema)
    if isinstance(schema, list) and isinstance(schema[0], Mapping):
        return [_convert(child, schema[0]) for child in _list_elements(node)]
    if node.children:
        raise LabelError(next(iter(node.children.values())).label, "is not an option of Traefik")
    if isinstance(schema, list):
        return [element.strip() for element in node.value.split(",")] if node.value else ""
    is_valid, expected = _SCALARS[schema]
    if not is_valid(node.value):
        raise LabelError(node.label, f"must be {expected}")
    return node.value


def _convert_section(node: _Node, schema: Mapping[str, Schema]) -> object:
    if "" in schema and node.value.lower() not in ("", "true"):
        return "false"
    if "" not in schema and not node.children:
        raise LabelError(node.label, "names a section of Traefik's configuration, not an option")
    return _convert_children(node, schema)


def _convert_children(node: _Node, schema: Mapping[str, Schema]) -> Options:
    options = {}
    for key, child in node.children.items():
        if key in schema:
            options[key] = _convert(child, schema[key])
        elif "*" in schema and not _is_index(key):
            options[child.name] = _convert(child, schema["*"])
        else:
            raise LabelError(child.label, "is not an option of Traefik")
    return options


def _convert_plugin_option(node: _Node) -> object:
    if not node.children:
        return node.value
    if not any(map(_is_index, node.children)):
        return _convert_children(node, {"*": "any"})
    elements = [_convert_plugin_option(child) for child in _list_elements(node)]
    if len(set(map(type, elements))) > 1:
        raise LabelError(node.label, "is in a list that mixes values and sections")
    return elements


def _list_elements(node: _Node) -> list[_Node]:
    if not node.children or not all(map(_is_index, node.children)):
        raise LabelError(node.label, f"needs an index, as in {node.name}[0]")
    return [node.children[index] for index in sorted(node.children, key=lambda index: int(index[1:-1]))]


def _is_index(name: str) -> bool:
    return name.startswith("[")


def _is_integer(limit: float, text: str) -> bool:
    return _INTEGER.fullmatch(text) is not None and abs(int(text)) < limit


def _is_duration(text: str) -> bool:
    """Return whether Traefik reads the text as a duration: seconds, or Go's syntax, such as `1m30s`."""
    unsigned = text[1:] if text.startswith(("+", "-")) else text
    if not unsigned or _DURATION_TERM.sub("", unsigned):
        return _is_integer(MAX_DURATION_S, text)
    return sum(float(count) * _UNIT_S[unit] for count, unit in _DURATION_TERM.findall(unsigned)) < MAX_DURATION_S


_SCALARS: Mapping[str, tuple[Callable[[str], bool], str]] = {
    "text": (lambda _text: True, "text"),
    "bool": ((TRUE | FALSE).__contains__, "true or false"),
    "int64": (partial(_is_integer, 1 << 63), "an integer"),
    "duration": (_is_duration, "a duration, such as 30s"),
}

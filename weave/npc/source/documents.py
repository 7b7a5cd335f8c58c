"""Decode YAML and JSON files into plain values. No I/O.

The decoder handles byte order marks, UTF-16 and multiple documents. A duplicate key is an error that names the line,
because one of the values would be ignored. Merge keys (`<<`) and aliases are bounded, because a few lines of YAML can
expand to a million values. Dates stay strings, as in kubectl.
"""

import json
import re
from collections.abc import Iterator

import yaml

from weave.npc.policy.parsing.fields import MAX_PARTS, ManifestError, quote
from weave.system.text_files import TextEncodingError, decode_text

SHOWN_CHARACTERS = 300
_MERGE = "tag:yaml.org,2002:merge"
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[{}\[\]]', re.DOTALL)


def decode_manifest_text(data: bytes) -> str:
    """Return the text of a file; raise `ManifestError` if its encoding is not supported."""
    try:
        return decode_text(data)
    except TextEncodingError as exc:
        raise ManifestError(str(exc.strerror)) from exc


def read_documents(text: str, *, is_json: bool) -> Iterator[object]:
    """Yield every document of a file; raise a one-line `ManifestError` for a syntax error."""
    try:
        yield from _read_json(text) if is_json else yaml.load_all(text, Loader=_StrictYamlLoader)
    except yaml.MarkedYAMLError as exc:
        mark = exc.problem_mark or exc.context_mark
        where = f"line {mark.line + 1}: " if mark else ""
        raise ManifestError(
            _shorten_to_one_line(f"{where}{exc.problem or exc.context}{_yaml_syntax_hint(text)}")
        ) from exc
    except yaml.reader.ReaderError as exc:
        character = exc.character if isinstance(exc.character, int) else ord(exc.character[:1] or "\0")
        raise ManifestError(f"YAML does not allow the character U+{character:04X}; remove it") from exc
    except (ValueError, RecursionError, yaml.YAMLError) as exc:
        raise ManifestError(_shorten_to_one_line(str(exc) or "the file is nested too deeply")) from exc


def _shorten_to_one_line(text: str) -> str:
    return " ".join(text.split())[:SHOWN_CHARACTERS]


def _yaml_syntax_hint(text: str) -> str:
    if "{{" in text:
        return "; this is a template: render it first, for example with `helm template`"
    return "; indent with spaces, not with tabs" if "\n\t" in text else ""


# JSON


def _read_json(text: str) -> Iterator[object]:
    """Yield the concatenated JSON values of a file."""
    decoder = json.JSONDecoder(object_pairs_hook=lambda pairs: _refuse_duplicate_keys(pairs, text))
    position = _skip_space(text, 0)
    while position < len(text):
        try:
            value, end = decoder.raw_decode(text, position)
        except json.JSONDecodeError as exc:
            raise ManifestError(f"line {exc.lineno}: {exc.msg}") from exc
        yield value
        position = _skip_space(text, end)


def _skip_space(text: str, position: int) -> int:
    while position < len(text) and text[position].isspace():
        position += 1
    return position


def _refuse_duplicate_keys(pairs: list[tuple[str, object]], text: str) -> dict[str, object]:
    mapping = dict(pairs)
    if len(mapping) < len(pairs):
        raise ManifestError(_duplicate_key_message(*_find_duplicate_key(text)))
    return mapping


def _duplicate_key_message(key: object, line: int) -> str:
    return f"line {line}: the key {quote(key)} appears twice; remove one of them"


def _find_duplicate_key(text: str) -> tuple[str, int]:
    """Return the first duplicate key in a JSON text, and its line."""
    keys: list[set[str]] = []
    for token in _JSON_TOKEN.finditer(text):
        match token.group()[0]:
            case "{" | "[":
                keys.append(set())
            case "}" | "]":
                keys.pop()
            case _ if text.startswith(":", _skip_space(text, token.end())):
                key = str(json.loads(token.group(), strict=False))
                if key in keys[-1]:
                    return key, text.count("\n", 0, token.start()) + 1
                keys[-1].add(key)
    raise AssertionError("expected a duplicate key in the JSON text, but found none")


# YAML


class _StrictYamlLoader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]  # chosen at run time
    """Read YAML with unique keys and bounded merge keys."""

    def __init__(self, stream: str) -> None:
        super().__init__(stream)
        self._flattened_mappings: dict[int, yaml.MappingNode] = {}
        """The mappings that are resolved or being resolved. They are kept alive so that their ids stay unique."""
        self._merged_key_count = 0

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        """Resolve YAML merge keys. Explicit keys override merged keys, and earlier merges override later merges."""
        if id(node) in self._flattened_mappings:
            return
        self._flattened_mappings[id(node)] = node
        own = [(key, value) for key, value in node.value if key.tag != _MERGE]
        _require_unique_keys(own)
        known = {(key.tag, key.value) for key, _ in own if isinstance(key, yaml.ScalarNode)}
        for key, value in node.value:
            for source in self._mappings_to_merge(value) if key.tag == _MERGE else ():
                own += [
                    (inner, what)
                    for inner, what in source.value
                    if isinstance(inner, yaml.ScalarNode) and (inner.tag, inner.value) not in known
                ]
                known |= {(inner.tag, inner.value) for inner, _ in source.value if isinstance(inner, yaml.ScalarNode)}
        node.value = own

    def _mappings_to_merge(self, value: yaml.Node) -> Iterator[yaml.MappingNode]:
        for source in value.value if isinstance(value, yaml.SequenceNode) else [value]:
            if not isinstance(source, yaml.MappingNode):
                raise ManifestError(f"line {value.start_mark.line + 1}: a merge key (<<) should refer to a mapping")
            self.flatten_mapping(source)
            self._merged_key_count += len(source.value)
            if self._merged_key_count > MAX_PARTS:
                raise ManifestError(f"the merge keys (<<) expand to more than {MAX_PARTS} parts, which is the limit")
            yield source


def _require_unique_keys(pairs: list[tuple[yaml.Node, yaml.Node]]) -> None:
    seen = set()
    for key, _ in pairs:
        if isinstance(key, yaml.ScalarNode):
            if (key.tag, key.value) in seen:
                raise ManifestError(_duplicate_key_message(key.value, key.start_mark.line + 1))
            seen.add((key.tag, key.value))


_StrictYamlLoader.add_constructor("tag:yaml.org,2002:timestamp", _StrictYamlLoader.construct_yaml_str)

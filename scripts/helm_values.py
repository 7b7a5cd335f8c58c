"""Read the documented values of the Helm chart from its values.yaml, for scripts/reference.py.

A comment documents the key on the next line, with all keys below that key.
"""

import json
from collections.abc import Iterator

import yaml


def documented_values(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the dotted name, the comment and the default of each value. Exit if a value has no comment."""
    yield from _walk(yaml.compose(text, yaml.SafeLoader), text.splitlines(), prefix="")


def _walk(mapping: yaml.MappingNode, lines: list[str], prefix: str) -> Iterator[tuple[str, str, str]]:
    for key, value in mapping.value:
        name = prefix + key.value
        if comment := _comment_above(lines, key.start_mark.line):
            yield name, comment, json.dumps(yaml.safe_load(yaml.serialize(value)))
        elif isinstance(value, yaml.MappingNode) and value.value:
            yield from _walk(value, lines, prefix=f"{name}.")
        else:
            raise SystemExit(f"the Helm value {name} has no comment in values.yaml")


def _comment_above(lines: list[str], index: int) -> str:
    start = index
    while start > 0 and lines[start - 1].lstrip().startswith("#"):
        start -= 1
    return " ".join(line.lstrip(" #") for line in lines[start:index])

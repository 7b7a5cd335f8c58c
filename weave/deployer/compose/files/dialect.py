"""Read Compose's YAML, and rewrite it so that it means the same to every Compose from 2.26 to 5. No I/O.

Compose's JSON output is no alternative: it omits `models`, and a ulimit of 0.
"""

import json
from collections.abc import Callable, Collection, Iterator
from typing import Any

import yaml
from yaml.composer import Composer

RESOURCE_SECTIONS = ("networks", "volumes", "configs", "secrets", "models")


class _SourceLoader(Composer, yaml.CBaseLoader):  # type: ignore[misc]  # PyYAML has no types
    """Accepts what Compose does: libyaml allows a tab before a comment, and an anchor's name may be used again."""

    def __init__(self, text: str) -> None:
        yaml.CBaseLoader.__init__(self, text)
        Composer.__init__(self)

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        event = self.peek_event()
        if isinstance(event, yaml.NodeEvent) and not isinstance(event, yaml.AliasEvent):
            self.anchors.pop(event.anchor, None)
        return super().compose_node(parent, index)


class _RenderedLoader(yaml.CSafeLoader):  # type: ignore[misc]  # PyYAML has no types
    """Reads `=`, `<<` and dates as the strings that Compose means."""


for _tag in ("value", "merge", "timestamp"):
    _RenderedLoader.add_constructor(f"tag:yaml.org,2002:{_tag}", yaml.SafeLoader.construct_yaml_str)


def load_source(text: str) -> Iterator[object]:
    """Yield the documents of an operator's file, with only strings, lists and dicts; raise `yaml.YAMLError`."""
    yield from yaml.load_all(text, _SourceLoader)


def load_rendered(text: str) -> dict[str, Any]:
    """Parse the output of `docker compose config`."""
    model: dict[str, Any] = yaml.load(text, _RenderedLoader)  # noqa: S506  # a safe loader
    return model


def find_values(node: object, key: str) -> list[object]:
    """Return the values of a key at any depth, also in anchors."""
    own = [node[key]] if isinstance(node, dict) and key in node else []
    return own + [value for child in _list_children(node) for value in find_values(child, key)]


def list_strings(node: object) -> Iterator[str]:
    """Yield the strings of a node at any depth."""
    if isinstance(node, str):
        yield node
    for child in _list_children(node):
        yield from list_strings(child)


def _list_children(node: object) -> Collection[object]:
    if isinstance(node, dict):
        return node.values()
    return node if isinstance(node, list) else ()


def expand_env_files(model: dict[str, Any], home: str) -> str:
    """Return an override file that expands the `~` of each `env_file`, as Compose does only with path resolution."""
    lines = ["services:"]
    for name, service in model["services"].items():
        files = [file if isinstance(file, dict) else {"path": file} for file in service.get("env_file", ())]
        for file in files:
            if file["path"].startswith("~/"):
                file["path"] = home + file["path"].removeprefix("~")
        lines.append(f"  {json.dumps(name)}: {{env_file: !override {json.dumps(files, ensure_ascii=False)}}}")
    return "\n".join(lines)


def normalize(model: dict[str, Any], *, creates_host_path_by_default: Callable[[], bool]) -> None:
    """Rewrite the services of a rendered model in place."""
    services = model["services"].values()
    binds = [mount["bind"] for service in services for mount in service.get("volumes", ()) if "bind" in mount]
    if implicit := [bind for bind in binds if "create_host_path" not in bind]:
        default = creates_host_path_by_default()
        for bind in implicit:
            bind["create_host_path"] = default
    for service in services:
        service.pop("label_file", None)  # Compose has merged it into the labels
        if service.get("memswap_limit") == "-1":
            service["memswap_limit"] = -1
        if "devices" in service:
            service["devices"] = list(map(_shorten_device, service["devices"]))
        for reference in (*service.get("configs", ()), *service.get("secrets", ())):
            if isinstance(reference.get("mode"), str):
                reference["mode"] = int(reference["mode"], 8)  # Compose 2.26 would read "0400" as decimal


def _shorten_device(device: str | dict[str, str]) -> str:
    if isinstance(device, str):
        return device
    return ":".join((device["source"], device.get("target", device["source"]), device.get("permissions", "rwm")))

"""Read Compose's output, and rewrite it so that it means the same to every Compose from 2.26 to 5. No I/O.

Only the JSON output has exact strings. The YAML output drops line breaks and indentation, and leaves long hexadecimal
numbers unquoted.
"""

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import yaml
from yaml.composer import Composer

RESOURCE_SECTIONS = ("networks", "volumes", "configs", "secrets", "models")
_MODELS_SECTION = re.compile(r"^models:\n(?:(?: .*)?\n)+", re.MULTILINE)
_SPECIAL_IN_YAML = re.compile(r"[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
"""JSON allows these characters in a string, whereas YAML rejects them, or folds them as line breaks."""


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


def load_source(text: str) -> Iterator[object]:
    """Yield the documents of an operator's file, with only strings, lists and dicts; raise `yaml.YAMLError`."""
    yield from yaml.load_all(text, _SourceLoader)


def load_models(rendered_yaml: str) -> dict[str, Any]:
    """Return the section `models`, which the JSON output omits up to Compose 5.5."""
    section = _MODELS_SECTION.search(rendered_yaml)
    if section is None:
        return {}
    models: dict[str, Any] = yaml.load(section[0], _SourceLoader)["models"]  # noqa: S506  # it builds only strings
    for model in models.values():
        if "context_size" in model:
            model["context_size"] = int(model["context_size"])
    return models


def format_model(model: Mapping[str, Any]) -> str:
    """Return the text of a Compose file: JSON that Compose's YAML parser reads exactly."""
    text = json.dumps(model, indent=1, ensure_ascii=False)  # YAML has no surrogate pairs
    return _SPECIAL_IN_YAML.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def list_container_specs(service: Mapping[str, Any]) -> list[Any]:
    """Return a service and its `pre_start` hooks. Since Compose 5.6, a hook can have most keys of a service."""
    return [service, *service.get("pre_start", ())]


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
    """Rewrite a rendered model in place."""
    for section in model.keys() & {"services", *RESOURCE_SECTIONS}:
        model[section] = _unescape_keys(model[section])
    for network in model.get("networks", {}).values():
        _omit_empty(network, "ipam")
    containers = [container for service in model["services"].values() for container in list_container_specs(service)]
    binds = [mount["bind"] for container in containers for mount in container.get("volumes", ()) if "bind" in mount]
    if implicit := [bind for bind in binds if "create_host_path" not in bind]:
        default = creates_host_path_by_default()
        for bind in implicit:
            bind["create_host_path"] = default
    for container in containers:
        _normalize_container(container)


def _normalize_container(container: dict[str, Any]) -> None:
    container.pop("label_file", None)  # Compose has merged it into the labels
    for key in ("command", "entrypoint"):
        if container.get(key, ()) is None:
            del container[key]
    _omit_empty(container.get("deploy", {}), "placement", "resources")
    for name, limit in container.get("ulimits", {}).items():
        if isinstance(limit, dict):
            container["ulimits"][name] = {"soft": 0, "hard": 0, **limit}  # the JSON output omits a 0
    if container.get("memswap_limit") == "-1":
        container["memswap_limit"] = -1
    if "devices" in container:
        container["devices"] = list(map(_shorten_device, container["devices"]))
    for reference in (*container.get("configs", ()), *container.get("secrets", ())):
        if isinstance(reference.get("mode"), str):
            reference["mode"] = int(reference["mode"], 8)  # Compose 2.26 would read "0400" as decimal


def _omit_empty(node: dict[str, Any], *keys: str) -> None:
    for key in keys:
        if node.get(key) == {}:
            del node[key]


def _unescape_keys(node: Any) -> Any:
    """Undo the doubling of each `$` in keys, because Compose interpolates only values."""
    if isinstance(node, dict):
        return {key.replace("$$", "$"): _unescape_keys(value) for key, value in node.items()}
    return list(map(_unescape_keys, node)) if isinstance(node, list) else node


def _shorten_device(device: str | dict[str, str]) -> str:
    if isinstance(device, str):
        return device
    return ":".join((device["source"], device.get("target", device["source"]), device.get("permissions", "rwm")))

"""Cut the Compose file of one host out of a project, and decide which files the host gets. No I/O.

A host's file has only that host's services, and the networks, volumes, configs and secrets that they use. A copy is
named by its digest, so an upload never changes a file that a running container has mounted.
"""

import hashlib
import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, replace
from pathlib import PurePath
from typing import Any

from weave.deployer.compose.files.dialect import list_container_specs
from weave.deployer.compose.project import Model, Project, unescape
from weave.errors import LocalError

COPIES = ".weave/files"
"""The directory of the copies, relative to the project's directory on the host."""
DIGEST_LABEL = "x-weave.files"
"""Changes with a service's configs and secrets, which Compose's own configuration hash does not cover."""
_SECCOMP = re.compile(r"seccomp[=:](?!(?:unconfined|builtin)$)(.+)")
_FILE_SECTIONS = ("configs", "secrets")


@dataclass(frozen=True, slots=True)
class LocalPath:
    """What the source of a mount, a config or a secret is on the operator's machine."""

    absolute: PurePath
    resolved: PurePath
    """The absolute path without symbolic links."""
    is_file: bool
    is_directory: bool
    has_files: bool = False
    """A directory has more than placeholders such as `.gitkeep`."""


@dataclass(frozen=True, slots=True)
class FileUse:
    """A path that a service mounts."""

    service: str
    source: str
    """The path as the Compose file has it."""
    slot: str
    """Identifies the use within its service: a mount's target, `configs/KEY`, `secrets/KEY` or `seccomp`.

    The slot of a hook ends with the hook's number, as in `/data#1`.
    """
    is_writable: bool = False
    creates_directory: bool = False
    """Docker creates the source if the host lacks it."""

    @property
    def key(self) -> str:
        """Return the identity of the use in its project, `SERVICE:SLOT`."""
        return f"{self.service}:{self.slot}"

    @property
    def is_bind_mount(self) -> bool:
        """Return False for a config, a secret or a seccomp profile."""
        return self.slot.startswith("/")


@dataclass(frozen=True, slots=True)
class VariableFile:
    """A config or a secret whose content is an environment variable. Each owner and mode needs its own copy."""

    variable: str
    uid: int
    gid: int
    mode: int


def list_file_uses(model: Model, services: Collection[str]) -> Iterator[FileUse]:
    """Yield the bind mounts, and the files of the configs, secrets and seccomp profiles, of services and hooks."""
    for name in services:
        service, *hooks = list_container_specs(model["services"][name])
        yield from _list_container_uses(model, name, service)
        for number, hook in enumerate(hooks, 1):
            yield from (replace(use, slot=f"{use.slot}#{number}") for use in _list_container_uses(model, name, hook))


def _list_container_uses(model: Model, name: str, container: Model) -> Iterator[FileUse]:
    for mount in container.get("volumes", ()):
        if mount["type"] == "bind":
            yield FileUse(
                name,
                unescape(mount["source"]),
                unescape(mount["target"]),
                is_writable=not mount.get("read_only"),
                creates_directory=mount.get("bind", {}).get("create_host_path", True),
            )
    for section, reference, definition in _list_configs_and_secrets(model, container):
        if "file" in definition:
            yield FileUse(name, unescape(definition["file"]), f"{section}/{reference['source']}")
    for match in filter(None, map(_SECCOMP.fullmatch, container.get("security_opt", ()))):
        yield FileUse(name, unescape(match[1]), "seccomp")


def list_variable_files(model: Model, services: Collection[str]) -> set[VariableFile]:
    """Return the configs and secrets of some services that take their content from a variable."""
    return {
        _parse_variable_file(reference, definition)
        for name in services
        for container in list_container_specs(model["services"][name])
        for _, reference, definition in _list_configs_and_secrets(model, container)
        if "environment" in definition
    }


def _parse_variable_file(reference: Model, definition: Model) -> VariableFile:
    try:
        uid, gid = int(reference.get("uid", 0)), int(reference.get("gid", 0))
    except ValueError as exc:
        raise LocalError(f"the uid and the gid of {reference['source']} should be numbers") from exc
    return VariableFile(definition["environment"], uid, gid, reference.get("mode", 0o444))


def _list_configs_and_secrets(model: Model, service: Model) -> Iterator[tuple[str, Any, Model]]:
    """Yield the section, the reference and the definition of each config and secret of a service."""
    for section in _FILE_SECTIONS:
        for reference in service.get(section, ()):
            yield section, reference, model[section][reference["source"]]


def list_resources(service: Model) -> Iterator[tuple[str, str]]:
    """Yield the section and the key of each network, volume, config, secret and model of a service or its hooks."""
    for container in list_container_specs(service):
        for section in ("networks", "models"):
            yield from ((section, key) for key in container.get(section, ()))
        for section in _FILE_SECTIONS:
            yield from ((section, reference["source"]) for reference in container.get(section, ()))
        for mount in container.get("volumes", ()):
            if mount["type"] == "volume" and mount.get("source"):
                yield "volumes", mount["source"]


def list_writable_sources(project: Project) -> set[str]:
    """Return the paths to which any service can write: bind mounts, and the devices of volumes that bind a path."""
    mounts = {use.source for use in list_file_uses(project.model, project.services) if use.is_writable}
    options = (volume.get("driver_opts", {}) for volume in project.model.get("volumes", {}).values())
    return mounts | {unescape(option["device"]) for option in options if "bind" in option.get("o", "")}


class PathIndex:
    """Some paths, among which a search for an overlap takes constant time."""

    def __init__(self, paths: Iterable[PurePath]) -> None:
        self._paths = set(paths)
        self._parents = {parent for path in self._paths for parent in path.parents}

    def overlaps(self, path: PurePath) -> bool:
        """Return whether a path contains one of the paths, or lies in one."""
        return path in self._parents or not self._paths.isdisjoint((path, *path.parents))


def select_copied_sources(project: Project, directory: PurePath, paths: Mapping[str, LocalPath]) -> set[str]:
    """Return the sources that exist in the project's `directory`, and that overlap no writable mount."""
    writable = PathIndex(
        form
        for source in list_writable_sources(project)
        for form in (paths[source].absolute, paths[source].resolved)
        if form.is_relative_to(directory) or not PurePath(source).is_absolute()  # `/:/host` is not the project's data
    )

    def is_copied(path: LocalPath) -> bool:
        has_writer = writable.overlaps(path.absolute) or writable.overlaps(path.resolved)
        return (path.is_file or path.is_directory) and path.resolved.is_relative_to(directory) and not has_writer

    return {use.source for use in list_file_uses(project.model, project.services) if is_copied(paths[use.source])}


def build_host_file(
    project: Project, host: str, active: Collection[str], paths: Mapping[str | VariableFile, str]
) -> dict[str, Any]:
    """Return a host's Compose file. `paths` has the host's path for each of the operator's sources and variables.

    Only inactive services keep their profiles, so the host needs no COMPOSE_PROFILES.
    """
    paths = {source: path.replace("$", "$$") for source, path in paths.items()}
    names = dict.fromkeys(project.placement[host])
    model: dict[str, Any] = {"services": {}}
    for name in names:
        service = model["services"][name] = _cut_service(project.services[name], names)
        service["image"] = project.image_of(name)
        _inherit_image(service)
        if name in active:
            service.pop("profiles", None)
        for section, key in list_resources(service):
            if section not in _FILE_SECTIONS:
                definition = project.model[section][key]
                definition = _add_default_driver(definition) if section == "networks" else definition
                model.setdefault(section, {})[key] = definition
        definitions = []
        for container in list_container_specs(service):
            _mount_paths(container, paths)
            for section, reference, definition in _list_configs_and_secrets(project.model, container):
                definitions.append(_point_to_path(reference, definition, paths))
                model.setdefault(section, {})[reference["source"]] = definitions[-1]
        if definitions:
            digest = hashlib.sha256(json.dumps(definitions, sort_keys=True).encode()).hexdigest()
            service.setdefault("labels", {})[DIGEST_LABEL] = digest
        for container in list_container_specs(service):
            _protect_extension_keys(container)
    return model


def _inherit_image(service: dict[str, Any]) -> None:
    """Remove the service's image from its hooks, so that the host's Compose gives them the pinned image."""
    for hook in service.get("pre_start", ()):
        if hook.get("image", service["image"]) == service["image"]:
            hook.pop("image", None)
            hook.pop("pull_policy", None)


def _protect_extension_keys(service: dict[str, Any]) -> None:
    """Write labels and variables as a list if a name starts with `x-`, which in a mapping marks an extension."""
    for key in ("labels", "environment"):
        if any(name.startswith("x-") and name != DIGEST_LABEL for name in service.get(key, ())):
            escaped = {name.replace("$", "$$"): value for name, value in service[key].items()}
            service[key] = [name if value is None else f"{name}={value}" for name, value in escaped.items()]


def _cut_service(original: Model, local_services: Collection[str]) -> dict[str, Any]:
    service = {key: deepcopy(value) for key, value in original.items() if key not in ("build", "develop")}
    if service.get("pull_policy") == "build":
        del service["pull_policy"]
    dependencies = service.pop("depends_on", {})
    if local := {name: options for name, options in dependencies.items() if name in local_services}:
        service["depends_on"] = local
    return service


def _mount_paths(container: dict[str, Any], paths: Mapping[str | VariableFile, str]) -> None:
    for mount in container.get("volumes", ()):
        if mount["type"] == "bind" and mount.get("read_only") and (path := paths.get(unescape(mount["source"]))):
            mount["source"] = path
    for index, option in enumerate(container.get("security_opt", ())):
        if (match := _SECCOMP.fullmatch(option)) and (path := paths.get(unescape(match[1]))):
            container["security_opt"][index] = f"seccomp={path}"


def _point_to_path(reference: dict[str, Any], definition: Model, paths: Mapping[str | VariableFile, str]) -> Model:
    """Return a definition with the host's path. A reference with an owner or a mode is changed to a key of its own."""
    if "environment" in definition:
        path = paths[_parse_variable_file(reference, definition)]
        if attributes := [f"{key}{reference.pop(key)}" for key in ("uid", "gid", "mode") if key in reference]:
            reference.setdefault("target", f"/{reference['source']}")  # only a config has no rendered target
            reference["source"] = "-".join((reference["source"], *attributes))
        return {"name": definition["name"], "file": path}
    if file := paths.get(unescape(definition.get("file", ""))):
        return {**definition, "file": file}
    return definition


def _add_default_driver(network: Model) -> Model:
    """Default to weave's driver. Even on one host, a bridge would escape policy labels, flows and notifications."""
    return network if network.get("external") else {"driver": "weave", **network}

"""Cut the Compose file of one host out of a project, and decide which files the host gets. No I/O.

A host's file has only that host's services, and the networks, volumes, configs and secrets that they use. A copy is
named by its digest, so an upload never changes a file that a running container has mounted.
"""

import hashlib
import json
from collections.abc import Collection, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

from weave.cli.remote.compose.project import Model, Project, unescape

COPIES = ".weave/files"
"""The directory of the copies, relative to the project's directory on the host."""
DIGEST_LABEL = "x-weave.files"
"""Changes with a service's configs and secrets, which Compose's own configuration hash does not cover."""
UNLISTED_SERVICE = {"image": "unlisted.invalid/unlisted", "profiles": ["unlisted"], "network_mode": "none"}
"""Stands in for an unlisted service, because `--remove-orphans` keeps the containers of a disabled service."""
_FILE_SECTIONS = ("configs", "secrets")


@dataclass(frozen=True, slots=True)
class LocalPath:
    """What the source of a mount, a config or a secret is on the operator's machine."""

    absolute: PurePath
    resolved: PurePath
    """The absolute path without symbolic links."""
    is_file: bool
    is_directory: bool


@dataclass(frozen=True, slots=True)
class FileUse:
    """A path that a service mounts."""

    service: str
    source: str
    """The path as the Compose file has it."""
    is_writable: bool
    is_bind_mount: bool
    """False for a config or a secret."""


def list_file_uses(project: Project, services: Collection[str]) -> Iterator[FileUse]:
    """Yield the bind mounts, and the files of the configs and secrets, of some services."""
    for name in services:
        for mount in project.services[name].get("volumes", ()):
            is_writable = not mount.get("read_only")
            if mount["type"] == "bind":
                yield FileUse(name, unescape(mount["source"]), is_writable, is_bind_mount=True)
        for _, _, definition in list_configs_and_secrets(project, name):
            if "file" in definition:
                yield FileUse(name, unescape(definition["file"]), is_writable=False, is_bind_mount=False)


def list_configs_and_secrets(project: Project, service: str) -> Iterator[tuple[str, str, Model]]:
    """Yield the section, the key and the definition of each config and secret of a service."""
    for section in _FILE_SECTIONS:
        for reference in project.services[service].get(section, ()):
            yield section, reference["source"], project.model[section][reference["source"]]


def list_writable_sources(project: Project) -> set[str]:
    """Return the paths to which any service can write: bind mounts, and the devices of volumes that bind a path."""
    mounts = {use.source for use in list_file_uses(project, project.services) if use.is_writable}
    options = (volume.get("driver_opts", {}) for volume in project.model.get("volumes", {}).values())
    return mounts | {unescape(option["device"]) for option in options if "bind" in option.get("o", "")}


def overlaps(path: PurePath, other: PurePath) -> bool:
    """Return whether one of two paths contains the other."""
    return path.is_relative_to(other) or other.is_relative_to(path)


def select_copied_sources(project: Project, directory: PurePath, paths: Mapping[str, LocalPath]) -> set[str]:
    """Return the sources that exist in the project's `directory`, and that overlap no writable mount."""
    writable = [
        form
        for source in list_writable_sources(project)
        for form in (paths[source].absolute, paths[source].resolved)
        if form.is_relative_to(directory) or not PurePath(source).is_absolute()  # `/:/host` is not the project's data
    ]

    def is_copied(path: LocalPath) -> bool:
        forms = (path.absolute, path.resolved)
        has_writer = any(overlaps(form, other) for form in forms for other in writable)
        return (path.is_file or path.is_directory) and path.resolved.is_relative_to(directory) and not has_writer

    return {use.source for use in list_file_uses(project, project.services) if is_copied(paths[use.source])}


def build_host_file(
    project: Project, host: str, digests: Mapping[str, str], variable_digests: Mapping[str, str]
) -> dict[str, Any]:
    """Return a host's Compose file.

    `digests` has the copy of each copied source. `variable_digests` has the copy of each environment variable from
    which a config or a secret takes its content.
    """
    names = project.placement[host]
    model: dict[str, Any] = {"name": project.name, "services": {}}
    for name in names:
        service = model["services"][name] = _cut_service(project.services[name], names, digests)
        definitions = []
        for section, key, definition in list_configs_and_secrets(project, name):
            definitions.append(_point_to_copy(definition, digests, variable_digests))
            model.setdefault(section, {})[key] = definitions[-1]
        if definitions:
            digest = hashlib.sha256(json.dumps(definitions, sort_keys=True).encode()).hexdigest()
            service.setdefault("labels", {})[DIGEST_LABEL] = digest
        for key in service.get("networks", ()):
            model.setdefault("networks", {})[key] = _add_default_driver(project.model["networks"][key])
        volumes = [mount.get("source") for mount in service.get("volumes", ()) if mount["type"] == "volume"]
        for section, keys in (("volumes", volumes), ("models", service.get("models", ()))):
            for key in filter(None, keys):
                model.setdefault(section, {})[key] = project.model[section][key]
    return model


def _cut_service(original: Model, local_services: Collection[str], digests: Mapping[str, str]) -> dict[str, Any]:
    service = {key: deepcopy(value) for key, value in original.items() if key not in ("profiles", "build", "develop")}
    if service.get("pull_policy") == "build":
        del service["pull_policy"]
    dependencies = service.pop("depends_on", {})
    if local := {name: options for name, options in dependencies.items() if name in local_services}:
        service["depends_on"] = local
    for mount in service.get("volumes", ()):
        if mount["type"] == "bind" and mount.get("read_only") and (digest := digests.get(unescape(mount["source"]))):
            mount["source"] = f"./{COPIES}/{digest}"
    return service


def _point_to_copy(definition: Model, digests: Mapping[str, str], variable_digests: Mapping[str, str]) -> Model:
    if "environment" in definition:
        return {"name": definition["name"], "file": f"./{COPIES}/{variable_digests[definition['environment']]}"}
    if digest := digests.get(unescape(definition.get("file", ""))):
        return {**definition, "file": f"./{COPIES}/{digest}"}
    return definition


def _add_default_driver(network: Model) -> Model:
    """Default to weave's driver. Even on one host, a bridge would escape policy labels, flows and notifications."""
    return network if network.get("external") else {"driver": "weave", **network}

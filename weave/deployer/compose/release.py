"""A release: what one host runs of one version of a project. No I/O.

A host stores each release in a directory. All hosts of one deployment use the same number, and a release has all that
a rollback needs. A service's *revision* is the hash of all on which its containers depend. The hosts store revisions,
so a change of that hash would recreate every container.
"""

import hashlib
import json
import posixpath
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, TypedDict

from weave.deployer.compose.files.host_file import COPIES, DIGEST_LABEL, list_file_uses, list_resources
from weave.deployer.compose.project import Model, unescape
from weave.model.containers.deployments import scale_of

PIN_KEY = "x-weave-pin"
"""The key of a pinned service that says where its image is from."""
LINK = "link to "
SKIPPED_PRE_START = "x-weave-pre-start"
"""The key under which a rollback keeps the hooks that Compose must not run."""
_IGNORED_KEYS = ("depends_on", "profiles", "pull_policy", "scale")
_FILE_SECTIONS = ("configs", "secrets")
_SYSTEM_DIRECTORIES = ("/dev/", "/proc/", "/sys/", "/run/", "/var/run/", "/etc/localtime/", "/etc/timezone/")
_CHANGE_NAMES = {"configs": "config", "secrets": "secret", "volumes": "mount", "networks": "network"}


class WritableFile(TypedDict):
    """The operator's version of a file that a service mounts from the host's own path, and not from a copy."""

    digest: str
    """The copy with that content. For a file of a mounted directory, the copy and the file's name: `DIGEST/NAME`."""
    sha256: str
    """For a symbolic link, `LINK` and its target."""


class ServiceFacts(TypedDict):
    """What a host's Compose file omits of a service."""

    depends_on: Mapping[str, Model]
    """Includes the services of other hosts."""
    copied: Mapping[str, str]
    """The operator's path of each copy, by `FileUse.slot`."""
    files: Mapping[str, WritableFile]
    """By source."""


@dataclass(frozen=True, slots=True)
class Mount:
    """A volume or a path that a service mounts."""

    source: str
    """A path, which starts with `.`, `/` or `~`; a volume's name and subpath; or empty for an anonymous volume."""
    stores_data: bool
    is_host_local: bool = False
    """Each host has its own copy. An absolute path, an external volume or one with a driver may be on a server."""


@dataclass(frozen=True)
class Release:
    """A host's Compose file, with what weave knows beyond that file."""

    model: Model = field(default_factory=lambda: {"services": {}})
    facts: Mapping[str, ServiceFacts] = field(default_factory=dict)
    hosts: tuple[str, ...] = ()
    """The hosts that have services in the same deployment."""

    @property
    def services(self) -> Mapping[str, Model]:
        """Return all services, including the inactive ones."""
        services: Mapping[str, Model] = self.model["services"]
        return services

    @cached_property
    def active(self) -> Collection[str]:
        """Return the services that `up` starts, in order."""
        return dict.fromkeys(name for name, service in self.services.items() if not service.get("profiles"))

    def list_owners(self, service: str) -> list[str]:
        """Return the services whose namespaces or volumes a service shares."""
        definition = self.services[service]
        modes = [str(definition.get(key)) for key in ("network_mode", "ipc", "pid")]
        names = {mode.removeprefix("service:") for mode in modes if mode.startswith("service:")}
        names.update(source.partition(":")[0] for source in definition.get("volumes_from", ()))
        return sorted(name for name in names if name in self.services)

    @cached_property
    def digests(self) -> set[str]:
        """Return the copies that the release needs."""
        return set(self.list_copies().values())

    def list_copies(self) -> dict[str, str]:
        """Return the digest of each copy, by `SERVICE:SLOT`. That of a writable file is the source for sending it."""
        copies = {}
        for use in list_file_uses(self.model, self.services):
            if is_copy(use.source):
                copies[use.key] = posixpath.basename(use.source)
            for source, file in self.facts[use.service]["files"].items():
                if use.source in (source, directory_of(source, file)):
                    copies[use.key] = file["digest"].partition("/")[0]
                    break
        return copies

    def image_of(self, service: str) -> str:
        """Return the name of a service's image."""
        return unescape(self.services[service]["image"])

    def scale_of(self, service: str) -> int:
        """Return the number of a service's containers."""
        return scale_of(self.services[service])

    def mounts_of(self, service: str) -> dict[str, Mount]:
        """Return the volumes and bind mounts of a service, by target. A copy appears as the operator's path."""
        mounts = {}
        for mount in self.services[service].get("volumes", ()):
            source, target = unescape(mount.get("source", "")), unescape(mount["target"])
            stores_data = is_data_mount(mount["type"], source, is_writable=not mount.get("read_only"))
            if mount["type"] == "bind":
                source = self.facts[service]["copied"].get(target, source)
                is_relative = not source.startswith(("/", "~"))
                parsed = Mount(as_path(source), stores_data, is_host_local=is_relative)
            elif mount["type"] == "volume" and source:
                volume = self.model["volumes"][source]
                is_local = volume.get("driver", "local") == "local" and not volume.keys() & {"external", "driver_opts"}
                name = posixpath.join(volume["name"], mount.get("volume", {}).get("subpath", ""))
                parsed = Mount(posixpath.normpath(name), stores_data, is_host_local=is_local)
            elif mount["type"] == "volume":
                parsed = Mount("", stores_data)
            else:
                continue
            mounts[posixpath.normpath(target)] = parsed
        return mounts

    def revision_of(self, service: str) -> str:
        """Return the name of a service's revision. The number of its containers is no part of that."""
        if service not in self._revisions:
            text = json.dumps(self._describe(service), sort_keys=True)
            self._revisions[service] = hashlib.sha256(text.encode()).hexdigest()[:32]
        return self._revisions[service]

    @cached_property
    def _revisions(self) -> dict[str, str]:
        return {}

    def list_changes(self, service: str, old: Release) -> list[str]:
        """Return the parts of a service's revision that differ from another release, such as `image` or `secret`."""
        before, after = old._describe(service), self._describe(service)
        keys = [key for key in before.keys() | after.keys() if before.get(key) != after.get(key)]
        return sorted(_CHANGE_NAMES.get(key, key) for key in keys)

    def _describe(self, name: str) -> dict[str, object]:
        """Return all that defines a service's containers, by key of the Compose file, by file and by shared service."""
        service = dict(self.services[name])
        if SKIPPED_PRE_START in service:
            service["pre_start"] = service[SKIPPED_PRE_START]
        parts = {key: value for key, value in service.items() if key not in _IGNORED_KEYS and not key.startswith("x-")}
        parts["deploy"] = _omit_empty({**service.get("deploy", {}), "replicas": None})
        if isinstance(labels := service.get("labels", {}), dict):
            labels = [f"{key}={value}" for key, value in labels.items()]
        parts["labels"] = sorted(label for label in labels if not label.startswith(f"{DIGEST_LABEL}="))
        for section in _FILE_SECTIONS:  # `with_services_of` may rename the key of a config or a secret
            parts[section] = [{**_with_target(section, row), "source": None} for row in service.get(section, ())]
        for section, key in list_resources(service):
            renamed = {"name": None} if section in _FILE_SECTIONS else {}
            parts[section] = [parts.get(section), _omit_empty({**self.model[section][key], **renamed})]
        parts |= {as_path(source): file["sha256"] for source, file in self.facts[name]["files"].items()}
        parts |= {f"service {owner}": self.revision_of(owner) for owner in self.list_owners(name)}
        return {key: value for key, value in parts.items() if value or key not in ("deploy", "labels", *_FILE_SECTIONS)}

    def changes_network_of(self, old: Release) -> bool:
        """Return whether Compose must replace a network of another release."""
        before, after = old.model.get("networks", {}), self.model.get("networks", {})
        return any(_omit_empty(before[key]) != _omit_empty(after[key]) for key in before.keys() & after.keys())

    def without_pre_start(self) -> Release:
        """Return a release with the same revisions, in which Compose runs no `pre_start`."""
        services = {
            name: {SKIPPED_PRE_START if key == "pre_start" else key: value for key, value in service.items()}
            for name, service in self.services.items()
        }
        return replace(self, model={**self.model, "services": services})

    def with_services_of(self, other: Release, names: Collection[str]) -> Release:
        """Return this release, in which some services are as in another release: replaced, added or absent.

        The remaining services keep their versions of shared configs and secrets. A host has only one network or volume
        of a name, so the other release decides those.
        """
        model: dict[str, Any] = {"services": {}}
        facts = {}
        for origin, is_named in ((other, True), (self, False)):
            for name in (name for name in origin.services if (name in names) == is_named):
                model["services"][name], facts[name] = origin._copy_service(name, model), origin.facts[name]
        services = model["services"] = {
            name: model["services"][name] for name in (*self.services, *facts) if name in facts
        }
        for name, service in services.items():
            if "depends_on" in service:
                startable = [
                    key for key in service["depends_on"] if key in facts and _may_depend(service, services[key])
                ]
                services[name] = {**service, "depends_on": {key: service["depends_on"][key] for key in startable}}
        return Release(model, facts)

    def _copy_service(self, name: str, model: dict[str, Any]) -> Model:
        """Add a service's resources to a model, and return the service. A conflicting file gets a key of its own."""
        service = dict(self.services[name])
        for section, key in list_resources(self.services[name]):
            definition = self.model[section][key]
            if model.setdefault(section, {}).setdefault(key, definition) != definition and section in _FILE_SECTIONS:
                alias = f"{key}-{hashlib.sha256(json.dumps(definition, sort_keys=True).encode()).hexdigest()[:8]}"
                model[section][alias] = definition
                service[section] = [
                    {**_with_target(section, row), "source": alias} if row["source"] == key else row
                    for row in service.get(section, ())
                ]
        return service

    def with_volumes(self, service: str, volumes: Mapping[str, str]) -> Release:
        """Return this release, in which a service mounts existing volumes, by target, in place of anonymous ones."""
        mounts = list(self.services[service].get("volumes", ()))
        for target, name in sorted(volumes.items()):
            escaped = target.replace("$", "$$")
            mounts = [mount for mount in mounts if posixpath.normpath(mount["target"]) != escaped]
            mounts.append({"type": "volume", "source": name, "target": escaped})
        services = {**self.services, service: {**self.services[service], "volumes": mounts}}
        added = {name: {"name": name, "external": True} for _, name in sorted(volumes.items())}
        return replace(
            self, model={**self.model, "services": services, "volumes": self.model.get("volumes", {}) | added}
        )


def parse_release(model: Model, manifest: Model) -> Release:
    """Return a stored release. The Compose file of weave 3.1.0 has no manifest."""
    facts = {
        name: ServiceFacts(depends_on=service.get("depends_on", {}), copied={}, files={})
        for name, service in model["services"].items()
    }
    return Release(model, manifest.get("facts", facts), tuple(manifest.get("hosts", ())))


def list_jobs(dependencies: Mapping[str, Model]) -> set[str]:
    """Return the services for whose completion another service waits. The argument has each `depends_on`."""
    edges = (edge for own in dependencies.values() for edge in own.items())
    return {name for name, edge in edges if edge["condition"] == "service_completed_successfully"}


def _may_depend(service: Model, dependency: Model) -> bool:
    """Compose rejects an active service that depends on an inactive one."""
    return bool(service.get("profiles")) or not dependency.get("profiles")


def _with_target(section: str, reference: Model) -> Model:
    directory = "/run/secrets" if section == "secrets" else ""
    return {"target": f"{directory}/{reference['source']}", **reference}


def _omit_empty(definition: Model) -> Model:
    """Omit the extensions and the empty values, which only some of Compose's output formats have."""
    return {key: value for key, value in definition.items() if value and not key.startswith("x-")}


def directory_of(source: str, file: WritableFile) -> str:
    """Return the mounted directory that has a file; empty if the file itself is mounted."""
    name = file["digest"].partition("/")[2]
    return source.removesuffix(f"/{name}") if name else ""


def is_data_mount(kind: str, source: str, *, is_writable: bool) -> bool:
    """Return whether a mount can store data, unlike a device or Docker's socket."""
    return is_writable and kind in ("bind", "volume") and not f"{source}/".startswith(_SYSTEM_DIRECTORIES)


def is_copy(source: str) -> bool:
    """Return whether a path of a host's Compose file is a copy of the operator's files."""
    return source.startswith(f"./{COPIES}/")


def is_path(source: str) -> bool:
    """Return whether the source of a `Mount` is a path, and not a volume."""
    return source.startswith((".", "/", "~"))


def as_path(source: str) -> str:
    """Return the source of a bind mount in the form that `Mount` has."""
    path = posixpath.normpath(source)
    return path if path == "." or path.startswith(("/", "~", "../")) else f"./{path}"

"""A release: what one host runs of one version of a project. No I/O.

A host stores each release in an immutable directory. All hosts of one deployment use the same number, and a release
has all that a rollback needs.
"""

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
_SYSTEM_DIRECTORIES = ("/dev/", "/proc/", "/sys/", "/run/", "/var/run/", "/etc/localtime/", "/etc/timezone/")
_CHANGE_NAMES = {"configs": "config", "secrets": "secret", "volumes": "mount", "networks": "network"}


class WritableFile(TypedDict):
    """The operator's version of a file that a service mounts without `:ro`."""

    digest: str
    """The copy with that content."""
    sha256: str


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

    @cached_property
    def namespace_owners(self) -> dict[str, str]:
        """Return the owner of the network namespace of each active service that uses another service's."""
        modes = {name: self.services[name].get("network_mode", "") for name in self.active}
        return {name: mode.removeprefix("service:") for name, mode in modes.items() if mode.startswith("service:")}

    @property
    def digests(self) -> set[str]:
        """Return the copies that the release needs."""
        return set(self.list_copies().values())

    def list_copies(self) -> dict[str, str]:
        """Return the digest of each copy, by `SERVICE:SLOT`. That of a writable file is the source for sending it."""
        copies = {}
        for use in list_file_uses(self.model, self.services):
            if is_copy(use.source):
                copies[use.key] = posixpath.basename(use.source)
            elif file := self.facts[use.service]["files"].get(use.source):
                copies[use.key] = file["digest"]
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

    def list_changes(self, service: str, old: Release) -> list[str]:
        """Return the parts of a service that differ from another release, such as `image` or `secret`."""
        before, after = old._describe(service), self._describe(service)
        keys = [key for key in before.keys() | after.keys() if before.get(key) != after.get(key)]
        return sorted(_CHANGE_NAMES.get(key, key) for key in keys)

    def _describe(self, name: str) -> dict[str, object]:
        """Return all that defines a service's containers, by key of the Compose file."""
        service = self.services[name]
        ignored = ("depends_on", "profiles", "pull_policy", PIN_KEY)
        parts = {key: value for key, value in service.items() if key not in ignored}
        if isinstance(labels := service.get("labels", {}), dict):
            parts["labels"] = {key: value for key, value in labels.items() if key != DIGEST_LABEL}
        for section, key in list_resources(service):
            parts[section] = [parts[section], self.model[section][key]]
        return parts

    def with_services_of(self, other: Release, names: Collection[str]) -> Release:
        """Return this release, in which some services are as in another release: replaced, added or absent."""
        model: dict[str, Any] = {"services": {}}
        facts = {}
        for origin, is_named in ((self, False), (other, True)):
            for name, service in origin.services.items():
                if (name in names) == is_named:
                    model["services"][name], facts[name] = service, origin.facts[name]
                    for section, key in list_resources(service):
                        model.setdefault(section, {})[key] = origin.model[section][key]
        for name, service in model["services"].items():
            if "depends_on" in service:
                edges = {other: edge for other, edge in service["depends_on"].items() if other in facts}
                model["services"][name] = {**service, "depends_on": edges}
        return Release(model, facts)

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

"""Read the names and labels of containers from Podman's database, which is SQLite or BoltDB. Blocking.

Podman locks a container while it sets up the network, so `podman inspect` and Podman's API would wait until the
container runs. The database has the container's configuration from its creation on. The router only copies the file,
under the shared lock of its format.
"""

import fcntl
import json
import sqlite3
import threading
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import datetime
from io import FileIO
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from weave.controllers.containers.runtime_labels import with_volume_label
from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address
from weave.model.containers.labels import COMPOSE_IMAGE, COMPOSE_PROJECT, Labels
from weave.model.containers.runtime_containers import ContainerNetworking, PublishedPort
from weave.runtimes.podman.boltdb import BoltFile
from weave.runtimes.podman.processes import BOLT_FILE
from weave.system.text_files import read_file

MAX_DATABASE_BYTES = 256 << 20
"""A container takes about 20 kB."""
LOCK_DEADLINE_S = 5.0
"""Podman locks the file for one transaction at a time, which includes a sync to disk."""
LOCK_INTERVAL_S = 0.003
SQLITE_SHARED_LOCK = (510, 0x40000002)
"""The length and the offset of the bytes that a reader locks: "File Locking And Concurrency In SQLite Version 3"."""
_READ_LOCK = threading.Lock()
"""One thread reads at a time: closing a file releases all POSIX locks that the process has on the file."""


@dataclass(frozen=True, slots=True)
class ContainerCreation:
    """When and how a container was created."""

    time: int = 0
    has_own_compose_labels: bool = False
    exposed_ports: frozenset[int] = frozenset()
    has_health_check: bool = False
    image_id: str = ""


@dataclass(frozen=True, slots=True)
class PodmanContainer:
    """A container that owns a network namespace."""

    name: str
    labels: Labels
    is_pod: bool = False
    """Whether this is the infra container of a pod. Its labels change when containers join or leave the pod."""
    networking: ContainerNetworking = field(default_factory=ContainerNetworking, compare=False)
    creation: ContainerCreation = field(default_factory=ContainerCreation, compare=False)
    pod_labels: Labels | None = field(default=None, compare=False)
    """The labels that a pod has before any container joins it."""
    members: tuple[ContainerConfig, ...] = field(default=(), compare=False)
    """The containers of a pod."""


@dataclass(frozen=True, slots=True)
class ContainerConfig:
    """The fields that weave uses of the configuration of a container or a pod."""

    name: str
    labels: Labels
    pod: str = ""
    is_infra: bool = False
    netns_owner: str = ""
    """The container whose network namespace this container shares."""
    created_at: str = ""
    networking: ContainerNetworking = field(default_factory=ContainerNetworking)
    creation: ContainerCreation = field(default_factory=ContainerCreation)


def parse_config(text: bytes | str) -> ContainerConfig:
    """Parse Podman's JSON for a container or a pod; raise `EnvironmentFailure` if it is invalid."""
    try:
        config = json.loads(text)
        return ContainerConfig(
            name=str(config["name"]),
            labels=with_volume_label(
                {key: str(value) for key, value in (config.get("labels") or {}).items()}, _list_writable_mounts(config)
            ),
            pod=str(config.get("pod") or ""),
            is_infra=config.get("pause") is True,
            netns_owner=str(config.get("netNsCtr") or ""),
            created_at=str(config.get("createdTime") or ""),
            networking=_parse_networking(config),
            creation=_parse_creation(config),
        )
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as exc:
        raise EnvironmentFailure(f"the configuration of a container has an unknown format ({exc!r})") from exc


def _parse_creation(config: Mapping[str, Any]) -> ContainerCreation:
    """Parse the creation of a container. Its labels include those of its image, but its command line does not."""
    labels = config.get("labels") or {}
    project = f"{COMPOSE_PROJECT}={labels.get(COMPOSE_PROJECT)}"
    is_in_command = any(argument.removeprefix("--label=") == project for argument in config.get("CreateCommand") or ())
    published = [mapping["container_port"] for mapping in config.get("newPortMappings") or ()]
    created_at = 0
    with suppress(ValueError):
        created_at = max(0, int(datetime.fromisoformat(config.get("createdTime") or "").timestamp()))
    return ContainerCreation(
        created_at,
        is_in_command or labels.get(COMPOSE_IMAGE) == f"sha256:{config.get('rootfsImageID')}",
        frozenset(map(int, (*(config.get("exposedPorts") or ()), *published))),
        ((config.get("healthcheck") or {}).get("Test") or ["NONE"])[0].upper() != "NONE",
        str(config.get("rootfsImageID") or ""),
    )


def _list_writable_mounts(config: Mapping[str, Any]) -> list[str]:
    """Return the paths in a container of its writable volumes and bind mounts."""
    binds = [mount for mount in (config.get("spec") or {}).get("mounts") or () if mount.get("type") == "bind"]
    mounts = [
        *((volume.get("dest"), volume.get("options")) for volume in config.get("namedVolumes") or ()),
        *((mount.get("destination"), mount.get("options")) for mount in binds),
    ]
    return [str(path) for path, options in mounts if "ro" not in (options or ())]


def _parse_networking(config: Mapping[str, Any]) -> ContainerNetworking:
    owner = str(config.get("netNsCtr") or "")
    namespaces = ((config.get("spec") or {}).get("linux") or {}).get("namespaces")
    mode = str(config.get("networkMode") or "none").partition(":")[0]
    ports = tuple(
        PublishedPort(
            protocol,
            ip_address(mapping["host_ip"]) if mapping.get("host_ip") else None,
            mapping["host_port"] + offset,
            mapping["container_port"] + offset,
        )
        for mapping in config.get("newPortMappings") or ()
        for protocol in (mapping.get("protocol") or "tcp").split(",")
        for offset in range(mapping.get("range") or 1)
    )
    is_connected = bool(config.get("createNetNS")) and mode != "none"
    has_netns = namespaces is None or any(entry["type"] == "network" for entry in namespaces)
    return ContainerNetworking(
        uses_host_network=not (has_netns or is_connected or owner),
        network_names=tuple(sorted(config.get("newNetworks") or [mode])) if is_connected else (),
        netns_owner=owner,
        published_ports=ports,
    )


def merge_pod_labels(infra_id: str, pod: ContainerConfig, members: Sequence[ContainerConfig]) -> dict[str, str]:
    """Return the labels of a pod and of the containers in its network namespace.

    If values differ, the pod's value wins, and then that of the oldest container.
    """
    labels: dict[str, str] = {}
    for member in sorted(members, key=lambda member: (member.created_at, member.name), reverse=True):
        if member.is_infra or member.netns_owner == infra_id:
            labels |= member.labels
    return {**labels, **pod.labels}


def read_containers(path: Path, container_ids: Collection[str]) -> dict[str, PodmanContainer]:
    """Return those of these containers that a database has; raise `EnvironmentFailure` if it is unreadable."""
    try:
        content = _read_under_lock(path)
        if path.name == BOLT_FILE:
            return _look_up(_BoltConfigs(BoltFile(content)), container_ids)
        # SQLite resolves the link /proc/PID/root itself, which gives the wrong file in another mount namespace.
        with NamedTemporaryFile(prefix="weave-podman-") as copy:
            copy.write(content)
            copy.flush()
            with closing(sqlite3.connect(f"{Path(copy.name).as_uri()}?immutable=1", uri=True)) as connection:
                return _look_up(_SqliteConfigs(connection), container_ids)
    except (OSError, sqlite3.Error, EnvironmentFailure) as exc:
        raise EnvironmentFailure(f"cannot read Podman's database {path}: {exc}") from exc


def _read_under_lock(path: Path) -> bytes:
    deadline = time.monotonic() + LOCK_DEADLINE_S
    with _READ_LOCK, FileIO(path) as file:
        while not _try_shared_lock(file, is_bolt=path.name == BOLT_FILE):
            if time.monotonic() > deadline:
                raise EnvironmentFailure(f"it has been locked for {LOCK_DEADLINE_S:g} s")
            time.sleep(LOCK_INTERVAL_S)
        return read_file(path, MAX_DATABASE_BYTES)


def _try_shared_lock(file: FileIO, *, is_bolt: bool) -> bool:
    try:
        if is_bolt:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        else:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, *SQLITE_SHARED_LOCK)
    except BlockingIOError, PermissionError:
        return False
    return True


@dataclass(frozen=True, slots=True)
class _SqliteConfigs:
    connection: sqlite3.Connection

    def containers(self, container_id: str) -> list[ContainerConfig]:
        return self._select("SELECT JSON FROM ContainerConfig WHERE ID = ?", container_id)

    def pods(self, pod_id: str) -> list[ContainerConfig]:
        return self._select("SELECT JSON FROM PodConfig WHERE ID = ?", pod_id)

    def members(self, pod_id: str) -> list[ContainerConfig]:
        return self._select("SELECT JSON FROM ContainerConfig WHERE PodID = ?", pod_id)

    def _select(self, query: str, key: str) -> list[ContainerConfig]:
        return [parse_config(text) for [text] in self.connection.execute(query, (key,))]


@dataclass(frozen=True, slots=True)
class _BoltConfigs:
    file: BoltFile

    def containers(self, container_id: str) -> list[ContainerConfig]:
        return self._parse(self.file.read_bucket("ctr", container_id))

    def pods(self, pod_id: str) -> list[ContainerConfig]:
        return self._parse(self.file.read_bucket("pod", pod_id))

    def members(self, pod_id: str) -> list[ContainerConfig]:
        member_ids = self.file.read_bucket("pod", pod_id, "containers")
        return [config for member_id in member_ids for config in self.containers(member_id)]

    @staticmethod
    def _parse(bucket: Mapping[str, memoryview]) -> list[ContainerConfig]:
        return [parse_config(bytes(bucket["config"]))] if "config" in bucket else []


def _look_up(configs: _SqliteConfigs | _BoltConfigs, container_ids: Collection[str]) -> dict[str, PodmanContainer]:
    containers = {}
    for container_id in container_ids:
        for config in configs.containers(container_id):
            if not config.is_infra:
                containers[container_id] = PodmanContainer(
                    config.name, config.labels, networking=config.networking, creation=config.creation
                )
                continue
            for pod in configs.pods(config.pod):
                members = configs.members(config.pod)
                containers[container_id] = PodmanContainer(
                    pod.name,
                    merge_pod_labels(container_id, pod, members),
                    is_pod=True,
                    networking=config.networking,
                    creation=config.creation,
                    pod_labels=merge_pod_labels(container_id, pod, [config]),
                    members=tuple(members),
                )
    return containers

"""What a host has of a project: its record, releases and containers, and what its paths contain. No I/O."""

import hashlib
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from functools import cached_property
from typing import Any, NamedTuple

from weave.api.replacements import ReadinessReport
from weave.api.report import Report
from weave.deployer.compose.files.host_file import COPIES
from weave.deployer.compose.history import Entry, History, Outcome, merge, parse_history
from weave.deployer.compose.project import Model
from weave.deployer.compose.release import Release, as_path, is_data_mount, is_path
from weave.model.containers.deployments import release_of
from weave.model.containers.labels import COMPOSE_SERVICE

MISSING, EMPTY, FILLED = "missing", "empty", "filled"
"""What a path or a volume contains. A file is described by its SHA-256."""
_EMPTY_FILE = hashlib.sha256().hexdigest()
PLATFORM = "docker version -f '{{.Server.Os}}/{{.Server.Arch}}'"
"""Prints a host's platform, such as `linux/arm64`."""


class Status(StrEnum):
    """What is known about the data in a place."""

    APPROVED = "approved"
    """A deployment is about to start the service, or was interrupted."""
    STARTED = "started"
    LOST = "lost"
    """The service may have started, but the host has since lost its record, as after a rebuild."""


class Place(NamedTuple):
    """A volume or a path of one host in which a service keeps data."""

    service: str
    """Empty if only the host is known: it has data of some service."""
    target: str
    source: str
    """As in `Mount`. A path in the project's directory is relative, so that it compares equal on all hosts."""
    status: Status
    was_filled: bool = False
    """The place has had files, and its service was not seen to remove them."""


class HostPlaces(NamedTuple):
    """The places of one host. Of several copies, the one with the highest version is valid."""

    version: int
    places: tuple[Place, ...]


Registry = Mapping[str, HostPlaces]
"""The places of all hosts, by ssh destination. Each host and the operator's machine keep a copy."""


class Attributes(NamedTuple):
    """The owner and the mode of an entry of a copy."""

    sha256: str
    """Empty for a directory or a link."""
    uid: int
    gid: int
    mode: int


class Origin(NamedTuple):
    """What a container runs."""

    revision: str
    release: int | None
    """The last current release that has had the revision, or else the release that has created the container."""


@dataclass(frozen=True, slots=True)
class Record:
    """What a host stores about the project. Unlike containers and releases, the record outlasts `down`."""

    host: str = ""
    """The ssh destination under which the registry lists this host; empty if the host has no record."""
    registry: Registry = field(default_factory=dict)
    current: int | None = None
    """The release of the last deployment that has started all its services. Its final check may have failed."""
    history: History = field(default_factory=dict)
    containers: Mapping[str, Origin] = field(default_factory=dict)
    """By ID."""
    checksums: Mapping[str, str] = field(default_factory=dict)
    """The `checksum_copy` that each copy had on the operator's machine."""
    copied: Sequence[str] = ()
    """The host's paths in whose place the services mount a copy."""
    files: Mapping[str, str] = field(default_factory=dict)
    """The SHA-256 of the operator's version of each writable file, as last deployed."""
    attributes: Mapping[str, Attributes] = field(default_factory=dict)
    """The attributes of the copies that `down` has removed."""
    tags: Mapping[str, str] = field(default_factory=dict)
    """The content that each image's name had on this host at the last `up`. It shows that a tag was moved."""
    moved: Sequence[str] = ()
    """The sources that a move has left or filled. Each is a retired copy while the registry has no place in it."""
    arrivals: Mapping[str, int] = field(default_factory=dict)
    """The release that has brought each service to this host."""
    replica_ips: Mapping[str, Sequence[Sequence[str]]] = field(default_factory=dict)
    """The permanent IPs of each replica of each service, from the start of a rollout until all IPs have moved."""


@dataclass(frozen=True, slots=True)
class Container:
    """A container of the project, in any state."""

    id: str
    service: str
    data: Mapping[str, str] = field(default_factory=dict)
    """The absolute path or the volume of each mount that can store data, by target."""
    status: str = "running"
    """Docker's state, such as `running` or `exited`."""
    exit_code: int = 0
    health: str = ""
    """Empty without a health check."""
    restarts: int = 0
    uptime_s: float | None = None
    """The time since the last start; None if the container has never started."""
    created_at: float = 0
    name: str = ""
    image: str = ""
    image_id: str = ""
    config_hash: str = ""
    release: int | None = None
    """The release that has created the container."""
    bind_sources: tuple[str, ...] = ()
    declared_volumes: frozenset[str] = frozenset()
    readiness: ReadinessReport | None = None
    """The router's verdict, if it was asked."""

    @property
    def is_server(self) -> bool:
        """Return whether the container listens on a TCP port of a weave network, or its predecessor did."""
        return bool(self.readiness and self.readiness["Ports"])

    @property
    def copies(self) -> set[str]:
        """Return the digests of the copies that the container mounts."""
        return {source.rpartition(f"/{COPIES}/")[2] for source in self.bind_sources if f"/{COPIES}/" in source}

    @property
    def is_live(self) -> bool:
        """Return whether Docker keeps the container running."""
        return self.status in ("running", "restarting", "paused")

    @property
    def is_working(self) -> bool:
        """Return whether the container runs, and has not failed its health check."""
        return self.status == "running" and self.health != "unhealthy"


class Image(NamedTuple):
    """An image that a host has."""

    id: str
    volumes: frozenset[str] = frozenset()
    """The targets for which the image declares a volume."""
    content: str = ""
    """A hash of the layers and the configuration, which is equal on all hosts."""
    layers: tuple[str, ...] = ()
    """Empty if Docker hides the layers and the configuration; see `unify_images`."""
    references: tuple[str, ...] = ()
    """The tags and the registry digests."""
    healthcheck: Model | None = None
    """The image's health check, in the keys of Compose; None if Docker hides the configuration."""


class LedgerEntry(NamedTuple):
    """A reference that weave has created on a host."""

    id: str
    reference: str
    is_pin: bool
    is_brought: bool
    """The host did not have the image before."""


@dataclass(frozen=True)
class HostState:
    """What a host has of a project."""

    report: Report
    directory: str
    """The project's directory, which may not exist yet."""
    home: str = "/root"
    """What `~` means in a mount."""
    record: Record = field(default_factory=Record)
    containers: Sequence[Container] = ()
    last_started: Sequence[Container] = ()
    """The containers after the last step, unless the record was written since."""
    releases: Mapping[int, Release] = field(default_factory=dict)
    digests: frozenset[str] = frozenset()
    """The copies that the host has."""
    checksums: Mapping[str, str] = field(default_factory=dict)
    """The `checksum_copy` of each of those copies."""
    attributes: Mapping[str, Attributes] = field(default_factory=dict)
    """The attributes of each entry of the current copies, by `SERVICE:SLOT` and the entry's name."""
    networks: Mapping[str, Model] = field(default_factory=dict)
    """The output of `docker network inspect`, by name."""
    volumes: frozenset[str] = frozenset()
    volume_definitions: Mapping[str, Model] = field(default_factory=dict)
    """The output of `docker volume inspect` for the volumes of the project, by name."""
    is_exposed: bool = False
    """Other users can reach the project's directory, and weave owns its parent."""
    platform: str = ""
    images: Mapping[str, Image] = field(default_factory=dict)
    """The images of the desired release, the containers and the ledger, by ID and by each reference."""
    ledger: Sequence[LedgerEntry] = ()
    contents: Mapping[str, str] = field(default_factory=dict)
    """What the paths and volumes of the desired release contain, by `normalize`d source."""
    config_hashes: Mapping[str, str] = field(default_factory=dict)
    """The hash that the host's Compose has for each desired service, once it has validated the release."""
    docker_api: tuple[int, ...] = ()
    """The API version of the host's Docker."""
    was_deployed: bool = False
    """`weave compose up` has uploaded the project to this host before."""
    lock_owner: str = ""
    fingerprint: str = ""
    """Changes with the record, so that the lock detects a deployment that has run since the reading."""

    @property
    def current(self) -> Release:
        """Return the release of the last deployment that has started all its services."""
        return self.get_release(self.record.current)

    @cached_property
    def good_numbers(self) -> list[int]:
        """Return the stored releases that have passed their final check on this host, the oldest first."""
        entries = (entry for entry in self.record.history.values() if entry.is_good)
        return [
            entry.number for entry in entries if entry.number in self.releases and self.record.host in entry.placement
        ]

    @cached_property
    def pending(self) -> int | None:
        """Return the newest stored release, if a deployment has neither finished nor replaced it."""
        finished = [
            row.number for row in self.record.history.values() if row.is_good and self.record.host in row.placement
        ]
        newest = max(self.releases, default=None)
        return newest if newest is not None and newest > max([self.record.current or 0, *finished]) else None

    def revision_of(self, container: Container) -> str:
        """Return a container's revision; empty if it is unknown, as for a container that was started by hand."""
        if origin := self.record.containers.get(container.id):
            return origin.revision
        release = self.get_release(container.release)
        return release.revision_of(container.service) if container.service in release.services else ""

    def is_up_to_date(self, container: Container, release: Release) -> bool:
        """Return whether a container has the revision that a release has for its service."""
        name = container.service
        return name in release.services and self.revision_of(container) == release.revision_of(name)

    def is_verified(self, container: Container) -> bool:
        """Return whether a container has the revision of the newest good release."""
        return any(self.is_up_to_date(container, self.releases[number]) for number in self.good_numbers[-1:])

    def get_release(self, number: int | None) -> Release:
        """Return a stored release, or else an empty one."""
        return Release() if number is None else self.releases.get(number, Release())

    @property
    def has_current_router(self) -> bool:
        """Return False for a router of 4.0.0, which neither holds connections nor reports readiness."""
        return "PendingIPs" in self.report

    def containers_of(self, service: str) -> list[Container]:
        """Return the containers of a service."""
        return list(self._containers_by_service.get(service, ()))

    @cached_property
    def _containers_by_service(self) -> Mapping[str, list[Container]]:
        containers = defaultdict(list)
        for container in self.containers:
            containers[container.service].append(container)
        return containers

    @cached_property
    def deployed_files(self) -> Mapping[str, str]:
        """Return `Record.files`, with the files that an unfinished deployment has sent."""
        files = dict(self.record.files)
        for facts in self.get_release(self.pending).facts.values():
            for source, file in facts["files"].items():
                if self.content_of(as_path(source)) == file["sha256"]:
                    files[as_path(source)] = file["sha256"]
        return files

    def driver_of(self, network: Model) -> str:
        """Return the driver that a network of the Compose file has on this host. `up` creates weave networks."""
        driver = self.networks.get(network["name"], {}).get("Driver") if network.get("external") else None
        return str(driver or network.get("driver", "weave"))

    def resolve(self, source: str) -> str:
        """Return the absolute path of a path on this host. A volume keeps its name."""
        if source == "~" or source.startswith("~/"):
            source = self.home + source[1:]
        return posixpath.normpath(posixpath.join(self.directory, source)) if is_path(source) else source

    def normalize(self, source: str) -> str:
        """Return the source of a mount in the form that `Place` has."""
        path = self.resolve(source)
        return f".{path.removeprefix(self.directory)}" if f"{path}/".startswith(f"{self.directory}/") else path

    def content_of(self, source: str) -> str:
        """Return `MISSING`, `EMPTY`, `FILLED` or a file's SHA-256, for a source of the desired release or a volume."""
        return self.contents.get(self.normalize(source), FILLED if source in self.volumes else MISSING)


def merge_histories(states: Mapping[str, HostState]) -> History:
    """Return the history of the project, as far as these hosts know it."""
    renamed = {state.record.host: host for host, state in states.items()}
    return merge((state.record.history for state in states.values()), renamed)


def checksum_copy(files: Iterable[str]) -> str:
    """Combine the SHA-256 of a copy's files. Empty files do not count, because Docker creates them as mount points."""
    return hashlib.sha256(" ".join(sorted(file for file in files if file != _EMPTY_FILE)).encode()).hexdigest()


def parse_container(row: Model, now: float) -> Container:
    """Parse the output of `docker inspect`. `now` is the host's time."""
    labels, state, mounts = row["Config"]["Labels"], row["State"], row["Mounts"]
    subpaths = {
        mount["Target"]: f"/{subpath}"
        for mount in row["HostConfig"].get("Mounts") or ()
        if (subpath := mount.get("VolumeOptions", {}).get("Subpath"))
    }
    started = datetime.fromisoformat(state["StartedAt"])
    return Container(
        id=row["Id"],
        service=labels[COMPOSE_SERVICE],
        data={
            mount["Destination"]: posixpath.normpath(
                (mount.get("Name") or mount["Source"]) + subpaths.get(mount["Destination"], "")
            )
            for mount in mounts
            if is_data_mount(mount["Type"], mount.get("Name") or mount.get("Source", ""), is_writable=mount["RW"])
        },
        status=state["Status"],
        exit_code=state["ExitCode"],
        health=(state.get("Health") or {}).get("Status", ""),
        restarts=row["RestartCount"],
        uptime_s=now - started.timestamp() if started.year > 1 else None,
        created_at=datetime.fromisoformat(row["Created"]).timestamp(),
        name=row["Name"].removeprefix("/"),
        image=row["Config"]["Image"],
        image_id=row["Image"],
        config_hash=labels.get("com.docker.compose.config-hash", ""),
        release=release_of(labels),
        bind_sources=tuple(mount["Source"] for mount in mounts if mount["Type"] == "bind"),
        declared_volumes=list_declared_volumes(row["Config"]),
    )


def list_declared_volumes(config: Model) -> frozenset[str]:
    """Return the targets of the volumes in the `Config` of an image or a container."""
    return frozenset(target.rstrip("/") for target in config.get("Volumes") or ())


def parse_registry(document: Model) -> Registry:
    """Parse the JSON form of a registry."""
    return {
        host: HostPlaces(int(version), tuple(Place(*row)._replace(status=Status(row[3])) for row in rows))
        for host, (version, rows) in document.items()
    }


def parse_record(document: Model, host: str, state: HostState) -> Record:
    """Parse `data.json`. The Compose file of weave 3.1.0 becomes release 0, and its record becomes a registry."""
    if "record" in document:
        fields: dict[str, Any] = dict(document["record"])
        previous, pending, verified = (fields.pop(key, None) for key in ("previous", "pending", "verified"))
        attributes = {name: Attributes(*row) for name, row in fields["attributes"].items()}
        record = replace(Record(**fields), registry=parse_registry(fields["registry"]), attributes=attributes)
        if "history" not in document:
            return _add_history(record, state, previous, pending, verified or ())
        containers = {container_id: Origin(*row) for container_id, row in document["containers"].items()}
        history = parse_history(document["history"])
        further = {key: document[key] for key in ("checksums", "replica_ips")}
        return replace(record, history=history, containers=containers, **further)
    if not document:
        return Record()
    places = tuple(
        Place(service, target, state.normalize(source), Status.STARTED)
        for service, mounts in document["services"].items()
        for target, source in mounts.items()
    )
    others = {name: HostPlaces(0, (Place("", "", "", Status.STARTED),)) for name in document["hosts"]}
    current = 0 if 0 in state.releases else None
    return _add_history(Record(host, others | {host: HostPlaces(1, places)}, current, copied=document["copied"]), state)


def _add_history(
    record: Record,
    state: HostState,
    previous: int | None = None,
    pending: int | None = None,
    verified: Sequence[str] = (),
) -> Record:
    """Migrate a record of weave 4.0.0, whose finished releases count as good.

    That version may list an outdated container as verified, so the container's own release and copies take precedence.
    """
    outcomes = {previous: Outcome.GOOD, record.current: Outcome.GOOD, pending: Outcome.FAILED}
    history = {
        number: Entry(
            number, outcome=outcomes[number], placement={record.host: list(state.get_release(number).services)}
        )
        for number in sorted(number for number in outcomes if number is not None)
    }
    current, containers = state.get_release(record.current), {}
    for row in state.containers:
        if row.id in verified and row.service in current.services and row.copies <= current.digests:
            containers[row.id] = Origin(state.revision_of(row) or current.revision_of(row.service), record.current)
    return replace(record, history=history, containers=containers)


def list_container_releases(document: Model) -> dict[str, int | None]:
    """Return the `Origin.release` of each container in `data.json`, by ID."""
    record = document.get("record", {})
    releases = {container_id: Origin(*row).release for container_id, row in document.get("containers", {}).items()}
    return dict.fromkeys(record.get("verified", ()), record.get("current")) | releases


def format_record(record: Record) -> dict[str, Any]:
    """Return `data.json`. `record` has only keys that weave 4.0.0 accepts, so its data guard survives a rollback."""
    fields = asdict(record)
    further = {key: fields.pop(key) for key in ("history", "containers", "checksums", "replica_ips")}
    return {"record": fields, **further, "history": list(further["history"].values())}

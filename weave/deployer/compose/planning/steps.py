"""The steps of a plan. Each step describes itself, for the dry run and for the moment at which it begins. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.images.resolver import ImageStep
from weave.deployer.compose.planning.handovers import Handover
from weave.deployer.compose.planning.health import Goal
from weave.deployer.compose.planning.updates import Update
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import LedgerEntry
from weave.model.containers.deployments import PROJECTS


@dataclass(frozen=True, slots=True)
class Change:
    """What happens to a service on a host, and why."""

    action: str
    reason: str = ""
    is_forced: bool = False
    """All containers are replaced, also those that have the wanted revision."""
    update: Update | None = None

    @property
    def replaces(self) -> bool:
        """Return whether new containers take the place of existing ones."""
        return self.action == "recreate"

    def describe(self, service: str) -> str:
        """Return the lines of the printed plan."""
        line = f"{self.action} {service} ({self.reason})" if self.reason else f"{self.action} {service}"
        return line if self.update is None else f"{line}\n{self.update.describe(service)}"


class Stage(Enum):
    """What the hosts record of a release."""

    TARGET = "as the target"
    """Nothing has changed yet."""
    UPLOADED = "as uploaded"
    """All hosts have its files and images, and its services may start."""
    CURRENT = "as current"
    """All its containers run."""
    GOOD = "as good"


@dataclass(frozen=True, slots=True)
class WriteRecords:
    """Write the record of every host that has the project."""

    number: int
    stage: Stage
    host: str = ""

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"record release {self.number} {self.stage.value}"


@dataclass(frozen=True, slots=True)
class Protect:
    """Close the parent of the projects' directories, which no service mounts."""

    host: str

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"close {PROJECTS} to other users"


@dataclass(frozen=True, slots=True)
class Upload:
    """Store a release on a host, with the copies that the host lacks."""

    host: str
    number: int
    new_directory: str = ""
    """The project's directory, if the host has no release yet."""

    def describe(self) -> str:
        """Return the lines of the printed plan."""
        line = f"upload release {self.number}"
        return f"deploy to {self.new_directory}\n{line}" if self.new_directory else line


@dataclass(frozen=True, slots=True)
class CreateNetwork:
    """Create an external network."""

    host: str
    arguments: tuple[str, ...]

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"create the external network {self.arguments[-1]}"


@dataclass(frozen=True, slots=True)
class SetProxy:
    """Give a workload the routes of all sites, or withdraw them. This applies to the whole network."""

    host: str
    workload: str
    is_proxy: bool

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"{'declare' if self.is_proxy else 'withdraw'} the proxy {self.workload}"


@dataclass(frozen=True, slots=True)
class EndServices:
    """End the services that the project's `weave.service` labels have declared. This applies to the whole network."""

    host: str
    names: tuple[str, ...]

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"withdraw the label of the service {', '.join(self.names)}"


@dataclass(frozen=True, slots=True)
class Remove:
    """Stop and remove the containers of some services. Their data stays."""

    host: str
    services: tuple[str, ...]
    must_continue: bool = False
    """The services are down, or their IPs are unused, until the next step on another host."""
    drained: tuple[str, ...] = ()
    """The IDs of the containers to drain first, because their services run on other hosts."""

    def describe(self) -> str:
        """Return the lines of the printed plan."""
        return "\n".join(f"remove {service}" for service in self.services)


@dataclass(frozen=True, slots=True)
class DeleteVolumes:
    """Delete some volumes, and forget their places. No other step removes data."""

    host: str
    volumes: Sequence[str]
    missing: Sequence[str] = ()
    """The volumes that are gone already."""

    def describe(self) -> str:
        """Return the lines of the printed plan."""
        return "\n".join(f"delete the volume {name}" for name in self.volumes) or "forget the data"


@dataclass(frozen=True, slots=True)
class Await:
    """Wait until the containers of some services have reached their goals."""

    host: str
    goals: Mapping[str, Goal]
    overlapped: frozenset[str] = frozenset()
    """The services that only have to be ready, because the final check ends their watch."""

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"wait for {', '.join(self.goals)}"


@dataclass(frozen=True, slots=True)
class Start:
    """Create or replace the containers of some services, and wait for their goals."""

    host: str
    goals: Mapping[str, Goal]
    changes: Mapping[str, Change] = field(default_factory=dict)
    removed: tuple[str, ...] = ()
    """Services that go first, because their successors may need their ports or volumes."""
    files: tuple[tuple[str, str], ...] = ()
    """The source and the digest of each writable file to send."""
    update: Update | None = None
    """How the router replaces the containers of the step's only service."""
    overlapped: frozenset[str] = frozenset()
    """The services that only have to be ready, because no later step depends on their watch."""

    def describe(self) -> str:
        """Return the lines of the printed plan."""
        lines = [f"remove {service}" for service in self.removed]
        return "\n".join([*lines, *(change.describe(service) for service, change in self.changes.items())])


@dataclass(frozen=True, slots=True)
class Check:
    """Run `weave check` on one host, while the changed services of all hosts must keep their goals."""

    host: str
    watched: Sequence[Await] = ()

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return "run weave check"


@dataclass(frozen=True, slots=True)
class Prune:
    """Delete the releases that a host no longer keeps, and the copies and images that only those have needed."""

    host: str
    dropped: Sequence[int]
    kept: Mapping[int, Release]
    images: Sequence[LedgerEntry]

    def describe(self) -> str:
        """Return the line of the printed plan."""
        releases = [f"release {number}" for number in self.dropped]
        return f"delete {', '.join([*releases, 'unused files'])} and images"


@dataclass(frozen=True, slots=True)
class Restore:
    """Return a failed service without data to a good release. Only a failure runs this step."""

    host: str
    service: str
    number: int
    release: Release
    """The good release without `pre_start`, which may be a migration of an older schema."""
    update: Update | None = None
    """How the router has replaced the containers."""
    followers: tuple[str, ...] = ()
    """Services that must then be recreated, because they share a namespace or volumes with the service."""
    files: tuple[tuple[str, str, str], ...] = ()
    """The source of each host's file that the deployment overwrites, its good digest, and its SHA-256 until then."""


type Step = (
    WriteRecords
    | Protect
    | ImageStep
    | Upload
    | CreateNetwork
    | SetProxy
    | EndServices
    | Remove
    | DeleteVolumes
    | Move
    | Await
    | Start
    | Handover
    | Check
    | Prune
)

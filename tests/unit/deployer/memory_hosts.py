"""Hosts in memory, on which the real `Deployment` runs without ssh.

A start follows Compose and Docker: it recreates a changed container, passes anonymous volumes on, and creates missing
volumes. Each start writes a token into its empty mounts, by which the tests recognize a service's data.
"""

import hashlib
import io
import json
import tarfile
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace

from weave.deployer.compose.commands import choose_down, choose_rollback
from weave.deployer.compose.data import places
from weave.deployer.compose.data.moves import Storage, Survey, extend_probes
from weave.deployer.compose.deployment import Deployment, Target
from weave.deployer.compose.history import History
from weave.deployer.compose.images.resolver import ImageRequest
from weave.deployer.compose.planning.plan import Intent
from weave.deployer.compose.planning.updates import Method, Update
from weave.deployer.compose.project import Model, Project
from weave.deployer.compose.release import Release, parse_release
from weave.deployer.compose.state import (
    FILLED,
    MISSING,
    Container,
    HostState,
    Image,
    Record,
    Registry,
    format_record,
    merge_histories,
    parse_record,
)
from weave.errors import EnvironmentFailure
from weave.system.progress import Activity

IMAGES = {"store": {"/data"}, "store2": {"/other"}}
"""The volumes that images declare. The image `crash` exits with 1, `job` with 0, and `absent` cannot be pulled."""
SITE = {"labels": {"weave.site": "shop.example.com 80"}, "networks": {"default": None}}
"""The keys of a service that the router replaces."""
READY = {"Reason": "", "HasFailed": False, "Ports": []}


class Killed(BaseException):
    """The operator's process ends without cleaning up."""


def service(*mounts: str, image: str = "app", **keys: object) -> Model:
    """Return a rendered service. A mount is `SOURCE:TARGET[:ro]`."""
    volumes = []
    for source, target, *options in (mount.split(":") for mount in mounts):
        kind = "bind" if source.startswith((".", "/")) else "volume"
        volumes.append({"type": kind, "source": source, "target": target, "read_only": bool(options)})
    return {"image": image, "volumes": volumes, **keys}


def build_release(services: Mapping[str, Model], config: str = "") -> Release:
    """Return a release. `config` is the content of the only config, `shared`."""
    mounts = [mount for definition in services.values() for mount in definition["volumes"]]
    volumes = {mount["source"]: {"name": mount["source"]} for mount in mounts if mount["type"] == "volume"}
    networks = {key: {"name": key} for definition in services.values() for key in definition.get("networks", ())}
    model = {"services": dict(services), "volumes": volumes, "networks": networks}
    if any("configs" in definition for definition in services.values()):
        model["configs"] = {"shared": {"content": config}}
    return parse_release(model, {})


def hash_service(definition: Model) -> str:
    hashed = {key: value for key, value in definition.items() if key != "pull_policy" and not key.startswith("x-")}
    return hashlib.sha256(json.dumps(hashed, sort_keys=True).encode()).hexdigest()


class MemorySsh:
    def __init__(self, name: str, world: MemoryWorld) -> None:
        self.name, self._world = name, world

    def say(self, text: str) -> None:
        self._world.output.extend(f"{self.name}: {line}" for line in text.splitlines())

    def show_progress(self, step: str) -> nullcontext[Activity]:
        return nullcontext(Activity(step, self.name))


class MemoryDisk:
    """Moves the tokens of a host."""

    def __init__(self, host: MemoryHost) -> None:
        self._host = host
        self.staged: dict[str, int] = {}

    def survey(self, paths: Mapping[str, str], _ignored_ids: Collection[str], *, is_host: bool) -> Survey:
        assert is_host
        contents = {path: FILLED if path in self._host.disk else MISSING for path in paths.values()}
        return Survey({source: Storage(path, contents[path], 1, "/", 9) for source, path in paths.items()})

    def create_volume(self, _name: str, _labels: Mapping[str, str]) -> None:
        self._host.world.tick()

    def send(self, path: str) -> Generator[bytes]:
        self._host.world.tick()
        yield str(self._host.disk[path]).encode()

    def receive(self, path: str, archive: Iterable[bytes]) -> None:
        (self.staged[path],) = map(int, archive)

    def checksum(self, original: Storage, staged_for: str = "") -> int:
        return self.staged[staged_for] if staged_for else self._host.disk[original.path]

    def install(self, _original: Storage, path: str, aside: str) -> None:
        self._host.world.tick()
        if path in self._host.disk:
            assert aside
            self._host.disk[f"{aside}-{next(self._host.world.serials)}"] = self._host.disk[path]
        self._host.disk[path] = self.staged.pop(path)

    def discard(self, _paths: Iterable[str]) -> None:
        self._host.world.tick()
        self.staged.clear()


class MemoryHost:
    def __init__(self, name: str, world: MemoryWorld) -> None:
        self.name, self.world = name, world
        self.ssh = MemorySsh(name, world)
        self.first_check = None
        self.disk: dict[str, int] = {}
        self.data = MemoryDisk(self)
        self.containers: dict[str, Container] = {}
        self.last_started: list[Container] = []
        self.releases: dict[int, Release] = {}
        self.record = "{}"
        self.images: dict[str, Image] = {}
        self.contents: dict[str, Model] = {}
        """What each service's container has got at its creation."""

    def read_state(self, desired: Release, *, runs_check: bool = False) -> HostState:
        self.first_check = {"Findings": []} if runs_check else None
        peers = [{"Name": name} for name in self.world.hosts]
        report = {"Router": {"Name": self.name, "Peers": peers}, "IPAM": None, "IPAM6": None, "DNS": {"Entries": []}}
        report["Services"] = []
        state = HostState(
            report | {"Endpoints": [], "Replacements": [], "PermanentIPs": {}, "PendingIPs": {}}, "/srv/shop"
        )
        record = parse_record(
            json.loads(self.record),
            self.name,
            replace(state, releases=self.releases, containers=list(self.containers.values())),
        )
        sources = [
            state.resolve(mount.source) for name in desired.services for mount in desired.mounts_of(name).values()
        ]
        return replace(
            state,
            record=record,
            containers=list(self.containers.values()),
            last_started=self.last_started,
            releases={number: release for number, release in self.releases.items() if number in record.history},
            volumes=frozenset(self.disk),
            volume_definitions={name: {"Driver": "local"} for name in self.disk if name.isalpha()},
            images=dict(self.images),
            contents={state.normalize(source): FILLED if source in self.disk else MISSING for source in sources},
        )

    def read_contents(self, sources: Iterable[str], state: HostState) -> dict[str, str]:
        return {source: FILLED if state.resolve(source) in self.disk else MISSING for source in sources}

    def list_containers(self, *, asks_router: bool = False) -> list[Container]:
        self.world.tick()
        return [
            replace(row, readiness=READY | {"IsStable": row.id not in self.world.young} if asks_router else None)
            for row in self.containers.values()
        ]

    def inherit_ips(self, service: str, _ips: Mapping[str, Sequence[str]], *, waits: bool) -> None:
        self.world.tick()

    def release_holds(self, _container_ids: Collection[str]) -> None:
        self.world.tick()

    def validate(self, release: Release) -> dict[str, str]:
        return {name: hash_service(definition) for name, definition in release.services.items()}

    def lock(self, _owner: str, _state: HostState) -> bool:
        return True

    def unlock(self) -> None:
        pass

    def show_logs(self, container: Container) -> None:
        self.world.events.append(f"{self.name}: logs {container.service}")

    def check(self) -> dict:
        self.world.on_check()
        return {"Findings": []}

    def show_findings(self, findings: list) -> None:
        self.world.events += [f"{self.name}: {finding['Code']}" for finding in findings]

    def upload(self, number: int, archive: bytes) -> None:
        self.world.tick()
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            self.releases[number] = parse_release(*[json.load(files.extractfile(member)) for member in files][:2])

    def run_step(self, step: str, _script: str, *arguments: str) -> str:
        """Pull or pin an image, whose ID and digest are its version."""
        if step.startswith("pin "):
            self.images[arguments[1]] = self.images[arguments[0]]
            return ""
        self.world.tick()
        repository, _, digest = arguments[0].removesuffix(":latest").partition("@")
        version = digest or self.world.published.get(repository, repository)
        if version == "absent":
            raise EnvironmentFailure("no such image")
        image = Image(version, frozenset(IMAGES.get(version, ())), version, references=(f"{repository}@{version}",))
        self.images |= dict.fromkeys((version, arguments[0]), image)
        return ""

    def write_record(self, record: Record, _linked: int | None) -> None:
        self.world.tick()
        self.record, self.last_started = json.dumps(format_record(record)), []

    def delete_volumes(self, names: Sequence[str]) -> None:
        self.world.tick()
        for name in names:
            self.world.events.append(f"{self.name}: delete {name}")
            del self.disk[name]

    def prune(self, numbers: Collection[int], _digests: Collection[str]) -> None:
        self.world.tick()
        self.releases = {number: stored for number, stored in self.releases.items() if number in numbers}

    def remove(self, services: Collection[str], _drained: Collection[str] = (), **_options: object) -> None:
        self.world.tick()
        for name in services:
            self.world.events.append(f"{self.name}: remove {name}")
            del self.containers[name]

    def stop(self, services: Collection[str], _held: Collection[str]) -> None:
        self._set_status(services, "exited", "stop")

    def restart(self, services: Collection[str], _container_ids: Collection[str]) -> None:
        self._set_status(services, "running", "restart")

    def _set_status(self, services: Collection[str], status: str, event: str) -> None:
        self.world.tick()
        for name in services:
            self.world.events.append(f"{self.name}: {event} {name}")
            self.containers[name] = replace(self.containers[name], status=status)

    def start(self, number: int, services: Collection[str], *, recreated, removed=(), **_options: object) -> None:
        self.remove(removed)
        for name in services:
            self.world.tick()
            self._start_service(number, name, is_forced=name in recreated)
        self.last_started = list(self.containers.values())

    def replace(self, number: int, name: str, _scale: int, update: Update) -> None:
        """Replace a container as the router does: start-first keeps the old one if the new one fails."""
        self.world.tick()
        old = self.containers.get(name)
        self._start_service(number, name, is_forced=old is not None and old.id in update.outdated)
        has_failed = not update.skips_readiness and not self.containers[name].is_working
        if has_failed and update.method is Method.START_FIRST:
            self.containers[name] = old
        self.last_started = list(self.containers.values())
        if has_failed:
            raise EnvironmentFailure(f"{self.name}: cannot replace {name}: the new container has exited")

    def _start_service(self, number: int, name: str, *, is_forced: bool) -> None:
        release, old = self.releases[number], self.containers.get(name)
        image, config_hash = self.images[release.image_of(name)].id, hash_service(release.services[name])
        if old is not None and not is_forced:  # --no-recreate
            if not old.is_live:
                self._run_container(name, old)
            return
        definition = release.services[name]
        self.contents[name] = {
            "user": definition.get("user"),
            "configs": [release.model["configs"][row["source"]] for row in definition.get("configs", ())],
            "owners": [self.containers[owner].id for owner in definition.get("volumes_from", ())],
        }
        if "pre_start" in definition:
            self.world.events.append(f"{self.name}: pre_start {name}")
        resolve = HostState({}, "/srv/shop").resolve
        data = {target: resolve(mount.source) for target, mount in release.mounts_of(name).items() if mount.stores_data}
        for target in IMAGES.get(image, set()) - release.mounts_of(name).keys():
            data[target] = (old.data if old else {}).get(target) or f"{next(self.world.serials):064x}"
        created = Container(
            str(next(self.world.serials)),
            name,
            data,
            image=release.image_of(name),
            image_id=image,
            config_hash=config_hash,
            release=number,
            created_at=next(self.world.serials),
        )
        self._run_container(name, created)

    def _run_container(self, name: str, container: Container) -> None:
        tokens = {
            target: self.disk.setdefault(source, next(self.world.serials)) for target, source in container.data.items()
        }
        self.world.events.append(f"{self.name}: start {name}")
        self.world.on_start(name, tokens)
        if self.world.needs_watch:
            self.world.young.add(container.id)
        self.containers = {key: replace(row, uptime_s=row.uptime_s + 1) for key, row in self.containers.items()}
        status = "exited" if container.image_id in ("crash", "job") else "running"
        self.containers[name] = replace(
            container, status=status, exit_code=int(container.image_id == "crash"), uptime_s=60
        )


class MemoryWorld:
    """The hosts, and the operator's copy of the registry."""

    def __init__(self) -> None:
        self.hosts = {name: MemoryHost(name, self) for name in ("a", "b", "c")}
        self.registry: Registry = {}
        self.published: dict[str, str] = {}
        """The version that a pull of a repository yields; by default, the repository's name."""
        self.images = ImageRequest()
        self.config = ""
        self.dry_run = False
        self.serials = iter(range(1, 1 << 60))  # unlike `count`, this can be copied
        self.events: list[str] = []
        self.output: list[str] = []
        self.on_start: Callable[[str, Mapping[str, int]], None] = lambda _name, _tokens: None
        self.needs_watch = False
        self.young: set[str] = set()
        """The IDs of the containers that have started while `needs_watch` was set, and are not yet stable."""
        self.on_check: Callable[[], None] = lambda: None
        self.fault: tuple[int, BaseException] | None = None
        """The number of operations that still succeed, and the error of all further ones."""

    def load(self) -> Registry:
        return self.registry

    def save(self, registry: Registry) -> None:
        self.registry = registry

    def tick(self) -> None:
        if self.fault is not None:
            self.fault = (self.fault[0] - 1, self.fault[1])
            if self.fault[0] < 0:
                raise self.fault[1]

    def rebuild(self, name: str) -> None:
        self.hosts[name] = MemoryHost(name, self)

    def images_of(self, name: str) -> list[str]:
        return [host.containers[name].image_id for host in self.hosts.values() if name in host.containers]

    def up(
        self,
        layout: Mapping[str, Mapping[str, Model]],
        *selected: str,
        force: bool = False,
        skip: str = "",
        **intended: Sequence[str],
    ) -> list[str]:
        """Deploy the services of each host, and return the events."""
        releases = {name: build_release(services, self.config) for name, services in layout.items() if name != skip}
        intent = Intent(releases, {skip: layout[skip]} if skip else {}, selected, **intended)
        return self._run(
            layout,
            extend_probes(releases, intent.moved),
            lambda _: Target(intent, images=self.images),
            force=force,
            skip=skip,
        )

    def down(self, *names: str, volumes: bool = False) -> list[str]:
        def choose_target(states: Mapping[str, HostState]) -> Target:
            registry = places.merge([self.registry, *(state.record.registry for state in states.values())])
            project = Project({"name": "shop"}, dict.fromkeys(names, ()))
            return choose_down(project, states, places.locate(registry, states), deletes_volumes=volumes)

        return self._run(dict.fromkeys(names, ()), {}, choose_target)

    def rollback(self, *names: str, selected: Sequence[str] = (), to: int | None = None, skip: str = "") -> list[str]:
        placement = {name: tuple(self.hosts[name].containers) for name in names}
        project = Project({"name": "shop"}, placement)
        return self._run(placement, {}, lambda states: choose_rollback(project, states, selected, to), skip=skip)

    @property
    def history(self) -> History:
        return merge_histories({name: host.read_state(Release()) for name, host in self.hosts.items()})

    def _run(self, placement, probed, choose_target, *, force: bool = False, skip: str = "") -> list[str]:
        self.events, self.output = [], []
        project = Project({"name": "shop"}, placement)
        hosts = {name: self.hosts[name] for name in placement if name != skip}
        Deployment(project, hosts, self, force=force, dry_run=self.dry_run).run(probed, choose_target)
        return self.events

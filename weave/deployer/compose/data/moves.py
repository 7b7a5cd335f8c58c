"""Plan `up --move-data`, and refuse a move that is not safe. No I/O; `mover` carries a move out.

The planner and the data guard see the hosts as they will be after the moves, so all their rules apply to a moved
service too. Before a move begins, both hosts record its sources. Such a source is a *retired copy* whenever the
registry has no place in it. So one change of the registry makes the new copy valid and retires the old copy, and a
copy from an interrupted move is retired from the start.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.api.text.formatting import format_size
from weave.deployer.compose.data.places import (
    Places,
    contains,
    is_gone,
    is_movable,
    is_within,
    list_desired,
    list_retired,
    overlaps_any,
)
from weave.deployer.compose.files.host_file import LocalPath
from weave.deployer.compose.release import Release, as_path, is_path
from weave.deployer.compose.state import EMPTY, FILLED, MISSING, HostState, Place, Status
from weave.errors import LocalError

OPERATOR = ""
"""The origin of data that no host has yet."""


@dataclass(frozen=True, slots=True)
class Move:
    """Stop some services on `origin`, copy their data to `host`, and remove their old containers."""

    host: str
    origin: str
    services: tuple[str, ...]
    """The services that leave `origin`."""
    successors: tuple[str, ...]
    """The services that may mount the data on `host`."""
    sources: Mapping[str, str]
    """The absolute path or the volume that the origin has for each source of a `Place`."""
    retired: Collection[str] = ()
    """The sources whose files on `host` are a retired copy."""
    sizes: Mapping[str, int] = field(default_factory=dict)
    """The bytes of each outermost source, once they are measured."""

    def describe(self) -> str:
        """Return the line of the printed plan."""
        sizes = (f"{source} ({format_size(size)})" for source, size in self.sizes.items())
        return f"move {', '.join(sizes)} from {self.origin or 'your directory'}"

    @property
    def outermost(self) -> list[str]:
        """Return the sources to copy, which contain the other sources."""
        return [source for source in self.sources if not is_within(source, self.sources.keys() - {source})]

    def is_due(self, host: str, started: Collection[str], removed: Collection[str]) -> bool:
        """Return whether the move must precede a step that starts and removes some services on a host."""
        if host == self.host:
            return any(service in started for service in self.successors)
        return host == self.origin and any(service in removed for service in self.services)


@dataclass(frozen=True, slots=True)
class Storage:
    """Where a machine stores a source, or would store it."""

    path: str
    """Absolute, and without symbolic links."""
    content: str
    size_bytes: int
    mount_point: str
    free_bytes: int
    has_driver: bool = False
    """The volume has a driver or options, so its files may be elsewhere."""


@dataclass(frozen=True, slots=True)
class Survey:
    """What one end of a move has."""

    sources: Mapping[str, Storage]
    mounts: Sequence[tuple[str, str]] = ()
    """The name of a running container and a path that it mounts."""
    platform: str = ""
    """The architecture, and the user mapping of Docker."""


@dataclass(frozen=True, slots=True)
class Finder:
    """Finds the data to move. The fields are those of the data guard."""

    releases: Mapping[str, Release]
    states: Mapping[str, HostState]
    places: Places
    placement: Mapping[str, Collection[str]]

    def list_moves(self, services: Iterable[str], local_paths: Mapping[str, LocalPath]) -> list[Move]:
        """Return the moves that these services still need. Services with the same two hosts move together."""
        routes: defaultdict[tuple[str, str], dict[str, str]] = defaultdict(dict)
        for service in services:
            hosts = [host for host, release in self.releases.items() if service in release.active]
            if left := self._list_left_behind(service, hosts):
                host = self._choose_destination(service, hosts, left)
                ((origin, sources),) = left.items()
                routes[host, origin] |= {source: self.states[origin].resolve(source) for source in sorted(sources)}
            for host in hosts:
                routes[host, OPERATOR] |= self._list_operator_sources(host, service, local_paths)
        return [self._build(host, origin, paths) for (host, origin), paths in routes.items() if paths]

    def _build(self, host: str, origin: str, paths: Mapping[str, str]) -> Move:
        leaving = () if origin == OPERATOR else self._list_leaving(origin, paths)
        successors = tuple(sorted({*leaving, *_find_mounts(self.releases[host], self.states[host], paths)}))
        retired = list_retired(self.states[host].record.moved, self.places[host])
        replaceable = [source for source in paths if is_within(source, retired)]
        return Move(host, origin, services=leaving, successors=successors, sources=paths, retired=replaceable)

    def _list_left_behind(self, service: str, hosts: Collection[str]) -> dict[str, set[str]]:
        """Return the movable sources on the hosts that a service has left, also under a former name."""
        listed = {name for names in self.placement.values() for name in names}
        mounts = [mount for host in hosts for mount in self.releases[host].mounts_of(service).values()]
        mounted = {mount.source for mount in mounts if mount.stores_data}
        left: defaultdict[str, set[str]] = defaultdict(set)
        for host, places in self.places.items():
            for place in places if hosts and service not in self.placement.get(host, ()) else ():
                is_renamed = place.service not in listed and place.source in mounted
                if (place.service == service or is_renamed) and is_movable(place.source):
                    left[host].add(place.source)
        return left

    def _choose_destination(self, service: str, hosts: Collection[str], origins: Collection[str]) -> str:
        vacant = [
            host
            for host in hosts
            if not any(place.service == service for place in self.places[host])
            and all(container.uptime_s is None for container in self.states[host].containers_of(service))
        ]
        if len(origins) > 1 or not vacant:
            names = sorted({*origins, *hosts} - {*vacant})
            raise LocalError(f"{service} has run on {' and on '.join(names)}, and weave never merges data")
        if len(vacant) > 1:
            raise LocalError(f"{service} is new on {' and on '.join(vacant)}; move its data to one host")
        (origin,) = origins
        if origin not in self.states:
            raise LocalError(f"the data of {service} is on {origin}; list that host, and do not skip it")
        for place in self.places[origin]:
            is_lost = place.status is Status.LOST or self.states[origin].content_of(place.source) == EMPTY
            if place.service == service and is_lost and is_gone(place, self.states[origin]):
                raise LocalError(f"{origin} has lost the data of {service} in {place.source}; restore it first")
        return vacant[0]

    def _list_leaving(self, origin: str, sources: Collection[str]) -> tuple[str, ...]:
        """Return the services that use some sources of a host; raise `LocalError` if one of them stays there."""
        state, release = self.states[origin], self.releases[origin]
        users = {place.service: place.source for place in self.places[origin] if overlaps_any(place.source, sources)}
        users |= _find_mounts(state.current, state, sources) | _find_mounts(release, state, sources)
        if staying := sorted(users.keys() & release.services):
            raise LocalError(f"{staying[0]} stays on {origin}, and also mounts {users[staying[0]]}; move both services")
        return tuple(sorted(users))

    def _list_operator_sources(
        self, host: str, service: str, local_paths: Mapping[str, LocalPath]
    ) -> Iterator[tuple[str, str]]:
        """Yield the sources of a service that no host has had, with the operator's paths."""
        release = self.releases[host]
        local = {
            as_path(source): str(path.absolute)
            for source, path in local_paths.items()
            if (path.has_files or path.is_file) and source not in release.facts[service]["files"]
        }
        desired = {place.source for place in list_desired(release, service, self.states[host])}
        known = {place.source for places in self.places.values() for place in places}
        for source in sorted(desired & local.keys()):
            if not is_movable(source) or overlaps_any(source, known):
                continue
            for other in sorted(self.placement.keys() - {host}):
                state = self.states.get(other)
                if state is None or (state.content_of(source) == FILLED and source not in state.record.moved):
                    raise LocalError(f"{other} may have newer data in {source} than your directory has")
            yield source, local[source]


def _find_mounts(release: Release, state: HostState, sources: Collection[str]) -> dict[str, str]:
    """Return the services that mount a part of these sources, each with such a mount's source."""
    return {
        name: mount.source
        for name in release.services
        for mount in release.mounts_of(name).values()
        if overlaps_any(state.normalize(mount.source), sources)
    }


def extend_probes(drafts: Mapping[str, Release], services: Collection[str]) -> dict[str, Release]:
    """Return releases with which every host reports the mounts of the services to move."""
    probed = dict(drafts)
    for draft in drafts.values():
        if own := draft.services.keys() & services:
            probed = {host: release.with_services_of(draft, own) for host, release in probed.items()}
    return probed


def transfer_places(places: Places, moves: Iterable[Move]) -> dict[str, set[Place]]:
    """Return the places after some moves."""
    after = {host: set(own) for host, own in places.items()}
    for move in moves:
        own = after.get(move.origin, set())
        moved = {place for place in own if is_within(place.source, move.sources)}
        own -= moved
        after[move.host] |= {place._replace(status=Status.STARTED) for place in moved}
    return after


def predict_states(states: Mapping[str, HostState], moves: Iterable[Move]) -> dict[str, HostState]:
    """Return the states in which the destinations have the data, and know which writable files were deployed."""
    after = dict(states)
    for move in moves:
        state = after[move.host]
        contents, files = dict.fromkeys(move.sources, FILLED), {}
        if (origin := states.get(move.origin)) is not None:
            contents |= _select_moved(origin.contents, move)
            files = _select_moved(origin.deployed_files, move)
        retired = [source for source in state.record.moved if not overlaps_any(source, move.sources)]
        after[move.host] = replace(
            state,
            contents={**state.contents, **contents},
            volumes=state.volumes | {source.partition("/")[0] for source in move.sources if not is_path(source)},
            record=replace(state.record, files={**state.record.files, **files}, moved=retired),
        )
    return after


def _select_moved(contents: Mapping[str, str], move: Move) -> dict[str, str]:
    return {source: content for source, content in contents.items() if is_within(source, move.sources)}


def list_refusals(move: Move, old: Survey, new: Survey) -> Iterator[str]:
    """Yield the reasons against a move."""
    origin = move.origin or "this machine"
    if move.origin and old.platform != new.platform:
        yield f"{origin} has {old.platform}, but {move.host} has {new.platform}"
    for host, survey in ((origin, old), (move.host, new)):
        for source, storage in survey.sources.items():
            if storage.has_driver:
                yield f"the volume {source} on {host} has a driver or options"
            users = sorted({name for name, path in survey.mounts if contains(storage.path, path)})
            yield from (f"the container {name} on {host} also mounts {source}" for name in users)
    needed: Counter[str] = Counter()
    for source in move.outermost:
        original, copy = old.sources[source], new.sources[source]
        needed[copy.mount_point] += original.size_bytes
        if original.content == MISSING:
            yield f"{source} is missing on {origin}"
        if copy.content == FILLED and source not in move.retired:
            yield f"{copy.path} on {move.host} is not empty; move its files away"
        if copy.path == copy.mount_point:
            yield f"{copy.path} on {move.host} is a mount point; use a directory below it"
        if needed[copy.mount_point] > copy.free_bytes:
            sizes = f"{format_size(copy.free_bytes)} free, but needs {format_size(needed[copy.mount_point])}"
            yield f"{copy.mount_point} on {move.host} has {sizes}"
        for inner, storage in old.sources.items():
            if contains(source, inner) and not contains(original.path, storage.path):
                yield f"{inner} on {origin} is a link to a path outside {source}"

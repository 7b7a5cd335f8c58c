"""Find the risks of a plan: the starts that would separate a service from its data or its files. No I/O."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256

from weave.deployer.compose.data.places import (
    Places,
    is_anonymous,
    is_gone,
    is_inherited,
    is_movable,
    list_desired,
    list_retired,
    overlaps_any,
)
from weave.deployer.compose.files.host_file import LocalPath, list_file_uses
from weave.deployer.compose.release import Release, as_path, directory_of, is_copy, is_data_mount
from weave.deployer.compose.state import EMPTY, FILLED, MISSING, HostState, Place

_EMPTY_FILE = sha256().hexdigest()


@dataclass(frozen=True, slots=True)
class Risk:
    """A reason not to start a service, which the operator can accept with `--force`."""

    service: str
    message: str
    is_movable: bool = False
    """`--move-data` would bring the data to the service."""


@dataclass(frozen=True)
class Guard:
    """Compares the desired releases with the places. Only the reachable hosts have a release and a state."""

    releases: Mapping[str, Release]
    states: Mapping[str, HostState]
    places: Places
    placement: Mapping[str, Collection[str]]
    """The services of all listed hosts, including the skipped ones."""

    def list_risks(self, host: str, service: str) -> Iterator[Risk]:
        """Yield the reasons why a service would start on a host without the data that it has had."""
        own = self.list_places(host, service)
        messages = [self._check_place(host, place) for place in own]
        has_run = any(container.uptime_s is not None for container in self.states[host].containers_of(service))
        is_new = not own and not has_run
        if not (own and has_run):  # otherwise other hosts can only have the data of other replicas
            if locations := list(dict.fromkeys(self._locate_other_data(host, service, is_new=is_new))):
                message = f"{service} would start on {host} without its data, which {' and '.join(locations)}"
                yield Risk(service, message, is_movable=is_new and self._has_left_movable_data(service))
            if is_new:
                messages += self._list_split_volumes(host, service)
        messages += self._list_retired_mounts(host, service)
        yield from (Risk(service, message) for message in messages if message)

    def list_places(self, host: str, service: str) -> list[Place]:
        """Return the places of a service on a host."""
        return [place for other, place in self._places_by_service[service] if other == host]

    @cached_property
    def _places_by_service(self) -> Mapping[str, list[tuple[str, Place]]]:
        return self._index_places(lambda place: place.service)

    @cached_property
    def _places_by_source(self) -> Mapping[str, list[tuple[str, Place]]]:
        return self._index_places(lambda place: place.source)

    def _index_places(self, key: Callable[[Place], str]) -> Mapping[str, list[tuple[str, Place]]]:
        index = defaultdict(list)
        for host, places in sorted(self.places.items()):
            for place in sorted(places):
                index[key(place)].append((host, place))
        return index

    def _has_left_movable_data(self, service: str) -> bool:
        left = [host for host in self.states if service not in self.placement[host]]
        return any(host in left and is_movable(place.source) for host, place in self._places_by_service[service])

    def _list_retired_mounts(self, host: str, service: str) -> Iterator[str]:
        state = self.states[host]
        for place in sorted(list_desired(self.releases[host], service, state)):
            moved = [source for source in state.record.moved if overlaps_any(place.source, [source])]
            if moved and state.content_of(place.source) == FILLED and list_retired(moved, self.places[host]):
                yield f"{service} would start on {host} with a retired copy in {self._describe(host, place.source)}"

    def _check_place(self, host: str, place: Place) -> str:
        release, state = self.releases[host], self.states[host]
        service, data = place.service, self._describe(host, place.source)
        mount = release.mounts_of(service).get(place.target)
        if mount is None and "volumes_from" in release.services[service]:
            return ""  # the other service's start is guarded
        if is_anonymous(place.source) and is_inherited(place, release, state):
            return ""
        if (mount is None or not mount.source) and (is_anonymous(place.source) or not place.source):
            return f"{service} on {host} would get a new volume at {place.target}, but its data was in {data}"
        if mount is None:
            return f"{service} on {host} would mount nothing at {place.target}, but its data is in {data}"
        if state.normalize(mount.source) != place.source:
            source = self._describe(host, mount.source)
            return f"{service} on {host} would mount {source} at {place.target}, but its data is in {data}"
        if is_gone(place, state):
            return f"{service} has had data in {data} on {host}, which is now {state.content_of(place.source)}"
        return ""

    def _locate_other_data(self, host: str, service: str, *, is_new: bool) -> Iterator[str]:
        """Yield the data that the service has left on other hosts, or that it has had under another name."""
        desired = list_desired(self.releases[host], service, self.states[host])
        sources = {place.source for place in desired if place.source}
        related = {*self._places_by_service[service], *self._places_by_service[""]}
        related.update(*(self._places_by_source[source] for source in sources if is_new))
        for other, place in sorted(related):
            where = f"{other} in {self._describe(other, place.source)}"
            if place.service == service:
                is_new_replica = is_new and not self._were_approved_together(service, host, other)
                if other != host and (is_new_replica or service not in self.placement.get(other, ())):
                    yield f"is on {where}"
            elif is_new and not place.service and desired:
                yield f"may be on {other}" if other != host else f"{host} may have lost"
            elif is_new and place.source in sources and other == host and is_gone(place, self.states[host]):
                yield f"was on {where}"
            elif is_new and place.source in sources and other != host and not self._is_used(other, place.source):
                yield f"is on {where}"
        if is_new and desired:
            yield from (f"may be on the skipped host {other}" for other in self.placement if other not in self.states)

    def _is_used(self, host: str, source: str) -> bool:
        listed = self.placement.get(host, ())
        return any(other == host and place.service in listed for other, place in self._places_by_source[source])

    def _were_approved_together(self, service: str, *hosts: str) -> bool:
        """Return whether one unfinished deployment was about to start replicas of a service on these hosts."""
        states = [self.states[host] for host in hosts if host in self.states]
        pending = [state.pending for state in states if service in state.get_release(state.pending).active]
        return len(pending) == len(hosts) and len(set(pending)) == 1

    def _list_split_volumes(self, host: str, service: str) -> Iterator[str]:
        """Describe each volume that a new service would share with a service of another host."""
        for mount in self.releases[host].mounts_of(service).values():
            if mount.is_host_local and (users := self._split_sources.get(mount.source)):
                yield f"{users} would not share {mount.source}, because each host has its own copy"

    @cached_property
    def _split_sources(self) -> dict[str, str]:
        """Describe the users of each writable source whose services run on different hosts."""
        users: defaultdict[str, defaultdict[str, dict[str, None]]] = defaultdict(lambda: defaultdict(dict))
        written = set()
        for host, release in self.releases.items():
            for name in release.active:
                for mount in release.mounts_of(name).values():
                    users[mount.source][name][host] = None
                    if mount.stores_data:
                        written.add(mount.source)
        return {
            source: " and ".join(f"{name} on {', '.join(hosts[name])}" for name in sorted(hosts))
            for source, hosts in users.items()
            if source in written and len(set(map(tuple, hosts.values()))) > 1
        }

    def _describe(self, host: str, source: str) -> str:
        if not source:
            return "an anonymous volume"
        return self.states[host].resolve(source) if host in self.states else source


def describe_refusal(risks: Collection[Risk]) -> str:
    """Return the error for risks that the operator has not accepted."""
    fixes = [f"copy the data if it is needed, and add --force {' '.join(sorted({risk.service for risk in risks}))}"]
    if movable := sorted({risk.service for risk in risks if risk.is_movable}):
        fixes.insert(0, f"run `weave compose up {' '.join(f'--move-data {service}' for service in movable)}`")
    return f"{'; '.join(dict.fromkeys(risk.message for risk in risks))}. Nothing was changed; {', or '.join(fixes)}"


def compare_writable_files(release: Release, service: str, state: HostState) -> tuple[list[str], list[str]]:
    """Return the writable files to send, and those that both the operator and the host have changed."""
    outdated, conflicting = [], []
    for source, file in release.facts[service]["files"].items():
        on_host, last = state.content_of(as_path(source)), state.deployed_files.get(as_path(source))
        if on_host == file["sha256"]:
            continue
        if on_host in (MISSING, last):
            outdated.append(source)
        elif file["sha256"] != (last or _EMPTY_FILE):  # a new, empty file is a placeholder, such as acme.json
            conflicting.append(source)
    return outdated, conflicting


def list_file_risks(
    host: str, release: Release, service: str, state: HostState, local_paths: Mapping[str, LocalPath]
) -> Iterator[Risk]:
    """Yield the operator's files and edits that a service would not get."""
    for source in compare_writable_files(release, service, state)[1]:
        yield Risk(
            service,
            f"your {source} would not reach {service}, because {state.resolve(as_path(source))} on {host} has other "
            "content than weave has deployed (make the files equal; --force keeps the host's file)",
        )
    for source in _list_deleted_files(release, service, state):
        yield Risk(
            service,
            f"{service} would still have {source}, which you no longer have (delete {state.resolve(source)} on "
            f"{host}; --force keeps the host's file)",
        )
    for use in list_file_uses(release.model, [service]):
        path, local = as_path(use.source), local_paths.get(use.source)
        is_shipped = local is not None and local.has_files and is_data_mount("bind", path, is_writable=True)
        if is_shipped and not is_copy(path) and state.content_of(path) == MISSING:
            yield Risk(
                service,
                f"{service} would start with an empty {state.resolve(path)} on {host}, but your {use.source} has files "
                "(if the service only reads them, add `:ro`)",
                is_movable=is_movable(path),
            )
        elif local and not use.is_writable and path.startswith(".") and state.resolve(path) in state.record.copied:
            reason = "overlaps a writable mount" if local.is_file or local.is_directory else "is missing"
            yield Risk(
                service,
                f"{service} would get {state.resolve(path)} on {host} in place of its copy of your {use.source}, "
                f"which {reason}",
            )


def _list_deleted_files(release: Release, service: str, state: HostState) -> Iterator[str]:
    """Yield the host's files that the operator has deleted from a mounted directory. weave deletes no such file."""
    mounted = {use.source for use in list_file_uses(release.model, [service])}
    for old in (state.current, state.get_release(state.pending)):
        files = old.facts[service]["files"] if service in old.facts else {}
        for source in sorted(files.keys() - release.facts[service]["files"].keys()):
            if directory_of(source, files[source]) in mounted and state.content_of(source) != MISSING:
                yield source


def is_host_path(source: str, state: HostState) -> bool:
    """Return whether a read-only source stays the host's path, because a copy would hide what the host has there.

    weave never creates the path of a copy, except for the project's directory. A copy stays a copy.
    """
    content = state.content_of(source)
    exists = content != MISSING and (source, content) != (".", EMPTY)
    return exists and state.resolve(source) not in state.record.copied

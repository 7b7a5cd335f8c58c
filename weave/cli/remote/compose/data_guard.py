"""Find the risks of a plan: the starts that would separate a service from its data or its files. No I/O."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass
from hashlib import sha256
from pathlib import PurePath

from weave.cli.remote.compose.host_file import LocalPath, list_file_uses, overlaps
from weave.cli.remote.compose.places import (
    Places,
    is_anonymous,
    is_gone,
    is_inherited,
    is_movable,
    list_desired,
    list_retired,
    overlaps_any,
)
from weave.cli.remote.compose.release import Release, as_path, is_copy, is_data_mount, is_path
from weave.cli.remote.compose.state import FILLED, MISSING, HostState, Place

_EMPTY_FILE = sha256().hexdigest()


@dataclass(frozen=True, slots=True)
class Risk:
    """A reason not to start a service, which the operator can accept with `--force`."""

    service: str
    message: str
    is_movable: bool = False
    """`--move-data` would bring the data to the service."""


@dataclass(frozen=True, slots=True)
class Guard:
    """Compares the desired releases with the places. Only the reachable hosts have a release and a state."""

    releases: Mapping[str, Release]
    states: Mapping[str, HostState]
    places: Places
    placement: Mapping[str, Collection[str]]
    """The services of all listed hosts, including the skipped ones."""

    def list_risks(self, host: str, service: str) -> Iterator[Risk]:
        """Yield the reasons why a service would start on a host without the data that it has had."""
        own = sorted(place for place in self.places[host] if place.service == service)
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

    def _has_left_movable_data(self, service: str) -> bool:
        left = (host for host in self.states if service not in self.placement[host])
        return any(
            place.service == service and is_movable(place.source) for host in left for place in self.places[host]
        )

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
        for other, places in sorted(self.places.items()):
            listed = self.placement.get(other, ())
            used = {place.source for place in places if place.service in listed}
            for place in sorted(places):
                where = f"{other} in {self._describe(other, place.source)}"
                if place.service == service:
                    is_new_replica = is_new and not self._were_approved_together(service, host, other)
                    if other != host and (is_new_replica or service not in listed):
                        yield f"is on {where}"
                elif is_new and not place.service and desired:
                    yield f"may be on {other}" if other != host else f"{host} may have lost"
                elif is_new and place.source in sources and other == host and is_gone(place, self.states[host]):
                    yield f"was on {where}"
                elif is_new and place.source in sources - used and other != host:
                    yield f"is on {where}"
        if is_new and desired:
            yield from (f"may be on the skipped host {other}" for other in self.placement if other not in self.states)

    def _were_approved_together(self, service: str, *hosts: str) -> bool:
        """Return whether one unfinished deployment was about to start replicas of a service on these hosts."""
        states = [self.states[host] for host in hosts if host in self.states]
        pending = [
            state.record.pending for state in states if service in state.get_release(state.record.pending).active
        ]
        return len(pending) == len(hosts) and len(set(pending)) == 1

    def _list_split_volumes(self, host: str, service: str) -> Iterator[str]:
        """Describe each volume that a new service would share with a service of another host."""
        for mount in self.releases[host].mounts_of(service).values():
            hosts: defaultdict[str, list[str]] = defaultdict(list)
            is_written = False
            for other_host, release in self.releases.items():
                for name in release.active:
                    shared = [other for other in release.mounts_of(name).values() if other.source == mount.source]
                    is_written |= any(other.stores_data for other in shared)
                    if shared:
                        hosts[name].append(other_host)
            if mount.is_host_local and is_written and len(set(map(tuple, hosts.values()))) > 1:
                users = " and ".join(f"{name} on {', '.join(hosts[name])}" for name in sorted(hosts))
                yield f"{users} would not share {mount.source}, because each host has its own copy"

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


def list_deployed_files(state: HostState) -> dict[str, str]:
    """Return the SHA-256 of the operator's version of each writable file. An unfinished deployment may have sent it."""
    files = dict(state.record.files)
    for facts in state.get_release(state.record.pending).facts.values():
        for source, file in facts["files"].items():
            if state.content_of(as_path(source)) == file["sha256"]:
                files[as_path(source)] = file["sha256"]
    return files


def compare_writable_files(release: Release, service: str, state: HostState) -> tuple[list[str], list[str]]:
    """Return the writable files to send, and those that both the operator and the host have changed."""
    deployed = list_deployed_files(state)
    outdated, conflicting = [], []
    for source, file in release.facts[service]["files"].items():
        on_host, last = state.content_of(as_path(source)), deployed.get(as_path(source))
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
    """Yield the operator's files that a service would not get."""
    for source in compare_writable_files(release, service, state)[1]:
        yield Risk(
            service,
            f"your {source} would not reach {service}, because {state.resolve(as_path(source))} on {host} has other "
            "content than weave has deployed (make the files equal, or add `:ro`; --force keeps the host's file)",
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


def list_new_copies(release: Release, service: str, state: HostState) -> list[str]:
    """Return the sources whose path on the host a copy replaces for the first time."""
    sources = sorted(set(release.facts[service]["copied"].values()))
    return [source for source in sources if state.resolve(as_path(source)) not in state.record.copied]


def find_hidden_file(
    path: str, host_names: Set[str], copied_names: Set[str], places: Collection[Place], state: HostState
) -> str:
    """Return a host's file that a copy would hide: a service's data, or a file that the copy lacks."""
    written = [state.resolve(place.source) for place in places if is_path(place.source) and place.source[0] == "."]
    has_had_writer = any(overlaps(PurePath(path), PurePath(source)) for source in written)
    hidden = host_names if has_had_writer else host_names - copied_names
    return path + min(hidden) if hidden else ""

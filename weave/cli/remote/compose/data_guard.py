"""Find the changes that would separate a service from its data, and record where the data is. No I/O.

Data is identified by its service's name, and else by its source, so a renamed service is guarded too. Containers show
the mounts only until `down`, so each host also keeps a `DataRecord`.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from pathlib import PurePath

from weave.cli.remote.compose.host_file import overlaps
from weave.cli.remote.compose.plan import DataRecord, HostState, Mounts
from weave.cli.remote.compose.project import Project

_ANONYMOUS_VOLUME = re.compile("[0-9a-f]{64}")


def list_data_risks(project: Project, states: Mapping[str, HostState]) -> Iterator[str]:
    """Describe each service that would start without the data that it has today."""
    for host, state in states.items():
        for service in project.placement[host]:
            if service in state.services:
                yield from _list_replaced_mounts(project, service, host, state)
            elif locations := list(_locate_data(project, service, states)):
                yield f"{service} would start on {host} without its data, which {' and '.join(locations)}"
    yield from _list_split_volumes(project, states)


def has_had_writer(state: HostState, path: str) -> bool:
    """Return whether a path overlaps a writable mount that a service has had in the project's directory."""
    sources = map(PurePath, _list_stored_sources(state))
    return any(overlaps(PurePath(path), source) for source in sources if source.is_relative_to(state.directory))


def _list_stored_sources(state: HostState) -> set[str]:
    return {source for service in state.services for source in state.data_of(service).values()}


def _list_split_volumes(project: Project, states: Mapping[str, HostState]) -> Iterator[str]:
    """Describe each volume that a new service would share with a service of another host."""
    users: defaultdict[str, set[str]] = defaultdict(set)
    written = set()
    for service in project.services.keys() - project.unlisted:
        for mount in project.services[service].get("volumes", ()):
            volume = project.local_volume_of(mount)
            users[volume].add(service)
            if volume and not mount.get("read_only"):
                written.add(volume)
    new_services = {name for host in states for name in project.placement[host] if name not in states[host].services}
    for volume in sorted(written):
        hosts = {service: ", ".join(project.hosts_of(service)) for service in sorted(users[volume])}
        if len(set(hosts.values())) > 1 and not new_services.isdisjoint(hosts):
            services = " and ".join(f"{service} on {names}" for service, names in hosts.items())
            yield f"{services} would not share {volume}, because each host has its own copy"


def _list_replaced_mounts(project: Project, service: str, host: str, state: HostState) -> Iterator[str]:
    """Describe the mounts whose source changes, as `~` and `${PWD}` do when another user deploys the project."""
    current = state.data_of(service)
    for target, data in _resolve_mounts(project, service, state).items():
        if data and current.get(target, data) != data:
            yield f"{service} on {host} would mount {data} at {target}, but its data is in {current[target]}"


def _locate_data(project: Project, service: str, states: Mapping[str, HostState]) -> Iterator[str]:
    for host, state in states.items():
        if sources := _list_sources_left_behind(project, service, host, state):
            yield f"is on {host} in {', '.join(source or 'an anonymous volume' for source in sources)}"
    if project.data_mounts(service):
        yield from (f"may be on the skipped host {host}" for host in project.placement if host not in states)
        for host in sorted(_recorded_hosts(states) - project.placement.keys()):
            yield f"may be on {host}, a host that x-weave.hosts no longer lists"


def _list_sources_left_behind(project: Project, service: str, host: str, state: HostState) -> list[str]:
    """Return the data that a host has under a service's name, or else the service's sources that are unused there."""
    mounts = _resolve_mounts(project, service, state)
    if service in state.services:
        return list((mounts | state.data_of(service)).values())
    unused = _list_stored_sources(state) - _resolve_sources(project, project.placement[host], state)
    return [source for source in mounts.values() if source in unused]


def _resolve_mounts(project: Project, service: str, state: HostState) -> dict[str, str]:
    """Return the mounts with data that a service would have on a host."""
    volumes = {volume.get("name") for volume in project.model.get("volumes", {}).values()}
    return {
        target: source if not source or source in volumes else state.resolve(source)
        for target, source in project.data_mounts(service).items()
    }


def _resolve_sources(project: Project, services: Iterable[str], state: HostState) -> set[str]:
    return {source for service in services for source in _resolve_mounts(project, service, state).values()}


def _recorded_hosts(states: Mapping[str, HostState]) -> set[str]:
    return {host for state in states.values() for host in state.record["hosts"]}


def list_abandoned_volumes(state: HostState, services: Collection[str]) -> Iterator[str]:
    """Describe the anonymous volumes of some services. Once its container is removed, Compose forgets such a volume."""
    for container in state.containers:
        for target, volume in container.data.items():
            if container.service in services and _ANONYMOUS_VOLUME.fullmatch(volume):
                yield f"{target} of {container.service} stays in the anonymous volume {volume}; `up` creates a new one"


def record_for_up(project: Project, host: str, state: HostState, copied_sources: Iterable[str]) -> DataRecord:
    """Return the data of a host's services, and the data that removed services have left there.

    A removed service whose source another service now mounts counts as renamed, so its record goes.
    """
    mounted = _resolve_sources(project, project.services.keys() - project.unlisted, state)
    removed = {
        name: state.data_of(name)
        for name in state.services
        if not project.hosts_of(name) and mounted.isdisjoint(state.data_of(name).values())
    }
    placed = {name: _resolve_mounts(project, name, state) for name in project.placement[host]}
    hosts = {name for name, services in project.placement.items() if any(map(project.data_mounts, services))}
    return _build_record(removed | placed, hosts, map(state.resolve, copied_sources))


def record_for_down(host: str, states: Mapping[str, HostState]) -> DataRecord:
    """Return the data that the services of a host leave there. Only `up` forgets a host."""
    hosts = {name for name, state in states.items() if any(map(state.data_of, state.services))}
    services = {name: states[host].data_of(name) for name in states[host].services}
    return _build_record(services, hosts | _recorded_hosts(states), states[host].record["copied"])


def _build_record(services: Mapping[str, Mounts], hosts: Set[str], copied: Iterable[str]) -> DataRecord:
    return {
        "services": {name: _omit_anonymous_volumes(mounts) for name, mounts in sorted(services.items())},
        "hosts": sorted(hosts),
        "copied": sorted(copied),
    }


def _omit_anonymous_volumes(mounts: Mounts) -> Mounts:
    """Omit the volumes that Compose forgets with their container. Before its start, such a volume has no name."""
    return {target: source for target, source in mounts.items() if source and not _ANONYMOUS_VOLUME.fullmatch(source)}

"""Track where each service has data. No I/O.

A started container is the best evidence. Without one, the registry decides, of which every host and the operator's
machine keep a copy, so that it outlasts `down` and the loss of a host. A place changes its status like this:

    (none) --a deployment begins--> APPROVED --a container has started--> STARTED --started elsewhere--> (none)
                                       |  '--the host shows that none has--> (none)
                                       '------the host has no record------> LOST <--the same-- STARTED

A place that was filled, and is then empty, is gone too: its disk may not be mounted. Only a service that runs there can
make that emptiness the recorded state.

The files that a service leaves behind on a host are a *retired copy*, which that host's own record lists.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping

from weave.deployer.compose.release import Release, is_path
from weave.deployer.compose.state import EMPTY, MISSING, HostPlaces, HostState, Place, Registry, Status

_ANONYMOUS_VOLUME = re.compile("[0-9a-f]{64}")

Places = Mapping[str, Collection[Place]]
"""The places of each host."""


def is_anonymous(source: str) -> bool:
    """Return whether a source is a volume that Docker has named."""
    return bool(_ANONYMOUS_VOLUME.fullmatch(source))


def is_movable(source: str) -> bool:
    """Return whether a source is a volume, or a path below the project's directory."""
    return source.startswith("./") if is_path(source) else bool(source)


def contains(outer: str, inner: str) -> bool:
    """Return whether a normalized path or volume is another one, or has it as a part."""
    return bool(outer) and f"{inner}/".startswith(f"{outer}/")


def is_within(source: str, others: Iterable[str]) -> bool:
    """Return whether one of some sources contains a source."""
    return any(contains(other, source) for other in others)


def overlaps_any(source: str, others: Iterable[str]) -> bool:
    """Return whether a source shares files with one of some sources."""
    return any(contains(source, other) or contains(other, source) for other in others)


def is_gone(place: Place, state: HostState) -> bool:
    """Return whether a host no longer has the data of a place."""
    content = state.content_of(place.source)
    return content == MISSING or (content == EMPTY and (place.was_filled or place.status is Status.LOST))


def list_retired(sources: Iterable[str], places: Collection[Place]) -> list[str]:
    """Return those of a host's former sources in which no service has its data now."""
    used = {place.source for place in places}
    return sorted(source for source in set(sources) - used if is_movable(source) and not overlaps_any(source, used))


def merge(registries: Iterable[Registry]) -> Registry:
    """Return the newest entry of each host. Operators who skip each other's hosts can write equal versions."""
    merged: dict[str, HostPlaces] = {}
    for registry in registries:
        for host, entry in registry.items():
            known = merged.setdefault(host, entry)
            if entry.version == known.version:
                merged[host] = HostPlaces(entry.version, tuple(sorted({*entry.places, *known.places})))
            elif entry.version > known.version:
                merged[host] = entry
    return merged


def revise(registry: Registry, places: Places) -> Registry:
    """Return a registry with exactly these places. A host without places keeps an entry, which overrides old copies."""
    revised = {}
    for host in sorted(registry.keys() | places.keys()):
        old = registry.get(host, HostPlaces(0, ()))
        new = tuple(sorted(set(places.get(host, ()))))
        revised[host] = old if new == old.places else HostPlaces(old.version + 1, new)
    return revised


def locate(registry: Registry, states: Mapping[str, HostState]) -> dict[str, set[Place]]:
    """Return the places of all hosts: the registry, corrected by what the reachable hosts show."""
    renamed = {state.record.host: host for host, state in states.items() if state.record.host}
    places: defaultdict[str, set[Place]] = defaultdict(set)
    for name, entry in registry.items():
        if name in renamed:
            places[renamed[name]].update(place for place in entry.places if place.status is not Status.APPROVED)
        elif name in states:
            places[name].update(place._replace(status=Status.LOST) for place in entry.places)
        else:
            places[name].update(entry.places)
    for host, state in states.items():
        filled = {place[:3] for place in places[host] if place.was_filled}
        for containers in (state.last_started, state.containers):
            started = [container for container in containers if container.uptime_s is not None]
            services = {container.service for container in started}
            places[host] = {place for place in places[host] if place.service not in services} | {
                Place(container.service, target, state.normalize(source), Status.STARTED)
                for container in started
                for target, source in container.data.items()
            }
        known = [place._replace(was_filled=place[:3] in filled) for place in places[host]]
        places[host] = note_contents(known, state.contents, list_running(state))
    return dict(places)


def list_running(state: HostState) -> set[str]:
    """Return the services that run on a host. A restart loop does not count, because lost data can cause it."""
    return {container.service for container in state.containers if container.status in ("running", "paused")}


def note_contents(places: Iterable[Place], contents: Mapping[str, str], writers: Collection[str]) -> set[Place]:
    """Update `was_filled` of some places. `writers` are the services that may have emptied their own places."""

    def was_filled(place: Place) -> bool:
        content = contents.get(place.source, MISSING)
        if content == EMPTY and place.service in writers:
            return False
        return place.was_filled or content not in (EMPTY, MISSING)

    return {place._replace(was_filled=was_filled(place)) for place in places}


def list_desired(release: Release, service: str, state: HostState) -> set[Place]:
    """Return the places that a service gets at its start, including the volumes that its image declares."""
    mounts = release.mounts_of(service)
    image = state.images.get(release.image_of(service))
    sources = {target: "" for target in (image.volumes if image else ()) if target not in mounts}
    sources |= {target: state.normalize(mount.source) for target, mount in mounts.items() if mount.stores_data}
    return {Place(service, target, source, Status.APPROVED) for target, source in sources.items()}


def attach_anonymous_volumes(release: Release, places: Collection[Place], state: HostState) -> Release:
    """Mount anonymous volumes by name where Compose would not pass them on, as after `down`.

    A volume that is missing, or that is one of several replicas', stays unmounted, so the data guard reports it.
    """
    anonymous = defaultdict(list)
    for place in places:
        if is_anonymous(place.source) and place.service in release.services:
            anonymous[place.service].append(place)
    for service, own in sorted(anonymous.items()):
        mounts = release.mounts_of(service)
        volumes = {
            place.target: place.source
            for place in own
            if (place.target not in mounts or not mounts[place.target].source)
            and not is_inherited(place, release, state)
            and state.content_of(place.source) != MISSING
            and [other.target for other in own].count(place.target) == 1
        }
        if volumes and "volumes_from" not in release.services[service]:
            release = release.with_volumes(service, volumes)
    return release


def is_inherited(place: Place, release: Release, state: HostState) -> bool:
    """Return whether Compose passes an anonymous volume from a service's container on to its successor."""
    if not any(container.data.get(place.target) == place.source for container in state.containers_of(place.service)):
        return False
    if any(place.source in stored.model.get("volumes", ()) for stored in state.releases.values()):
        return False  # a volume that was once mounted by name stays so, which keeps the service's definition stable
    if (mount := release.mounts_of(place.service).get(place.target)) is not None:
        return not mount.source
    image = state.images.get(release.image_of(place.service))
    return image is None or place.target in image.volumes  # the plan is made again after a pull


def retire(
    places: Places, states: Mapping[str, HostState], placement: Mapping[str, Collection[str]], new: Places
) -> dict[str, set[Place]]:
    """Drop the places that a finished deployment has replaced: their service now runs elsewhere, or was renamed.

    `new` has the places that the deployment has added.
    """
    running = {
        container.service
        for host, state in states.items()
        for container in state.containers
        if container.uptime_s is not None and container.service in placement.get(host, ())
    }
    listed = {service for services in placement.values() for service in services}
    inherited = {place.source for added in new.values() for place in added if place.source}

    def is_retired(host: str, place: Place) -> bool:
        if not place.service:
            return listed <= running and (host in states or host not in placement)
        if place.service in placement.get(host, ()) or (host in states and states[host].containers_of(place.service)):
            return False
        return place.service in running or (place.service not in listed and place.source in inherited)

    return {host: {place for place in own if not is_retired(host, place)} for host, own in places.items()}

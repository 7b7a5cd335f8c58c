"""Find out which revision each container has, and which release has that revision. No I/O."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace

from weave.deployer.compose.release import Release, is_path
from weave.deployer.compose.state import Container, HostState, Origin

DAMAGED = "damaged"
"""The revision of a container that has mounted a copy with a wrong checksum."""


def distrust_damaged_copies(state: HostState, checksums: Mapping[str, str]) -> HostState:
    """Return a state without the copies that differ from the operator's `checksums`, or else from the recorded ones."""
    expected = {**state.record.checksums, **checksums}
    damaged = {digest for digest, actual in state.checksums.items() if expected.get(digest, actual) != actual}
    origins = {row.id: Origin(DAMAGED, row.release) for row in state.containers if not damaged.isdisjoint(row.copies)}
    record = replace(state.record, checksums=expected, containers={**state.record.containers, **origins})
    return replace(state, record=record, digests=state.digests - damaged)


def adopt_containers(state: HostState, release: Release) -> HostState:
    """Give the wanted revision to each container that no stored release has created, if it matches the release."""
    origins = {
        container.id: Origin(release.revision_of(container.service), container.release)
        for container in state.containers
        if container.service in release.services
        and not state.revision_of(container)
        and _matches(container, release, state)
    }
    return replace(state, record=replace(state.record, containers={**state.record.containers, **origins}))


def _matches(container: Container, release: Release, state: HostState) -> bool:
    """Compare Compose's hash, and what that hash omits."""
    name = container.service
    image = state.images.get(release.image_of(name))
    volumes = {
        target: mount.source
        for target, mount in release.mounts_of(name).items()
        if mount.source and not is_path(mount.source)
    }
    return (
        container.config_hash == state.config_hashes.get(name)
        and image is not None
        and container.image_id == image.id
        and all(container.data.get(target, source) == source for target, source in volumes.items())
        and container.copies <= release.digests
        and not release.changes_network_of(state.current)
    )


def find_release_of(state: HostState, container: Container) -> int | None:
    """Return a stored release that has a container's revision: the current release, or else the newest."""
    numbers = sorted(state.releases, key=lambda number: (number == state.record.current, number), reverse=True)
    return next((number for number in numbers if state.is_up_to_date(container, state.releases[number])), None)


def explain_outdated(state: HostState, container: Container, release: Release) -> str:
    """Return why a container lacks the wanted revision."""
    if state.revision_of(container) == DAMAGED:
        return "a copied file was damaged"
    number = find_release_of(state, container)
    old = state.current if number is None else state.releases[number]
    parts = release.list_changes(container.service, old) if container.service in old.services else []
    return f"{', '.join(parts)} changed" if parts else "differs from the release"


def describe_running(state: HostState) -> Release:
    """Return the release that a host runs in fact. A failed deployment has replaced only some services."""
    names_by_number: defaultdict[int | None, set[str]] = defaultdict(set)
    inactive = state.current.services.keys() - state.current.active  # such as the jobs that a rollback has skipped
    for name in {*state.current.services, *(container.service for container in state.containers)} - inactive:
        containers = state.containers_of(name)
        numbers = [find_release_of(state, container) for container in containers] if containers else [state.pending]
        names_by_number[max((number for number in numbers if number is not None), default=None)].add(name)
    running = state.current
    for number in sorted(names_by_number.keys() & state.releases.keys() - {state.record.current}, key=str):
        running = running.with_services_of(state.get_release(number), names_by_number[number])
    return running


def find_good_release(state: HostState, service: str) -> int | None:
    """Return the release to which a failed service returns: a good one that it runs, or else the newest good one."""
    containers = state.containers_of(service)

    def rank(number: int) -> tuple[bool, bool, int]:
        is_running = any(state.is_up_to_date(container, state.releases[number]) for container in containers)
        return is_running, not state.record.history[number].is_rejected, number

    number = max(state.good_numbers, key=rank, default=None)
    return number if service in state.get_release(number).active else None

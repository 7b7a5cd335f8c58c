"""Decide which volumes `down --volumes` deletes, and name the data that stays after `down`. No I/O."""

from collections.abc import Collection

from weave.deployer.compose.data.places import is_anonymous, is_within, list_retired
from weave.deployer.compose.project import Project
from weave.deployer.compose.release import is_path
from weave.deployer.compose.state import HostState, Place


def list_deletable(project: Project, state: HostState, places: Collection[Place]) -> list[str]:
    """Return the volumes that Compose has created for the project on a host, and those of its places that are gone.

    External volumes, retired copies and the volumes of unlisted containers stay.
    """
    mounted = {_volume_of(place.source) for place in places if place.source and not is_path(place.source)}
    models = [project.model, *(release.model for release in state.releases.values())]
    definitions = [volume for model in models for volume in model.get("volumes", {}).values()]
    spared = {volume["name"] for volume in definitions if volume.get("external") and not is_anonymous(volume["name"])}
    spared.update(map(_volume_of, list_retired(state.record.moved, places)))
    spared.update(
        _volume_of(source)
        for name in project.unlisted
        for row in state.containers_of(name)
        for source in row.data.values()
    )
    own = {*state.volume_definitions, *filter(is_anonymous, mounted), *(mounted - state.volumes)}
    return sorted(own - spared)


def describe_remaining(state: HostState, places: Collection[Place], deleted: Collection[str]) -> list[str]:
    """Return a line for each volume and path in which a host keeps data."""
    retired = list_retired(state.record.moved, places)
    sources = {place.source for place in places if place.source and not is_within(place.source, deleted)}
    lines = [f"{'' if is_path(source) else 'the volume '}{state.resolve(source)} stays" for source in sorted(sources)]
    return [
        *lines,
        *(
            f"the retired copy {state.resolve(source)} stays"
            for source in retired
            if is_path(source) or _volume_of(source) in state.volumes
        ),
    ]


def forget_deleted(places: Collection[Place], deleted: Collection[str]) -> set[Place]:
    """Return the places that are left. The operator wants a fresh start, so those may be empty at the next `up`."""
    return {
        place._replace(was_filled=False) for place in places if place.source and not is_within(place.source, deleted)
    }


def _volume_of(source: str) -> str:
    return source.partition("/")[0]

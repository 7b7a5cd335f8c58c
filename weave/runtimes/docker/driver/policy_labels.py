"""Supply policy labels where Docker reports none: for Compose's init containers, and while Docker starts.

Compose runs `pre_start` in an init container that has its service's secrets and networks, but not its labels.

A container that Docker has not identified may have any policy label, and no other policy may exist that would block it.
So it gets an empty value, which allows nothing, for both labels. The exception is the boot, when Docker serves no API
and starts only containers that have run before: these get only the labels that some container of this host has.
"""

import json
import logging
from collections.abc import Iterable, Mapping
from typing import Any, cast

from store import Store
from store.changes import Change, Delete, Put
from weave.api.diagnosis.ignored_labels import close_misspelt_policy_labels
from weave.api.traffic.services import ONE_OFF_LABEL
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.containers.labels import (
    COMPOSE_CONFIG_HASH,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    LABELS_UNKNOWN,
    Labels,
    may_be_init_container,
)
from weave.model.containers.policy_labels import DENY_ALL, POLICY_LABELS
from weave.runtimes.docker.client.engine import DockerApiClient, JoiningContainer, translate_parse_errors
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.containers.images import LabelOriginRecord

log = logging.getLogger("weave.docker")

TABLE = "router.docker.policy_labels"
SERVICE_UNKNOWN = "service-unknown"
"""The value of `LABELS_UNKNOWN` for a container whose image or Compose service Docker has not described."""


async def read_start_labels(
    engine: DockerApiClient, origins: LabelOriginRecord, container: DockerContainer | JoiningContainer, labels: Labels
) -> Labels:
    """Return the labels with which a container starts. Its image does not choose its policy namespace.

    An init container gets the policy labels of its service. If Docker does not report these or the image in time, the
    container is closed and marked with `SERVICE_UNKNOWN`.
    """
    container_id, labels = container.container_id, close_misspelt_policy_labels(labels)
    try:
        with translate_parse_errors(f"the origin of the labels of container {container_id[:12]}"):
            own = await origins.omit_inherited(container, labels)
            is_candidate = may_be_init_container(labels)
            inherited = await _read_inherited_labels(engine, container_id, labels) if is_candidate else None
    except EnvironmentFailure as exc:
        log.warning("cannot read the labels of an image or a service", extra=fields(container=container_id, reason=exc))
        return {**labels, LABELS_UNKNOWN: SERVICE_UNKNOWN, **DENY_ALL}
    return own if inherited is None else {**own, COMPOSE_PROJECT: labels[COMPOSE_PROJECT], **inherited}


async def _read_inherited_labels(engine: DockerApiClient, container: str, labels: Labels) -> Labels | None:
    """Return the policy labels of an init container's service; None for any other container."""
    filters = json.dumps({"label": [f"{key}={labels[key]}" for key in (COMPOSE_PROJECT, COMPOSE_SERVICE)]})
    listed = await engine.call("GET", "containers", "json", query={"all": "1", "filters": filters})
    entries = {entry["Id"]: entry for entry in cast("list[Mapping[str, Any]]", listed)}
    replicas = [entry for entry in entries.values() if _is_replica(entry["Labels"])]
    if not replicas or any(replica["State"] == "running" for replica in replicas):  # Compose runs no `pre_start` then
        return None
    service_labels = close_misspelt_policy_labels(max(replicas, key=lambda replica: replica["Created"])["Labels"])
    inherited = {name: service_labels[name] for name in POLICY_LABELS if name in service_labels}
    if inherited.keys().isdisjoint(labels):
        return inherited
    # As in Docker, the service's label replaces that of the image, but not one that `docker run --label` has set.
    image = await engine.inspect("images", entries[container]["ImageID"], "json")
    image_labels = image["Config"].get("Labels") or {}
    return {name: text for name, text in inherited.items() if labels.get(name) == image_labels.get(name)}


def _is_replica(labels: Labels) -> bool:
    return COMPOSE_CONFIG_HASH in labels and labels.get(ONE_OFF_LABEL) != "True"


class PolicyLabelRecord:
    """Stores the names of the policy labels that Docker's containers have, whether they run or not."""

    def __init__(self, store: Store, *, is_outdated: bool = False) -> None:
        """`is_outdated` means that the state file is new or a backup, and so may lack a label."""
        self._store = store
        self._is_outdated = is_outdated

    async def choose_provisional(self, *, is_docker_starting: bool) -> dict[str, str]:
        """Return the labels for a container that Docker has not identified yet."""
        if is_docker_starting and not self._is_outdated:
            return {LABELS_UNKNOWN: "true", **dict.fromkeys(sorted(await self._read_names()), "")}
        await self.add(DENY_ALL)  # the host may reboot before Docker identifies the container
        return {LABELS_UNKNOWN: "true", **DENY_ALL}

    async def add(self, labels: Labels) -> None:
        """Record the policy labels of a container that is about to start."""
        if names := labels.keys() & set(POLICY_LABELS):
            await self._commit(added=names - await self._read_names())

    async def replace(self, label_sets: Iterable[Labels]) -> None:
        """Record exactly the policy labels of these containers."""
        names = {
            name for labels in map(close_misspelt_policy_labels, label_sets) for name in POLICY_LABELS if name in labels
        }
        stored = await self._read_names()
        await self._commit(added=names - stored, removed=stored - names)
        self._is_outdated = False

    async def _read_names(self) -> set[str]:
        rows = await self._store.read(TABLE)
        return {name for name in POLICY_LABELS if name.encode() in rows}

    async def _commit(self, added: Iterable[str], removed: Iterable[str] = ()) -> None:
        changes: list[Change] = [Put(TABLE, name.encode(), b"") for name in sorted(added)]
        changes += [Delete(TABLE, name.encode()) for name in sorted(removed)]
        if changes:
            await self._store.commit(changes)

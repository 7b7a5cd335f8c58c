"""Give Podman's containers their labels.

Podman passes no labels to netavark or CNI plugins. The router reads them from Podman's database before it attaches a
container, so policy applies from the first packet. It reads them again after its own start, while they are unknown,
and while the container is a pod, which other containers can join. Unknown labels fail closed.
"""

import logging
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from weave.api.control import ContainerAttachment
from weave.api.diagnosis.ignored_labels import close_misspelt_policy_labels, find_misspelt_policy_labels
from weave.api.text.ids import short_id
from weave.controllers.component import Component
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.controllers.networks.registry import PODMAN_PREFIX
from weave.errors import EnvironmentFailure, LocalError
from weave.hooks import Hook
from weave.logs import fields
from weave.model.containers.labels import LABELS_UNKNOWN, Labels
from weave.model.containers.policy_labels import DENY_ALL, POLICY_LABELS, override_labels
from weave.model.containers.runtime_containers import ContainerDetails, Health
from weave.model.containers.withheld_labels import check_container_labels
from weave.runtimes.podman.database import PodmanContainer, read_containers
from weave.runtimes.podman.identity import is_podman_attachment
from weave.runtimes.podman.inventory import find_inherited_keys
from weave.runtimes.podman.processes import find_databases
from weave.system.linux.procfs import PROC
from weave.system.reconciler import Reconciler
from weave.system.text_files import StatSignature, stat_signature

log = logging.getLogger("weave.podman")

DEBOUNCE_S = 0.2
POD_INTERVAL_S = 1.0
"""The poll interval while a pod is attached. A poll is one `stat` unless Podman's database has changed."""
UNKNOWN: Labels = {LABELS_UNKNOWN: "true"}
NOT_FOUND = "no database of a running Podman has the container; a router in a container needs the host's PID namespace"


@dataclass(frozen=True, slots=True)
class UnusableLabels:
    """The reason why the labels of a container are unknown."""

    reason: str
    policy_labels: tuple[str, ...] = ()
    """The policy labels that the container is known to have. They count as empty, which allows nothing."""


class ContainerFinder:
    """Finds containers in the databases of the running Podman processes. Blocking."""

    def __init__(self, proc: Path = PROC) -> None:
        self._proc_directory = proc
        self._last_reads: dict[str, tuple[Path, StatSignature]] = {}
        """The database in which each pod was found, and the file's signature before that read."""

    def find(self, container_ids: Collection[str]) -> dict[str, PodmanContainer | UnusableLabels]:
        """Return each container, or the reason why its labels are unknown."""
        missing = set(container_ids)
        results: dict[str, PodmanContainer | UnusableLabels] = {}
        reason = NOT_FOUND
        for path in find_databases(self._proc_directory):
            signature = stat_signature(path)
            try:
                containers = read_containers(path, missing)
            except EnvironmentFailure as exc:
                reason = str(exc)
                continue
            results |= {
                key: _check_label_limits(self._omit_inherited(container)) for key, container in containers.items()
            }
            self._last_reads |= {pod: (path, signature) for pod, container in containers.items() if container.is_pod}
            missing -= containers.keys()
            if not missing:
                break
        return results | dict.fromkeys(missing, UnusableLabels(reason))

    def _omit_inherited(self, container: PodmanContainer) -> PodmanContainer:
        """Return a container without the labels by which its image would choose its policy namespace."""
        inherited = find_inherited_keys(container, self._proc_directory, is_certain=True)
        return replace(container, labels={key: text for key, text in container.labels.items() if key not in inherited})

    def find_changed_pods(self, container_ids: Collection[str]) -> dict[str, PodmanContainer | UnusableLabels]:
        """Return those of these pods whose database has changed, and forget all other pods."""
        self._last_reads = {pod: read for pod, read in self._last_reads.items() if pod in container_ids}
        unchanged = {pod for pod, (path, signature) in self._last_reads.items() if stat_signature(path) == signature}
        changed = set(container_ids) - unchanged
        return self.find(changed) if changed else {}


def _check_label_limits(container: PodmanContainer) -> PodmanContainer | UnusableLabels:
    try:
        check_container_labels(labels_for_policy_selectors(container.labels))
    except LocalError as exc:
        declared = close_misspelt_policy_labels(container.labels)
        return UnusableLabels(str(exc), tuple(label for label in POLICY_LABELS if label in declared))
    return container


class PodmanLabelController:
    """Keeps the labels of this host's Podman attachments equal to those in Podman's database."""

    def __init__(self, containers: AttachmentManager, proc: Path = PROC) -> None:
        self.on_labels_read = Hook[[]]()
        self._attachment_manager = containers
        self._finder = ContainerFinder(proc)
        self._finder_limiter = trio.CapacityLimiter(1)
        """One thread at a time: closing a file releases all POSIX locks that the process has on the file."""
        self._containers: dict[str, PodmanContainer] = {}
        """The attached containers whose labels this router process has read."""
        self.reconciler = Reconciler(
            "podman-labels",
            self._reconcile_labels,
            debounce_s=DEBOUNCE_S,
            impact="the labels of Podman containers are not up to date",
        )
        self.component = Component(
            name="Podman labels", tasks=(self.reconciler.run,), on_containers_changed=self.reconciler.trigger
        )

    async def read_labels(self, container_id: str) -> Labels:
        """Return the labels for a container that is about to be attached, or unknown labels that deny all."""
        results = await trio.to_thread.run_sync(self._finder.find, [container_id], limiter=self._finder_limiter)
        container = results[container_id]
        if isinstance(container, UnusableLabels):
            self._containers.pop(container_id, None)
            log.warning(
                "cannot read the labels of a container; retrying",
                extra=fields(container=container_id, reason=container.reason),
            )
            return {**UNKNOWN, **DENY_ALL}
        self._containers[container_id] = container
        return labels_for_policy_selectors(close_misspelt_policy_labels(container.labels))

    def describe_containers(self, health: Mapping[str, Health]) -> list[ContainerDetails]:
        """Return the attached containers whose labels are known. `health` has the results of their health checks."""
        attached = {attachment.container for attachment in self._list_attachments()}
        return [
            ContainerDetails(
                container_id=container_id,
                name=container.name,
                labels=container.labels,
                has_own_compose_labels=container.creation.has_own_compose_labels,
                created_at=container.creation.time,
                exposed_ports=container.creation.exposed_ports,
                health=health.get(container_id, Health.STARTING)
                if container.creation.has_health_check
                else Health.HEALTHY,
            )
            for container_id, container in self._containers.items()
            if container_id in attached
        ]

    async def _reconcile_labels(self) -> None:
        attachments = self._list_attachments()
        attached = {attachment.container for attachment in attachments}
        self._containers = {key: container for key, container in self._containers.items() if key in attached}
        previous = dict(self._containers)
        results = await self._find_unread_and_changed(attachments)
        for attachment in attachments:
            if attachment.container in results:
                labels = choose_labels(attachment, previous.get(attachment.container), results[attachment.container])
                await self._attachment_manager.set_labels(attachment.container, attachment.interface, labels)
        self._containers |= {key: result for key, result in results.items() if isinstance(result, PodmanContainer)}
        if self._containers != previous:
            self.on_labels_read()
        if any(container.is_pod for container in self._containers.values()):
            self.reconciler.trigger_at(trio.current_time() + POD_INTERVAL_S)
        for container_id, result in sorted(results.items()):
            if isinstance(result, UnusableLabels):
                raise EnvironmentFailure(f"container {short_id(container_id)}: {result.reason}")

    async def _find_unread_and_changed(
        self, attachments: Collection[ContainerAttachment]
    ) -> dict[str, PodmanContainer | UnusableLabels]:
        unread = {
            attachment.container
            for attachment in attachments
            if attachment.container not in self._containers or LABELS_UNKNOWN in attachment.all_labels
        }
        pods = {key for key, container in self._containers.items() if container.is_pod}
        if not unread and not pods:
            return {}

        def find() -> dict[str, PodmanContainer | UnusableLabels]:
            return self._finder.find_changed_pods(pods) | (self._finder.find(unread) if unread else {})

        return await trio.to_thread.run_sync(find, limiter=self._finder_limiter)

    def _list_attachments(self) -> list[ContainerAttachment]:
        """Return Podman's attachments, except those whose container has exited."""
        return [
            attachment
            for attachment in self._attachment_manager.attachments()
            if is_podman_attachment(attachment) and attachment.netns is not None and attachment.netns.exists()
        ]


def choose_labels(
    attachment: ContainerAttachment, previous: PodmanContainer | None, result: PodmanContainer | UnusableLabels
) -> Labels:
    """Return the labels of an attachment after a read. `previous` is the last successful read, if any.

    A CNI configuration can add labels, which take precedence. Earlier releases stored no labels from Podman.
    """
    is_from_netavark = (attachment.network or "").startswith(PODMAN_PREFIX)
    if isinstance(result, UnusableLabels):
        has_podman_labels = previous is None and is_from_netavark and attachment.all_labels
        closed = dict.fromkeys(result.policy_labels, "")
        return attachment.all_labels if has_podman_labels else {**closed, **attachment.all_labels, **UNKNOWN}
    closed_at_start = {
        label: ""
        for key, label in find_misspelt_policy_labels(result.labels).items()
        # A new key comes from a container that has joined the pod, which is that container's start.
        if attachment.labels.get(label) == "" or (previous is not None and key not in previous.labels)
    }
    labels = labels_for_policy_selectors({**result.labels, **closed_at_start})
    if is_from_netavark:
        return labels
    outdated = {*UNKNOWN.items(), *(() if previous is None else labels_for_policy_selectors(previous.labels).items())}
    if previous is None and LABELS_UNKNOWN in attachment.all_labels:
        outdated.update(DENY_ALL.items())
    return override_labels(labels, dict(attachment.all_labels.items() - outdated))

"""Give each attachment that Docker has not identified its container's id and labels.

The desired state follows from the stored attachments, so identification survives a restart of the router, and has no
deadline. Until Docker lists the endpoint, the attachment has the labels of `PolicyLabelRecord.choose_provisional`.
"""

from collections.abc import Callable, Sequence

import trio

from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer, ListedEndpoint
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.dns.names import is_provisional
from weave.runtimes.docker.driver.policy_labels import PolicyLabelRecord, read_start_labels
from weave.runtimes.docker.driver.sandboxes import Sandbox, SandboxTracker
from weave.system.reconciler import Reconciler

STARTING_INTERVAL_S = 0.5
"""The poll interval while Docker starts its containers."""
RESYNC_S = 30.0
"""Each change of the cache triggers a pass. The resync covers an attachment that is newer than that change."""


class ContainerIdentifier:
    """Reconciles the unidentified attachments with Docker's list of containers."""

    def __init__(
        self,
        *,
        daemon: DockerDaemon,
        cache: ContainerCache,
        containers: AttachmentManager,
        sandboxes: SandboxTracker,
        policy_labels: PolicyLabelRecord,
        label_origins: LabelOriginRecord,
        on_identified: Callable[[Sandbox, ListedEndpoint], None],
    ) -> None:
        """`on_identified` is called for each endpoint whose provisional container id has been replaced."""
        self._daemon = daemon
        self._cache = cache
        self._attachment_manager = containers
        self._sandboxes = sandboxes
        self._policy_label_record = policy_labels
        self._label_origins = label_origins
        self._on_identified = on_identified
        self.reconciler = Reconciler(
            "docker-identity",
            self._reconcile,
            resync_s=RESYNC_S,
            impact="the traffic of Docker containers with unknown labels is dropped",
        )

    async def _reconcile(self) -> None:
        attachments = self._attachment_manager.attachments()
        provisional = [attachment for attachment in attachments if is_provisional(attachment)]
        unrecorded = [attachment for attachment in attachments if _lacks_record(attachment)]
        if not provisional and not (unrecorded and self._daemon.is_serving_api()):
            return
        if not await self._daemon.ping() and self._daemon.is_starting:
            self.reconciler.trigger_at(trio.current_time() + STARTING_INTERVAL_S)
            return
        try:
            containers = [container for container in await self._cache.read() if container.is_running]
        except EnvironmentFailure as exc:
            failed, errors = provisional, [str(exc)]
        else:
            failed, errors = await self._identify_all([*provisional, *unrecorded], containers)
        await self._close(failed)
        if errors:
            raise EnvironmentFailure(errors[0])

    async def _identify_all(
        self, attachments: Sequence[ContainerAttachment], containers: Sequence[DockerContainer]
    ) -> tuple[list[ContainerAttachment], list[str]]:
        """Identify the attachments that Docker lists; return those that have failed, and their errors."""
        failed, errors = [], []
        for attachment in attachments:
            try:
                await self._identify(attachment, containers)
            except WeaveError as exc:
                failed.append(attachment)
                errors.append(f"container {short_id(attachment.container)}: {exc}")
        return failed, errors

    async def _identify(self, attachment: ContainerAttachment, containers: Sequence[DockerContainer]) -> None:
        for container in containers:
            for endpoint in container.endpoints:
                if not _is_same_interface(attachment, container, endpoint):
                    continue
                complete = await read_start_labels(
                    self._daemon.engine, self._label_origins, container, container.labels_with_volume
                )
                await self._policy_label_record.add(complete)
                labels = labels_for_policy_selectors(complete)
                if not is_provisional(attachment):
                    await self._attachment_manager.set_labels(attachment.container, attachment.interface, labels)
                elif sandbox := await self._sandboxes.identify(endpoint.endpoint_id, container, labels):
                    self._on_identified(sandbox, endpoint)
                return

    async def _close(self, attachments: Sequence[ContainerAttachment]) -> None:
        """Deny all traffic of these containers. The record of labels stands in only while Docker starts."""
        for attachment in attachments:
            labels = await self._policy_label_record.choose_provisional(is_docker_starting=False)
            await self._attachment_manager.set_labels(attachment.container, attachment.interface, labels)


def _lacks_record(attachment: ContainerAttachment) -> bool:
    """Return whether the router has recovered an attachment of any runtime from the kernel alone."""
    return attachment.network is None and LABELS_UNKNOWN in attachment.labels


def _is_same_interface(attachment: ContainerAttachment, container: DockerContainer, endpoint: ListedEndpoint) -> bool:
    if attachment.network is None:
        return (attachment.container, attachment.mac) == (container.container_id, endpoint.mac)
    return attachment.network == DOCKER_PREFIX + endpoint.endpoint_id

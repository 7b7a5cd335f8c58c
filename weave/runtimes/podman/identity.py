"""Recognise Podman's containers among the attachments and the CNI requests, without loading the feature. No I/O."""

import re
from pathlib import Path

from weave.api.control import ContainerAttachment
from weave.controllers.networks.registry import PODMAN_PREFIX

NETNS_PREFIX = "netns-"
"""Podman 4 and newer start the name of each network namespace with this prefix; other runtimes do not."""
_CONTAINER_ID = re.compile(r"[0-9a-f]{64}")


def is_container_id(container: str) -> bool:
    """Return whether this is the id of a Podman container. The containers of `podman build` have no id or labels."""
    return _CONTAINER_ID.fullmatch(container) is not None


def is_podman_cni_container(container: str, netns: Path) -> bool:
    """Return whether a CNI request is for a container of Podman."""
    return is_container_id(container) and netns.name.startswith(NETNS_PREFIX)


def is_podman_attachment(attachment: ContainerAttachment) -> bool:
    """Return whether Podman has attached a container, through netavark or CNI."""
    if attachment.network is None or attachment.netns is None:
        return False
    if attachment.network.startswith(PODMAN_PREFIX):
        return is_container_id(attachment.container)
    return is_podman_cni_container(attachment.container, attachment.netns)

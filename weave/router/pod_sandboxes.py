"""Stop the sandboxes of the pods that a reset disconnects. Blocking.

The kubelet does not notice that a pod has lost its interface, so the pod would stay Ready. It does notice a dead
sandbox: it stops the pod's containers gracefully, and creates a new sandbox, which gets a new IP.

The container ID of a CNI attachment is the ID of the sandbox. Container runtimes name the cgroup of the sandbox's only
process, `pause`, after that ID.
"""

import logging
import os
import re
import signal
from collections.abc import Iterable
from pathlib import Path

from weave.api.control import ContainerAttachment
from weave.logs import fields
from weave.model.containers.labels import POD_NAME
from weave.system.linux.procfs import PROC, list_pids, read_process_file

log = logging.getLogger("weave.router")

_CGROUP_OF_CONTAINER = re.compile(
    rb"(?:/|/cri-containerd-|/crio-|/docker-|:)([0-9a-f]{64})(?:\.scope|/|$)", re.MULTILINE
)
"""Matches the cgroupfs and systemd drivers, but not the cgroup of CRI-O's monitor, `crio-conmon-ID.scope`."""


def stop_pod_sandboxes(attachments: Iterable[ContainerAttachment], proc: Path = PROC) -> None:
    """Kill the sandbox process of each attached pod."""
    sandbox_ids = {attachment.container.encode() for attachment in attachments if POD_NAME in attachment.labels}
    for pid in list_pids(proc):
        try:
            if sandbox_ids.intersection(_CGROUP_OF_CONTAINER.findall(read_process_file(pid, "cgroup", proc))):
                os.kill(pid, signal.SIGKILL)
        except FileNotFoundError, ProcessLookupError:
            continue  # the process has exited
        except PermissionError as exc:
            log.warning("cannot restart a pod that has lost its network; delete it", extra=fields(pid=pid, reason=exc))

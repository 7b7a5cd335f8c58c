"""Check that the file systems of the containers' volumes and bind mounts have free space."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.text.formatting import abbreviate_list
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.diagnosis.collectors import list_containers
from weave.diagnosis.findings.hosts.host import FULL_FREE_BYTES
from weave.diagnosis.gather.process import read_disk_facts
from weave.diagnosis.status import RouterStatus

MAX_LISTED = 3


async def check_container_disks(inventory: RuntimeInventory, status: RouterStatus) -> list[Finding]:
    """Return a warning about the full disks of containers. A database that cannot write may have exited."""
    listed = await list_containers(inventory, includes_stopped=True)
    containers = [container for container in listed if container.networking.uses_weave_driver]
    paths = {source: path for container in containers for source, path in container.data_paths.items()}
    full = await trio.to_thread.run_sync(_select_full, paths) if paths else set()
    if not full:
        return []
    affected = [container for container in containers if not full.isdisjoint(container.data_paths)]
    disks = abbreviate_list(sorted(full), MAX_LISTED)
    names = abbreviate_list(sorted(container.name for container in affected), MAX_LISTED)
    finding = codes.DISK_FULL.finding(status.host, path=disks, free_mib=0)
    finding = replace(finding, cause=f"the disk of {disks} is full, so {names} cannot write")
    return [finding.affecting(*(container.container_id for container in affected)).qualified(Qualifier.UNCONFIRMED)]


def _select_full(paths: Mapping[str, Path]) -> set[str]:
    disks = {source: read_disk_facts(path) for source, path in paths.items()}
    writable = {source: disk for source, disk in disks.items() if disk is not None and not disk.is_read_only}
    return {source for source, disk in writable.items() if disk.free_bytes < FULL_FREE_BYTES}

"""Find evidence that a host with a new state file was part of a network before.

A first host has no configured peers, so it would create a new IPAM ring and allocate addresses that the other hosts
use. With such evidence it waits for those hosts instead (`weave.ipam.bootstrap.modes.RejoinMode`). `weave reset`
removes all evidence.
"""

import logging
import os
from pathlib import Path

from weave.config.settings import Settings
from weave.controllers.peer_state import START_SUFFIX, read_marker
from weave.install.installed_host import is_service_state_dir
from weave.install.layout import CONTAINER_MARKER_VARIABLE, STARTED
from weave.logs import fields
from weave.net.bridge import devices
from weave.netlink.connection import Netlink

log = logging.getLogger("weave.router")

STARTED_TEXT = "The router has run on this host. `weave reset` removes this file.\n"


def find_previous_router_evidence(settings: Settings) -> str:
    """Name something that an earlier router left on this host; return an empty string if there is nothing.

    Call this before the router creates the bridge and records its start.
    """
    with Netlink() as netlink:
        if devices.find_device(netlink, settings.bridge) is not None:
            return f"the bridge {settings.bridge}"
    if read_marker(settings.database_path, START_SUFFIX):
        return f"the start marker in {settings.state_dir}"
    return str(STARTED) if _is_installed_router(settings) and STARTED.exists() else ""


def write_router_started_marker(settings: Settings) -> None:
    """Leave evidence outside the state directory, unless this is a lab's router. A failure is not fatal."""
    if not _is_installed_router(settings):
        return
    try:
        if not STARTED.exists():
            STARTED.write_text(STARTED_TEXT, encoding="utf-8")
        if container_marker := os.environ.get(CONTAINER_MARKER_VARIABLE):
            Path(container_marker).touch()
    except OSError as exc:
        log.warning("cannot record the first start of the router", extra=fields(reason=exc))


def remove_router_started_marker(settings: Settings) -> None:
    """Remove the host's marker. A container's marker stays, so that a restart policy does not undo a reset."""
    if _is_installed_router(settings) and STARTED.exists():
        STARTED.unlink()


def _is_installed_router(settings: Settings) -> bool:
    """Return whether `weave install` or `weave-host` has set up this router."""
    return CONTAINER_MARKER_VARIABLE in os.environ or is_service_state_dir(settings.state_dir)

"""The command that starts the router of this host. This module is kept fast to import.

After `weave install`, the command is `systemctl start weave`. `weave launch` would ignore the service's options,
including the password.
"""

import os

from weave.defaults import DEFAULT_SOCKET

LAUNCH = "weave launch"
SERVICE = "systemctl start weave"
SERVICE_OPTIONS = "/etc/weave/weave.env"
SYSTEMD = "/run/systemd/system"
"""Exists while systemd runs (sd_booted(3))."""


def start_command(socket_path: str = DEFAULT_SOCKET) -> str:
    """Return the command that starts the router for this control socket."""
    has_service = os.path.exists(SERVICE_OPTIONS) and os.path.isdir(SYSTEMD)
    return SERVICE if has_service and socket_path == DEFAULT_SOCKET else LAUNCH

"""The command that starts the router of this host. This module is kept fast to import.

After `weave install`, the command is `systemctl start weave`. `weave launch` would ignore the service's options,
including the password.
"""

import os

from weave.defaults import DEFAULT_SOCKET

LAUNCH = "weave launch"
SERVICE = "systemctl start weave"
SERVICE_OPTIONS = "/etc/weave/weave.env"
PASSWORD_FILE = "/etc/weave/password"  # noqa: S105 - a path
START_MARKER = "/etc/weave/started"
PACKAGED_UNIT = "/usr/lib/systemd/system/weave.service"
SYSTEMD = "/run/systemd/system"
"""Exists while systemd runs (sd_booted(3))."""


def start_command(socket_path: str = DEFAULT_SOCKET) -> str:
    """Return the command that starts the router for this control socket."""
    has_service = os.path.exists(SERVICE_OPTIONS) and os.path.isdir(SYSTEMD)
    return SERVICE if has_service and socket_path == DEFAULT_SOCKET else LAUNCH


def start_advice(socket_path: str = DEFAULT_SOCKET) -> str:
    """Return how to start the router. The service of the Debian package must be configured first."""
    has_packaged_service = os.path.exists(PACKAGED_UNIT) and os.path.isdir(SYSTEMD) and socket_path == DEFAULT_SOCKET
    if has_packaged_service and not os.path.exists(SERVICE_OPTIONS):
        return "weave is not configured yet: run `weave install` on the first host, or `weave join HOST` on another"
    if start_command(socket_path) == SERVICE and not any(map(os.path.exists, (START_MARKER, PASSWORD_FILE))):
        return (
            "this host is in no network: run `weave join HOST`, or found a network with "
            "`weave install && systemctl enable --now weave`"
        )
    return f"start the router with `{start_command(socket_path)}`"

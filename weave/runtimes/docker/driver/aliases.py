"""The names of the Docker driver: `weave`, and the legacy names of Weave Net that existing compose files use.

Docker finds a driver by the name of its socket. Each alias is a symlink to weave's socket, unless another process
serves that name. A network keeps the driver name that it was created with, because compose rejects a changed name.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from weave.api.server.sockets import has_listener
from weave.logs import fields

log = logging.getLogger("weave.docker")

DRIVER = "weave"
LEGACY_NAMES = (
    "weavemesh",
    "weaveworks/net-plugin",
    *(f"weaveworks/net-plugin:{tag}" for tag in ("latest", "latest_release", "2.8.1")),
)
PORTABLE_IPAM_NAME = "host-local"
"""The name of Podman's default IPAM driver, which weave replaces there. Podman rejects the name `weave`, so a Compose
file for both runtimes uses this name."""
ALIASES = (*LEGACY_NAMES, PORTABLE_IPAM_NAME)
NAMES = (DRIVER, *ALIASES)


def socket_path(plugins: Path, name: str) -> Path:
    """Return the path of the socket for a driver name."""
    return plugins / f"{name}.sock"


@contextmanager
def symlink_driver_aliases(plugins: Path) -> Iterator[None]:
    """Create the symlinks for the driver's aliases. The driver's socket must already be served."""
    made = []
    try:
        for name in ALIASES:
            link = socket_path(plugins, name)
            try:
                link.parent.mkdir(exist_ok=True)
                if not has_listener(link):
                    link.unlink(missing_ok=True)
                    link.symlink_to(os.path.relpath(socket_path(plugins, DRIVER), link.parent))
                    made.append(link)
            except OSError as exc:
                log.warning(
                    "cannot register an alias of the Docker driver; use `driver: weave` instead",
                    extra=fields(name=name, reason=exc),
                )
        yield
    finally:
        for link in made:
            link.unlink(missing_ok=True)
        for directory in {link.parent for link in made} - {plugins}:
            with suppress(OSError):  # another plugin has a socket in the directory
                directory.rmdir()

"""Identify the current boot of this host's network stack."""

import errno
import socket
from hashlib import blake2b
from pathlib import Path

from weave.errors import EnvironmentFailure

KERNEL_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
BOOT_ID_BYTES = 8
_SO_NETNS_COOKIE = 71
_COOKIE_BYTES = 8


def read_boot_id() -> bytes:
    """Return an id that changes with each boot, and stays the same across restarts of the router.

    A host that is a container, as with LXC or in the lab, boots into a new network namespace of the same kernel.
    """
    try:
        return blake2b(KERNEL_BOOT_ID.read_bytes() + _read_netns_id(), digest_size=BOOT_ID_BYTES).digest()
    except OSError as exc:
        raise EnvironmentFailure(f"cannot read the boot ID of this host: {exc}; is /proc mounted?") from exc


def _read_netns_id() -> bytes:
    """Return the namespace's cookie. Before Linux 5.14, return its inode number, which the kernel may reuse."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            return probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, _COOKIE_BYTES)
        except OSError as exc:
            if exc.errno != errno.ENOPROTOOPT:
                raise
    return str(Path("/proc/thread-self/ns/net").stat().st_ino).encode()

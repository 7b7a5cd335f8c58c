"""Decide whether nftables may rewrite packet headers in a network namespace, as `ip daddr set` does.

Linux 7.1, and the stable kernels with its commit 968cc2c96390, allow that only in the network namespaces of the initial
user namespace. That excludes a host that is an unprivileged LXC container, a rootless lab, and the containers of
Docker's `userns-remap`. NAT, marks and TCP options are not affected.
"""

import fcntl
import logging
import os
import subprocess
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.commands import PROGRAM_DEADLINE_S

log = logging.getLogger("weave.nft")

FORBIDDEN = "this kernel forbids nftables to rewrite packet headers in a user namespace"
ADVICE = f"{FORBIDDEN}; run weave in a VM instead of an unprivileged container, or start the lab with sudo"
OWN_NETNS = Path("/proc/thread-self/ns/net")
NS_GET_USERNS = 0xB701
INITIAL_USERNS_INODE = 0xEFFFFFFD
_PROBE = "table ip probe { chain probe { ip daddr set 192.0.2.1; }; }"


def can_rewrite_headers(netns: int | None = None) -> bool:
    """Return whether rules may rewrite headers in a network namespace; None means that of the calling thread.

    The first call for a namespace of any other than the initial user namespace blocks for one dry run of `nft`.
    """
    try:
        with OWN_NETNS.open("rb") as own:
            is_initial = _belongs_to_initial_user_namespace(own.fileno() if netns is None else netns)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot find the owner of a network namespace: {exc.strerror}") from exc
    return is_initial or _user_namespace_probe.is_allowed(netns)


def _belongs_to_initial_user_namespace(netns: int) -> bool:
    try:
        owner = fcntl.ioctl(netns, NS_GET_USERNS)
    except PermissionError:  # the owner is an ancestor of this process's user namespace
        return False
    try:
        return os.fstat(owner).st_ino == INITIAL_USERNS_INODE
    finally:
        os.close(owner)


class _UserNamespaceProbe:
    """Remembers the kernel's answer, which is the same for all user namespaces but the initial one."""

    def __init__(self) -> None:
        self._is_allowed: bool | None = None

    def is_allowed(self, netns: int | None) -> bool:
        """Return False also if `nft` cannot run. The next load of a table reports that error."""
        if self._is_allowed is None:
            self._is_allowed = _passes_dry_run(netns)
            if self._is_allowed is False:
                log.info("%s; docs/reference/installation.md lists the features that need it", FORBIDDEN)
        return bool(self._is_allowed)


_user_namespace_probe = _UserNamespaceProbe()


def _passes_dry_run(netns: int | None) -> bool | None:
    """Return None if the dry run has failed for another reason."""
    command, passed = ["nft", "--check", _PROBE], []
    if netns is not None:
        command, passed = ["nsenter", f"--net=/proc/self/fd/{netns}", *command], [netns]
    try:
        done = subprocess.run(command, pass_fds=passed, capture_output=True, timeout=PROGRAM_DEADLINE_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return None
    if b"Operation not permitted" in done.stderr:
        return False
    return True if done.returncode == 0 else None

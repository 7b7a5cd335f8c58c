"""Give the router's container write access to the network sysctls.

The runtime mounts `/proc/sys` read-only in an unprivileged container, and refuses a volume below `/proc`.
"""

import os
import subprocess

from weave.errors import EnvironmentFailure

SYSCTLS = "/proc/sys/net"
MOUNT_DEADLINE_S = 30.0


def make_sysctls_writable() -> None:
    """Mount the network sysctls writable, if they are read-only. The other sysctls stay read-only."""
    if not os.statvfs(SYSCTLS).f_flag & os.ST_RDONLY:
        return
    for arguments in (("--bind", SYSCTLS), ("--options", "remount,bind,rw")):
        try:
            subprocess.run(
                ["mount", *arguments, SYSCTLS], check=True, capture_output=True, text=True, timeout=MOUNT_DEADLINE_S
            )
        except (OSError, subprocess.SubprocessError) as exc:
            reason = exc.stderr.strip() if isinstance(exc, subprocess.CalledProcessError) else exc
            raise EnvironmentFailure(
                f"cannot mount {SYSCTLS} writable: {reason}; the router's container needs the capability SYS_ADMIN "
                "and the AppArmor profile Unconfined, or the chart value router.privileged=true"
            ) from exc

"""Run a command as root of a user namespace, as on a host that is an unprivileged LXC container. Needs root.

    python -m tests.testbed.user_namespace .venv/bin/pytest tests/runtimes

That user namespace owns the network namespaces of all labs that the command starts. A rootless lab has only one user
ID, but Docker needs 65,536. The IDs map to themselves, so the command can use the checkout and the cgroups.
"""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from weave.lab import userns_init

ID_MAP = "0 0 65536"
AFTER_ID_MAP = ("sh", "-c", 'echo unmapped && read -r _ && exec "$@"', "sh")
"""A process has the capabilities of root only if it was executed after its IDs were mapped."""
NAMESPACES = ("--net", "--mount", "--uts", "--ipc")


def run(command: Sequence[str]) -> int:
    """Return the exit status of the command. All its processes end with it."""
    unshare = ("unshare", *NAMESPACES, "--pid", "--fork", "--mount-proc", "--kill-child")
    init = ("unshare", "--user", *AFTER_ID_MAP, *unshare, sys.executable, "-IS", userns_init.__file__, "")
    with subprocess.Popen(init, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as owner:
        assert owner.stdin is not None
        assert owner.stdout is not None
        assert owner.stdout.readline() == b"unmapped\n", "cannot create a user namespace"
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{owner.pid}/{name}").write_text(ID_MAP)
        owner.stdin.write(b"\n")
        assert owner.stdout.readline() == b"ready\n", "cannot mount in the user namespace"
        pid_namespace = f"--pid=/proc/{owner.pid}/ns/pid_for_children"
        nsenter = ("nsenter", f"--target={owner.pid}", "--user", *NAMESPACES, pid_namespace, f"--wdns={Path.cwd()}")
        return subprocess.run([*nsenter, *command], check=False).returncode


if __name__ == "__main__":
    sys.exit(run(sys.argv[1:]))

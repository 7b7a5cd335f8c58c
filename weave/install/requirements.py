"""Check the requirements of a router before `weave install` changes the host.

No I/O: callers pass versions and paths.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from weave.errors import EnvironmentFailure

MIN_SQLITE = (3, 37, 0)
"""The minimum SQLite version, because the state file has STRICT tables (sqlite.org/stricttables.html)."""
MIN_KERNEL = (5, 4)
"""The oldest long-term kernel whose bridge, VXLAN and nftables have all the features that weave needs."""
HOMES = (("root",), ("home",))


def check_versions(sqlite: tuple[int, ...], kernel: str) -> None:
    """Raise `EnvironmentFailure` if Python's SQLite or the kernel (as in `uname -r`) is too old."""
    if sqlite < MIN_SQLITE:
        raise EnvironmentFailure(
            f"this Python has SQLite {_text(sqlite)}, and the state file needs {_text(MIN_SQLITE)} or newer; install "
            "weave with a Python that bundles SQLite, for example `uv tool install --managed-python` (docs/install.md)"
        )
    release = re.match(r"(\d+)\.(\d+)", kernel)
    if release is not None and (int(release[1]), int(release[2])) < MIN_KERNEL:
        raise EnvironmentFailure(
            f"this host runs Linux {kernel}, and weave needs {_text(MIN_KERNEL)} or newer; update the kernel"
        )


def check_selinux(programs: Iterable[Path], *, has_selinux: bool) -> None:
    """Raise `EnvironmentFailure` if SELinux prevents systemd from starting these programs in a home directory."""
    for program in programs:
        if has_selinux and program.parts[1:2] in HOMES:
            raise EnvironmentFailure(
                f"SELinux does not let systemd start {program}, which is in a home directory; "
                "install weave below /opt instead (docs/install.md)"
            )


def _text(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))

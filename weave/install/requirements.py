"""Check that a host is a supported platform, before a daemon starts or `weave install` changes the host.

docs/reference/installation.md lists the platforms. Only `check_platform` inspects the host.
"""

import os
import struct
from collections.abc import Iterable
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.linux.kernel_version import is_older_kernel

MIN_SQLITE = (3, 34, 0)
"""The minimum SQLite version of the state file."""
MIN_KERNEL = (5, 4)
"""The oldest long-term kernel whose bridge, VXLAN and nftables have all the features that weave needs."""
ARCHITECTURES = ("x86_64", "aarch64")
"""The architectures, as in `uname -m`, whose system call numbers, ioctl numbers and structure layouts weave uses."""
HOMES = (("root",), ("home",))


def check_platform() -> None:
    """Raise `EnvironmentFailure` if weave does not support this host's architecture or kernel."""
    host = os.uname()
    check_architecture(host.machine, 8 * struct.calcsize("P"))
    check_kernel_version(host.release)


def check_architecture(machine: str, pointer_bits: int) -> None:
    """Raise `EnvironmentFailure` unless Python is a 64-bit build on a supported architecture."""
    if machine not in ARCHITECTURES or pointer_bits != 64:
        raise EnvironmentFailure(
            f"this host runs a {pointer_bits}-bit Python on {machine}, and weave needs a 64-bit Python on x86-64 or "
            "arm64 (docs/install.md)"
        )


def check_sqlite_version(sqlite: tuple[int, ...]) -> None:
    """Raise `EnvironmentFailure` if Python's SQLite is too old."""
    if sqlite < MIN_SQLITE:
        raise EnvironmentFailure(
            f"this Python has SQLite {_format_version(sqlite)}, and the state file needs "
            f"{_format_version(MIN_SQLITE)} or newer; install "
            "weave with a Python that bundles SQLite, for example `uv tool install --managed-python` (docs/install.md)"
        )


def check_kernel_version(kernel: str) -> None:
    """Raise `EnvironmentFailure` if the kernel (as in `uname -r`) is too old."""
    if is_older_kernel(kernel, MIN_KERNEL):
        raise EnvironmentFailure(
            f"this host runs Linux {kernel}, and weave needs {_format_version(MIN_KERNEL)} or newer; update the kernel"
        )


def check_selinux_allows_exec(programs: Iterable[Path], *, has_selinux: bool) -> None:
    """Raise `EnvironmentFailure` if SELinux prevents systemd from starting these programs in a home directory."""
    for program in programs:
        if has_selinux and program.parts[1:2] in HOMES:
            raise EnvironmentFailure(
                f"SELinux does not let systemd start {program}, which is in a home directory; "
                "install weave below /opt instead (docs/install.md)"
            )


def _format_version(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))

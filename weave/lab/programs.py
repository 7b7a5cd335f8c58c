"""Check that the programs that a lab runs are installed, before the lab changes anything."""

import os
import shutil
from collections.abc import Mapping

from weave.errors import EnvironmentFailure

LAB_PROGRAMS = {"ip": "iproute2", "nft": "nftables"}
"""Maps each program to its Debian package."""
DEMO_PROGRAMS = {**LAB_PROGRAMS, "dig": "bind9-dnsutils"}


def add_sbin_to_path() -> None:
    """Append /usr/sbin and /sbin to PATH to find `nft`. On Debian, only root's PATH includes them."""
    if shutil.which("nft") is None:
        os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"


def require_programs(programs: Mapping[str, str] = LAB_PROGRAMS) -> None:
    """Raise `EnvironmentFailure` if programs are missing. The error lists the programs and the install command."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        packages = " ".join(sorted({programs[program] for program in missing}))
        raise EnvironmentFailure(
            f"these programs are missing: {', '.join(missing)}; on Debian, `apt install {packages}` installs them"
        )

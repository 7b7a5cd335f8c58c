"""Define the paths and contents of the files that `weave install` creates. No I/O; the module `files` does the I/O.

/etc/weave/weave.env, password      owned by the operator: changed only to add peers, or to join or leave a network
/etc/systemd/system/weave*.service  owned by weave: rewritten after each upgrade
/usr/local/bin/weave                a symlink into the package, like the man pages and shell completions
/usr/local/lib/netavark/weave       owned by weave: runs the package's plugin for Podman
"""

import shlex
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from weave.defaults import DEFAULT_POLICY_DIR, NPC_UNIT
from weave.system.router_command import PASSWORD_FILE, SERVICE_OPTIONS, START_MARKER

CONFIGURATION = Path("/etc/weave")
ENVIRONMENT = Path(SERVICE_OPTIONS)
PASSWORD = Path(PASSWORD_FILE)
PASSWORD_BYTES = 24
PREVIOUS_PASSWORD = CONFIGURATION / "password.previous"
"""The password that a cluster had before it joined another cluster."""
STARTED = Path(START_MARKER)
"""The router creates this file at its first start, to notice a later loss of the state directory."""
CONTAINER_MARKER_VARIABLE = "WEAVE_CONTAINER_MARKER"
"""`weave-host` sets this variable to a file in the container's own layer, which the router creates like `STARTED`."""
POLICY = Path(DEFAULT_POLICY_DIR)
STATE = Path("/var/lib/weave")
RUNTIME = Path("/run/weave")
UNIT_DIRECTORY = Path("/etc/systemd/system")
LOCAL = Path("/usr/local")
NETAVARK_PLUGIN = LOCAL / "lib" / "netavark" / "weave"
PLUGIN_SCRIPT = Path(__file__).parents[1] / "cni" / "weave-net"
UNITS = ("weave.service", NPC_UNIT)
BUILT_FOR = "/opt/weave/bin/"
"""The directory of the programs in the unit templates."""
MADE_BY_WEAVE = "# Made by `weave "
"""The start of the comment in each password file that weave has written."""
SHARED = (
    "man/man1/weave.1",
    "man/man1/weave-router.1",
    "bash-completion/completions/weave",
    "zsh/site-functions/_weave",
    "fish/vendor_completions.d/weave.fish",
)


@dataclass(frozen=True, slots=True)
class FileToInstall:
    """One file to write, or one symbolic link to create."""

    path: Path
    text: str = ""
    symlink_target: Path | None = None
    """The target of a link; None for a file."""
    mode: int = 0o644


@dataclass(frozen=True, slots=True)
class PackageLayout:
    """The directories of an installed package."""

    programs_dir: Path
    share_dir: Path

    @property
    def is_debian_package(self) -> bool:
        """Return whether weave was installed from the Debian package, which has its own systemd units and symlinks."""
        return self.programs_dir.is_relative_to("/usr/lib")


def render_password_file(password: str, command: str = "install") -> str:
    """Return the contents of a password file: the password, and a comment line that says which command wrote it."""
    return f"{password}\n{MADE_BY_WEAVE}{command}`. The first line is the password, the same on all hosts.\n"


def package_files(package: PackageLayout, units: dict[str, str]) -> Iterator[FileToInstall]:
    """Yield the files and symlinks that `weave install` creates. `units` has the systemd unit templates."""
    if package.is_debian_package:
        return
    for name, text in units.items():
        yield FileToInstall(UNIT_DIRECTORY / name, text.replace(BUILT_FOR, f"{package.programs_dir}/"))
    yield FileToInstall(LOCAL / "bin" / "weave", symlink_target=package.programs_dir / "weave")
    command = shlex.join([sys.executable, "-ISE", str(PLUGIN_SCRIPT)])
    yield FileToInstall(NETAVARK_PLUGIN, f'#!/bin/sh\nexec {command} "$@"\n', mode=0o755)
    for name in SHARED:
        yield FileToInstall(LOCAL / "share" / name, symlink_target=package.share_dir / name)


def post_install_instructions(peers: Sequence[str], *, start: str, program: str) -> list[str]:
    """Return the lines that say what to do after `weave install`. `program` is the name or path of `weave`."""
    further = f"For each further host, run `{program} invite` here; it prints the command for that host."
    other = f"run `weave invite` there and `{program} join {peers[0]}` here" if peers else ""
    return [f"Start it: {start}", f"If {peers[0]} has another password, {other}." if peers else further]


def start_command(arguments: Sequence[str], root: Path, *, has_systemd: bool, program: str) -> str:
    """Return the command that starts the router: `systemctl` with systemd, otherwise `weave launch`.

    If `root` is not `/`, the command only enables the service. `arguments` are the arguments of `weave launch`.
    """
    if root != Path("/"):
        return f"systemctl --root={root} enable weave"
    return "systemctl enable --now weave" if has_systemd else " ".join([program, "launch", *arguments])

"""Collect the files for a bug report about one host: kernel state, versions, and the tail of the log. Blocking.

No secrets are read: no tunnel keys, environment variables or state file. Known passwords are also redacted from all
files, in case they were logged.
"""

import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Collection, Mapping
from pathlib import Path

from weave import __version__
from weave.diagnosis.gather.log import read_tail
from weave.system.readings import COMMAND_TIMEOUT_S, read_text

COMMANDS: Mapping[str, tuple[str, ...]] = {
    "addresses.txt": ("ip", "-details", "address"),
    "routes.txt": ("ip", "route", "show", "table", "all"),
    "rules.txt": ("ip", "rule"),
    "neighbours.txt": ("ip", "neigh"),
    "forwarding.txt": ("bridge", "fdb"),
    "bridge-ports.txt": ("bridge", "-details", "link"),
    "nftables.txt": ("nft", "list", "ruleset"),
    "iptables-legacy.txt": ("iptables-legacy-save",),
}
SETTINGS = (
    "ipv4/ip_forward",
    "ipv4/conf/all/rp_filter",
    "ipv6/conf/all/forwarding",
    "bridge/bridge-nf-call-iptables",
    "netfilter/nf_conntrack_count",
    "netfilter/nf_conntrack_max",
)
MAX_BYTES = 128 << 10
"""The size limit for each file. A log is truncated at its start."""
REDACTED = "[removed]"


def collect_bundle_files(secrets: Collection[str]) -> dict[str, str]:
    """Map each file name of the support bundle to its content, with `secrets` redacted."""
    files = {name: _run_command(command) for name, command in COMMANDS.items() if shutil.which(command[0])}
    files["settings.txt"] = "".join(f"{name} = {read_text(Path('/proc/sys/net') / name)}\n" for name in SETTINGS)
    files["versions.txt"] = _read_software_versions()
    files["router.log"] = _read_router_log()
    for secret in secrets:
        files = {name: text.replace(secret, REDACTED) for name, text in files.items()}
    return {name: text for name, text in files.items() if text}


def _run_command(command: tuple[str, ...]) -> str:
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=COMMAND_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as exc:
        return f"{' '.join(command)}: {exc}\n"
    return (done.stdout + done.stderr)[:MAX_BYTES]


def _read_software_versions() -> str:
    release = read_text(Path("/etc/os-release"))
    name = next(
        (line.partition("=")[2].strip('"') for line in release.splitlines() if line.startswith("PRETTY_NAME=")), ""
    )
    return (
        f"weave {__version__}\nPython {sys.version.split()[0]}\nLinux {platform.release()} {platform.machine()}\n"
        f"{name}\n{_run_command(('nft', '--version'))}"
    )


def _read_router_log() -> str:
    """Return the tail of the router's log file; if it does not log to a file, a hint to run `journalctl`."""
    try:
        path = Path(os.readlink("/proc/self/fd/2"))
        if not path.is_file():
            return "The router does not log to a file. If systemd runs the router, run: journalctl -u weave\n"
        return read_tail(path, MAX_BYTES)
    except OSError as exc:
        return f"cannot read the log: {exc}\n"

"""Read the `default-network-opts` that the Docker daemon has for the bridge driver.

Docker applies them only to bridge networks, and its API does not report them. So they are read from the daemon's
command line and from its configuration file.
"""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.linux.procfs import PROC, read_process_file
from weave.system.text_files import read_file

CONFIG_FILE = "/etc/docker/daemon.json"
MAX_FILE_BYTES = 1 << 20
SYSTEMD_PID = 1


def read_bridge_defaults(socket_pid: int, proc: Path = PROC) -> dict[str, str]:
    """Return the options of the daemon whose API socket this process has opened; raise `EnvironmentFailure`."""
    if not socket_pid:
        return {}
    try:
        pid = _find_daemon(socket_pid, proc)
        argv = os.fsdecode(read_process_file(pid, "cmdline", proc)).split("\0")
        *_, config = CONFIG_FILE, *_list_flag_values(argv, "--config-file")
        options = _read_config(Path(f"{proc}/{pid}/{'root' if config.startswith('/') else 'cwd'}/{config}"))
    except (OSError, ValueError, AttributeError, RecursionError) as exc:
        raise EnvironmentFailure(f"cannot read the configuration of dockerd: {exc}") from exc
    for flag in _list_flag_values(argv, "--default-network-opt"):
        driver, _, option = flag.partition("=")
        key, _, value = option.partition("=")
        if driver == "bridge":
            options[key] = value
    return options


def _find_daemon(socket_pid: int, proc: Path) -> int:
    if socket_pid == SYSTEMD_PID:  # socket activation
        with suppress(FileNotFoundError):
            return int(read_file(proc / f"{SYSTEMD_PID}/root/run/docker.pid", MAX_FILE_BYTES))
    return socket_pid


def _read_config(path: Path) -> dict[str, str]:
    try:
        config = json.loads(read_file(path, MAX_FILE_BYTES).strip() or b"{}")
    except FileNotFoundError:
        return {}
    return {key: str(value) for key, value in ((config.get("default-network-opts") or {}).get("bridge") or {}).items()}


def _list_flag_values(argv: Sequence[str], flag: str) -> Iterator[str]:
    for previous, argument in pairwise(argv):
        if previous == flag or argument.startswith(f"{flag}="):
            yield argument.removeprefix(f"{flag}=")

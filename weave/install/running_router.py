"""Compare the running router with the installed version, options and password.

`install.sh` runs this module, and restarts the services unless it exits with status 0. The module asks the router, and
not the files' history, so that a run after an interrupted installation still restarts the router.
"""

import os
import sys
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from weave import __version__
from weave.api.client import Client, Refused
from weave.config.settings import parse_settings, strip_password_argument
from weave.errors import WeaveError
from weave.install import environment, files
from weave.install.founding import default_password_arguments
from weave.system.linux.procfs import read_process_file


@dataclass(frozen=True, slots=True)
class RunningRouter:
    """What a router process was started with."""

    version: str
    arguments: list[str]
    """The whole command line, which also has the options of the systemd unit and its drop-ins."""
    loaded_options: list[str]
    """The options that systemd has read from the options file; empty if systemd did not start the router."""
    dial_targets: list[str]


def find_difference(router: RunningRouter, options_text: str) -> str:
    """Name a difference between the router and the installed version or options file; empty if there is none."""
    if router.version != __version__:
        return f"it had the version {router.version}"
    arguments = environment.join_options_with_equals(router.arguments)
    installed = environment.join_options_with_equals(environment.read_variable(options_text, environment.OPTIONS))
    loaded = environment.join_options_with_equals(router.loaded_options)
    visible, _ = strip_password_argument(installed)
    if set(visible) - set(arguments) or set(loaded) - set(installed):
        return "its options had changed"
    if set(environment.peers_not_dialled(options_text, router.dial_targets)) - set(arguments):
        return "its peers had changed"
    return ""


def find_restart_reason() -> str:
    """Say why this host's router needs a restart; return an empty string if it runs as installed."""
    client = Client()
    try:
        options_text, _ = files.read_repaired_options(Path("/"))
        if difference := find_difference(_read_router(client), options_text):
            return difference
        return "" if _has_installed_password(client) else "its password had changed"
    except (WeaveError, OSError) as exc:
        return f"it could not be compared with the installation: {exc}"


def _read_router(client: Client) -> RunningRouter:
    pid, report = client.server_pid(), client.report()
    arguments, variables = (os.fsdecode(read_process_file(pid, name)).split("\0") for name in ("cmdline", "environ"))
    loaded = dict(variable.partition("=")[::2] for variable in variables).get(environment.OPTIONS, "")
    return RunningRouter(report["Version"], arguments, loaded.split(), list(report["Router"]["Targets"]))


def _has_installed_password(client: Client) -> bool:
    arguments = files.router_arguments(Path("/"))
    installed = parse_settings([*default_password_arguments(arguments, {}), *arguments], {}).passwords
    try:
        running = client.request_or_raise("GET", "password", accept="text/plain").text.strip()
    except Refused as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
        return not installed
    if not installed:
        return False
    if running == installed[0].strip():
        return True
    # A restart would not bring back a password that `weave revoke` has replaced.
    return client.request_json("POST", "password", "check", body={"password": installed[0]}) == {"revoked": True}


if __name__ == "__main__":
    reason = find_restart_reason()
    sys.stdout.write(reason)
    sys.exit(bool(reason))

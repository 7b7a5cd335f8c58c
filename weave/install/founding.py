"""Decide whether the router's container may start without a password or a state file, and generate the first password.

`weave-host` runs this module with the router's arguments. A runtime starts the container again on its own, also after
an update of the host has emptied the mounted directories. Such a start must not create a new network.
"""

import os
import secrets
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from weave.config.options import build_parser
from weave.errors import LocalError, WeaveError
from weave.install.files import PASSWORD_BYTES
from weave.install.layout import CONTAINER_MARKER_VARIABLE, PASSWORD, RUNTIME, STARTED, STATE
from weave.system.text_files import replace_file, sync_directory

FIRST_LAUNCH = RUNTIME / "first-launch"
"""The wrapper script creates this file during the first `weave launch`."""
_COPY_PASSWORD = f"write the output of `weave password` on another host to {PASSWORD} (mode 600)"


@dataclass(frozen=True, slots=True)
class ContainerStart:
    """What the router's container finds when it starts."""

    has_password: bool
    has_state: bool
    has_container_marker: bool
    has_host_marker: bool
    must_join: bool
    is_password_required: bool


def check_start(start: ContainerStart) -> None:
    """Raise `LocalError` unless the router can start, after a missing password is generated."""
    if start.has_container_marker and not start.has_state:
        raise LocalError(
            f"this router has run before, but its state file is gone. Restore {PASSWORD.parent} and {STATE}; or "
            f"{_COPY_PASSWORD}, and run `weave launch --rejoin` with the previous options. After `weave reset`, run "
            "`weave launch`"
        )
    if start.has_password:
        return
    if start.must_join or start.has_state or start.has_host_marker:
        raise LocalError(f"{PASSWORD} is missing, and this router needs the password of its network: {_COPY_PASSWORD}")
    if start.is_password_required:
        raise LocalError(
            f"{PASSWORD} is missing: restore the file, or {_COPY_PASSWORD}. To create a new network instead, write a "
            "new password to the file, or run `weave reset --force` and `weave launch`"
        )


def prepare_start(arguments: Sequence[str]) -> None:
    """Generate the password of a new network if there is none; raise `LocalError` if the router must not start."""
    options = build_parser().parse_intermixed_args(arguments)
    state_dir = Path(options.state_dir or os.environ.get("WEAVE_STATE_DIR") or STATE)
    start = ContainerStart(
        has_password=PASSWORD.is_file() and PASSWORD.stat().st_size > 0,
        has_state=(state_dir / "weave.db").exists(),
        has_container_marker=Path(os.environ[CONTAINER_MARKER_VARIABLE]).exists(),
        has_host_marker=STARTED.exists(),
        must_join=bool(options.peers or options.rejoin),
        is_password_required=bool(os.environ.get("WEAVE_REQUIRE_PASSWORD")) and not FIRST_LAUNCH.exists(),
    )
    check_start(start)
    if start.has_password:
        return
    PASSWORD.parent.mkdir(parents=True, exist_ok=True)
    replace_file(PASSWORD, [f"{secrets.token_urlsafe(PASSWORD_BYTES)}\n"], 0o600, sync=True)
    sync_directory(PASSWORD.parent)
    sys.stderr.write(f"weave-host: made {PASSWORD}; copy it to the other hosts\n")


if __name__ == "__main__":
    try:
        prepare_start(sys.argv[1:])
    except (WeaveError, OSError) as exc:
        sys.exit(f"weave-host: {exc}")

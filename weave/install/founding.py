"""Decide whether a router may start without a password option, and generate the password of a new network.

Such a router uses the default password file. If that file is missing, only the first start of a host without peers
generates it; any other start is refused. So only `--no-password` gives an open mesh.

`weave-host` runs this module with the router's arguments. A runtime starts the container again on its own, also after
an update of the host has emptied the mounted directories. Such a start must not create a new network.
"""

import os
import secrets
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from weave.config.settings import Settings, parse_settings
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.install.environment import NO_PASSWORD_OPTION, parse_option_values
from weave.install.installed_host import is_service_state_dir
from weave.install.layout import (
    CONTAINER_MARKER_VARIABLE,
    PASSWORD,
    PASSWORD_BYTES,
    RUNTIME,
    STARTED,
    STATE,
    render_password_file,
)
from weave.system.text_files import replace_file, sync_directory

FIRST_LAUNCH = RUNTIME / "first-launch"
"""The wrapper script creates this file during the first `weave launch`."""
PLACEHOLDER_PASSWORD = {"WEAVE_PASSWORD": "placeholder"}
"""Replaces a password file that is not written yet."""
_EXEMPT_OPTIONS = ("--password", "--password-file", NO_PASSWORD_OPTION, "--members-file", "--wipe")
"""With one of these options, the router needs no default password."""


@dataclass(frozen=True, slots=True)
class RouterStart:
    """What a router finds when it starts."""

    password_file: Path
    has_password: bool
    has_state: bool
    has_host_marker: bool
    must_join: bool
    has_container_marker: bool = False
    is_password_required: bool = False


def check_start(start: RouterStart) -> None:
    """Raise `LocalError` unless the router can start, after a missing password is generated."""
    path = start.password_file
    copy_password = f"write the output of `weave password` on another host to {path} (mode 600)"
    if start.has_container_marker and not start.has_state:
        raise LocalError(
            f"this router has run before, but its state file is gone. Restore {path.parent} and {STATE}; or "
            f"{copy_password}, and run `weave launch --rejoin` with the previous options. After `weave reset`, run "
            "`weave launch`"
        )
    if start.has_password:
        return
    if start.must_join or start.has_state or start.has_host_marker:
        raise LocalError(
            f"{path} is missing, and this router needs the password of its network: {copy_password}, or name another "
            "file with --password-file. If the network has no password, write the same new password to all hosts, or "
            "add --no-password, which lets any machine join",
            router_option=NO_PASSWORD_OPTION,
        )
    if start.is_password_required:
        raise LocalError(
            f"{path} is missing: restore the file, or {copy_password}. To create a new network instead, write a "
            "new password to the file, or run `weave reset --force` and `weave launch`"
        )


def needs_default_password(arguments: Sequence[str], environ: Mapping[str, str]) -> bool:
    """Return whether neither the arguments nor the environment decide which peers the router admits."""
    names = {argument.partition("=")[0] for argument in arguments}
    return "WEAVE_PASSWORD" not in environ and names.isdisjoint(_EXEMPT_OPTIONS)


def default_password_file(arguments: Sequence[str], environ: Mapping[str, str]) -> Path:
    """Return the default password file. A router with its own state directory, as in a lab, has the file there."""
    option = parse_option_values(arguments, ("--state-dir",)).get("--state-dir")
    state_dir = Path(option or environ.get("WEAVE_STATE_DIR") or STATE)
    is_host_router = state_dir == STATE or CONTAINER_MARKER_VARIABLE in environ or is_service_state_dir(state_dir)
    return PASSWORD if is_host_router else state_dir / PASSWORD.name


def default_password_arguments(arguments: Sequence[str], environ: Mapping[str, str]) -> list[str]:
    """Return the option that names the default password file; empty if the file is not needed, or is missing."""
    path = default_password_file(arguments, environ)
    return [f"--password-file={path}"] if needs_default_password(arguments, environ) and _has_password(path) else []


def _has_password(path: Path) -> bool:
    """A symlink counts even without its target, such as a secret that is not mounted yet, so it is never replaced."""
    return path.is_symlink() or (path.is_file() and path.stat().st_size > 0)


def preview_settings(arguments: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Return the router's settings, with a placeholder for a default password; raise `LocalError` if invalid."""
    placeholder = PLACEHOLDER_PASSWORD if needs_default_password(arguments, environ) else {}
    return parse_settings(arguments, {**environ, **placeholder})


def read_start(arguments: Sequence[str], environ: Mapping[str, str]) -> RouterStart:
    """Inspect the files of a router with these arguments; raise `LocalError` if the arguments are invalid."""
    settings = preview_settings(arguments, environ)
    path = default_password_file(arguments, environ)
    return RouterStart(
        password_file=path,
        has_password=_has_password(path) or not needs_default_password(arguments, environ),
        has_state=settings.database_path.exists(),
        has_host_marker=path == PASSWORD and STARTED.exists(),
        must_join=bool(settings.peers or settings.cluster_peer or "--rejoin" in arguments),
    )


def with_default_password(arguments: Sequence[str], environ: Mapping[str, str]) -> list[str]:
    """Return the router's arguments with the default password file, if it needs one. Generate a new network's password.

    Raise `LocalError` if the router must not start.
    """
    if needs_default_password(arguments, environ):
        _prepare_start(read_start(arguments, environ))
        return [f"--password-file={default_password_file(arguments, environ)}", *arguments]
    return list(arguments)


def _prepare_start(start: RouterStart) -> None:
    check_start(start)
    if start.has_password:
        return
    path = start.password_file
    try:
        path.parent.mkdir(mode=0o755 if path == PASSWORD else 0o700, parents=True, exist_ok=True)
        replace_file(path, [render_password_file(secrets.token_urlsafe(PASSWORD_BYTES), "launch")], 0o600, sync=True)
        sync_directory(path.parent)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot write the password of a new network to {path}: {exc.strerror}; run as root, or use --password-file"
        ) from exc
    sys.stderr.write(
        f"weave: wrote the password of a new network to {path}. To add a host, run `weave invite` here; or copy the "
        "file to that host, and run `weave launch THIS-HOST` there\n"
    )


def prepare_container_start(arguments: Sequence[str]) -> None:
    """Generate the password of a new network if there is none; raise `LocalError` if the container must not start."""
    start = replace(
        read_start(arguments, os.environ),
        has_container_marker=Path(os.environ[CONTAINER_MARKER_VARIABLE]).exists(),
        is_password_required=bool(os.environ.get("WEAVE_REQUIRE_PASSWORD")) and not FIRST_LAUNCH.exists(),
    )
    _prepare_start(start)


if __name__ == "__main__":
    try:
        prepare_container_start(sys.argv[1:])
    except (WeaveError, OSError) as exc:
        sys.exit(f"weave-host: {exc}")

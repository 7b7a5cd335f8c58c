"""What `weave install` implies for a router: its state directory, and its password if no option names one.

systemd silently drops options that it misreads in the options file: after a byte order mark or `export`, or before a
second `WEAVE_OPTIONS=` line. Such a mistake must not open the network, so only `--no-password` does.
"""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from weave.install import environment
from weave.install.layout import ENVIRONMENT, PASSWORD, STATE

_EXPLICIT = ("--password", "--password-file", "--no-password", "--wipe")
"""With one of these options, the router needs no default password."""
_PASSWORD_SETTING = re.compile(rb"[^#]*(--password|WEAVE_PASSWORD)")
_MAX_OPTIONS_BYTES = 1 << 20


def is_service_state_dir(state_dir: Path) -> bool:
    """Return whether this state directory belongs to the service of `weave install`, rather than to a lab."""
    try:
        options = ENVIRONMENT.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False
    return state_dir == Path(environment.options_for_reset(options).get("--state-dir", STATE))


def default_password_arguments(
    arguments: Sequence[str], environ: Mapping[str, str], root: Path = Path("/")
) -> list[str]:
    """Return the option to put before the router's arguments; empty if the host is not installed with a password."""
    if "WEAVE_PASSWORD" in environ or any(argument.partition("=")[0] in _EXPLICIT for argument in arguments):
        return []
    options, password = (root / path.relative_to("/") for path in (ENVIRONMENT, PASSWORD))
    if not os.path.isfile(options):  # `Path.is_file` raises if the directory is not readable
        return []
    return [f"--password-file={password}"] if os.path.lexists(password) or _may_set_password(options) else []


def _may_set_password(options: Path) -> bool:
    """Return whether the options file names a password that did not reach the router, which then must not start."""
    try:
        with options.open("rb") as file:
            text = file.read(_MAX_OPTIONS_BYTES)
    except OSError:
        return True
    return any(map(_PASSWORD_SETTING.match, text.replace(b"\0", b"").splitlines()))  # UTF-16 has zero bytes

"""Find out whether the service's router would refuse to start, before a restart stops the running router.

The Debian package runs this module, and restarts the services only if it exits with status 0.
"""

import sys

from weave.errors import LocalError, WeaveError
from weave.install import environment, founding
from weave.install.layout import ENVIRONMENT, UNIT_DIRECTORY


def check_service_start(options_text: str | None = None) -> None:
    """Raise `LocalError` if the router would refuse to start with this text of the options file, or the stored text.

    The text is read as systemd reads it, without repairs. Only systemd can evaluate a drop-in that sets a password, or
    a continued line, so such a service passes.
    """
    try:
        text = ENVIRONMENT.read_text(encoding="utf-8", errors="replace") if options_text is None else options_text
        drop_ins = [path.read_bytes() for path in UNIT_DIRECTORY.glob("weave.service.d/*.conf")]
    except OSError as exc:
        raise LocalError(f"cannot read {exc.filename}: {exc.strerror}") from exc
    if any(b"password" in drop_in.lower() or b"EnvironmentFile" in drop_in for drop_in in drop_ins):
        return
    try:
        options, peers, password = (
            environment.read_variable(text, name) for name in (environment.OPTIONS, environment.PEERS, "WEAVE_PASSWORD")
        )
    except LocalError:
        return
    founding.check_start(founding.read_start([*options, *peers], founding.PLACEHOLDER_PASSWORD if password else {}))


if __name__ == "__main__":
    try:
        check_service_start()
    except WeaveError as error:
        sys.exit(f"weave: {error}")

"""The command line of the sleeve process. It contains no secrets: keys travel through the unix socket."""

import sys
from pathlib import Path

from weave.model.addresses import IPAddress


def sleeve_command(socket: Path, device: str, listen: IPAddress | None, port: int, max_payload: int) -> list[str]:
    """Return the command that starts a sleeve process; this host can send UDP payloads up to `max_payload`."""
    argv = [
        sys.executable,
        "-P",
        "-m",
        "weave.net.sleeve.main",
        "--socket",
        str(socket),
        "--device",
        device,
        "--port",
        str(port),
        "--most",
        str(max_payload),
    ]
    return argv if listen is None else [*argv, "--listen", str(listen)]

"""The command line of the sleeve process. It contains no secrets: keys travel through the unix socket."""

import sys
from pathlib import Path

from weave.addresses import IPAddress


def command(socket: Path, device: str, listen: IPAddress | None, port: int, most: int) -> list[str]:
    """Return the command that starts a sleeve process; `most` is the largest UDP payload that this host can send."""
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
        str(most),
    ]
    return argv if listen is None else [*argv, "--listen", str(listen)]

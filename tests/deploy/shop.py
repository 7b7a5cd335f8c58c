"""A web server that takes time to start, and a client that never retries."""

import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.deploy.operator import PROJECT
from tests.lab.dockerd import IMAGE, Dockerd
from tests.sites.proxies import TRAEFIK, WEAVE_PROVIDER, mount_program
from weave.errors import EnvironmentFailure
from weave.lab import probes

APP = Path(__file__).with_name("app.py")
PYTHON = (str(Path(sys.executable).resolve()), "-S", "/app.py")
_DIRECTORIES = dict.fromkeys(("/usr", "/lib", "/lib64", str(Path(sys.base_prefix).resolve())))
MOUNTS = (f"{APP}:/app.py:ro", *(f"{path}:{path}:ro" for path in _DIRECTORIES if Path(path).exists()))
"""This machine's Python, for the image of busybox."""
SERVICE_NAME = "shopvip"
SETTLE_S = 60.0


def server(version: str, start_s: float = 1, **keys: object) -> dict[str, object]:
    """Return the Compose service of a backend of `SERVICE_NAME`."""
    command = [*PYTHON, "serve", version, str(start_s)]
    labels = {"weave.service": f"{SERVICE_NAME} 80"}
    return {"image": IMAGE, "volumes": MOUNTS, "command": command, "labels": labels, **keys}


def proxy(path: Path, arguments: Sequence[str], *mounts: str) -> dict[str, object]:
    """Return the Compose service of a reverse proxy in front of `web`, which runs a program of this machine."""
    volumes = [*(option.removeprefix("--volume=") for option in mount_program(path)), *mounts]
    return {"image": IMAGE, "command": [path.name, *arguments], "volumes": volumes, "depends_on": ["web"]}


def traefik() -> dict[str, object]:
    """Return the Compose service of a Traefik that serves the sites on port 80."""
    return proxy(TRAEFIK, ("--global.checknewversion=false", "--entrypoints.web.address=:80", *WEAVE_PROVIDER))


CLIENT = {"image": IMAGE, "volumes": MOUNTS, "command": ["sleep", "1d"]}


class Response(NamedTuple):
    """The result of one request."""

    path: str
    is_lost: bool
    text: str
    """The server's version, or the error."""
    seconds: float
    started_at: float
    """Unix time."""
    connected_at: float
    """The Unix time at which the server's kernel has completed the handshake; 0 for a lost request."""


def count_lost(responses: Iterable[Response]) -> Counter[str]:
    """Return the number of lost requests on each path."""
    return Counter(response.path for response in responses if response.is_lost)


class Load:
    """The requests of the container `client`."""

    def __init__(self, daemon: Dockerd, paths: Iterable[str]) -> None:
        self._daemon = daemon
        self._paths = set(paths)
        self._skipped = 0

    def _read(self) -> list[Response]:
        lines = self._daemon.call("exec", f"{PROJECT}-client-1", "cat", "/load").stdout.split("\n")[:-1]
        rows = map(str.split, lines)
        return [Response(path, result == "lost", text, *map(float, times)) for path, result, text, *times in rows]

    def wait_for_version(self, version: str) -> list[Response]:
        """Wait until all paths return only this version, and return the responses since the previous call."""

        def read_if_settled() -> list[Response]:
            responses = self._read()[self._skipped :]
            latest = {(row.path, row.text) for row in responses[-10 * len(self._paths) :]}
            if latest != {(path, version) for path in self._paths}:
                raise EnvironmentFailure(f"the latest responses are {sorted(latest)}")
            return responses

        responses = probes.wait_for(read_if_settled, bool, f"not {version}", SETTLE_S)
        self._skipped += len(responses)
        return responses


@contextmanager
def send_load(daemon: Dockerd, *paths: str) -> Iterator[Load]:
    """Send requests on some paths, which `tests.deploy.app` describes."""
    client = f"{PROJECT}-client-1"
    script = 'echo $$ > /pid; exec "$@" >> /load'
    daemon.run("exec", "--detach", client, "sh", "-c", script, "sh", *PYTHON, "load", *paths)
    try:
        yield Load(daemon, paths)
    finally:
        daemon.run("exec", client, "sh", "-c", "kill -KILL $(cat /pid); : > /load")

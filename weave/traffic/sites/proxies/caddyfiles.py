"""Write the Caddyfile of each Caddy proxy into the runtime directory. `caddy run --watch` reloads the file.

Every host has the files, so that a Caddy can start on any host. A router that stops leaves them in place.
"""

from collections.abc import Mapping
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.text_files import replace_file

FILE_MODE = 0o644
DIRECTORY_MODE = 0o755
"""Caddy may run as another user. The runtime directory above is closed to the host's users."""


def caddyfile_path(directory: Path, workload: str) -> Path:
    """Return the Caddyfile of a proxy. The proxy mounts the file's directory, because the file is replaced."""
    return directory / workload / "Caddyfile"


class CaddyfileWriter:
    """Keeps the files in one directory up to date."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._written: dict[Path, str] = {}

    def write(self, texts: Mapping[str, str]) -> None:
        """Write the changed files, and delete those of other workloads; raise `EnvironmentFailure` on failure."""
        desired = {caddyfile_path(self._directory, workload): text for workload, text in texts.items()}
        try:
            self._sync_files(desired)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot write in {self._directory}: {exc.strerror}") from exc

    def _sync_files(self, desired: dict[Path, str]) -> None:
        for path in set(self._directory.rglob("Caddyfile")) - desired.keys():
            path.unlink()  # the directory stays, because a container may have mounted it
        for path, text in desired.items():
            if self._written.get(path) != text:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.parent.chmod(DIRECTORY_MODE)
                replace_file(path, [text], FILE_MODE)
        self._written = desired

"""Write the Caddyfile of each Caddy proxy into the runtime directory. `caddy run --watch` reloads the file.

Every host has the files, so that a Caddy can start on any host. A router that stops leaves them in place.
"""

from collections.abc import Collection, Mapping
from math import inf
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.text_files import replace_file

FILE_MODE = 0o644
DIRECTORY_MODE = 0o755
"""Caddy may run as another user. The runtime directory above is closed to the host's users."""
REWRITE_AFTER_S = 5.0
"""Caddy before 2.7 misses a change between its first read and the start of its watch, so the file is written again."""


def caddyfile_path(directory: Path, workload: str) -> Path:
    """Return the Caddyfile of a proxy. The proxy mounts the file's directory, because the file is replaced."""
    return directory / workload / "Caddyfile"


class CaddyfileWriter:
    """Keeps the files in one directory up to date."""

    def __init__(self, directory: Path) -> None:
        self.rewrite_at = inf
        """When `write` must be called again."""
        self._directory = directory
        self._written: dict[Path, str] = {}
        self._caddy_addresses: frozenset[object] = frozenset()

    def write(self, texts: Mapping[str, str], caddy_addresses: Collection[object], now: float) -> None:
        """Write the changed files, and delete those of other workloads; raise `EnvironmentFailure` on failure.

        A new element of `caddy_addresses` means that a Caddy has started.
        """
        if now >= self.rewrite_at:
            self.rewrite_at = inf
            self._written = dict.fromkeys(self._written, "")
        if not self._caddy_addresses.issuperset(caddy_addresses):
            self.rewrite_at = now + REWRITE_AFTER_S
        self._caddy_addresses = frozenset(caddy_addresses)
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

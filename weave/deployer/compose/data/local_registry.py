"""The operator's copy of the registry, which guards the data if all hosts with a copy are lost or replaced.

The copy belongs to a project's name and directory, because unrelated projects can have the same name.
"""

import hashlib
import json
import os
from pathlib import Path

import click

from weave.deployer.compose.state import Registry, parse_registry
from weave.errors import LocalError
from weave.system.text_files import read_file, write_and_rename

MAX_BYTES = 16 << 20


class LocalRegistry:
    """A file in the operator's state directory."""

    def __init__(self, project_name: str, directory: Path) -> None:
        base = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
        digest = hashlib.sha256(os.fsencode(directory)).hexdigest()[:12]
        self._path = Path(base, "weave", "compose", f"{project_name}-{digest}.json")

    def load(self) -> Registry:
        """Return the copy, which is empty at first."""
        try:
            return parse_registry(json.loads(read_file(self._path, MAX_BYTES))) if os.path.exists(self._path) else {}
        except (OSError, ValueError, TypeError, LookupError, AttributeError) as exc:
            raise LocalError(f"cannot read {self._path}: {exc}; remove it to rely on the hosts' records") from exc

    def save(self, registry: Registry) -> None:
        """Replace the copy. A CI job may have no writable home, so a failure is only a warning."""
        temporary = self._path.with_suffix(f".{os.getpid()}")
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_and_rename(temporary, self._path, [json.dumps(registry).encode()], 0o600, sync=True)
        except OSError as exc:
            click.echo(f"cannot write {self._path}: {exc.strerror}; only the hosts know where the data is", err=True)

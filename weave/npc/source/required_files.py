"""Store the names of the files that define the policies in force, so that a restart detects a damaged file.

An empty file may be a placeholder, or a policy that a failed generator or a power cut has truncated. Only its history
distinguishes the two. No policy is stored: the record has one percent-encoded name per line.
"""

import logging
from collections.abc import Set
from pathlib import Path
from urllib.parse import quote, unquote

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.system.text_files import read_file, replace_file, sync_directory

log = logging.getLogger("weave.npc")

MAX_RECORD_BYTES = 64 << 20
"""The size limit of the record; more than 6 KiB for each file of the largest policy directory."""


class RequiredFilesRecord:
    """Keeps a set of file names on disk."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stored: Set[str] = frozenset()
        self.write_error = ""
        """The reason why the record is out of date; empty if it is current."""

    def load(self) -> Set[str]:
        """Return the stored names; raise `EnvironmentFailure` if the record exists but is unreadable."""
        try:
            text = read_file(self._path, MAX_RECORD_BYTES).decode("latin-1")
        except FileNotFoundError, NotADirectoryError:
            text = ""
        except OSError as exc:
            raise EnvironmentFailure(
                f"cannot read {self._path}: {exc.strerror}; check that the policy files are intact, and delete it"
            ) from exc
        self._stored = frozenset(unquote(line, errors="surrogateescape") for line in text.split())
        return self._stored

    def save(self, names: Set[str]) -> None:
        """Store the names if they have changed. A failure sets `write_error`, and the next call retries."""
        if names == self._stored and not self.write_error:
            return
        lines = (f"{quote(name, errors='surrogateescape')}\n" for name in sorted(names))
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self._path, lines, 0o600, sync=True)
            sync_directory(self._path.parent)
        except OSError as exc:
            error = f"cannot write {self._path}: {exc.strerror}; after a restart, an emptied policy file is ignored"
            if error != self.write_error:
                log.warning("cannot record the policy files", extra=fields(reason=error))
            self.write_error = error
        else:
            self._stored, self.write_error = names, ""

"""Store the objects that are in force from each policy file, so that a restart keeps them while a file is rejected.

The record is one JSON object: `{"directory": path, "files": {name: [manifest...]}}`.
"""

import json
import logging
from collections.abc import Mapping
from pathlib import Path

from weave.logs import fields
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.source.files import FileContents, read_objects
from weave.system.text_files import read_file, replace_file, sync_directory

log = logging.getLogger("weave.npc")

MAX_RECORD_BYTES = 256 << 20


class AcceptedFilesRecord:
    """Keeps the last accepted version of a policy directory on disk."""

    def __init__(self, path: Path) -> None:
        """Read the record. Without a readable record, a rejected file blocks the start of enforcement."""
        self._path = path
        self.directory: Path | None = None
        self.files: Mapping[str, FileContents] = {}
        self.write_error = ""
        """The reason why the record is out of date; empty if it is current."""
        try:
            record = json.loads(read_file(path, MAX_RECORD_BYTES))
            self.directory, self.files = Path(record["directory"]), _parse_files(record["files"])
        except FileNotFoundError, NotADirectoryError:
            return
        except (OSError, ValueError, TypeError, KeyError, AttributeError, RecursionError, ManifestError) as exc:
            log.warning("ignoring the record of the accepted policy files", extra=fields(file=path, reason=exc))

    def save(self, directory: Path, files: Mapping[str, FileContents]) -> None:
        """Store the files if their objects have changed. A failure sets `write_error`, and the next call retries."""
        files = {name: FileContents(contents.objects) for name, contents in files.items() if contents.objects}
        if (directory, files) == (self.directory, self.files) and not self.write_error:
            return
        manifests = {name: [parsed.raw_manifest for parsed in files[name].objects.values()] for name in files}
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self._path, [json.dumps({"directory": str(directory), "files": manifests})], 0o600, sync=True)
            sync_directory(self._path.parent)
        except OSError as exc:
            error = (
                f"cannot write {self._path}: {exc.strerror}; after a restart, a rejected file has no current version"
            )
            if error != self.write_error:
                log.warning("cannot record the accepted policy files", extra=fields(reason=error))
            self.write_error = error
        else:
            self.directory, self.files, self.write_error = directory, files, ""


def _parse_files(files: Mapping[str, object]) -> dict[str, FileContents]:
    return {
        name: FileContents(read_objects(json.dumps(manifests).encode(), is_json=True).objects)
        for name, manifests in files.items()
    }

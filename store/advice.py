"""Build the errors for a database file, each with advice for the operator.

Each error names the file, the problem and the fix, and says which data the fix would lose.
"""

from dataclasses import dataclass
from shlex import quote

from store.errors import StoreCorrupt, StoreFailed, StoreForeign, StoreFull, StoreLocked, StoreTooNew

UNNAMED_CONTENTS = "everything that this program has stored"


@dataclass(frozen=True, slots=True)
class DatabaseFile:
    """A database file. `contents_description` describes the stored data in error messages."""

    path: str
    contents_description: str = UNNAMED_CONTENTS

    @property
    def wal_path(self) -> str:
        """Return the path of the write-ahead log that belongs to the file."""
        return self.path + "-wal"

    def corrupt_error(self, damage: str) -> StoreCorrupt:
        """Return the error for a damaged file."""
        return StoreCorrupt(f"The database {self.path} is damaged: {damage}", self._restore_or_reset_advice())

    def orphaned_wal_error(self) -> StoreCorrupt:
        """Return the error for a write-ahead log whose database file is missing."""
        return StoreCorrupt(
            f"The database {self.path} is missing, but its write-ahead log {self.wal_path} exists",
            f"Restore the database, or start empty and lose {self.contents_description}:"
            f" mv {quote(self.wal_path)} {quote(self.wal_path + '.broken')}",
        )

    def wrong_application_error(self, application_id: int) -> StoreForeign:
        """Return the error for a database that another program created."""
        return StoreForeign(
            f"The database {self.path} belongs to another program (application id {application_id:#x})",
            "Choose another state directory, or move that file away",
        )

    def too_new_error(self, file_version: int, supported_version: int) -> StoreTooNew:
        """Return the error for a database with a newer schema than this version supports."""
        return StoreTooNew(
            f"The database {self.path} has format {file_version}, but this version supports up to {supported_version}",
            "Start the version that wrote it, or a newer one; the file was not changed",
        )

    def locked_error(self, owner: str) -> StoreLocked:
        """Return the error for a database that another process has open."""
        return StoreLocked(
            f"The database {self.path} is in use by {owner}",
            "Stop that process first, or choose another state directory",
        )

    def io_error(self, reason: str) -> StoreFailed:
        """Return the error for a failure of the disk or the file system."""
        return StoreFailed(
            f"The database {self.path} cannot be written or read: {reason}",
            "Check that its disk has space, works, and is writable, then start again;"
            " everything that was committed before is safe",
        )

    def disk_full_error(self) -> StoreFull:
        """Return the error for a commit that failed because the disk is full."""
        return StoreFull(
            f"The disk is full, and the database {self.path} cannot grow",
            "Free some space on it, then try again; nothing that was committed before is lost",
        )

    def _restore_or_reset_advice(self) -> str:
        moves = [f"mv {quote(name)} {quote(name + '.broken')}" for name in (self.path, self.wal_path)]
        return (
            f"Restore both {self.path} and {self.wal_path} from one backup (delete the second if the backup lacks it),"
            " or start empty by moving them aside:"
            f" {moves[0]}; {moves[1]} (the second may not exist). Starting empty loses {self.contents_description}"
        )

"""Write a new password to the router's password file, so that the router no longer starts with a retired password."""

import errno
import os
import stat
from pathlib import Path

from weave.config.settings import MAX_PASSWORD_FILE_BYTES
from weave.system.text_files import decode_text, read_file, replace_file, sync_directory


def replace_password(path: Path, retired: str, password: str) -> None:
    """Replace the retired password in the first line of a file; keep the further lines, the mode and the owner.

    Raise `OSError` or `UnicodeDecodeError` if that is impossible, or if the operator has stored another password there.
    """
    path = Path(os.path.realpath(path))
    status = path.stat()
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EINVAL, "it is not a regular file")
    current, *comments = decode_text(read_file(path, MAX_PASSWORD_FILE_BYTES)).splitlines() or [""]
    if current.strip() == password:
        return
    if current.strip() != retired:
        raise OSError(errno.EINVAL, "it was edited after the router's start")
    if status.st_uid != os.geteuid() or (status.st_mode & stat.S_IRWXG and status.st_gid != os.getegid()):
        raise OSError(errno.EPERM, "it belongs to another user or group")
    replace_file(path, (f"{line}\n" for line in (password, *comments)), stat.S_IMODE(status.st_mode), sync=True)
    sync_directory(path.parent)

"""Read files with a size limit, detect their changes, decode their text, and replace files atomically."""

import codecs
import errno
import fcntl
import os
import select
import signal
import stat
import time
from collections.abc import Iterable
from io import FileIO
from pathlib import Path

WRITER_WAIT_S = 2.0
"""How long a FIFO may have no writer. A script may start the writer just after the reader."""
PIPE_DEADLINE_S = 30.0
"""The timeout for the contents of a pipe. The writer may be `kubectl`, or a program that asks for a passphrase."""
_CHUNK_BYTES = 1 << 16
_NETWORK_FILESYSTEMS = ("nfs", "nfs4", "cifs", "smb3")

StatSignature = tuple[int, ...]


class FileReadLimitError(OSError):
    """A file is too large, or reading it would block. `strerror` has the reason."""


class TextEncodingError(OSError):
    """A file is not text in a supported encoding. `strerror` has the cause and the fix."""


def read_file(path: Path, max_bytes: int, *, allow_pipe: bool = False) -> bytes:
    """Return the contents of a file that a user has named; raise `OSError` if the file is unreadable or refused.

    `allow_pipe` is for files that are read once, such as `<(command)` or /dev/stdin. Without it, the call never waits.
    """
    with FileIO(path, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK | os.O_NOCTTY)) as file:
        if not allow_pipe and stat.S_ISFIFO(os.fstat(file.fileno()).st_mode):
            raise FileReadLimitError(errno.ESPIPE, "it is a pipe; use a regular file")
        return _read_to_end(file, max_bytes, PIPE_DEADLINE_S if allow_pipe else 0)


def _read_to_end(file: FileIO, max_bytes: int, timeout_s: float) -> bytes:
    deadline = time.monotonic() + timeout_s
    poller = select.poll()
    poller.register(file, select.POLLIN)
    data = bytearray()
    while len(data) <= max_bytes:
        is_readable = bool(poller.poll(min(WRITER_WAIT_S, timeout_s) * 1000))
        chunk = file.read(_CHUNK_BYTES)
        if chunk == b"":
            if not is_readable and not data:
                raise FileReadLimitError(errno.ENXIO, "it is a pipe, and no process writes to it")
            return bytes(data)
        data += chunk or b""
        if (timeout_s or not chunk) and time.monotonic() >= deadline:
            raise FileReadLimitError(errno.ETIMEDOUT, f"its contents did not arrive within {timeout_s:g} s")
    raise FileReadLimitError(errno.EFBIG, f"it is larger than {max_bytes} bytes, which is the limit")


def stat_signature(path: Path) -> StatSignature:
    """Return values that change with a file's content; empty if `stat` fails.

    The ctime reveals a copy that preserves the mtime, and a change of permissions.
    """
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino


def is_open_for_writing(path: Path) -> bool:
    """Return whether a process has a regular file open for writing; False if that is unknown.

    The kernel refuses a read lease on such a file. A lease on another user's file needs CAP_LEASE. A writer on NFS or
    SMB is not detected.
    """
    try:
        with FileIO(path, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK | os.O_NOCTTY)) as file:
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # a lease break sends SIGIO by default, which is fatal
            try:
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            except BlockingIOError:
                return not _is_network_filesystem(os.fstat(file.fileno()).st_dev)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return False
    return False


def _is_network_filesystem(device: int) -> bool:
    """Return whether a device is NFS or SMB, which refuse every lease that the server has not delegated."""
    number = f"{os.major(device)}:{os.minor(device)}"
    return any(
        line.split()[2] == number and line.partition(" - ")[2].split()[0] in _NETWORK_FILESYSTEMS
        for line in Path("/proc/self/mountinfo").read_text(encoding="latin-1").split("\n")
        if line
    )


def decode_text(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 after a byte order mark; raise `TextEncodingError` for anything else."""
    encoding = "utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as exc:
        line = exc.object.count(b"\n", 0, exc.start) + 1
        cause = f"line {line} has a character that is not valid {exc.encoding.upper()}"
        raise TextEncodingError(errno.EILSEQ, f"{cause}; save the file as UTF-8") from None
    if "\0" in text:  # other encodings of ASCII text would decode without an error, but to different text
        cause = "it contains NUL characters, as in UTF-32 or in UTF-16 without a byte order mark"
        raise TextEncodingError(errno.EILSEQ, f"{cause}; save the file as UTF-8")
    return text


def replace_file(path: Path, parts: Iterable[str], mode: int, *, sync: bool = False) -> None:
    """Replace a text file that has one writer, atomically. With `sync`, the content is on disk before the rename."""
    temporary = Path(f"{path}.new")
    temporary.unlink(missing_ok=True)
    write_and_rename(temporary, path, map(str.encode, parts), mode, sync=sync)


def write_and_rename(temporary: Path, path: Path, parts: Iterable[bytes], mode: int, *, sync: bool) -> None:
    """Create the file `temporary`, and rename it to `path`. Remove the temporary file after a failure."""
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            file.writelines(parts)
            if sync:
                file.flush()
                os.fsync(descriptor)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def write_unbuffered(path: Path | str, data: bytes, mode: int, *, append: bool = False) -> None:
    """Write or create a file without a file object, whose setup takes longer than a short write."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | (os.O_APPEND if append else os.O_TRUNC), mode)
    try:
        while data:
            data = data[os.write(descriptor, data) :]
    finally:
        os.close(descriptor)


def sync_directory(directory: Path) -> None:
    """Sync the directory, so that created and renamed files survive a power cut."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

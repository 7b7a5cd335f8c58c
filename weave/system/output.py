"""Report a failed write to standard output (for example, a full disk) as a one-line error on standard error.

A broken pipe is not reported, because the click library handles it by ending the program.
"""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})


@contextmanager
def exit_on_write_error(program: str) -> Iterator[None]:
    """Exit with status 1 and a one-line error if writing to standard output fails inside the `with` block."""
    try:
        yield
    except OSError as exc:
        if exc.errno not in _FULL or exc.filename is not None:
            raise
        _exit_on_stdout_error(program, exc)
    finally:
        flush_stdout(program)


def flush_stdout(program: str) -> None:
    """Flush standard output; if that fails, print a one-line error and exit with status 1."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError as exc:
        _exit_on_stdout_error(program, exc)


def _exit_on_stdout_error(program: str, exc: OSError) -> None:
    """Discard further output, so that Python does not print a traceback when it flushes standard output at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    sys.exit(f"{program}: cannot write to standard output: {exc.strerror}")

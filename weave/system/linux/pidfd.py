"""Open and signal pidfds with the system calls of Linux 5.3.

A Python that was compiled with older kernel headers, such as conda's, lacks `os.pidfd_open` and
`signal.pidfd_send_signal` on every kernel. Both functions here raise `ProcessLookupError` if the process has exited.
"""

import ctypes
import os

_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
"""These system calls have the same numbers on x86-64 and arm64."""

_libc = ctypes.CDLL(None, use_errno=True)


def open_pidfd(pid: int) -> int:
    """Return a close-on-exec descriptor that becomes readable when the process exits."""
    return _raw_syscall(_SYS_PIDFD_OPEN, pid, 0)


def send_signal(pidfd: int, signal_number: int) -> None:
    """Send a signal to the process of a pidfd."""
    _raw_syscall(_SYS_PIDFD_SEND_SIGNAL, pidfd, signal_number, 0, 0)


def _raw_syscall(syscall_number: int, *arguments: int) -> int:
    result: int = _libc.syscall(*map(ctypes.c_long, (syscall_number, *arguments)))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result

"""Move a thread to another network namespace. A pooled thread must never be moved, because it is reused."""

import ctypes
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import outcome

from weave.errors import EnvironmentFailure
from weave.system.resources import EXHAUSTION_ERRNOS, OutOfResources

CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


def run_on_new_thread[T](job: Callable[[], T]) -> T:
    """Run a blocking job on a thread that ends after the job, and wait for the result."""
    results: list[outcome.Value[T] | outcome.Error] = []
    thread = threading.Thread(target=lambda: results.append(outcome.capture(job)), name="namespace job", daemon=True)
    with raise_on_thread_limit():
        thread.start()
    thread.join()
    return results[0].unwrap()


@contextmanager
def raise_on_thread_limit() -> Iterator[None]:
    """Raise `OutOfResources` if the block cannot start a thread."""
    try:
        yield
    except RuntimeError as exc:
        raise OutOfResources(
            "cannot start a thread: the process is at its thread limit; raise `ulimit -u` or the "
            "service's TasksMax (pids.max of its control group)"
        ) from exc


def setns_and_run[T](descriptor: int | None, job: Callable[[], T]) -> T:
    """Move the calling thread to a network namespace (None: the current namespace), and run a job."""
    if descriptor is not None and _libc.setns(descriptor, CLONE_NEWNET):
        raise errno_to_failure("enter a network namespace")
    return job()


def errno_to_failure(subject: str) -> EnvironmentFailure:
    """Return the error for a failed `setns` or `unshare` call."""
    code = ctypes.get_errno()
    if code in EXHAUSTION_ERRNOS:
        return OutOfResources(f"cannot {subject}: {os.strerror(code)}")
    return EnvironmentFailure(
        f"cannot {subject}: {os.strerror(code)}; run the router as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN"
    )

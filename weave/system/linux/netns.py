"""Move a thread to another network namespace. A pooled thread must never be moved, because it is reused."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import outcome

from weave.errors import EnvironmentFailure
from weave.system.daemon.resources import EXHAUSTION_ERRNOS, OutOfResources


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
    if descriptor is not None:
        with translate_namespace_errors("enter a network namespace"):
            os.setns(descriptor, os.CLONE_NEWNET)
    return job()


@contextmanager
def translate_namespace_errors(subject: str) -> Iterator[None]:
    """Raise `EnvironmentFailure` if the block's `setns` or `unshare` call fails."""
    try:
        yield
    except OSError as exc:
        if exc.errno in EXHAUSTION_ERRNOS:
            raise OutOfResources(f"cannot {subject}: {exc.strerror}") from exc
        raise EnvironmentFailure(
            f"cannot {subject}: {exc.strerror}; run the router as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN"
        ) from exc

"""Run code in another network namespace, without changing the namespace of the other threads.

`setns` moves one OS thread. A job runs on one of two threads:

* A new thread, which ends after the job. A pooled thread would carry the namespace into its next job.
* The calling thread, which switches back to its original namespace before it runs any other code.

A job must not start threads, because they would inherit the namespace. Sockets that a job opens stay in the namespace.
"""

import _thread
import errno
import fcntl
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import outcome
import trio

from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.logs import fields
from weave.system.linux.netns import raise_on_thread_limit, run_on_new_thread, setns_and_run, translate_namespace_errors

log = logging.getLogger("weave.net")

NS_GET_NSTYPE = 0xB703
OWN = Path("/proc/thread-self/ns/net")
EX_OSERR = 71
"""The exit status of sysexits.h for a failed system call."""


@contextmanager
def namespace(path_or_pid: Path | int) -> Iterator[int]:
    """Open a network namespace, given by a path or by the id of a process in it."""
    path = Path(f"/proc/{path_or_pid}/ns/net") if isinstance(path_or_pid, int) else path_or_pid
    descriptor = open_namespace(path)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def open_namespace(path: Path) -> int:
    """Return a descriptor of the network namespace at a path; the caller closes it."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as exc:
        advice = "check that the container is running, and that the router has the host's pid and mount namespaces"
        kind = LocalError if exc.errno in (errno.ENOENT, errno.ENOTDIR) else EnvironmentFailure
        raise kind(f"cannot open the network namespace {path}: {exc.strerror}; {advice}") from exc
    try:
        is_network = fcntl.ioctl(descriptor, NS_GET_NSTYPE) == os.CLONE_NEWNET
    except OSError:
        is_network = False
    if not is_network:
        os.close(descriptor)
        raise LocalError(f"{path} is not a network namespace; use a path like /proc/123/ns/net or /run/netns/blue")
    return descriptor


def namespace_identity(descriptor: int | None) -> tuple[int, int]:
    """Return the device and inode that identify a namespace; None means the calling thread's namespace."""
    status = os.stat(OWN) if descriptor is None else os.fstat(descriptor)
    return status.st_dev, status.st_ino


def new_namespace() -> int:
    """Create an empty network namespace and return a descriptor. Closing the descriptor removes the namespace."""
    return run_on_new_thread(_unshare_and_open)


def run_in_netns[T](descriptor: int | None, job: Callable[[], T]) -> T:
    """Run a short blocking job in a network namespace (None: the current namespace), and wait for the result."""
    if descriptor is None:
        return job()
    return run_on_new_thread(lambda: setns_and_run(descriptor, job))


async def run_in_netns_async[T](descriptor: int | None, job: Callable[[ExitStack], T]) -> T:
    """Run a blocking job on a new thread in a network namespace (None: the process's namespace); await the result.

    Cancellation is delayed until the job ends, so that the caller knows what to roll back. The job receives an
    `ExitStack` for slow cleanup, such as closing a socket (20 ms). That cleanup runs after this function returns.
    """
    done = trio.Event()
    token = trio.lowlevel.current_trio_token()
    results: list[outcome.Value[T] | outcome.Error] = []

    def body() -> None:
        with ExitStack() as later:
            results.append(outcome.capture(setns_and_run, descriptor, partial(job, later)))
            token.run_sync_soon(done.set)

    with raise_on_thread_limit():
        _thread.start_new_thread(body, ())  # `Thread.start` would block until the thread runs
    with trio.CancelScope(shield=True):
        await done.wait()
    return results[0].unwrap()


async def run_in_each_netns[T](descriptors: Sequence[int], job: Callable[[int, ExitStack], T]) -> list[T | WeaveError]:
    """Run a short job in several namespaces in sequence, on one new thread. Return each result or `WeaveError`.

    The job receives the namespace's index in `descriptors`, and an `ExitStack` for slow cleanup. That cleanup runs
    after this function returns.
    """

    def visit_all(deferred: ExitStack) -> list[T | WeaveError]:
        results: list[T | WeaveError] = []
        for index, descriptor in enumerate(descriptors):
            try:
                results.append(setns_and_run(descriptor, partial(job, index, deferred)))
            except WeaveError as exc:
                results.append(exc)
        return results

    return await run_in_netns_async(None, visit_all)


def run_inline_in_netns[T](descriptor: int, original_namespace: int, job: Callable[[ExitStack], T]) -> T:
    """Run a very short job in a network namespace on the calling thread, then switch back to `original_namespace`.

    This avoids waiting for a new thread, which would take as long as the job itself. Cleanup callbacks that the job
    adds to its `ExitStack` run on a pooled thread, so they must not depend on that thread's namespace or change it.
    """
    later = ExitStack()
    try:
        return setns_and_run(descriptor, partial(job, later))
    finally:
        _restore_namespace(original_namespace)
        try:
            trio.lowlevel.start_thread_soon(later.close, lambda result: result.unwrap())
        except RuntimeError:  # no more threads: clean up here, although that takes longer
            later.close()


def _restore_namespace(original_namespace: int) -> None:
    """Switch the thread back to its original namespace. Exit on failure, to avoid misconfiguring a container."""
    try:
        os.setns(original_namespace, os.CLONE_NEWNET)
    except OSError as exc:
        log.critical("cannot leave a container's network namespace", extra=fields(reason=exc.strerror))
        os._exit(EX_OSERR)


def _unshare_and_open() -> int:
    with translate_namespace_errors("create a network namespace"):
        os.unshare(os.CLONE_NEWNET)
    return os.open(OWN, os.O_RDONLY | os.O_CLOEXEC)

"""The SQLite store for trio: a worker thread owns the connection, and tasks wait for the thread's replies.

While the thread writes, further requests queue up. The thread then commits all queued change sets in one transaction,
with one fsync (group commit). The thread never delays a commit to wait for more requests.

A task gets its reply only when its changes are on the disk. If a task is cancelled after its request was queued, the
request stays in the queue and may still be executed, but never partly. The length of the queue is limited.
"""

import logging
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from queue import Empty, SimpleQueue

import trio

from store.advice import UNNAMED_CONTENTS, DatabaseFile
from store.changes import Change
from store.database import Database
from store.errors import StoreError
from store.limits import MAX_WAITING, check_changes, check_table_name
from store.protocol import Store

CLOSE_DEADLINE_S = 30.0
"""The timeout for closing the database."""

IDLE_S = 1.0
"""The write-ahead log is preallocated after the first idle period of this length, so that startup is not delayed."""

CHECKPOINT_DELAY_S = 5.0
"""The time from a commit until the database file has it. Backup programs often copy that file without the write-ahead
log. A checkpoint costs further disk syncs, so the commits of this period share one."""

log = logging.getLogger(__name__)


class _ReplyFuture[Answer]:
    """The result of a database request. It is set once, in trio's thread."""

    def __init__(self) -> None:
        self._done = trio.Event()
        self._outcome: Answer | Exception | None = None

    def set(self, outcome: Answer | Exception) -> None:
        self._outcome = outcome
        self._done.set()

    async def wait(self) -> Answer:
        await self._done.wait()
        outcome = self._outcome
        if isinstance(outcome, StoreError):  # several tasks may wait for one outcome; each raises its own copy
            raise type(outcome)(outcome.problem, outcome.advice) from outcome
        if isinstance(outcome, Exception):
            raise outcome
        assert outcome is not None
        return outcome


@dataclass(frozen=True, slots=True)
class _CommitRequest:
    changes: tuple[Change, ...]
    reply: _ReplyFuture[bool] = field(default_factory=_ReplyFuture)


@dataclass(frozen=True, slots=True)
class _ReadRequest:
    table: str
    reply: _ReplyFuture[dict[bytes, bytes]] = field(default_factory=_ReplyFuture)


type _Request = _CommitRequest | _ReadRequest
type _Callback = Callable[[], None]


class _DatabaseThread:
    """The thread that opens, uses and closes the database; trio tasks call the public methods."""

    def __init__(self, file: DatabaseFile) -> None:
        self.open_result: _ReplyFuture[bool] = _ReplyFuture()
        self.close_result: _ReplyFuture[bool] = _ReplyFuture()
        self._file = file
        self._queue_semaphore = trio.Semaphore(MAX_WAITING)
        self._is_stopped = False
        self._queue: SimpleQueue[_Request | None] = SimpleQueue()
        self._trio_token = trio.lowlevel.current_trio_token()
        threading.Thread(target=self._run, name="store", daemon=True).start()

    async def put(self, request: _Request) -> None:
        """Queue a request; block while the queue is full. A cancelled call queues nothing."""
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            # No checkpoint here, so that requests of the same trio step share a write.
            self._queue_semaphore.acquire_nowait()
        except trio.WouldBlock:
            await self._queue_semaphore.acquire()
        if self._is_stopped:
            self._queue_semaphore.release()
            raise trio.ClosedResourceError("the store is closed")
        self._queue.put(request)

    def stop(self) -> None:
        """Let the thread finish the queued requests, then close the database."""
        self._is_stopped = True
        self._queue.put(None)

    def _run(self) -> None:
        """Run the worker thread: open the database, serve requests, then close the database.

        The thread also exits if the trio event loop has ended.
        """
        with suppress(trio.RunFinishedError):
            try:
                database = Database(self._file)
            except Exception as exc:  # noqa: BLE001 - raised again in the waiting task
                self._schedule_on_trio_thread(
                    [partial(self.open_result.set, exc), partial(self.close_result.set, True)]
                )
                return
            log.info(
                "opened database path=%s rows=%d sqlite=%s", self._file.path, database.rows, sqlite3.sqlite_version
            )
            try:
                self._schedule_on_trio_thread([partial(self.open_result.set, True)])
                self._process_requests(database)
            finally:
                failure = _capture_outcome(database.close)
                self._schedule_on_trio_thread([partial(self.close_result.set, failure or True)])

    def _process_requests(self, database: Database) -> None:
        batch: list[_Request | None] = []
        preallocate_at = time.monotonic() + IDLE_S
        checkpoint_at = inf
        checkpoint_delay_s = 0.0  # a new file is empty until its first checkpoint
        while None not in batch:
            batch = self._dequeue_all(min(preallocate_at, checkpoint_at))
            if requests := [request for request in batch if request is not None]:
                self._schedule_on_trio_thread(
                    [*_execute_requests(database, requests), *[self._queue_semaphore.release] * len(requests)]
                )
                preallocate_at = max(preallocate_at, time.monotonic() + IDLE_S)
            now = time.monotonic()
            if any(isinstance(request, _CommitRequest) for request in requests):
                checkpoint_at = min(checkpoint_at, now + checkpoint_delay_s)
                checkpoint_delay_s = CHECKPOINT_DELAY_S
            if now >= checkpoint_at:
                checkpoint_at = inf
                if failure := _capture_outcome(database.checkpoint):
                    log.warning("cannot checkpoint; a backup needs the write-ahead log too reason=%s", failure)
            if now >= preallocate_at:
                preallocate_at = inf
                if failure := _capture_outcome(database.preallocate_wal):
                    log.info("cannot preallocate the write-ahead log; commits will be slower reason=%s", failure)

    def _dequeue_all(self, deadline: float) -> list[_Request | None]:
        """Wait for a request, then return it with all other queued requests; return an empty list on timeout."""
        try:
            batch = [self._queue.get(timeout=None if deadline == inf else max(0, deadline - time.monotonic()))]
        except Empty:
            return []
        with suppress(Empty):
            while True:
                batch.append(self._queue.get_nowait())
        return batch

    def _schedule_on_trio_thread(self, callbacks: Sequence[_Callback]) -> None:
        self._trio_token.run_sync_soon(_run_callbacks, tuple(callbacks))


class _SqliteStore:
    """The `Store` interface of an open database."""

    def __init__(self, thread: _DatabaseThread) -> None:
        self._thread = thread

    async def read(self, table: str) -> dict[bytes, bytes]:
        check_table_name(table)
        request = _ReadRequest(table)
        await self._thread.put(request)
        return await request.reply.wait()

    async def commit(self, changes: Sequence[Change]) -> None:
        request = _CommitRequest(tuple(changes))
        check_changes(request.changes)
        await self._thread.put(request)
        await request.reply.wait()


@asynccontextmanager
async def open_store(path: Path, *, contents: str = UNNAMED_CONTENTS) -> AsyncIterator[Store]:
    """Open the database at `path` and lock it until the context exits; create the file and directory if missing.

    Raises a `StoreError` with advice if the file is damaged, belongs to another program, has a newer format, is in use,
    or cannot be written. `contents` describes the stored data, so that error messages can say what deleting the file
    would lose.
    """
    file = DatabaseFile(str(path), contents)
    thread = _DatabaseThread(file)
    try:
        await thread.open_result.wait()
        yield _SqliteStore(thread)
    finally:
        thread.stop()
        with trio.move_on_after(CLOSE_DEADLINE_S, shield=True) as deadline:
            await thread.close_result.wait()
        if deadline.cancelled_caught:
            raise file.io_error(f"its disk did not respond for {CLOSE_DEADLINE_S:.0f} seconds")


def _execute_requests(database: Database, requests: Sequence[_Request]) -> list[_Callback]:
    """Store all change sets in one transaction, then run the reads; return the callbacks that deliver the replies."""
    commits = [request for request in requests if isinstance(request, _CommitRequest)]
    reads = [request for request in requests if isinstance(request, _ReadRequest)]
    outcomes = _commit_batch(database, commits)
    rows = [_capture_outcome(partial(database.read, request.table)) for request in reads]
    return [
        *(partial(request.reply.set, outcome) for request, outcome in zip(commits, outcomes, strict=True)),
        *(partial(request.reply.set, result) for request, result in zip(reads, rows, strict=True)),
    ]


def _commit_batch(database: Database, commits: Sequence[_CommitRequest]) -> Sequence[bool | Exception]:
    errors = _capture_outcome(partial(database.commit, [commit.changes for commit in commits]))
    if isinstance(errors, Exception):
        return [errors] * len(commits)
    return [error or True for error in errors]


def _capture_outcome[Answer](function: Callable[[], Answer]) -> Answer | Exception:
    """Call a function and return its result or its exception, so that an error cannot end the worker thread."""
    try:
        return function()
    except Exception as exc:  # noqa: BLE001
        return exc


def _run_callbacks(callbacks: Sequence[_Callback]) -> None:
    for callback in callbacks:
        callback()

"""The interface that all stores have in common."""

from collections.abc import Sequence
from typing import Protocol

from store.changes import Change


class Store(Protocol):
    """Rows of bytes in named tables."""

    async def read(self, table: str) -> dict[bytes, bytes]:
        """Return all committed rows of the table; a table without rows is empty, not an error."""

    async def commit(self, changes: Sequence[Change]) -> None:
        """Store all changes or none; they are durable when this returns.

        Concurrent commits share one write to the disk. A cancelled commit may still be stored, but never partly.
        Raises `ChangeRefused` if the set exceeds a limit. Raises `StoreFull` if the disk is full. Raises
        `StoreFailed` if the disk fails; so does every later commit.
        """

"""An embedded database: rows of bytes in named tables, changed by crash-safe transactions.

One process owns one database file. Once `Store.commit` returns, the changes survive a crash of the process or of the
machine. A change set is stored atomically. The package contains no networking code.

Public names are loaded on first use, so a module can import `store.changes` without loading trio and sqlite3.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from store.changes import Change, Delete, Put
    from store.errors import (
        ChangeRefused,
        StoreCorrupt,
        StoreError,
        StoreFailed,
        StoreForeign,
        StoreFull,
        StoreLocked,
        StoreTooNew,
    )
    from store.memory import MemoryDisk, MemoryStore
    from store.protocol import Store
    from store.sqlite import open_store

__all__ = [
    "Change",
    "ChangeRefused",
    "Delete",
    "MemoryDisk",
    "MemoryStore",
    "Put",
    "Store",
    "StoreCorrupt",
    "StoreError",
    "StoreFailed",
    "StoreForeign",
    "StoreFull",
    "StoreLocked",
    "StoreTooNew",
    "open_store",
]

_HOMES = {
    "Change": "changes",
    "Delete": "changes",
    "Put": "changes",
    "MemoryDisk": "memory",
    "MemoryStore": "memory",
    "Store": "protocol",
    "open_store": "sqlite",
}


def __getattr__(name: str) -> object:
    """Load a public name from its module on first use."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_HOMES.get(name, 'errors')}"), name)

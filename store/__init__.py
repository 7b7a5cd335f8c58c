"""An embedded database: rows of bytes in named tables, changed by crash-safe transactions.

One process owns one database file. Once `Store.commit` returns, the changes survive a crash of the process or of the
machine. A change set is stored atomically. The package contains no networking code.

`store.sqlite` is imported lazily, so that a pure module can use the other names without loading trio and sqlite3.
"""

__lazy_modules__ = ["store.memory", "store.sqlite"]  # unlike the keyword `lazy`, this also loads on Python 3.14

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

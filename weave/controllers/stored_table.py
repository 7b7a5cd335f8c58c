"""`StoredTable`: the declaration of one table of the state file, through which its rows are read and written.

The writer runs the reader's decoder on each row, so a router never stores a row that it could not load. The store has
checksums. An invalid row therefore comes from another release, and each table declares what such a row means.
"""

import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from store import Store
from store.changes import Change, Delete, Put
from weave.cni.reading import JsonFields, decode_cni_config
from weave.errors import LocalError, WeaveError
from weave.logs import fields

log = logging.getLogger("weave.router")


type KeyFormat[K] = tuple[Callable[[K], bytes], Callable[[bytes], K]]
"""The encoder and the decoder of a table's keys."""
TEXT_KEY: KeyFormat[Any] = (str.encode, bytes.decode)
INTERFACE_KEY: KeyFormat[tuple[str, str]] = (
    lambda key: "\0".join(key).encode(),
    lambda key: key.decode().partition("\0")[::2],
)
"""A container ID and the name of one of its interfaces."""


class InvalidRow(Enum):
    """What a table's reader does with a row that it cannot decode."""

    SKIP = auto()
    """Log a warning, and continue. Only for rows whose absence allows no further traffic."""
    FAIL = auto()
    """Fail closed: the router does not start, so the kernel keeps its rules, and no container is attached."""


@dataclass(frozen=True)
class StoredTable[K, V]:
    """The name and the format of a table. It has no state: the caller commits the changes, in any transaction."""

    name: str
    key_format: KeyFormat[K]
    encode: Callable[[V], bytes]
    decode: Callable[[bytes], V]
    """Raises `WeaveError` or `ValueError` for an invalid row."""
    on_invalid: InvalidRow

    async def read(self, store: Store) -> dict[K, V]:
        """Return the table's values, in the order of their encoded keys."""
        return self.decode_rows(await store.read(self.name))

    async def get(self, store: Store, key: K) -> V | None:
        """Return one value, without decoding the other rows, which may have other formats."""
        rows, row_key = await store.read(self.name), self.encode_key(key)
        return self.decode_rows({row_key: rows[row_key]}).get(key) if row_key in rows else None

    def decode_rows(self, rows: Mapping[bytes, bytes]) -> dict[K, V]:
        """Decode rows of this table; raise `LocalError` for an invalid row if the table fails closed."""
        values = {}
        for key, row in sorted(rows.items()):
            try:
                values[self.key_format[1](key)] = self.decode(row)
            except (WeaveError, ValueError) as exc:
                if self.on_invalid is InvalidRow.FAIL:
                    raise LocalError(
                        f"a row of {self.name} in the state file is damaged ({exc}); start the release that wrote "
                        "the row, restore a backup and reboot, or run `weave reset --force` and join the network again"
                    ) from exc
                log.warning(
                    "ignoring an invalid row in the state file", extra=fields(table=self.name, key=key, reason=exc)
                )
        return values

    def encode_key(self, key: K) -> bytes:
        """Return the key of a row."""
        return self.key_format[0](key)

    def put(self, key: K, value: V) -> Put:
        """Return the change that stores a value; raise `LocalError` if the reader would reject the row."""
        try:
            change = Put(self.name, self.encode_key(key), self.encode(value))
            self.key_format[1](change.key)
            self.decode(change.value)
        except (WeaveError, ValueError) as exc:
            raise LocalError(f"cannot store a row of {self.name} in the state file: {exc}") from exc
        return change

    def delete(self, key: K) -> Delete:
        """Return the change that deletes a row."""
        return Delete(self.name, self.encode_key(key))

    def diff(self, before: Mapping[K, V], after: Mapping[K, V]) -> list[Change]:
        """Return the changes that turn the stored values `before` into `after`."""
        changes: list[Change] = [self.delete(key) for key in before if key not in after]
        return changes + [self.put(key, value) for key, value in after.items() if before.get(key) != value]


def document_table[V](name: str, parse: Callable[[JsonFields], V]) -> StoredTable[str, tuple[V, JsonFields]]:
    """Declare a table of Kubernetes objects, each with its JSON document. The agent sends a skipped object again."""

    def decode(row: bytes) -> tuple[V, JsonFields]:
        document = decode_cni_config(row)
        return parse(document), document

    return StoredTable(name, TEXT_KEY, lambda value: json.dumps(value[1].values).encode(), decode, InvalidRow.SKIP)

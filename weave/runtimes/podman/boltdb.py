"""Look up keys in a BoltDB file, in which Podman stores its containers unless it uses SQLite. No I/O.

The file consists of pages, in the byte order of the host. Pages 0 and 1 are meta pages, and the one with the higher
transaction id names the root bucket. A bucket is a B+ tree, and a value can be a nested bucket.

    page            | id 8 | flags 2 | count 2 | overflow 4 | elements | keys and values |
    branch element  | key offset 4 | key size 4 | child page 8 |          offsets are relative to the element
    leaf element    | flags 4 | key offset 4 | key size 4 | value size 4 |
    bucket          | root page 8 | sequence 8 | a leaf page, if the root page is 0 |
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass

from weave.errors import EnvironmentFailure

MAGIC = 0xED0CDAED
VERSION = 2
PAGE = struct.Struct("=8xHH4x")
META = struct.Struct("=III4x16s16xQ")
"""Magic, version, page size, root bucket and transaction id."""
BRANCH_ELEMENT = struct.Struct("=8xQ")
LEAF_ELEMENT = struct.Struct("=4xIII")
BUCKET = struct.Struct("=Q8x")
BRANCH_PAGE = 1
LEAF_PAGE = 2


@dataclass(frozen=True, slots=True)
class BoltFile:
    """The content of a BoltDB file. Each method raises `EnvironmentFailure` if the content is invalid."""

    content: bytes

    def read_bucket(self, *path: str) -> dict[str, memoryview]:
        """Return the keys and values of a nested bucket; empty if the bucket does not exist."""
        try:
            page_size, root = self._read_meta()
            entries = dict(self._walk_bucket(memoryview(root), page_size))
            for name in path:
                entries = dict(self._walk_bucket(entries[name], page_size)) if name in entries else {}
        except struct.error as exc:
            raise EnvironmentFailure("the BoltDB file is truncated") from exc
        return entries

    def _read_meta(self) -> tuple[int, bytes]:
        """Return the page size, and the root bucket of the latest transaction."""
        first = META.unpack_from(self.content, PAGE.size)
        page_size = first[2]
        second = META.unpack_from(self.content, page_size + PAGE.size)
        if first[:2] != (MAGIC, VERSION) or second[:3] != first[:3] or not page_size:
            raise EnvironmentFailure(f"the file is not a BoltDB file of version {VERSION}")
        return page_size, max(first, second, key=lambda meta: meta[4])[3]

    def _walk_bucket(self, bucket: memoryview, page_size: int) -> Iterator[tuple[str, memoryview]]:
        [root] = BUCKET.unpack_from(bucket)
        if not root:
            yield from _read_leaf(bucket[BUCKET.size :])
            return
        pending = [root]
        visited = set[int]()
        while pending:
            page_id = pending.pop()
            if page_id in visited:
                raise EnvironmentFailure("the pages of the BoltDB file form a loop")
            visited.add(page_id)
            page = memoryview(self.content)[page_id * page_size :]
            flags, count = PAGE.unpack_from(page)
            if flags == BRANCH_PAGE:
                offsets = range(PAGE.size, PAGE.size + count * BRANCH_ELEMENT.size, BRANCH_ELEMENT.size)
                pending += [BRANCH_ELEMENT.unpack_from(page, offset)[0] for offset in offsets]
            else:
                yield from _read_leaf(page)


def _read_leaf(page: memoryview) -> Iterator[tuple[str, memoryview]]:
    flags, count = PAGE.unpack_from(page)
    if flags != LEAF_PAGE:
        raise EnvironmentFailure("a bucket of the BoltDB file has an invalid page")
    for offset in range(PAGE.size, PAGE.size + count * LEAF_ELEMENT.size, LEAF_ELEMENT.size):
        key_offset, key_size, value_size = LEAF_ELEMENT.unpack_from(page, offset)
        entry = page[offset + key_offset :][: key_size + value_size]
        yield bytes(entry[:key_size]).decode(errors="replace"), entry[key_size:]

"""Keys are found in a BoltDB file with branch pages and inline buckets. The lab tests read a file of Podman."""

import struct
from contextlib import suppress

import pytest

from weave.errors import EnvironmentFailure
from weave.runtimes.podman.boltdb import MAGIC, BoltFile

PAGE_SIZE = 128


def bucket(root_page: int) -> bytes:
    return struct.pack("=QQ", root_page, 0)


def meta(root_page: int, transaction: int) -> bytes:
    return (
        bytes(16) + struct.pack("=IIII", MAGIC, 2, PAGE_SIZE, 0) + bucket(root_page) + struct.pack("=16xQ", transaction)
    )


def leaf(key: bytes, value: bytes) -> bytes:
    return struct.pack("=QHHI4I", 0, 2, 1, 0, 0, 16, len(key), len(value)) + key + value


def branch(*children: int) -> bytes:
    return struct.pack("=QHHI", 0, 1, len(children), 0) + b"".join(struct.pack("=IIQ", 0, 0, page) for page in children)


def database(*pages: bytes) -> bytes:
    return b"".join(page.ljust(PAGE_SIZE, b"\0") for page in pages)


CONTENT = database(
    meta(2, transaction=6),
    meta(3, transaction=7),
    leaf(b"old", bucket(4)),
    leaf(b"ctr", bucket(4)),
    branch(5, 6),
    leaf(b"a", bucket(0) + leaf(b"config", b"first")),
    leaf(b"b", bucket(0) + leaf(b"config", b"second")),
)


@pytest.mark.parametrize(
    ("path", "expected"),
    [(("ctr", "a"), {"config": b"first"}), (("ctr", "b"), {"config": b"second"}), (("ctr", "c"), {}), (("old",), {})],
)
def test_a_bucket_of_the_latest_transaction_is_read(path: tuple[str, ...], expected: dict[str, bytes]) -> None:
    assert BoltFile(CONTENT).read_bucket(*path) == expected


@pytest.mark.parametrize(
    ("content", "reason"),
    [(b"", "truncated"), (bytes(4096), "not a BoltDB"), (database(meta(2, 1), meta(2, 2), branch(2)), "loop")],
)
def test_an_invalid_file_is_refused(content: bytes, reason: str) -> None:
    with pytest.raises(EnvironmentFailure, match=reason):
        BoltFile(content).read_bucket("ctr")


def test_a_damaged_file_raises_only_environment_failure() -> None:
    for offset in range(len(CONTENT)):
        for content in (CONTENT[:offset], CONTENT[:offset] + b"\xff" + CONTENT[offset + 1 :]):
            with suppress(EnvironmentFailure):
                BoltFile(content).read_bucket("ctr", "a")

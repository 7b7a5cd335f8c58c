"""The files of a runtime table keep their released format, and an unreadable file is ignored."""

from hashlib import sha256
from ipaddress import ip_address, ip_network
from pathlib import Path
from unittest.mock import AsyncMock
from zlib import crc32

import pytest

from store import MemoryStore
from store.changes import Put
from weave.controllers.containers.removed_names import DnsNameTombstones
from weave.controllers.links.proof_store import VerifiedAddressStore
from weave.controllers.mirrored_store import MirroredStore
from weave.controllers.networks.firewall.forwarded_subnets import ForwardedSubnets
from weave.controllers.runtime_table import wipe_runtime_tables

PEER = "02:00:00:00:00:02"


def released_file(directory: str, key: bytes, content: bytes) -> tuple[str, bytes]:
    return f"{directory}/{sha256(key).hexdigest()}", crc32(content).to_bytes(4) + content


def write_released_file(root: Path, directory: str, key: bytes, content: bytes) -> None:
    name, data = released_file(directory, key, content)
    (root / directory).mkdir(parents=True, exist_ok=True)
    (root / name).write_bytes(data)


async def test_an_earlier_release_can_read_the_files_and_a_wipe_deletes_them(tmp_path: Path) -> None:
    socket = tmp_path / "weave.sock"
    DnsNameTombstones(socket).add([b"a", b"b"])
    await MirroredStore(MemoryStore(), socket, is_outdated=False).commit([Put("router.drain", b"k", b"v")])
    await ForwardedSubnets(socket, AsyncMock()).replace(frozenset({ip_network("10.32.0.0/24")}))
    files = {str(path.relative_to(tmp_path)): path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert set(files.items()) == {
        released_file("removed-names", b"tombstones", b"61 62"),
        released_file("tables/router.drain", b"k", b"\x92\xc4\x01k\xc4\x01v"),
        released_file("tables/egress-subnets", b"subnets", b"10.32.0.0/24"),
    }
    wipe_runtime_tables(socket)
    assert list(tmp_path.iterdir()) == []


def test_the_address_proofs_of_an_earlier_release_are_kept(tmp_path: Path) -> None:
    write_released_file(tmp_path, "address-proofs", b"proofs", f"{PEER} 192.0.2.2\n".encode())
    proofs = VerifiedAddressStore(tmp_path / "weave.sock")
    proofs.load_stored_addresses([ip_network("192.0.2.0/24")])
    assert proofs._pre_restart_addresses == {PEER: ip_address("192.0.2.2")}


def test_a_copy_in_an_unknown_format_is_ignored(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    write_released_file(tmp_path, "removed-names", b"tombstones", b"61")
    write_released_file(tmp_path, "removed-names", b"later", b"\xff not hexadecimal")
    assert DnsNameTombstones(tmp_path / "weave.sock").removed_record_keys == [b"a"]
    assert "ignoring an unreadable runtime copy" in caplog.text

"""Create eBPF maps, programs and links with the bpf system call. Source: linux/bpf.h.

Nothing is pinned: the kernel removes an object when its descriptor is closed, at the latest when the process exits,
unless a tc filter still uses the object.
Every call raises `OSError` if the kernel rejects it.
"""

import ctypes
import errno
import mmap
import os
import platform
from collections.abc import Iterable
from enum import IntEnum
from struct import Struct, pack, pack_into

_SYSCALLS = {"x86_64": 321, "aarch64": 280}
"""The number of the system call on each supported architecture."""
_MAP_CREATE = 0
_MAP_LOOKUP = 1
_MAP_UPDATE = 2
_MAP_DELETE = 3
_PROG_LOAD = 5
_PROG_QUERY = 16
_LINK_CREATE = 28
_ATTRIBUTE_BYTES = 64
_PSEUDO_MAP_FD = 1
_LOG_BYTES = 1 << 14
"""The kernel keeps the end of the verifier's log, which has the reason for a rejection."""
_RECORD = Struct("=I4x")
_IS_BUSY = 1 << 31
_RETURN_COARSE_TIME = bytes.fromhex("85000000a0000000 9500000000000000")
SO_ATTACH_BPF = 50

_libc = ctypes.CDLL(None, use_errno=True)


class MapType(IntEnum):
    """The eBPF map types that weave uses."""

    HASH = 1
    ARRAY = 2
    PROGRAM_ARRAY = 3
    PER_CPU_ARRAY = 6
    LRU_HASH = 9
    RING = 27


class ProgramType(IntEnum):
    """The eBPF program types that weave uses."""

    SOCKET_FILTER = 1
    TC = 3


class TcxHook(IntEnum):
    """The tcx hooks of a device (Linux 6.6). They need no qdisc, and run before the device's tc filters."""

    INGRESS = 46
    EGRESS = 47


def _bpf_syscall(command: int, attributes: bytes) -> int:
    buffer = ctypes.create_string_buffer(attributes.ljust(_ATTRIBUTE_BYTES, b"\0"))
    result: int = _libc.syscall(
        ctypes.c_long(_SYSCALLS[platform.machine()]), ctypes.c_long(command), buffer, ctypes.c_long(len(buffer) - 1)
    )
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


class BpfMap:
    """Owns the descriptor of a map."""

    def __init__(self, name: str, kind: MapType, key_bytes: int, value_bytes: int, size: int) -> None:
        self.descriptor = _bpf_syscall(
            _MAP_CREATE, pack("=IIII12x15sx", kind, key_bytes, value_bytes, size, name.encode())
        )
        self._key_buffer = ctypes.create_string_buffer(key_bytes)
        self._value_buffer = ctypes.create_string_buffer(value_bytes)

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self.descriptor)

    def get(self, key: bytes) -> bytes:
        """Return the value of an existing element."""
        self._map_element_syscall(_MAP_LOOKUP, key, ctypes.addressof(self._value_buffer))
        return self._value_buffer.raw

    def put(self, key: bytes, value: bytes) -> None:
        """Add or replace a map element. A value shorter than the map's value size is padded with zeros."""
        self._value_buffer.raw = value.ljust(len(self._value_buffer), b"\0")
        self._map_element_syscall(_MAP_UPDATE, key, ctypes.addressof(self._value_buffer))

    def delete(self, key: bytes) -> None:
        """Delete an existing element."""
        self._map_element_syscall(_MAP_DELETE, key, 0)

    def _map_element_syscall(self, command: int, key: bytes, value_address: int) -> None:
        self._key_buffer.raw = key
        _bpf_syscall(command, pack("=I4xQQ", self.descriptor, ctypes.addressof(self._key_buffer), value_address))


class RingBufferReader:
    """Reads the records that programs write to a ring buffer with `bpf_ringbuf_output`."""

    def __init__(self, ring: BpfMap, size: int) -> None:
        self._ring_size_bytes = size
        self._consumer_page = mmap.mmap(ring.descriptor, mmap.PAGESIZE)
        # The kernel maps the data twice in a row, so no record wraps around.
        self._producer_pages = mmap.mmap(
            ring.descriptor, mmap.PAGESIZE + 2 * size, prot=mmap.PROT_READ, offset=mmap.PAGESIZE
        )

    def close(self) -> None:
        """Unmap the ring buffer."""
        self._consumer_page.close()
        self._producer_pages.close()

    def read_records(self) -> list[bytes]:
        """Remove and return the records in the ring buffer, up to the first record that is still being written."""
        records = []
        with (
            memoryview(self._consumer_page).cast("Q") as consumer,
            memoryview(self._producer_pages).cast("Q") as producer,
        ):
            position = consumer[0]
            end = producer[0]
            while position < end:
                start = mmap.PAGESIZE + position % self._ring_size_bytes + _RECORD.size
                (length,) = _RECORD.unpack_from(self._producer_pages, start - _RECORD.size)
                if length & _IS_BUSY:
                    break
                records.append(self._producer_pages[start : start + length])
                position += _RECORD.size + length + -length % 8
            consumer[0] = position
        return records


def load_program(name: str, kind: ProgramType, code: bytes, maps: Iterable[tuple[int, BpfMap]]) -> int:
    """Load an eBPF program and return its descriptor.

    `maps` pairs each map with the byte offset of an instruction that refers to the map.
    """
    instructions = ctypes.create_string_buffer(code, len(code))
    for offset, used in maps:
        pack_into("<Bxxi", instructions, offset + 1, code[offset + 1] | _PSEUDO_MAP_FD << 4, used.descriptor)
    licence = ctypes.create_string_buffer(b"Apache-2.0")
    log = ctypes.create_string_buffer(_LOG_BYTES)

    def load(*logging: int) -> int:
        return _bpf_syscall(
            _PROG_LOAD,
            pack(
                "=IIQQIIQ8x15sx",
                kind,
                len(code) // 8,
                ctypes.addressof(instructions),
                ctypes.addressof(licence),
                *logging,
                name.encode(),
            ),
        )

    try:
        return load(0, 0, 0)
    except OSError as first:
        if first.errno not in (errno.EACCES, errno.EINVAL):
            raise
        try:  # logging slows the verifier down, so only the second attempt logs
            return load(1, _LOG_BYTES, ctypes.addressof(log))
        except OSError as exc:
            reason = "".join(log.value.decode(errors="replace").splitlines()[-2:-1]) or first.strerror
            raise OSError(first.errno, f"the kernel's eBPF verifier rejected the program {name}: {reason}") from exc


def has_tcx() -> bool:
    """Return whether this process can use tcx hooks. The test queries the tcx programs of the loopback device."""
    try:
        _bpf_syscall(_PROG_QUERY, pack("=II", 1, TcxHook.INGRESS))
    except OSError:
        return False
    return True


def load_test_program() -> None:
    """Load a tc program that reads the coarse clock. Before Linux 5.11, that fails with EINVAL."""
    os.close(load_program("weave_probe", ProgramType.TC, _RETURN_COARSE_TIME, ()))


def attach_tcx_program(program: int, device: int, hook: TcxHook) -> int:
    """Attach an eBPF program as the last program of a tcx hook, and return the descriptor of the BPF link.

    This call holds the kernel's rtnl lock and blocks for an RCU grace period. So does closing the descriptor.
    """
    return _bpf_syscall(_LINK_CREATE, pack("=III", program, device, hook))

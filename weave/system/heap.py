"""Limit the fragmentation of glibc's heap in a long-running process. Other C libraries keep their defaults."""

import ctypes
import gc
from collections.abc import Mapping

M_MMAP_THRESHOLD = -3
MMAP_THRESHOLD_BYTES = 128 * 1024
"""The initial value. Unless it is set, glibc raises it, and then takes each netlink receive buffer from the heap."""
OLDEST_GENERATION = 2
_libc = ctypes.CDLL(None)


def limit_fragmentation() -> None:
    """Keep large buffers off the heap, and return its free pages to the kernel after each full garbage collection."""
    if hasattr(_libc, "malloc_trim"):
        _libc.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        gc.callbacks.append(_trim_after_full_collection)


def _trim_after_full_collection(phase: str, collection: Mapping[str, int]) -> None:
    if phase == "stop" and collection["generation"] == OLDEST_GENERATION:
        _libc.malloc_trim(ctypes.c_size_t(0))

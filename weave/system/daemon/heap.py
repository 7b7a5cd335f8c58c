"""Keep the heap of a long-running process small."""

import ctypes
import gc
from collections.abc import Mapping
from types import FunctionType

M_MMAP_THRESHOLD = -3
M_ARENA_MAX = -8
MMAP_THRESHOLD_BYTES = 128 * 1024
"""The initial value. Unless it is set, glibc raises it, and then takes each netlink receive buffer from the heap."""
MAX_ARENAS = 1
"""By default, each worker thread fills an arena of its own, and `malloc_trim` does not trim the top of those arenas."""
OLDEST_GENERATION = 2
_libc = ctypes.CDLL(None)


def limit_fragmentation() -> None:
    """Keep large buffers off the heap, and return its free pages to the kernel after each full garbage collection.

    C libraries other than glibc keep their defaults.
    """
    if hasattr(_libc, "malloc_trim"):
        _libc.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        _libc.mallopt(M_ARENA_MAX, MAX_ARENAS)
        gc.callbacks.append(_trim_after_full_collection)


def freeze_loaded_objects() -> None:
    """Discard the annotations of weave's functions, and exclude all existing objects from garbage collection.

    Python keeps a second function for each annotated function, which computes the annotations on demand. Nothing reads
    these annotations at run time, and they take 5 MiB of a router. Classes keep their annotations.
    """
    for function in gc.get_objects():
        if isinstance(function, FunctionType) and str(function.__module__).startswith("weave."):
            function.__annotate__ = None
    gc.freeze()


def _trim_after_full_collection(phase: str, collection: Mapping[str, int]) -> None:
    if phase == "stop" and collection["generation"] == OLDEST_GENERATION:
        _libc.malloc_trim(ctypes.c_size_t(0))

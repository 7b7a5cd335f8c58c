import platform
import subprocess
import sys

import pytest

FREE_ALL_BUT_THE_LAST_BUFFER = """
import gc
from weave.system.daemon import heap

def resident_kib():
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("RssAnon:"))

heap.limit_fragmentation()
buffers = [bytearray(64 * 1024) for _ in range(256)]
before = resident_kib()
del buffers[:-1]
gc.collect()
print(before - resident_kib())
"""
PRINT_ANNOTATIONS = """
from weave.api.http import http1
from weave.system.daemon import heap

def foreign(size: int): ...

heap.freeze_loaded_objects()
print(*(len(annotated.__annotations__) for annotated in (http1.request_path, http1.HttpResponse, foreign)))
"""


def test_only_the_functions_of_weave_lose_their_annotations() -> None:
    assert subprocess.check_output([sys.executable, "-c", PRINT_ANNOTATIONS], text=True) == "0 3 1\n"


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the machine lacks glibc")
def test_a_full_collection_returns_the_free_pages_inside_the_heap() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", FREE_ALL_BUT_THE_LAST_BUFFER])) > 12 * 1024

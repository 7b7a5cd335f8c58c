"""Run a test with few file descriptors."""

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def free_descriptors(count: int) -> Iterator[None]:
    """Lower the soft limit of this process, so that it can open only `count` more descriptors."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest_free = [os.open(os.devnull, os.O_RDONLY) for _ in range(count + 1)]
    for descriptor in lowest_free:
        os.close(descriptor)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free[-1], limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)

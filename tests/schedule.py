"""Decide which lab tests share a worker, and in which order `pytest --dist loadgroup --no-loadscope-reorder` runs them.

A group is one file, because the tests of a file share a lab. There are two exceptions: all files that use the fixture
`shared` form one group, and each lab of the system test is a group. Long groups start first, so that all workers
finish at about the same time.
"""

from zlib import crc32

import pytest

SHARED = "shared"
LONGEST_FIRST = (
    "matrix-0",
    "test_check",
    "matrix-1",
    "test_restart",
    SHARED,
    "matrix-2",
    "test_cni_conformance",
    "test_service_recovery",
    "test_docker_networks",
    "test_fallback",
    "test_reboot",
    "test_leaving",
    "test_docker",
    "test_passwords",
    "test_docker_driver",
    "test_policy",
    "test_policy_http",
    "test_balancing",
    "test_sleeve",
    "history-independence",
)
"""The groups that take more than a minute. A matrix lab is numbered here by its rank in length."""


def arrange(items: list[pytest.Item]) -> None:
    """Mark each test with its group, and sort the groups. The order within a group does not change."""
    sharing = {item.path for item in items if SHARED in getattr(item, "fixturenames", ())}
    for item in items:
        if not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(SHARED if item.path in sharing else item.path.stem))
    items.sort(key=_rank)


def _rank(item: pytest.Item) -> tuple[int, int]:
    """Return the sort key of a test. A hash orders the short groups, so that the matrix labs do not all run at once."""
    [group] = next(item.iter_markers("xdist_group")).args
    return LONGEST_FIRST.index(group) if group in LONGEST_FIRST else len(LONGEST_FIRST), crc32(group.encode())

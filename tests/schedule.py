"""Decide which lab tests share a worker, and in which order `pytest --dist loadgroup --no-loadscope-reorder` runs them.

A group is one file, because the tests of a file share a lab. There are three exceptions: all files that use the fixture
`shared` form one group, so do those that use `wan`, and a test can name its own group. Long groups start
first, so that all workers finish at about the same time.
"""

from collections.abc import Sequence
from zlib import crc32

import pytest

SHARED = "shared"
WAN = "wan"
LONGEST_FIRST = (
    "test_matrix",
    WAN,
    "docker-podman",
    "test_kinds",
    "test_clustered_applications",
    "test_differential",
    "test_maintenance",
    "test_check_evidence",
    "test_clusters",
    "test_compose_networks",
    "test_policy_labels",
    "test_no_plaintext",
    "test_firewalls",
    "test_cni_conformance",
    "test_docker_networks",
    "test_docker",
    "test_rolling_upgrade",
    SHARED,
    "test_docker_driver",
    "test_check",
    "test_policy_http",
    "test_policy",
    "test_restart",
    "test_outside",
    "test_sleeve",
    "test_fallback",
    "test_balancing",
    "test_leaving",
    "test_service_recovery",
    "history-independence",
    "test_spoofing",
    "test_passwords",
    "test_reboot",
    "test_bgp",
    "restart-equivalence",
)
"""The groups that take about a minute or more."""


def sample(cases: Sequence[object], *, every: int) -> list[object]:
    """Return the parameters of a test, and mark all but every n-th `exhaustive`."""
    return [
        pytest.param(case, marks=pytest.mark.exhaustive) if index % every else case for index, case in enumerate(cases)
    ]


def arrange(items: list[pytest.Item]) -> None:
    """Mark each test with its group, and sort the groups. The order within a group does not change."""
    groups = {item.path: name for item in items for name in (SHARED, WAN) if name in getattr(item, "fixturenames", ())}
    for item in items:
        if not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(groups.get(item.path, item.path.stem)))
    items.sort(key=_rank)


def _rank(item: pytest.Item) -> tuple[int, int]:
    """Return the sort key of a test. A hash orders the short groups."""
    [group] = next(item.iter_markers("xdist_group")).args
    return LONGEST_FIRST.index(group) if group in LONGEST_FIRST else len(LONGEST_FIRST), crc32(group.encode())

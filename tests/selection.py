"""Decide which tests get the marker `extended`. `make test` deselects the marker; `make test-all` and CI select it."""

from pathlib import Path

import pytest

LINES = Path(__file__).with_suffix(".txt").read_text(encoding="utf-8").splitlines()
SELECTED = frozenset(line for line in LINES if line and not line.startswith("#"))
"""The directories, files and test functions that `make test` runs in addition to the fast unit tests."""


def is_extended(test: pytest.Item) -> bool:
    """Return whether a test is left out of `make test` only for its time or its programs."""
    markers = {marker.name for marker in test.iter_markers()}
    if markers & {"exhaustive", "compat"}:
        return False
    is_fast = test.nodeid.startswith("tests/unit/") and not markers & {"lab", "slow", "needs"}
    return not is_fast and not _is_selected(test.nodeid)


def _is_selected(node_id: str) -> bool:
    function = node_id.partition("[")[0]
    file = Path(function.partition("::")[0])
    return not SELECTED.isdisjoint([function, str(file), *map(str, file.parents)])

"""A change of the network's set causes one compilation."""

from pathlib import Path
from typing import Any

import pytest

from weave.npc.set_watch import NetworkSetWatcher

NAME = "NetworkPolicy default/db"
MANIFEST = '{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"name":"db"},"spec":{}}'
REPLACED = [{"Name": NAME, "Manifest": MANIFEST, "AppliedHere": False}]
EDITED: Any = {"Generation": 7, "Version": 2, "Complete": True, "Objects": [], "Replaced": REPLACED}


@pytest.mark.parametrize(
    ("difference", "compilations"),
    [
        pytest.param({}, 1, id="the replaced policy is dropped"),
        pytest.param({"Replaced": REPLACED}, 2, id="the decision is open"),
        pytest.param({"LocalPolicies": {NAME: MANIFEST}}, 2, id="new local policy"),
        pytest.param({"Objects": REPLACED}, 2, id="new object"),
        pytest.param({"Version": 3}, 2, id="new version"),
        pytest.param({"Generation": 1000}, 2, id="the router has restarted"),
    ],
)
async def test_only_a_report_with_a_change_is_compiled(tmp_path: Path, difference: dict, compilations: int) -> None:
    changes = []
    watcher = NetworkSetWatcher(tmp_path / "router", lambda: changes.append(watcher.version))
    watcher._store_report(EDITED)
    watcher._store_report(EDITED | {"Generation": 8, "Replaced": []} | difference)
    assert len(changes) == compilations

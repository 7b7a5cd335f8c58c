"""A container keeps its reroute for as long as it needs it."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from weave.api.control import ContainerAttachment
from weave.features.egress.reroute import ContainerRerouter


@pytest.mark.parametrize(("netns", "removals"), [("first", 0), ("second", 1)])
async def test_a_namespace_stays_rerouted_if_only_its_container_id_changes(
    netns: str, removals: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("first", "second"):
        (tmp_path / name).touch()
    rerouter = ContainerRerouter(AsyncMock())
    monkeypatch.setattr(rerouter, "_reroute", AsyncMock())
    monkeypatch.setattr(rerouter, "_remove", remove := AsyncMock())
    provisional = ContainerAttachment("docker-1", "ethwe0", "02:00:00:00:00:01", (), 1376, tmp_path / "first")
    rerouter.adopt([provisional])

    await rerouter.sync([replace(provisional, container="real", netns=tmp_path / netns)], ())

    assert remove.await_count == removals

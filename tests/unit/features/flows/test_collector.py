"""The collector saves its flows for the next router."""

import time
from pathlib import Path

import pytest
import trio

from weave.controllers.change_counter import GenerationCounter
from weave.features.flows import collector
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.history_file import FlowHistoryFile


def test_the_first_poll_saves_a_snapshot_also_right_after_a_boot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 20.0)
    monkeypatch.setattr(collector, "read_counters", dict)
    names = EndpointNameResolver([], "weave.local.", None)
    collector.FlowCollector(
        endpoint_names=names,
        endpoints=tuple,
        changes=GenerationCounter(0),
        nickname="h1",
        file=tmp_path / "flows.json",
        history_file=FlowHistoryFile(tmp_path / "history", "h1"),
        policy_socket=tmp_path / "npc.sock",
        fetch_dns_names=trio.lowlevel.checkpoint,
    )._read_counters(FlowStore(names), {})
    assert (tmp_path / "flows.json").exists()

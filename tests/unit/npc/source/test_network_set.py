"""A version of the network's set takes effect as a whole, and accepted files outlast a restart."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.lab.policy import policy
from weave.api.diagnosis.severity import is_broken
from weave.diagnosis.trace.policy import npc_status_findings
from weave.npc.source.accepted_files import AcceptedFilesRecord
from weave.npc.source.directory import DirectorySource
from weave.npc.source.network_set import NetworkSetReader, encode_object
from weave.npc.source.required_files import RequiredFilesRecord
from weave.npc.source.store import PolicyStore


def report(version: int, *, is_complete: bool = True, **manifests: object) -> Any:
    rows = [{"Name": f"NetworkPolicy default/{name}", "Manifest": json.dumps(text)} for name, text in manifests.items()]
    return {"Generation": 1, "Version": version, "Complete": is_complete, "Objects": rows}


def names(store: PolicyStore) -> list[str] | None:
    return sorted(key.name for key in store.objects) if store.is_synced else None


A, B = (policy(name, name, ingress=[]) for name in "ab")


@pytest.mark.parametrize(
    "unusable",
    [report(2, is_complete=False), report(2, b=B, c=7), report(2, b=B, c=A), report(2, b={**B, "kind": "X"})],
)
def test_an_unusable_version_leaves_the_previous_version_in_force(unusable: Any) -> None:
    reader, store = NetworkSetReader(), PolicyStore()
    for step, expected in ((unusable, None), (report(1, a=A), ["a"]), (unusable, ["a"]), (report(3, b=B), ["b"])):
        store.apply(reader.read(step))
        assert (names(store), store.source_health.is_healthy) == (expected, step is not unusable)


def test_the_order_of_keys_is_no_edit() -> None:
    assert encode_object({"a": {1: 2, "b": 3}, "c": 4}) == encode_object({"c": 4, "a": {"b": 3, 1: 2}})


def start(directory: Path) -> PolicyStore:
    state = directory.parent
    source = DirectorySource(directory, RequiredFilesRecord(state / "names"), AcceptedFilesRecord(state / "accepted"))
    store = PolicyStore()
    store.apply(source.poll(0.0))
    return store


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "policy").mkdir()
    (tmp_path / "policy" / "a.yaml").write_text(json.dumps(A))
    assert names(start(tmp_path / "policy")) == ["a"]
    return tmp_path / "policy"


@pytest.mark.parametrize("text", [json.dumps(A)[:-9], "", "<html>"])
def test_a_damaged_file_keeps_its_accepted_version_across_restarts(directory: Path, text: str) -> None:
    (directory / "a.yaml").write_text(text)
    (directory / "b.yaml").write_text(json.dumps(B))
    for _ in range(2):
        store = start(directory)
        assert (names(store), store.source_health.is_healthy) == (["a", "b"], False)
    (directory / "a.yaml").unlink()
    assert names(start(directory)) == ["b"]


def test_a_missing_directory_keeps_its_accepted_version(directory: Path) -> None:
    directory.rename(directory.with_name("unmounted"))
    assert names(start(directory)) == ["a"]


def test_without_an_accepted_version_a_damaged_file_blocks_the_start(directory: Path) -> None:
    (directory.parent / "accepted").write_text("{")
    (directory / "a.yaml").write_text(json.dumps(A)[:-9])
    assert names(start(directory)) is None


def test_two_different_definitions_are_broken(directory: Path) -> None:
    (directory / "b.yaml").write_text(json.dumps(policy("a", "other", ingress=[])))
    store = start(directory)
    source = {"conflicting_files": list(store.source_health.conflicting_files), "well": True}
    assert (names(store), [is_broken(finding) for finding in npc_status_findings({"source": source})]) == (
        ["a"],
        [True],
    )

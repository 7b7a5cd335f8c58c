"""Find and remove rootless labs, without creating namespaces."""

from unittest.mock import Mock

import pytest

from weave.lab import userns


@pytest.fixture(autouse=True)
def two_labs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(userns, "_list_rootless_labs", lambda: iter([("a", 10), ("b", 20)]))


@pytest.mark.parametrize(("lab", "pids"), [("b", [20]), (None, [10, 20]), ("c", [])])
def test_only_the_named_lab_is_removed(lab: str | None, pids: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    killed: list[int] = []
    monkeypatch.setattr(userns, "_kill_unshare_process", killed.append)
    assert userns.remove_rootless_labs(lab) == bool(pids)
    assert killed == pids


@pytest.mark.parametrize(
    ("lab", "is_privileged", "joined"), [("b", False, [(20, ("user", "mnt"))]), ("b", True, []), ("c", False, [])]
)
def test_file_access_never_joins_the_network_namespace(
    lab: str, is_privileged: bool, joined: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    join = Mock()
    monkeypatch.setattr(userns, "is_privileged", lambda: is_privileged)
    monkeypatch.setattr(userns, "_join_namespaces", join)
    userns.gain_lab_file_access(lab)
    assert [call.args for call in join.call_args_list] == joined

"""The Kubernetes agent reads the peer name from a state directory before the router starts."""

from pathlib import Path

import pytest

from weave.router.identify import DATABASE, main


def test_the_peer_name_is_created_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for directory in ("a", "a", "b"):
        monkeypatch.setattr("sys.argv", ["identify", str(tmp_path / directory)])
        main()
    first, again, other = capsys.readouterr().out.splitlines()
    assert first == again != other


@pytest.mark.parametrize(
    ("arguments", "message"),
    [([], "usage: "), ([DATABASE], "cannot create weave.db"), (["."], "cannot read the state of the router")],
)
def test_a_failure_exits_with_its_cause(
    arguments: list[str], message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / DATABASE).write_text("not a database\n" * 100)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["identify", *arguments])
    with pytest.raises(SystemExit, match=message):
        main()

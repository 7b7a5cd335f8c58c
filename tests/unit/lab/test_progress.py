"""Progress messages on a terminal and in a log."""

import pytest

from weave.lab.progress import progress_display


@pytest.mark.parametrize(
    ("terminal", "interval_s", "output"),
    [("xterm", 3600, "\r\033[Kone\r\033[Ktwo\r\033[K"), ("dumb", 3600, ""), ("dumb", 0, "one\ntwo\n")],
)
def test_a_terminal_updates_one_line_and_a_log_is_rate_limited(
    terminal: str, interval_s: float, output: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TERM", terminal)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setattr("weave.lab.progress.INTERVAL_S", interval_s)
    with progress_display() as show:
        show("one")
        show("two")
    assert capsys.readouterr().err == output

"""The progress line of a slow command."""

import io
import time

import pytest

from weave.lab.probes import wait_for
from weave.system import progress


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_terminal_shows_progress_and_erases_it_before_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = Screen()
    monkeypatch.setattr("sys.stdout", Screen())
    monkeypatch.setattr("sys.stderr", screen)
    monkeypatch.setattr(progress, "INTERVAL_S", 0.001)

    def fail_slowly() -> None:
        with progress.show_progress("checking"):
            wait_for(screen.getvalue, bool, "no progress", 10)
            raise TimeoutError

    with pytest.raises(TimeoutError):
        fail_slowly()
    *_, last, erased, rest = screen.getvalue().split("\r")
    assert screen.getvalue().startswith("\rchecking: 0 s")
    assert (erased, rest) == (" " * len(last), "")


def test_a_pipe_gets_no_progress(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(progress, "INTERVAL_S", 0.001)
    with progress.show_progress("checking"):
        time.sleep(0.01)
    assert capsys.readouterr() == ("", "")

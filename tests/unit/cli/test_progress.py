"""The progress lines of slow work."""

import io
import re
import sys
import time

import click
import pytest

from weave.lab.probes import wait_for
from weave.system import progress

ERASE_LINE = "\x1b[2K"


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "TERMINAL_INTERVAL_S", 0.001)
    monkeypatch.setattr(progress, "PIPE_INTERVAL_S", 0.001)
    monkeypatch.setenv("TERM", "xterm")


def redirect_output(monkeypatch: pytest.MonkeyPatch, stream: io.StringIO) -> io.StringIO:
    monkeypatch.setattr("sys.stdout", stream)
    monkeypatch.setattr("sys.stderr", stream)
    return stream


def wait_for_output(stream: io.StringIO, pattern: str) -> None:
    wait_for(stream.getvalue, re.compile(pattern).search, f"no output matches {pattern}", 10)


def test_a_terminal_shows_progress_and_erases_it_before_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = redirect_output(monkeypatch, Screen())

    def fail_slowly() -> None:
        with progress.show_progress("checking"):
            wait_for_output(screen, r"checking: \d+ s")
            raise TimeoutError

    with pytest.raises(TimeoutError):
        fail_slowly()
    assert screen.getvalue().endswith(ERASE_LINE)
    assert sys.stdout is screen


def test_other_output_replaces_the_live_line(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = redirect_output(monkeypatch, Screen())
    with progress.show_progress("pull", host="a"):
        wait_for_output(screen, "a: pull")
        click.echo("b: [done]")
    assert f"{ERASE_LINE}b: [done]\n" in screen.getvalue()


@pytest.mark.parametrize("stream", [Screen, io.StringIO])
def test_each_host_has_one_line_with_the_bytes_of_its_transfer(monkeypatch: pytest.MonkeyPatch, stream: type) -> None:
    output = redirect_output(monkeypatch, stream())
    with (
        progress.show_progress("wait for db", host="b"),
        progress.show_progress("list the containers", host="b"),
        progress.show_progress("deploy", host="a"),
        progress.show_progress("send web", host="a") as transfer,
    ):
        assert len(list(transfer.count([bytes(1_000_000)] * 3))) == 3
        wait_for_output(output, r"a: send web: 3\.0 MB, [\d.]+ .?B/s, \d+ s *\nb: wait for db: \d+ s")
    assert "list the containers" not in output.getvalue()


@pytest.mark.parametrize(("stream", "option"), [(Screen, "on_terminal"), (io.StringIO, "in_pipe")])
def test_a_caller_can_exclude_one_kind_of_output(monkeypatch: pytest.MonkeyPatch, stream: type, option: str) -> None:
    output = redirect_output(monkeypatch, stream())
    with progress.show_progress("checking", **{option: False}):
        time.sleep(0.01)
    assert not output.getvalue()

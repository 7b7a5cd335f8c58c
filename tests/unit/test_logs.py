"""Log lines: one event a line, whatever is in it."""

import json
import logging
import os
import subprocess
import sys

import pytest

from tests.scripts import read_script
from weave.logs import JournalFormatter, JsonFormatter, RateLimit, TextFormatter, fields


def record(message, level=logging.INFO, **values):
    made = logging.LogRecord("weave.test", level, __file__, 1, message, (), None)
    made.__dict__.update(fields(**values))
    return made


def test_text_quotes_what_would_break_the_line():
    line = TextFormatter().format(record("it happened", peer="a", reason='two words\nand "more"'))
    assert line.count("\n") == 0
    assert line.endswith(r'peer=a reason="two words\nand \"more\""')


def test_json_is_one_object():
    event = json.loads(JsonFormatter().format(record("it happened", peer="a")))
    assert (event["event"], event["peer"], event["level"]) == ("it happened", "a", "info")


def test_what_repeats_is_held_back_and_counted():
    limit = RateLimit(burst=2, interval_s=10)
    assert [limit.admit_log_event("x", now) for now in (0, 1, 2, 3)] == [0, 0, None, None]
    assert limit.admit_log_event("y", 3) == 0
    assert limit.admit_log_event("x", 11) == 2


@pytest.mark.parametrize(
    ("level", "priority"),
    [(logging.DEBUG, 7), (logging.INFO, 6), (logging.WARNING, 4), (logging.ERROR, 3), (logging.CRITICAL, 2)],
)
def test_the_journal_gets_the_priority_and_no_second_time(level, priority):
    line = JournalFormatter(TextFormatter()).format(record("it happened", level, peer="a"))
    assert line == f"<{priority}>weave.test: it happened peer=a"


def test_each_line_of_a_traceback_has_the_priority():
    made = record("it failed", logging.ERROR)
    try:
        raise ValueError("two\nlines")
    except ValueError:
        made.exc_info = sys.exc_info()
    lines = JournalFormatter(TextFormatter()).format(made).splitlines()
    assert lines[-1] == "<3>lines"
    assert all(line.startswith("<3>") for line in lines)


def test_json_in_the_journal_is_still_json():
    line = JournalFormatter(JsonFormatter()).format(record("it happened", logging.WARNING))
    assert json.loads(line.removeprefix("<4>"))["event"] == "it happened"


@pytest.mark.parametrize(
    ("is_journal", "words"),
    [
        (True, "<4>weave.test: odd\n<3>weave: cannot do it\n"),
        (False, " WARNING weave.test: odd\nweave: cannot do it\n"),
    ],
)
def test_a_process_detects_whether_it_logs_to_the_journal(is_journal, words, tmp_path):
    with (tmp_path / "log").open("w+") as file:
        status = os.fstat(file.fileno())
        stream = f"{status.st_dev}:{status.st_ino if is_journal else status.st_ino + 1}"
        done = subprocess.run(
            [sys.executable, "-c", read_script("processes/warn_and_fail")],
            stderr=file,
            env={**os.environ, "JOURNAL_STREAM": stream},
            check=False,
            timeout=60,
        )
        file.seek(0)
        assert (done.returncode, file.read().endswith(words)) == (1, True)

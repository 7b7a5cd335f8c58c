from bench.framework.report import AT_MOST, NO_GOAL, Result, Row, Verdict
from bench.framework.summary import combine_notes, combine_rows, verdict_series


def run(*rows, verdicts=(), notes=()):
    return Result("x", list(rows), list(verdicts), list(notes)).as_json()


def test_several_runs_have_the_range_of_the_runs():
    runs = [run(Row.of("a", [0.1, value, 90.0], side="weave")) for value in (2.0, 3.0, 4.0)]
    assert combine_rows(runs, with_rows=True) == [Row("a", 3.0, range=(2.0, 4.0), side="weave")]


def test_one_run_has_the_range_of_its_rounds():
    runs = [run(Row("detail", 1.0), verdicts=[Verdict.of("ratio", [1.0, 2.0, 5.0], 1.5, what="a ÷ b")])]
    assert combine_rows(runs, with_rows=False) == [Row("a ÷ b", 2.0, range=(1.0, 5.0))]


def test_a_verdict_that_repeats_a_row_is_published_once():
    runs = [run(Row("a", 1.0), verdicts=[Verdict("label", 1.0, 2, what="a")])]
    assert combine_rows(runs, with_rows=True) == [Row("a", 1.0)]


def test_rows_and_notes_that_some_runs_lack_are_marked():
    runs = [run(notes=["cubic", "Swarm failed"]), *[run(Row("a", 1.0), notes=["cubic"])] * 4]
    assert [row.note for row in combine_rows(runs, with_rows=True)] == ["in 4 of 5 runs"]
    assert combine_notes(runs) == ["cubic", "Swarm failed in 1 of 5 runs"]


def test_a_measurement_without_a_goal_is_published_and_keeps_its_sense():
    verdict = Verdict("memory", 150, NO_GOAL, AT_MOST, "MiB", what="resident memory")
    runs = [run(verdicts=[verdict])]
    assert combine_rows(runs, with_rows=False) == [Row("resident memory", 150, "MiB")]
    assert [series.verdict for series in verdict_series(runs)] == [verdict]


def test_verdicts_of_older_commits_are_read():
    old = {"verdicts": [{"label": "time", "value": 3.0, "unit": "ms", "goal": "goal<=1,000ms", "met": True}]}
    assert [series.verdict for series in verdict_series([old])] == [Verdict("time", 3.0, 1000, AT_MOST, "ms")]

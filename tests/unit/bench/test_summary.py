from bench.report import AT_MOST, Result, Row, Verdict
from bench.summary import as_markdown, verdict_series


def run(*rows, verdicts=(), notes=()):
    return Result("x", list(rows), list(verdicts), list(notes)).as_json()


def test_five_runs_become_a_table_with_and_without_goals():
    runs = [
        run(
            Row("written", 30_000 * value, "B"),
            verdicts=[Verdict("ratio", value, 1.15, what="a ÷ b"), Verdict("attach_time", value, 1, AT_MOST, "ms")],
            notes=["2 rounds"],
        )
        for value in (1.2, 1.23, 1.58, 1.91, 1.1)
    ]
    assert as_markdown("x", runs).splitlines() == [
        "| `x` | median (range) of 5 runs | goal |",
        "| --- | --- | --- |",
        "| written | 37 kB (33 to 57) | |",
        "| a ÷ b | 1.2 (1.1 to 1.9) | ≥ 1.15: met |",
        "| attach time | 1.2 ms (1.1 to 1.9) | ≤ 1 ms: not met |",
        "",
        "* Each run: 2 rounds.",
    ]


def test_the_range_is_that_of_the_runs_and_not_of_their_rounds():
    runs = [run(Row.of("a", [0.1, value, 90.0])) for value in (2.0, 3.0, 4.0)]
    assert "| a | 3.0 (2.0 to 4.0) | |" in as_markdown("x", runs)


def test_rounding_does_not_meet_a_goal():
    assert "| 1.5 (1.5 to 1.5) | ≥ 1.5: not met |" in as_markdown("x", [run(verdicts=[Verdict("a", 1.46, 1.5)])] * 5)


def test_rows_with_the_same_description_stay_separate():
    text = as_markdown("x", [run(Row("  of which", 1.0, "s"), Row("  of which", 9.0, "s"))] * 5)
    assert text.splitlines()[2:] == ["| of which | 1.0 s (1.0 to 1.0) | |", "| of which | 9.0 s (9.0 to 9.0) | |"]


def test_fewer_than_five_runs_are_marked():
    assert "Do not publish" in as_markdown("x", [run(Row("a", 1.0))] * 4)


def test_a_row_that_some_runs_lack_is_marked():
    assert "| a | 1.0 (1.0 to 1.0), in only 4 runs | |" in as_markdown("x", [run(), *[run(Row("a", 1.0))] * 4])


def test_a_note_with_the_result_of_one_run_is_omitted():
    assert "load" not in as_markdown("x", [run(notes=[f"load {load}"]) for load in range(5)])


def test_verdicts_of_older_commits_are_read():
    old = {"verdicts": [{"label": "time", "value": 3.0, "unit": "ms", "goal": "goal<=1,000ms", "met": True}]}
    assert [series.verdict for series in verdict_series([old])] == [Verdict("time", 3.0, 1000, AT_MOST, "ms")]

import json

import pytest

from bench.framework.report import AT_MOST, NO_GOAL, Result, Row, Verdict, markdown_table, number, table

MET = Verdict("ratio", 0.97, 0.95)
SHORT = Verdict("attach", 4.125, 3, AT_MOST, "ms")


def test_last_line_of_one_result():
    assert Result("vxlan", verdicts=[MET]).last_line() == "vxlan ratio=0.97 goal=0.95 met"


def test_a_measurement_without_a_goal_has_no_verdict():
    line = Result("x", verdicts=[SHORT, Verdict("memory", 150, NO_GOAL, AT_MOST, "MiB")]).last_line()
    assert line == "x memory=150MiB; attach=4.12ms goal<=3ms short"


def test_last_word_is_the_verdict_of_the_whole_line():
    line = Result("x", verdicts=[SHORT, MET]).last_line()
    assert line == "x ratio=0.97 goal=0.95 met; attach=4.12ms goal<=3ms short"


@pytest.mark.parametrize(
    ("verdict", "met"),
    [
        (Verdict("a", 1, 1), True),
        (Verdict("a", 0.99, 1), False),
        (Verdict("a", 1, 1, AT_MOST), True),
        (Verdict("a", 1.01, 1, AT_MOST), False),
    ],
)
def test_bounds_belong_to_the_goal(verdict, met):
    assert verdict.is_met is met


def test_a_goal_is_not_rounded():
    assert str(Verdict("ratio", 1.149, 1.15)) == "ratio=1.15 goal=1.15 short"


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0.12345, "0.12"),
        (0.5, "0.50"),
        (1.0, "1.0"),
        (0.0996, "0.10"),
        (9.96, "10"),
        (-4.42, "-4.4"),
        (137.0, "140"),
        (255_928, "260,000"),
        (0.0000123, "0.000012"),
        (-0.0, "0"),
        (3, "3"),
    ],
)
def test_numbers_have_two_significant_digits(value, text):
    assert number(value) == text


@pytest.mark.parametrize(
    ("samples", "unit", "text"),
    [
        ([1.23, 1.58, 1.2], "", "1.2 (1.2 to 1.6)"),
        ([2.33], "ms", "2.3 ms"),
        ([36_454, 35_000, 41_200], "B", "36 kB (35 to 41)"),
        ([999.0], "B/s", "1.0 kB/s"),
        ([422.0], "B/s", "420 B/s"),
        ([0, 0], "B/h", "0 B/h (0 to 0)"),
        ([0.2, 0.22, 0.3], "% of a core", "0.22% of a core (0.20 to 0.30)"),
        ([-0.02, -0.001, 0.031], "ms", "about 0 ms (-0.020 to 0.031)"),
        ([-0.1, 3.0, 5.0], "ms", "3.0 ms (-0.10 to 5.0)"),
        ([-5.0, -4.42, -3.0], "ms", "-4.4 ms (-5.0 to -3.0)"),
        ([0.1, 0.2, 9.0], "s", "0.20 s (0.10 to 9.0)"),
    ],
)
def test_a_quantity_is_the_median_with_its_unit_and_range(samples, unit, text):
    assert Row.of("x", samples, unit).quantity() == text


def test_table_aligns_its_columns():
    assert table([("a", "1 s"), ("bcd", "10 s")]) == ["a    1 s", "bcd  10 s"]


def test_markdown_table_escapes_the_column_separator():
    assert markdown_table(("a", "b"), [("x|y", "")]) == ["| a | b |", "| --- | --- |", r"| x\|y | |"]


def test_text_is_table_notes_and_last_line():
    result = Result("n", [Row.of("x", [1.0, 3.0], "ms")], [MET], ["quiet machine"])
    assert result.as_text().splitlines() == [
        "x  2.0 ms (1.0 to 3.0)",
        "note: quiet machine",
        "n ratio=0.97 goal=0.95 met",
    ]


def test_json_carries_everything():
    data = json.loads(json.dumps(Result("n", [Row.of("x", [1, 2], "ms")], [SHORT], ["a"]).as_json()))
    assert data["rows"] == [{"what": "x", "value": 1.5, "unit": "ms", "range": [1, 2], "note": "", "side": ""}]
    assert data["verdicts"] == [
        {"label": "attach", "what": "", "value": 4.125, "unit": "ms", "range": None, "goal": "goal<=3ms", "met": False}
    ]

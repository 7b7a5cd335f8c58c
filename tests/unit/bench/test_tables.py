import re

import pytest

from bench.framework import results, tables
from bench.framework.headlines import SELECTED_ROWS, SUMMARIES
from bench.framework.registry import benches
from bench.framework.report import Row


@pytest.mark.parametrize("page", tables.PAGES, ids=lambda page: page.name)
def test_the_published_tables_are_current(page):
    text = page.read_text(encoding="utf-8")
    assert tables.BLOCK.search(text)
    assert tables.render(text, results.load()) == text, "run `python -m bench tables`"


@pytest.mark.slow
def test_every_bench_has_one_block_and_every_result_has_a_bench():
    text = "".join(page.read_text(encoding="utf-8") for page in tables.MANUAL_PAGES)
    names = " ".join(tables.BLOCK.findall(text)).split()
    assert sorted(names) == sorted([*benches(), tables.PROVENANCE])
    assert results.load().keys() <= set(names)


@pytest.mark.parametrize("name", SUMMARIES)
def test_every_headline_has_a_stored_result(name):
    assert tables.NOT_MEASURED not in tables.render(f"<!-- bench: {name} -->\n<!-- end -->", results.load())


@pytest.mark.parametrize("name", SELECTED_ROWS)
def test_every_selection_has_a_stored_result(name):
    assert any(re.match(SELECTED_ROWS[name], row.what) for row in results.load()[name].rows)


def test_results_of_one_day_and_machine_share_their_provenance():
    record = results.Record(results.Provenance("abc", "", "2 cores", "2026-01-01"), 1, [], [])
    text = tables.render("<!-- bench: provenance -->\n<!-- end -->", {"x": record, "y": record})
    assert text.split("\n\n")[1] == "* 2026-01-01, 1 run on 2 cores: `x`, `y`."


def test_sides_become_columns_and_a_bench_without_a_result_is_only_named():
    rows = [Row("time", 1.0, "s", side="a"), Row("time", 2.0, "s", side="b"), Row("size", 3.0, side="a")]
    record = results.Record(results.Provenance("abc", "", "2 cores", "2026-01-01"), 1, rows, ["cubic"])
    text = tables.render("<!-- bench: x y -->\nold\n<!-- end -->", {"x": record})
    assert text.split("\n\n")[1:-1] == [
        "| `bench x` | a | b |\n| --- | --- | --- |\n| time | 1.0 s | 2.0 s |\n| size | 3.0 | not measured |",
        "* `x`: cubic.",
        "No published result: `bench y`.",
    ]


def test_measurements_without_a_common_side_get_separate_tables():
    rows = [Row("time", 1.0, "s", side="a"), Row("size", 3.0, side="b")]
    record = results.Record(results.Provenance("abc", "", "2 cores", "2026-01-01"), 1, rows, [])
    text = tables.render("<!-- bench: x -->\n<!-- end -->", {"x": record})
    assert text.split("\n\n")[1:3] == [
        "| `bench x` | a |\n| --- | --- |\n| time | 1.0 s |",
        "| `bench x` | b |\n| --- | --- |\n| size | 3.0 |",
    ]

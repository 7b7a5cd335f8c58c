from dataclasses import replace

import pytest

from bench.framework import against, results, suite
from bench.framework.harness import CannotMeasure
from bench.framework.registry import Bench
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.summary import verdict_series

PROVENANCE = results.Provenance("abc", "source", "2 cores", "2026-01-01")
BENCHES = [
    Bench(name, "", "", pytest.fail, (), has_python_option=False, publishes_rows=False)
    for name in ("attach", "dns", "sleeve")
]
ALL_RUNS = [*["dns", "sleeve"] * 5, "attach"]


def runs(*values):
    return [
        Result("x", verdicts=[Verdict("ratio", value, 0.5), Verdict("time", value, 2, AT_MOST, "ms")]).as_json()
        for value in values
    ]


@pytest.fixture
def path(tmp_path):
    results.save({}, tmp_path / "results.json")
    return tmp_path / "results.json"


def measure(path, provenance=PROVENANCE, *, third_run_raises=None, again=False):
    """Return the benches that ran, and those that failed."""
    started = []

    def run_bench(name, _options):
        started.append(name)
        if third_run_raises and len(started) == 3:
            raise third_run_raises
        return runs(1.0)[0]

    return started, suite.Suite(provenance, path, path.parent / "runs", run_bench, list).measure(BENCHES, again=again)


def test_the_benches_of_the_readme_take_turns_for_five_runs_and_the_others_run_once(path):
    assert measure(path) == (ALL_RUNS, [])
    assert [(record.runs, record.provenance) for record in results.load(path).values()] == [
        (count, PROVENANCE) for count in (1, 5, 5)
    ]


@pytest.mark.parametrize(
    ("change", "remaining"),
    [
        ({}, ALL_RUNS[2:]),
        ({"commit": "def"}, ALL_RUNS[2:]),
        ({"source_hash": "new"}, ALL_RUNS),
        ({"machine": "4 cores"}, ALL_RUNS),
    ],
)
def test_an_interrupted_suite_resumes_for_the_same_source_and_machine(path, change, remaining):
    with pytest.raises(KeyboardInterrupt):
        measure(path, third_run_raises=KeyboardInterrupt)
    assert results.load(path) == {}
    assert measure(path, replace(PROVENANCE, **change)) == (remaining, [])


def test_a_failed_run_keeps_the_old_result_and_is_the_only_run_to_repeat(path, capsys):
    measure(path, replace(PROVENANCE, source_hash="old"))
    assert measure(path, third_run_raises=CannotMeasure("no dnsperf")) == (ALL_RUNS, ["dns"])
    assert "dns failed: no dnsperf" in capsys.readouterr().err
    assert results.load(path)["dns"].provenance.source_hash == "old"
    assert measure(path) == (["dns"], [])


def test_current_results_are_measured_again_only_on_request(path):
    measure(path)
    assert measure(path) == ([], [])
    assert measure(path, again=True) == (ALL_RUNS, [])


def test_an_unknown_bench_is_refused_before_anything_runs(capsys):
    with pytest.raises(SystemExit, match="2"):
        suite.main(["nothing"])
    assert "there is no bench 'nothing'" in capsys.readouterr().err


def test_each_run_is_divided_by_the_baseline_of_its_round():
    rows = against.compare(verdict_series(runs(3.0, 1.0, 8.0)), verdict_series(runs(6.0, 4.0, 8.0)))
    assert rows == [
        ("ratio", "3.0 (1.0 to 8.0)", "6.0 (4.0 to 8.0)", "0.50 (0.25 to 1.0)", "higher"),
        ("time", "3.0 ms (1.0 to 8.0)", "6.0 ms (4.0 to 8.0)", "0.50 (0.25 to 1.0)", "lower"),
    ]


def test_only_the_rows_of_both_commits_are_compared():
    current = Result("x", [Row("time", 1.0, "s", side="weave"), Row("new", 1.0)]).as_json()
    baseline = Result("x", [Row("time, weave", 2.0, "s")]).as_json()
    assert against.compare_rows([current], [baseline]) == [("time, weave", "1.0 s", "2.0 s", "0.50", "")]


def test_an_unknown_commit_is_named(capsys):
    assert against.main("start", ["--against", "no-such-commit"]) == 1
    assert "no-such-commit" in capsys.readouterr().err

import pytest

from bench import against, suite
from bench.harness import CannotMeasure
from bench.report import AT_MOST, Result, Verdict
from bench.summary import verdict_series


def runs(*values):
    return [
        Result("x", verdicts=[Verdict("ratio", value, 0.5), Verdict("time", value, 2, AT_MOST, "ms")]).as_json()
        for value in values
    ]


@pytest.mark.slow
def test_benches_take_turns_for_five_runs(capsys, monkeypatch):
    ran = []
    monkeypatch.setattr(suite, "run_once", lambda name, _options: ran.append(name) or Result(name).as_json())
    assert suite.main(["mesh-sim", "start"]) == 0
    assert ran == ["mesh-sim", "start"] * 5
    assert "| `mesh-sim` | median (range) of 5 runs | goal |" in capsys.readouterr().out


@pytest.mark.slow
def test_a_bench_that_cannot_run_is_named_with_its_reason(capsys, monkeypatch):
    def run_once(_name, _options):
        raise CannotMeasure("no iperf3")

    monkeypatch.setattr(suite, "run_once", run_once)
    assert suite.main(["vxlan", "--runs", "1"]) == 1
    assert "vxlan: run 1 not measured: no iperf3" in capsys.readouterr().out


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


def test_commits_without_a_common_measurement_are_not_compared():
    with pytest.raises(CannotMeasure, match="no measurement in common"):
        against.compare(verdict_series(runs(1)), [])


def test_an_unknown_commit_is_named(capsys):
    assert against.main("start", ["--against", "no-such-commit"]) == 1
    assert "no-such-commit" in capsys.readouterr().err

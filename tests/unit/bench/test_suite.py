import pytest

from bench import suite
from bench.report import AT_MOST, Result, Verdict


def runs(*values):
    return [
        Result("x", verdicts=[Verdict("ratio", value, 0.5), Verdict("time", value, 2, AT_MOST, "ms")]).as_json()
        for value in values
    ]


def test_a_table_shows_median_and_range_beside_the_goal():
    assert [figure.row() for figure in suite.summarise("x", runs(3, 1, 2.5))] == [
        ("x ratio", "2.5", "1 to 3", "≥ 0.5", "met"),
        ("x time", "2.5ms", "1 to 3", "≤ 2ms", "short"),
    ]


@pytest.mark.slow
def test_a_bench_whose_result_cannot_change_runs_once(monkeypatch):
    ran = []
    monkeypatch.setattr(suite, "_run_once", lambda name, *_: ran.append(name))
    suite.main(["mesh-sim", "start", "--runs", "3"])
    assert ran == ["mesh-sim", "start", "start", "start"]


@pytest.mark.slow
def test_a_bench_that_cannot_run_is_named_with_its_reason(capsys, monkeypatch):
    monkeypatch.setattr(suite, "_run_once", lambda name, _options, _results, failed: failed.update({name: "no iperf3"}))
    assert suite.main(["vxlan", "--runs", "1"]) == 1
    assert "vxlan: not measured: no iperf3" in capsys.readouterr().out


def test_an_unknown_bench_is_refused_before_anything_runs(capsys):
    with pytest.raises(SystemExit, match="2"):
        suite.main(["nothing"])
    assert "there is no bench 'nothing'" in capsys.readouterr().err

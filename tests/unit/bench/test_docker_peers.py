import pytest

from bench.containers.docker_peers import START, STREAM, SWARM, UNENCRYPTED, WEAVE, Round, summarize
from bench.framework.harness import CannotMeasure


def fail():
    raise AssertionError("docker run: context deadline exceeded")


def test_a_failure_of_swarm_keeps_all_other_measurements(capsys):
    current = Round()
    current.record(WEAVE[UNENCRYPTED], "the start", lambda: {START: 1.0})
    current.record(SWARM[UNENCRYPTED], "the start", lambda: {START: 2.0})
    current.record(SWARM[UNENCRYPTED], "new containers", fail)
    current.record(SWARM[UNENCRYPTED], "the traffic", pytest.fail)
    current.record(WEAVE[UNENCRYPTED], "the traffic", lambda: {STREAM: 9.0})
    result = summarize([current])
    assert [row.value for row in result.rows] == [9.0, 1.0, 2.0]
    assert result.last_line() == "docker-peers unencrypted-start=0.5"
    assert result.notes == ["Swarm, unencrypted: the measurement of new containers failed"]
    assert "context deadline exceeded" in capsys.readouterr().err


def test_a_failure_of_weave_fails_the_run():
    with pytest.raises(CannotMeasure, match="the start failed: docker run"):
        Round().record(WEAVE[UNENCRYPTED], "the start", fail)

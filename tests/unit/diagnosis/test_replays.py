"""The judge gives each recorded check the verdict in `replays/verdicts.txt`."""

from tests.unit.diagnosis import replays


def test_each_recording_gets_its_verdict() -> None:
    verdicts = {name: replays.replay(recording) for name, recording in replays.read_recordings().items()}
    assert verdicts == replays.read_verdicts()

"""Add a support bundle to the replays, and rewrite the expected verdicts."""

import sys
from pathlib import Path

from tests.unit.diagnosis import replays
from weave.cli.diagnosis.check import read_recorded_observations

recordings = replays.read_recordings()
if sys.argv[1:]:
    name, bundle = sys.argv[1:]
    recordings[name] = read_recorded_observations(Path(bundle))
replays.write(recordings)
